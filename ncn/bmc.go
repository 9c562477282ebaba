package ncn

import (
	"context"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/boot"
	"github.com/ncnkit/lifecycle/power"
)

// newBMC returns the node's BMC for a plan that selects the boot device.
func (s *Site) newBMC(op Op, f *Facts) boot.BMC {
	bmc := boot.BMC{
		Power: s.Power, Machine: f.newMachine(s),
		Device: power.PXE, LegacyBoot: s.LegacyBoot, NetworkFirst: s.NetworkFirst, Earlier: f.BootOverride,
	}
	if op == OpReboot && f.FromDisk && f.isInService() {
		bmc.Device = power.Disk
	}
	if f.LeftOverride != "" {
		bmc.Device, bmc.IsLeftByFailedRun = f.LeftOverride, true
	}
	return bmc
}

// readBootOverride records the override that the run restores. A run that continues a job takes
// over what the failed run has not restored.
func (r *factReader) readBootOverride(ctx context.Context) (err error) {
	f := r.facts
	boots := !f.Finishes && !f.UpToDate
	bmc := r.site.newBMC(r.spec.Op, f)
	if boots {
		if f.BootOverride, err = bmc.ReadOverride(ctx); err != nil {
			return err
		}
	}
	if f.ReplacesRun == "" || r.site.Power == nil {
		return nil
	}
	failed, err := r.site.loadRuns(ctx, f.ReplacesRun)
	if err != nil || !mayHaveLeftOverride(failed) {
		return err
	}
	earlier := failed[0].facts
	switch left := r.site.newBMC(r.spec.Op, &earlier).Device; {
	case !boots:
		f.BootOverride, f.LeftOverride = earlier.BootOverride, left
	case f.BootOverride.Device == left:
		f.BootOverride = earlier.BootOverride
	}
	return nil
}

// mayHaveLeftOverride reports whether a failed run has not restored the boot override for certain.
func mayHaveLeftOverride(failed history) bool {
	succeeded := func(id string) bool {
		outcome := failed.lastAttempt(id).Outcome
		return outcome == lifecycle.OutcomeDone || outcome == lifecycle.OutcomeFound
	}
	if len(failed) > 0 && failed[0].facts.LeftOverride != "" {
		return !succeeded("bmc-cleanup")
	}
	hasBooted := succeeded("boot-script") || succeeded("boot")
	return failed.wasAttempted("bmc-cleanup") && (!hasBooted || !succeeded("bmc-cleanup"))
}

// clearLeftOverride lets a plan without a boot restore the override for the job's failed run.
func (n nodeComponents) clearLeftOverride(r *runbook) {
	if n.bmc.IsLeftByFailedRun {
		r.addHarmlessSteps(n.bmc.ClearBootOverrideStep())
	}
}
