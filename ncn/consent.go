package ncn

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn/internal/boot"
	"github.com/ncnkit/lifecycle/ncn/internal/permit"
)

// A person's consent to a loss is for one node, and for the installation that the node had at that
// time. This file tells whether a job has such consent, and takes new consent for a continued job.

// consentBasis is the state of a node when its job was submitted, or last got a decision for it.
type consentBasis struct {
	// The serial of the node's newest permit at the time of Unreachable, Backup and DestroyOSDs.
	SerialAtConsent int `json:"serialAtConsent,omitempty"`
	SerialAtChoice  int `json:"serialAtChoice,omitempty"`
	SerialAtOSDs    int `json:"serialAtOSDs,omitempty"`

	// At the time of Unreachable: the job's runs on the node, the node's last fetch of its boot
	// script, and whether the node was silent but seemed alive.
	RunsBeforeConsent []string `json:"runsBeforeConsent,omitempty"`
	LastFetch         int64    `json:"lastFetch,omitempty"`
	WasAlive          bool     `json:"wasAlive,omitempty"`
	// ConsentAt is that time, if LastFetch does not show every boot.
	ConsentAt time.Time `json:"consentAt,omitzero"`
	// ChoseForSilentNode means that the node did not answer when its backup was chosen.
	ChoseForSilentNode bool `json:"choseForSilentNode,omitempty"`

	// HasLaterConsent means that the node was named in Unreachable, Disks or DestroyOSDs after its
	// disks were confirmed. That consent covers disks that Spec.ExpectedDisks does not list.
	HasLaterConsent bool `json:"hasLaterConsent,omitempty"`
}

// UnreachableError refuses the rebuild of a node that does not answer. Name the node in
// [Spec.Unreachable] to give up its changes since its last backup.
type UnreachableError struct {
	Node string
	// Alive reports that the node's SSH server has refused the login or shown an unknown key, or
	// that the node may be in service. The fault may then be this program's: repair the access
	// instead.
	Alive bool
	// Expired reports that the job names the node, but the node may have been installed, or has
	// answered, since that consent.
	Expired bool
	// MayBeInstalled reports that a run has booted the node for an installation that nobody has
	// seen yet. Once that system is up, it is recognized without consent.
	MayBeInstalled bool
	Err            error // error of the attempt to inspect the node
}

// NeedsAccessRepair reports that an SSH server has refused the login or shown an unknown key, and
// no installation explains that. A rebuild is then no remedy, and should not be suggested.
func (e *UnreachableError) NeedsAccessRepair() bool {
	return isAccessRefused(e.Err) && !e.MayBeInstalled
}

func isAccessRefused(err error) bool {
	return errors.Is(err, lifecycle.Denied) || errors.Is(err, lifecycle.Unauthenticated)
}

func (e *UnreachableError) Error() string {
	advice := "repair the node"
	switch {
	case e.NeedsAccessRepair():
		return fmt.Sprintf("the node seems to be alive, so repair the access to it: %v", e.Err)
	case e.MayBeInstalled:
		advice = "the node may have a new installation: wait until it is up"
	case e.Alive:
		advice = "the node seems to be alive: repair the access to it"
	}
	if e.Expired {
		advice = "the job's consent was for an earlier state of the node; " + advice
	}
	return fmt.Sprintf("%v; %s, or rebuild it from its last backup (option unreachable), which loses later changes",
		e.Err, advice)
}

// Unwrap returns Err.
func (e *UnreachableError) Unwrap() error { return e.Err }

// OSDRiskError refuses any boot of a storage node whose disks cannot be listed. Firmware that finds
// no system tries the network. Some images, such as those before CSM 1.5, then partition the two
// smallest disks, even if those are OSDs: see [ImageTraits]. If the node has both system disks,
// call [PowerOn] with [Force]. To give up its OSDs, rebuild it with [DestroyOSDs]. The kind is
// Precondition.
type OSDRiskError struct {
	Node string
	// IsRestart reports that the refused operation is a reboot or a power operation, which takes no
	// [DestroyOSDs].
	IsRestart bool
	// Destroyed reports instead that an unfinished rebuild has destroyed the OSDs. Only a rebuild
	// with that option removes them from Ceph.
	Destroyed bool
}

func (e *OSDRiskError) Error() string {
	if e.Destroyed {
		return "an unfinished rebuild has destroyed the node's OSDs; give them up again (option destroyOSDs)"
	}
	text := "the node's disks cannot be listed, and its image may install onto OSDs if a system disk is missing; " +
		"check both system disks on its console, turn it off, and run the operation power-on (option force)"
	if e.IsRestart {
		return text
	}
	return text + ", or give up its OSDs (option destroyOSDs)"
}

// Unwrap returns the kind.
func (e *OSDRiskError) Unwrap() error { return lifecycle.Precondition }

// checkMayEraseSilentNode refuses a node that does not answer, unless the job has wiped it and it
// is down, or the job has consent. silent is the error of the attempt to inspect the node.
func (r *factReader) checkMayEraseSilentNode(ctx context.Context, silent error) error {
	f := r.facts
	isNamed := len(r.spec.Unreachable) > 0
	if r.ownsPermit() && r.isWipedAndDown(ctx) {
		return nil
	}
	log := r.site.newPermitLog(f.Node)
	if isNamed && r.isConsentCurrent() && !log.HasConsentExpired(r.member.ConsentAt) {
		// People also install nodes without a permit.
		hasBooted, err := log.IsSightOutdated(ctx, r.member.LastFetch, r.member.ConsentAt)
		if err != nil || !hasBooted {
			return err
		}
	}
	return lifecycle.KindOf(silent).Errorf("%w", &UnreachableError{
		Node: f.Node.Name, Alive: f.Alive, Expired: isNamed, Err: silent,
		MayBeInstalled: r.permit.AwaitsInstallation() && r.permit.HasBooted,
	})
}

// isWipedAndDown reports whether a silent node has no files that its backup lacks. Kubernetes and
// Ceph take a while to notice a power-off, so the BMC overrules their signs of life.
func (r *factReader) isWipedAndDown(ctx context.Context) bool {
	if !r.permit.HasNothingToLose() {
		return false
	}
	if !r.facts.Alive || r.facts.NoBMC {
		return !r.facts.Alive
	}
	isOff, _ := boot.BMC{Power: r.site.Power, Machine: r.newMachine()}.IsOff(ctx)
	return isOff
}

func (r *factReader) ownsPermit() bool { return r.facts.Job != "" && r.permit.Job == r.facts.Job }

// isConsentCurrent reports whether the node is as it was when the job got its consent. The journal
// can only end a consent, and never give one.
func (r *factReader) isConsentCurrent() bool {
	if r.facts.Alive && !r.member.WasAlive {
		return false
	}
	for _, run := range r.earlier {
		if run.facts.Boot != "" && !slices.Contains(r.member.RunsBeforeConsent, run.Run) {
			return false
		}
	}
	if !r.hasPermitSinceConsent() {
		return true
	}
	return r.ownsPermit() && r.permit.Silent && !r.permit.MayHaveErased(r.inspected)
}

// recordSilentNodes looks at the nodes that the spec calls unreachable. Consent for a dead node
// must not cover a node that is repaired later, and then only refuses a login.
func (b *batch) recordSilentNodes(ctx context.Context) (err error) {
	for i, m := range b.members {
		if !slices.Contains(b.spec.Unreachable, m.Host) {
			continue
		}
		p := newPlanner(b.site, b.spec)
		if err := p.findAndSetNode(ctx, m.Host); err != nil {
			return err
		}
		basis := &b.members[i].consentBasis
		if basis.LastFetch, err = b.site.readLastFetch(ctx, m.Host); err != nil {
			return err
		}
		if basis.LastFetch == boot.FetchUnknown || isNil(b.site.Platform.Boot) {
			basis.ConsentAt = time.Now().UTC()
		}
		if silent := p.reader.newMachine().CheckReachable(ctx); silent != nil {
			basis.WasAlive = p.reader.seemsAlive(ctx, silent)
			basis.ChoseForSilentNode = true
		}
	}
	return ctx.Err()
}

func (r *factReader) hasPermitSinceConsent() bool { return r.permit.Serial > r.member.SerialAtConsent }

// hasJobErasedSince reports whether the job has replaced the node's installation since the entry
// with that serial, or may have.
func (r *factReader) hasJobErasedSince(serial int) bool {
	p := r.permit
	hasInstalled := r.facts.Job != "" && p.Newest.Job == r.facts.Job && p.Newest.Grant > serial
	return hasInstalled || r.ownsPermit() && p.Grant > serial && p.MayHaveErased(r.inspected)
}

// dropUsedDecisions keeps a decision from being applied to a second installation. The node's record
// still names the chosen backup, as long as that has the node's newest files.
func (r *factReader) dropUsedDecisions(context.Context) error {
	f := r.facts
	if r.hasJobErasedSince(r.member.SerialAtChoice) {
		r.spec.Backup = nil
	}
	hasNewOSDs := r.permit.Newest.Job == f.Job && r.permit.Newest.Grant > r.member.SerialAtOSDs
	mustPurgeOldOSDs := f.Finishes || f.Boot != "" && !r.files.OnNode
	if hasNewOSDs && !mustPurgeOldOSDs {
		r.spec.DestroyOSDs = nil
	}
	return nil
}

// checkChoiceIsCurrent refuses a choice of files that is older than another job's erasure of the
// node. That job has saved newer files, which the person who chose could not know.
func (r *factReader) checkChoiceIsCurrent(context.Context) error {
	p := r.permit
	isOvertaken := !r.ownsPermit() && p.Grant > r.member.SerialAtChoice && p.MayHaveErased(r.inspected)
	if len(r.spec.Backup) == 0 || !isOvertaken {
		return nil
	}
	return lifecycle.Precondition.Errorf(
		"%w, and may have saved newer files than the chosen ones; skip the node, or submit a new job for it",
		&erasedMeanwhileError{job: p.Job})
}

// wasRebuiltByOtherJob reports whether another job has installed the node since this job was
// submitted, or has got consent for the node.
func (m batchMember) wasRebuiltByOtherJob(job string, p permit.State) bool {
	newest := p.Newest
	wasFoundHalfBuilt := newest.Grant <= m.SerialAtConsent && newest.SeenBy == job
	return newest.Serial > m.SerialAtConsent && newest.Job != job && !wasFoundHalfBuilt
}

// checkNotRebuiltByOtherJob leaves the work of a later job to that job, which may be running.
func (r *factReader) checkNotRebuiltByOtherJob(context.Context) error {
	if !r.member.wasRebuiltByOtherJob(r.facts.Job, r.permit) {
		return nil
	}
	return lifecycle.Precondition.Errorf("%w, so this job leaves it alone; skip the node, or submit a new job for it",
		&erasedMeanwhileError{job: r.permit.Newest.Job})
}

// updateConsent is the [job.Definition].Update of a Spec. The job keeps its nodes, their order, and
// its actions and checks.
func updateConsent(ctx context.Context, site *Site, old job.Status, spec *Spec, facts jobFacts) (jobFacts, error) {
	was, err := job.SpecOf[Spec](old)
	if err != nil {
		return facts, err
	}
	now, err := resolveBatchInStore(ctx, site, *spec, facts.Store)
	if err != nil {
		return facts, err
	}
	*spec = now.spec
	if !reflect.DeepEqual(was.withoutDecisions(), spec.withoutDecisions()) {
		return facts, lifecycle.Invalid.Errorf("only unreachable, backup, disks, destroyOSDs and waive of job %s "+
			"can be changed; submit a new job", old.ID)
	}
	for _, m := range now.nodes() {
		at := slices.Index(hostsOf(facts.Members), m.Host)
		if at < 0 {
			continue
		}
		basis := &facts.Members[at].consentBasis
		if choice := spec.Backup[m.Host]; choice != "" && choice != was.WithoutConsent().Backup[m.Host] {
			basis.SerialAtChoice = m.SerialAtChoice
			basis.ChoseForSilentNode = m.ChoseForSilentNode
		}
		if slices.Contains(spec.DestroyOSDs, m.Host) && !slices.Contains(was.DestroyOSDs, m.Host) {
			basis.SerialAtOSDs = m.SerialAtOSDs
			basis.HasLaterConsent = true
		}
		if !slices.Equal(spec.Disks[m.Host], was.Disks[m.Host]) {
			basis.HasLaterConsent = true
		}
		if !slices.Contains(spec.Unreachable, m.Host) {
			continue
		}
		basis.SerialAtConsent = m.SerialAtConsent
		basis.LastFetch = m.LastFetch
		basis.ConsentAt = m.ConsentAt
		basis.WasAlive = m.WasAlive
		basis.HasLaterConsent = true
		if basis.RunsBeforeConsent, err = site.listRunsOfJob(ctx, old.ID, m.Host); err != nil {
			return facts, err
		}
	}
	return facts, nil
}

func (s *Site) listRunsOfJob(ctx context.Context, job, node string) (ids []string, err error) {
	runs, err := s.loadRunsSince(ctx, node, "")
	for _, run := range runs {
		if run.facts.Job == job {
			ids = append(ids, run.Run)
		}
	}
	return ids, err
}

// withoutDecisions returns the part of a spec that a job keeps for good.
func (s Spec) withoutDecisions() Spec {
	s.Unreachable, s.Backup, s.Disks, s.DestroyOSDs, s.Waive = nil, nil, nil, nil, nil
	if len(s.ExpectedDisks) == 0 {
		s.ExpectedDisks = nil
	}
	return s
}

// WithoutConsent returns the spec without the consent that [job.Service.Update] would renew for
// nodes that nobody has looked at: Unreachable, and the choices [CurrentFiles] and [NoFiles]. Start
// from this spec to give a job new consent for one node.
func (s Spec) WithoutConsent() Spec {
	s.Unreachable = nil
	s.Backup = maps.Clone(s.Backup)
	maps.DeleteFunc(s.Backup, func(_, choice string) bool { return choice == CurrentFiles || choice == NoFiles })
	return s
}
