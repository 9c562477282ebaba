package ncn

import (
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// isNodeWorkDone reports whether the job's operation is already done on a node, by this job or by
// other means. earlier has the job's failed runs on the node. The plan of such a node neither boots
// nor erases it, so that an upgraded node is not erased again because it is briefly not ready.
func (b batch) isNodeWorkDone(ctx context.Context, m batchMember, earlier history) (bool, error) {
	op, host := b.spec.Op, m.Host
	if !op.isOneOf(OpUpgrade, OpRebuild) && (op != OpReboot || len(earlier) == 0) {
		return false, nil
	}
	node, err := b.site.findNode(ctx, host)
	if err != nil {
		return false, err
	}
	isInstalled := false
	if op == OpRebuild {
		state, err := b.site.newPermitLog(node).Read(ctx)
		isInstalled = m.wasRebuiltByOtherJob(b.job, state) || len(earlier) > 0 && state.Newest.Job == b.job
		hasOwnWishes := b.spec.Backup[host] != "" || len(b.spec.Disks[host]) > 0 ||
			slices.Contains(b.spec.DestroyOSDs, host)
		if hasOwnWishes && state.Newest.Job != b.job { // another installation does not fulfill them
			return false, err
		}
		if err != nil || !isInstalled && len(earlier) == 0 {
			return false, err
		}
	}
	now, err := b.site.newMachine(node).ReadVerifiedIdentity(ctx)
	if err != nil {
		return false, nil //nolint:nilerr // the planner deals with a node that does not answer
	}
	// without a known image, only this job's own installation counts
	isImageShown := b.site.Platform.Boot != nil || now.Booted.Image.Path != ""
	wanted := b.spec.narrowToNode(node).Image
	if wanted != nil && isImageShown && ImageRef(now.Booted.Image) != *wanted {
		return false, nil
	}
	// the node may run a new kernel on the old system
	if op != OpReboot && now.Mark.Image != now.Booted.Image.String() {
		return false, nil
	}
	isProvenByImage := op == OpUpgrade && isImageShown
	if !isProvenByImage && !isInstalled && (len(earlier) == 0 || !hasBootedOrInstalledSince(op, earlier, now)) {
		return false, nil
	}
	states, err := b.site.NodeStates(ctx, host)
	if err != nil {
		return false, err
	}
	state := states[0]
	for _, source := range []string{"node", "installer", "kubernetes", "backups"} {
		if why := state.Errors[source]; why != "" {
			return false, lifecycle.Unavailable.Errorf("cannot tell whether the node needs the %s: %s", op, why)
		}
	}
	isBroken := slices.ContainsFunc(state.Problems, func(p Problem) bool { return p.Repair != OpUncordon })
	runsNextImage := state.RunningImage != "" && state.RunningImage == state.NextImage
	if !isImageShown {
		runsNextImage = len(earlier) > 0 && hasBootedOrInstalledSince(op, earlier, now)
	}
	if !isImageShown && wanted != nil { // the installer may have forgotten the image
		last, err := b.site.newPermitLog(node).Read(ctx)
		if err != nil || !last.ProvesImage(now, (*machine.Image)(wanted)) {
			return false, err
		}
	}
	return !isBroken && (op == OpReboot || runsNextImage), nil
}

// hasBootedOrInstalledSince reports whether the node has a new boot, for a reboot, or else a new
// installation since the job's first run on it.
func hasBootedOrInstalledSince(op Op, earlier history, now machine.Identity) bool {
	first := earlier[0].facts
	switch {
	case op != OpReboot:
		return first.Installed != "" && first.Installed != now.Installed
	case earlier.wasAttempted("boot"), earlier.wasAttempted("boot-script"):
		return first.Boot != now.Boot
	}
	// Another boot does not replace the job's own one, if actions had to precede it.
	precedesBoot := func(a plannedAction) bool { return a.Phase == Drained || a.Phase == Off }
	return first.Boot != "" && first.Boot != now.Boot && !slices.ContainsFunc(first.Actions, precedesBoot)
}

// upToDateProcedure is for a node on which the job's operation is done. The procedure applies the
// parts of the spec that need no new system, proves the node, and returns it to service.
func (p *planner) upToDateProcedure() procedure {
	f, r := p.facts, p.reader
	proc := procedure{
		needs:    p.site.transportsNeededByGates(f.Node.Role),
		optional: []string{viaTests},
		reads:    []step.Check{r.readRunningSystem, r.readBootOverride},
		runbook:  lazyRunbook(p.newRestartRunbooks, restartRunbooks.planUpToDate),
	}
	if f.Node.Role != lifecycle.Storage {
		proc.reads = append(proc.reads, r.readKubeNode)
	}
	return proc
}

// planUpToDate takes the node out only for actions that are still to be done.
func (s restartRunbooks) planUpToDate(r *runbook) {
	n, p := s.node, r.planner
	r.addSteps(noOpStep("up-to-date", p.facts.Node.Name+" needs no further "+string(p.spec.Op)))
	n.clearLeftOverride(r)
	if len(p.spec.GlobalData) > 0 {
		r.addSteps(n.install.setParametersSteps()...)
	}
	r.omitPhases(Restored, Join)
	hasActions := p.facts.hasPendingAction()
	if hasActions {
		s.takeOut(r, nil)
	} else {
		omitOutage(r)
	}
	if hasActions {
		r.phase(Booted, nil, nil)
		s.addCleanupSteps(r)
	} else {
		r.platformPhase(Booted)
	}
	s.proveAndReturn(r)
}
