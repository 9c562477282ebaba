package ncn

import (
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/boot"
)

// A person's consent to a loss is for one node, and for the installation that the node had at that
// time. This file tells whether a job has such consent.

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

// checkNotRebuiltByOtherJob leaves the work of a later job to that job, which may be running.
func (r *factReader) checkNotRebuiltByOtherJob(context.Context) error {
	if !r.member.wasRebuiltByOtherJob(r.facts.Job, r.permit) {
		return nil
	}
	return lifecycle.Precondition.Errorf("%w, so this job leaves it alone; skip the node, or submit a new job for it, "+
		"with a new ID",
		&erasedMeanwhileError{job: r.permit.Newest.Job})
}

// checkNotInstalledByThisJob keeps a retry from erasing the system that its job has installed
// (I23). Only consent that a person has given since then permits another installation.
func (r *factReader) checkNotInstalledByThisJob(context.Context) error {
	f, p, id := r.facts, r.permit, r.inspected
	grant := p.Newest.Grant
	hasOtherSystem := f.Boot != "" && id.Installed != p.Installation
	isUnrecorded := r.ownsPermit() && p.AwaitsInstallation() && p.HasBooted && hasOtherSystem
	if isUnrecorded { // the first boot has not finished
		grant = p.Grant
	}
	if f.Finishes || !isUnrecorded && (f.Job == "" || p.Newest.Job != f.Job) {
		return nil
	}
	hasNewConsent := f.Unreachable && r.member.SerialAtConsent >= grant ||
		r.spec.destroysOSDs() && r.member.SerialAtOSDs >= grant
	if r.member.HasLaterConsent && hasNewConsent {
		return nil
	}
	return lifecycle.Unavailable.Errorf("%w; wait for the node or repair it, and continue the job; "+
		"only a new job, with a new ID, erases the node again", errInstalledByThisJob)
}
