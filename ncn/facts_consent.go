package ncn

import (
	"maps"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/permit"
)

// This file judges, without I/O, whether a job's consent still holds for a node.

// consentBasis is the state of a node when its job was submitted, or last got a decision for it.
type consentBasis struct {
	unreachableBasis

	SerialAtChoice int `json:"serialAtChoice,omitempty"` // of the node's newest permit, for Backup
	// ChoseForUnreachableNode means that the node did not respond when its backup was chosen.
	ChoseForUnreachableNode bool `json:"choseForUnreachableNode,omitempty"`

	// Accepted has the accepted losses by ID. An acceptance without an entry is being given now.
	Accepted map[string]acceptance `json:"accepted,omitempty"`

	// HasLaterConsent means that the node got Unreachable, Disks or LossOSDs after its disks were
	// confirmed. That consent covers disks that Spec.ExpectedDisks does not list.
	HasLaterConsent bool `json:"hasLaterConsent,omitempty"`
}

// unreachableBasis is the state of a node at the time of Consent.Unreachable.
type unreachableBasis struct {
	SerialAtConsent   int         `json:"serialAtConsent,omitempty"`   // of the node's newest permit
	RunsBeforeConsent []string    `json:"runsBeforeConsent,omitempty"` // the job's, on the node
	LastFetch         int64       `json:"lastFetch,omitempty"`         // of the node's boot script
	Service           serviceMark `json:"service,omitzero"`
	WasAlive          bool        `json:"wasAlive,omitempty"` // the node was unreachable, but seemed alive
	// ConsentAt is that time, if LastFetch does not show every boot.
	ConsentAt time.Time `json:"consentAt,omitzero"`
}

// newAcceptances returns the IDs of the losses that are being accepted now.
func (b consentBasis) newAcceptances(given Consent) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(given.Accept)), func(id string) bool {
		_, isRecorded := b.Accepted[id]
		return isRecorded
	})
}

// acceptance is a loss as it was when an operator accepted it.
type acceptance struct {
	Serial         int         `json:"serial,omitempty"` // of the node's newest permit
	Parts          []string    `json:"parts,omitempty"`  // see listedLoss
	WasUnreachable bool        `json:"wasUnreachable,omitempty"`
	Service        serviceMark `json:"service,omitzero"` // of an unreachable node
	// WasIdle means that the node needed nothing, and so had no list.
	WasIdle bool `json:"wasIdle,omitempty"`
}

// listedLoss is a loss with the parts by which its growth shows, such as the numbers of OSDs.
type listedLoss struct {
	Loss
	Parts []string `json:"parts,omitempty"`
}

func indexOfLoss(losses []listedLoss, id string) int {
	return slices.IndexFunc(losses, func(l listedLoss) bool { return l.ID == id })
}

func exportLosses(losses []listedLoss) (all []Loss) {
	for _, l := range losses {
		all = append(all, l.Loss)
	}
	return all
}

// serviceMark is the cluster's last sign that a node has served.
type serviceMark struct {
	ReadAt time.Time `json:"readAt"`
	// The boot ID that the kubelet has reported, and the status and the age of the condition Ready.
	Boot  string    `json:"boot,omitempty"`
	Ready string    `json:"ready,omitempty"`
	Since time.Time `json:"since,omitzero"`

	OSDStart int `json:"osdStart,omitempty"` // see ceph.Client.LastStart
}

// hasReturnedBy reports whether the node has begun to serve between the two marks.
func (m serviceMark) hasReturnedBy(later serviceMark) bool {
	if later.Boot == "" { // a storage node, or a Node to which no kubelet has reported
		return later.OSDStart > m.OSDStart
	}
	isFromKubelet := m.Ready == "Unknown" || later.Ready == "True"
	hasReported := !later.Since.Equal(m.Since) && isFromKubelet
	return later.Boot != m.Boot || hasReported
}

// hasServedBy also counts a node that has gone on serving. An operator who has seen such a node
// alive has consented for some hours.
func (m serviceMark) hasServedBy(later serviceMark) bool {
	const timeToNoticeDeath = 10 * time.Minute
	switch {
	case m.hasReturnedBy(later):
		return true
	case later.Ready == "True":
		return later.ReadAt.Sub(m.ReadAt) > permit.SightLifetime
	}
	hasChanged := later.Boot != "" && !later.Since.Equal(m.Since)
	return hasChanged && later.Since.Sub(m.ReadAt) > timeToNoticeDeath
}

// consentEvidence is the present state of a node, as far as consent depends on it.
type consentEvidence struct {
	op       Op
	facts    planFacts
	permit   permit.State
	identity machine.Identity
	earlier  history
	hasFiles bool // the node responds, and has its files
	// mayHaveRun means that an unreachable node has booted or served since the consent, or may
	// have.
	mayHaveRun bool
}

// consentVerdict is the part of a consent that holds, and the cause for the rest.
type consentVerdict struct {
	holds   Consent
	expired []string // see ConsentError.Expired
	// A choice of files that was not used is never dropped silently. It is refused if another job
	// has erased the node since, or if the choice was made for an unreachable node that has
	// recovered.
	isChoiceOvertaken, isChoiceForUnreachableNode bool
}

// judge tells how much of the given consent still holds. Evidence can only end consent.
func (b consentBasis) judge(given Consent, now consentEvidence) consentVerdict {
	v := consentVerdict{holds: given}
	if given.Unreachable && now.facts.rebuildsUnreachable() && !b.isStillUnreachable(now) {
		v.holds.Unreachable = false
		v.expired = append(v.expired, expiredUnreachable)
	}

	hasErased := now.permit.MayHaveErased(now.identity)
	switch {
	case given.Backup == "" || !now.op.Erases():
	case now.op == OpRebuild && now.hasJobErasedSince(b.SerialAtChoice):
		v.holds.Backup = "" // the node's record names that backup, as long as it has the newest files
	case hasErased && !now.ownsPermit() && now.permit.Grant > b.SerialAtChoice:
		v.isChoiceOvertaken = true
	case given.Backup != CurrentFiles:
		gaveUpFiles := given.Backup == NoFiles && given.Unreachable
		wasForUnreachableNode := b.ChoseForUnreachableNode || gaveUpFiles
		v.isChoiceForUnreachableNode = wasForUnreachableNode && now.hasFiles
	case hasErased && now.facts.Permits.Serial > b.SerialAtChoice:
		v.holds.Backup = "" // the operator has seen other current files
	}

	v.holds.Accept = maps.Clone(given.Accept)
	for _, id := range slices.Sorted(maps.Keys(given.Accept)) {
		if a, isRecorded := b.Accepted[id]; isRecorded && !a.holds(id, now) {
			delete(v.holds.Accept, id)
			v.expired = append(v.expired, id)
		}
	}
	return v
}

// isStillUnreachable reports whether an unreachable node is as it was when the job got its consent.
func (b consentBasis) isStillUnreachable(now consentEvidence) bool {
	hasResponded := slices.ContainsFunc(now.earlier, func(run pastRun) bool {
		return run.facts.Boot != "" && !slices.Contains(b.RunsBeforeConsent, run.Run)
	})
	hasComeAlive := now.facts.State.seemsAlive() && !b.WasAlive
	if hasResponded || now.mayHaveRun || hasComeAlive {
		return false
	}
	isUnusedOwnPermit := now.ownsPermit() && now.permit.Unreachable && !now.permit.MayHaveErased(now.identity)
	return now.permit.Serial <= b.SerialAtConsent || isUnusedOwnPermit
}

func (a acceptance) holds(id string, now consentEvidence) bool {
	f := now.facts
	// The rest of an installation still needs its consent, as to purge the destroyed OSDs.
	awaitsRestore := f.Boot != "" && !now.hasFiles
	isUnfinished := f.Finishes || awaitsRestore
	isUsed := now.op.Erases() && now.permit.Newest.Grant > a.Serial && !isUnfinished
	hasRecovered := a.WasUnreachable && f.Boot != "" && !f.Finishes
	hasServed := a.WasUnreachable && f.rebuildsUnreachable() && !a.Service.ReadAt.IsZero() &&
		a.Service.hasServedBy(f.Service)
	at := indexOfLoss(f.Losses, id)
	hasGrown := at >= 0 && slices.ContainsFunc(f.Losses[at].Parts, func(part string) bool {
		return !slices.Contains(a.Parts, part)
	})
	return !a.WasIdle && !isUsed && !hasRecovered && !hasServed && !hasGrown
}

func (e consentEvidence) ownsPermit() bool { return e.facts.Job != "" && e.permit.Job == e.facts.Job }

// hasJobErasedSince reports whether the job has replaced the node's installation since the entry
// with that serial, or may have. A wiped node that still responds with its files is not replaced.
func (e consentEvidence) hasJobErasedSince(serial int) bool {
	p := e.permit
	hasInstalled := e.facts.Job != "" && p.Newest.Job == e.facts.Job && p.Newest.Grant > serial
	mayHaveErased := e.ownsPermit() && p.Grant > serial && p.MayHaveErased(e.identity) && !e.hasFiles
	return hasInstalled || mayHaveErased
}

// wasRebuiltByOtherJob reports whether another job has installed the node since this job was
// submitted, or has got consent for the node.
func (b consentBasis) wasRebuiltByOtherJob(job string, p permit.State) bool {
	newest := p.Newest
	wasFoundHalfBuilt := newest.Grant <= b.SerialAtConsent && newest.SeenBy == job
	return newest.Serial > b.SerialAtConsent && newest.Job != job && !wasFoundHalfBuilt
}
