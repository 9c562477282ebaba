package ncn

import (
	"maps"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/permit"
)

// This file judges, without I/O, whether a job's consent still holds for a node.

// consentBasis is the state of a node when its job was submitted, or when an operator last updated
// the consent for it.
type consentBasis struct {
	unreachableBasis

	// SerialAtChoice is the serial of the node's newest permit when its backup was chosen.
	SerialAtChoice int `json:"serialAtChoice,omitempty"`
	// ChoseForUnreachableNode is true if the node did not respond when its backup was chosen.
	ChoseForUnreachableNode bool `json:"choseForUnreachableNode,omitempty"`

	// Accepted has the accepted losses by ID. An acceptance without an entry is being given now.
	Accepted map[string]acceptance `json:"accepted,omitempty"`

	// HasLaterConsent is true if Unreachable, Disks or LossOSDs was given after its disks were
	// confirmed. That consent covers disks that Spec.ExpectedDisks does not list.
	HasLaterConsent bool `json:"hasLaterConsent,omitempty"`
}

// unreachableBasis is the state of a node at the time of Consent.Unreachable.
type unreachableBasis struct {
	SerialAtConsent   int         `json:"serialAtConsent,omitempty"`   // identifies the node's newest permit
	RunsBeforeConsent []string    `json:"runsBeforeConsent,omitempty"` // the job's runs on the node
	LastFetch         int64       `json:"lastFetch,omitempty"`         // identifies its last network boot
	Service           serviceMark `json:"service,omitzero"`
	WasAlive          bool        `json:"wasAlive,omitempty"` // the node was unreachable, but seemed alive
	// ConsentAt is the time of the consent. It is set only if LastFetch can miss a boot.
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
	Serial         int         `json:"serial,omitempty"` // identifies the node's newest permit
	Parts          []string    `json:"parts,omitempty"`  // the extent of the loss, such as OSD numbers
	WasUnreachable bool        `json:"wasUnreachable,omitempty"`
	Service        serviceMark `json:"service,omitzero"` // used only if WasUnreachable
	// WasIdle is true if the node needed nothing, and so had no list of losses.
	WasIdle bool `json:"wasIdle,omitempty"`
}

// listedLoss is a loss with the parts that show whether it has grown, such as OSD numbers.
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

// serviceMark is the cluster's latest evidence that a node was in service.
type serviceMark struct {
	ReadAt time.Time `json:"readAt"`
	// The kubelet's boot ID, and the Ready condition's status and last transition time.
	Boot  string    `json:"boot,omitempty"`
	Ready string    `json:"ready,omitempty"`
	Since time.Time `json:"since,omitzero"`

	OSDStart int `json:"osdStart,omitempty"` // increases whenever one of the node's OSDs starts
}

// hasReturnedBy reports whether the node has returned to service between the two marks.
func (m serviceMark) hasReturnedBy(later serviceMark) bool {
	if later.Boot == "" { // a storage node, or a Node to which no kubelet has reported
		return later.OSDStart > m.OSDStart
	}
	isFromKubelet := m.Ready == "Unknown" || later.Ready == "True"
	hasReported := !later.Since.Equal(m.Since) && isFromKubelet
	return later.Boot != m.Boot || hasReported
}

// hasServedBy is like hasReturnedBy, but also counts a node that has stayed in service. If the node
// already seemed alive when the operator consented, the consent lasts for
// permit.ObservationLifetime.
func (m serviceMark) hasServedBy(later serviceMark) bool {
	const timeToNoticeDeath = 10 * time.Minute
	switch {
	case m.hasReturnedBy(later):
		return true
	case later.Ready == "True":
		return later.ReadAt.Sub(m.ReadAt) > permit.ObservationLifetime
	}
	hasChanged := later.Boot != "" && !later.Since.Equal(m.Since)
	return hasChanged && later.Since.Sub(m.ReadAt) > timeToNoticeDeath
}

// consentEvidence is the part of a node's current state that consent depends on.
type consentEvidence struct {
	op       Op
	facts    planFacts
	permit   permit.State
	identity machine.Identity
	earlier  history
	hasFiles bool // the node responds, and has its files
	// mayHaveRun is true if an unreachable node has booted or been in service since the consent, or
	// may have.
	mayHaveRun bool
}

// consentVerdict is the part of a consent that still holds, and why the rest does not.
type consentVerdict struct {
	holds   Consent
	expired []string // "unreachable", or loss IDs
	// An unused choice of files is never dropped silently. It is rejected if another job has
	// erased the node since, or if it was made for an unreachable node that has since recovered.
	isChoiceOvertaken, isChoiceForUnreachableNode bool
}

// judge returns how much of the given consent still holds. Evidence can only revoke consent, never
// grant it.
func (b consentBasis) judge(given Consent, current consentEvidence) consentVerdict {
	verdict := consentVerdict{holds: given}
	if given.Unreachable && current.facts.rebuildsUnreachable() && !b.isStillUnreachable(current) {
		verdict.holds.Unreachable = false
		verdict.expired = append(verdict.expired, expiredUnreachable)
	}

	hasErased := current.permit.MayHaveErased(current.identity)
	switch {
	case given.Backup == "" || !current.op.Erases():
	case current.op == OpRebuild && current.hasJobErasedSince(b.SerialAtChoice):
		verdict.holds.Backup = "" // The node's record now names that backup, until there is a newer one.
	case hasErased && !current.ownsPermit() && current.permit.Grant > b.SerialAtChoice:
		verdict.isChoiceOvertaken = true
	case given.Backup != CurrentFiles:
		gaveUpFiles := given.Backup == NoFiles && given.Unreachable
		wasForUnreachableNode := b.ChoseForUnreachableNode || gaveUpFiles
		verdict.isChoiceForUnreachableNode = wasForUnreachableNode && current.hasFiles
	case hasErased && current.facts.Permits.Serial > b.SerialAtChoice:
		verdict.holds.Backup = "" // The files that the operator chose have been erased.
	}

	verdict.holds.Accept = maps.Clone(given.Accept)
	for _, id := range slices.Sorted(maps.Keys(given.Accept)) {
		if a, isRecorded := b.Accepted[id]; isRecorded && !a.holds(id, current) {
			delete(verdict.holds.Accept, id)
			verdict.expired = append(verdict.expired, id)
		}
	}
	return verdict
}

// isStillUnreachable reports whether an unreachable node is as it was when the job got its consent.
func (b consentBasis) isStillUnreachable(current consentEvidence) bool {
	hasResponded := slices.ContainsFunc(current.earlier, func(run pastRun) bool {
		return run.facts.wasReachable() && !slices.Contains(b.RunsBeforeConsent, run.Run)
	})
	hasComeAlive := current.facts.State.seemsAlive() && !b.WasAlive
	if hasResponded || current.mayHaveRun || hasComeAlive {
		return false
	}

	isUnusedOwnPermit := current.ownsPermit() && current.permit.Unreachable &&
		!current.permit.MayHaveErased(current.identity)
	return current.permit.Serial <= b.SerialAtConsent || isUnusedOwnPermit
}

// holds reports whether the acceptance of the loss with that ID is still valid.
func (a acceptance) holds(id string, current consentEvidence) bool {
	f := current.facts

	// The rest of a rebuild still needs the consent, for example to purge the destroyed OSDs.
	awaitsRestore := f.wasReachable() && !current.hasFiles
	isUnfinished := f.Finishes || awaitsRestore
	isUsed := current.op.Erases() && current.permit.Newest.Grant > a.Serial && !isUnfinished

	hasRecovered := a.WasUnreachable && f.wasReachable() && !f.Finishes
	hasServed := a.WasUnreachable && f.rebuildsUnreachable() && !a.Service.ReadAt.IsZero() &&
		a.Service.hasServedBy(f.Service)

	i := indexOfLoss(f.Losses, id)
	hasGrown := i >= 0 && slices.ContainsFunc(f.Losses[i].Parts, func(part string) bool {
		return !slices.Contains(a.Parts, part)
	})

	return !a.WasIdle && !isUsed && !hasRecovered && !hasServed && !hasGrown
}

func (e consentEvidence) ownsPermit() bool { return e.facts.Job != "" && e.permit.Job == e.facts.Job }

// hasJobErasedSince reports whether the job has, or may have, replaced the node's installation
// since the permit with that serial. A wiped node that is still running with its files does not
// count.
func (e consentEvidence) hasJobErasedSince(serial int) bool {
	p := e.permit
	hasInstalled := e.facts.Job != "" && p.Newest.Job == e.facts.Job && p.Newest.Grant > serial
	mayHaveErased := e.ownsPermit() && p.Grant > serial && p.MayHaveErased(e.identity) && !e.hasFiles
	return hasInstalled || mayHaveErased
}

// wasRebuiltByOtherJob reports whether another job has installed the node since this job was
// submitted, or last received consent for the node.
func (b consentBasis) wasRebuiltByOtherJob(job string, p permit.State) bool {
	newest := p.Newest
	wasFoundPartiallyRebuilt := newest.Grant <= b.SerialAtConsent && newest.SeenBy == job
	return newest.Serial > b.SerialAtConsent && newest.Job != job && !wasFoundPartiallyRebuilt
}
