package ncn

import (
	"context"
	"errors"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/stepid"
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

// mayOweRestore reports whether a failed run has not restored the boot override for certain.
func mayOweRestore(failed history) bool {
	if len(failed) > 0 && failed[0].facts.LeftOverride != "" {
		return !failed.hasSucceeded(stepid.BMCCleanup)
	}
	hasBooted := failed.hasSucceeded(stepid.BootScript) || failed.hasSucceeded(stepid.Boot)
	return failed.wasAttempted(stepid.BMCCleanup) && (!hasBooted || !failed.hasSucceeded(stepid.BMCCleanup))
}

// checkInstallationNotFailed keeps a continued job from finishing a system whose installation has
// failed. The job's runs count too, because an installer may have forgotten the failure.
func (r *factReader) checkInstallationNotFailed(ctx context.Context, order string) error {
	if err := r.newInstaller().checkOrderNotFailed(ctx, order); err != nil {
		return err
	}
	for _, run := range r.earlier {
		if run.facts.order() == order && errors.Is(run.err, errInstallFailed) {
			return failedSystemError("see run " + run.Run)
		}
	}
	return nil
}

// detectInstalledByEarlierBoot is detectAlreadyInstalled for the reboot after a wipe. The permit
// tells whether the node runs the system that this job has booted. A job that has begun an ordinary
// reboot since then owes the actions of that reboot.
func (r *factReader) detectInstalledByEarlierBoot(context.Context) error {
	if !r.earlier.endsWithInstallation() {
		return nil
	}
	f, p := r.facts, r.permit
	isOwnSystem := f.owns(p) && p.ProvesImage(r.inspected, nil) && r.inspected.Wiped == ""
	f.Finishes = isOwnSystem && f.isUnproven() && r.runsPlannedImage()
	return nil
}

// checkEarlierBootNotFailed is checkInstallationNotFailed for the reboot after a wipe.
func (r *factReader) checkEarlierBootNotFailed(ctx context.Context) error {
	order := r.earlier.lastOrder()
	installsAgain := r.facts.installsSystem(OpReboot) && !r.facts.Finishes
	if order == "" || installsAgain {
		return nil
	}
	return r.checkInstallationNotFailed(ctx, order)
}

// planHostKeyChange permits a new host key if the plan leads to a new installation. It refuses a
// plan whose new host key could not be accepted.
func (r *factReader) planHostKeyChange(ctx context.Context) error {
	if !r.facts.installsSystem(r.spec.Op) || r.facts.Finishes {
		return nil
	}
	if err := r.site.HostKeys.validate(); err != nil {
		return err
	}
	id := r.inspected
	change := boot.HostKeyChange{Old: boot.SSHKeyFingerprint(id.HostKey), UUID: id.UUID}
	if id.Boot == "" {
		last := r.files.Last
		isSameBoard, err := r.hasRecordedBoard(ctx)
		if err != nil {
			return err
		}
		if change.Old, id.Certified = last.HostKey, last.Certified; isSameBoard {
			change.UUID = last.UUID
		}
	}
	change.Source = string(r.site.hostKeySource())
	r.facts.HostKey = &change
	if r.facts.InstallerAsks && change.Source == boot.HostKeyAnnounced { // every such installation announces its key
		return nil
	}
	return boot.CheckHostKeySource(ctx, change.Source, r.newInstaller(), r.newMachine(), id)
}

// hasRecordedBoard reports whether a silent node must have the DMI UUID of its last backup (I2).
// Without a BMC, nothing else tells that the machine at the node's address is the node.
func (r *factReader) hasRecordedBoard(ctx context.Context) (bool, error) {
	known := r.files.Last.UUID
	if r.facts.NoBMC {
		return !r.spec.consent().accepts(lossBoard), nil
	}
	return boot.BMC{Power: r.site.Power, Machine: r.newMachine()}.VerifyBelongsToNode(ctx, r.site.Inventory, known)
}

// selectRollbackImage selects the image that the node ran before its image was last changed.
func (r *factReader) selectRollbackImage(context.Context) error {
	f := r.facts
	if !f.RollsBack {
		return nil
	}
	change := r.permit.LastImageChange(r.inspected)
	if change == nil {
		return errNoEarlierImage()
	}
	to := (*ImageRef)(&change.From)
	runsEarlierImage := f.RunningImage == *to && !f.State.isBroken()
	if runsEarlierImage && f.ReplacesRun == "" {
		return lifecycle.Precondition.Errorf(
			"the node runs its earlier image %s:%s already; to install it again, rebuild the node",
			to.Path, to.Version)
	}
	r.spec.Image, f.RollbackImage = to, to
	return r.site.checkPlatformFitsSpec(*r.spec)
}
