package ncn

import (
	"cmp"
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/boot"
	"github.com/ncnkit/lifecycle/power"
)

// newBMC returns the node's BMC for a plan that selects the boot device.
func (s *Site) newBMC(op Op, f *planFacts) boot.BMC {
	bmc := boot.BMC{
		Power: s.Power, Machine: f.newMachine(s),
		Device: power.PXE, LegacyBoot: s.LegacyBoot, NetworkFirst: s.NetworkFirst, Earlier: f.BootOverride,
	}
	if f.bootsFromDisk(op) {
		bmc.Device = power.Disk
	}
	if f.LeftOverride != "" {
		bmc.Device, bmc.IsLeftByFailedRun = f.LeftOverride, true
	}
	return bmc
}

// planPowerSwitch refuses a BMC of another node, if the draft turns the node off. Nothing proves
// which machine an outlet feeds, so the plan leaves an outlet alone, or needs a waiver.
func (p *planner) planPowerSwitch(ctx context.Context, draft *runbook) error {
	f, op := &p.facts, p.spec.Op
	turnsOff := slices.ContainsFunc(draft.steps, func(s lifecycle.Step) bool { return s.ID == "power-off" })
	if !turnsOff && op != OpWipe || f.Node.BMC == "" || p.site.Power == nil {
		return nil
	}
	wiring, err := p.site.newBMC(op, f).ReadWiring(ctx, p.site.Inventory, cmp.Or(f.UUID, f.Record.UUID))
	switch {
	case err != nil, wiring == boot.Verified, f.Off:
		return err
	case wiring == boot.Outlet && p.canRestartByCommand():
		f.NoBMC = true
		return nil
	}
	f.PowerNotVerified = true
	isKnownOff := f.Unreachable // the step "identify" refuses an outlet that is on
	if wiring == boot.Outlet && !isKnownOff && p.spec.Force == "" && !p.site.isWaived(waivePowerSwitch) {
		return lifecycle.Precondition.Errorf("the power switch %s cannot tell which machine it feeds, and a wrong "+
			"entry in the inventory would cut the power of another machine; check the cable (waiver: %s)",
			f.Node.BMC, waivePowerSwitch)
	}
	return nil
}

// canRestartByCommand reports whether the plan also works as for a node without a BMC.
func (p *planner) canRestartByCommand() bool {
	f, op := p.facts, p.spec.Op
	needsOff := func(s selected) bool { return s.Phase == Off }
	hasPlatformPart := func(op Op) bool {
		return slices.ContainsFunc(p.site.selectPlatformParts(op, f.Node.Role), needsOff)
	}
	hasAction := slices.ContainsFunc(f.Actions, func(a plannedAction) bool { return needsOff(a.selected) })
	if f.Boot == "" || hasAction || slices.ContainsFunc(p.scopeOps(), hasPlatformPart) {
		return false
	}
	return op == OpReboot && f.isInService() || op == OpRebuild && f.InstallerAsks && p.site.NetworkFirst
}

// isOutByRun reports whether a run is known to have cordoned the node, and so may turn it off.
func (s *Site) isOutByRun(ctx context.Context, name string) bool {
	var node kube.Node
	return s.Kube != nil && callWithTimeout(ctx, func(ctx context.Context) (err error) {
		node, err = s.Kube.Node(ctx, name)
		return err
	}) == nil && kube.CordonedInRun(node)
}

// readBootOverride records the override that the run restores. The run takes over what a failed
// run has not restored.
func (r *factReader) readBootOverride(ctx context.Context) (err error) {
	f := r.facts
	if f.NoBMC {
		return nil
	}
	boots := !f.Finishes && !f.UpToDate
	bmc := r.site.newBMC(r.spec.Op, f)
	if boots {
		if f.BootOverride, err = bmc.ReadOverride(ctx); err != nil {
			return err
		}
	}
	last := f.ReplacesRun
	if boots && last == "" {
		if last, err = r.site.findFailedBoot(ctx, f.Node.Name); err != nil {
			return err
		}
	}
	if last == "" || r.site.Power == nil {
		return nil
	}
	failed, err := r.site.loadRuns(ctx, last)
	if err != nil || !mayOweRestore(failed) {
		return err
	}
	earlier := failed[0].facts
	switch left := r.site.newBMC(opOfKind(failed[0].Kind), &earlier).Device; {
	case !boots:
		f.BootOverride, f.LeftOverride = earlier.BootOverride, left
	case f.BootOverride.Device == left:
		f.BootOverride = earlier.BootOverride
	}
	return nil
}

// findFailedBoot returns the node's newest rebuild or reboot, if that has begun and is not done.
func (s *Site) findFailedBoot(ctx context.Context, node string) (string, error) {
	if isNil(s.Journal) {
		return "", nil
	}
	heads, err := s.Journal.Find(ctx, journal.Query{Target: node})
	at := slices.IndexFunc(heads, func(h journal.RunSummary) bool {
		return opOfKind(h.Kind).isOneOf(OpRebuild, OpReboot) && h.State != lifecycle.StateRefused
	})
	if at < 0 || heads[at].State == lifecycle.StateDone {
		return "", err
	}
	return heads[at].Run, err
}

// mayOweRestore reports whether a failed run has not restored the boot override for certain.
func mayOweRestore(failed history) bool {
	if len(failed) > 0 && failed[0].facts.LeftOverride != "" {
		return !failed.hasSucceeded("bmc-cleanup")
	}
	hasBooted := failed.hasSucceeded("boot-script") || failed.hasSucceeded("boot")
	return failed.wasAttempted("bmc-cleanup") && (!hasBooted || !failed.hasSucceeded("bmc-cleanup"))
}

// clearLeftOverride lets a plan without a boot restore the override for the job's failed run.
func (n nodeComponents) clearLeftOverride(r *runbook) {
	if n.bmc.IsLeftByFailedRun {
		r.addHarmlessSteps(n.bmc.ClearBootOverrideStep())
	}
}
