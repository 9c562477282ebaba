package boot

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
	"github.com/ncnkit/lifecycle/power"
)

// restoreTimeout limits how long restoring an override may take. Cancellation does not interrupt
// it.
const restoreTimeout = 2 * time.Minute

// needsOverride reports whether a boot from device needs a boot override.
func (b BMC) needsOverride(device power.Device) bool { return device != power.PXE || !b.NetworkFirst }

// ReadOverride returns the BMC's boot override, or the zero Boot if there is none. It returns an
// error if the BMC would not let the node boot from b.Device.
func (b BMC) ReadOverride(ctx context.Context) (power.Boot, error) {
	device := b.Device
	current, err := b.Power.BootOverride(ctx, b.Address())
	isUnsupported := lifecycle.KindOf(err) == lifecycle.Invalid
	switch {
	case isUnsupported && !b.needsOverride(device):
		return power.Boot{}, nil
	case isUnsupported && device == power.PXE:
		err = fmt.Errorf(unusableBMC+"; if the nodes try the network first, set Site.NetworkFirst", err)
		return power.Boot{}, lifecycle.WrapOption(err, "Site.NetworkFirst")
	case err != nil:
		return power.Boot{}, fmt.Errorf(unusableBMC, err)
	case current.Device == power.DeviceNone:
		return power.Boot{}, nil
	case current.Device != device && !b.needsOverride(device):
		return power.Boot{}, lifecycle.Precondition.Errorf(
			"the BMC has the boot override %q, so the node would not try the network first; clear the override",
			current,
		)
	}
	return current, nil
}

// setOneTimeBootDevice sets the device for the next boot. It tolerates a BMC that makes the
// override persistent, so any plan that calls it must end with ClearBootOverrideStep.
func (b BMC) setOneTimeBootDevice(ctx context.Context, device power.Device) error {
	if !b.needsOverride(device) {
		return nil
	}
	return b.writeOverride(ctx, device, power.WithPersistenceAllowed())
}

func (b BMC) writeOverride(ctx context.Context, device power.Device, opts ...power.Option) error {
	once := power.Boot{Device: device, EFI: !b.LegacyBoot}
	return power.SetBoot(ctx, b.Power, b.Address(), once, append(b.powerOptions(ctx), opts...)...)
}

// isSetToBootFromNetwork reports whether the next boot will use the network without a further
// override.
func (b BMC) isSetToBootFromNetwork(ctx context.Context) (bool, error) {
	if b.NetworkFirst {
		return true, nil
	}
	current, err := b.Power.BootOverride(ctx, b.Address())
	if err != nil {
		return false, err
	}
	want := power.Boot{Device: power.PXE, EFI: !b.LegacyBoot, Persistent: current.Persistent}
	return current.Matches(want), nil
}

// restoreOverride writes back an override that was read earlier, even if ctx is done. If the BMC
// rejects that override, it still clears the one that this run set.
func (b BMC) restoreOverride(ctx context.Context, earlier power.Boot) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), restoreTimeout)
	defer cancel()

	earlier.Device = cmp.Or(earlier.Device, power.DeviceNone)
	if earlier.FirmwareUnknown {
		earlier.EFI = !b.LegacyBoot
		earlier.FirmwareUnknown = false
	}
	err := power.SetBoot(ctx, b.Power, b.Address(), earlier, b.powerOptions(ctx)...)
	if err == nil {
		return nil
	}

	if earlier.Device != power.DeviceNone && errors.Is(err, lifecycle.Invalid) {
		err = errors.Join(err, power.SetBoot(ctx, b.Power, b.Address(), power.Boot{Device: power.DeviceNone}))
	}
	return fmt.Errorf("the earlier boot setting, %q, is not restored: %w", earlier, err)
}

// TestBootOverrideStep sets a boot override as a test, and then undoes it. Pass the next step's
// checks as before, so that a plan that fails them writes nothing to the BMC. id is "bmc-check" or
// "bmc-recheck".
func (b BMC) TestBootOverrideStep(id string, before step.Check) lifecycle.Step {
	return lifecycle.Step{
		ID: id, Effect: lifecycle.Idempotent, Timeout: step.SettleTimeout,
		Summary:      "test that the BMC of " + b.Machine.Node.Name + " accepts a network boot override",
		Help:         "If the reason names the BMC, check that its account may control the machine.",
		Precondition: before,
		Do:           b.tryBootOverride,
	}
}

// tryBootOverride sets a network boot override, reads it back, and restores the earlier one. This
// also tests the privilege that power commands need: Operator in IPMI, ConfigureComponents in
// Redfish.
func (b BMC) tryBootOverride(ctx context.Context) error {
	if b.NetworkFirst {
		lifecycle.SetStepMessage(ctx, "skipped: the node boots from the network by default")
		return nil
	}
	earlier, err := b.ReadOverride(ctx)
	if err != nil {
		return err
	}
	if earlier.Device == power.PXE { // possibly left over from an interrupted attempt
		earlier = b.Earlier
	}

	// Restore even if setting the override failed, because the write may have taken effect.
	setErr := b.setOneTimeBootDevice(ctx, power.PXE)
	restoreErr := b.restoreOverride(ctx, earlier)
	if err := cmp.Or(setErr, restoreErr); err != nil {
		return fmt.Errorf(unusableBMC, err)
	}
	return nil
}

// SetNetworkBootOnceStep sets the node to boot from the network once.
func (b BMC) SetNetworkBootOnceStep(before step.Check) lifecycle.Step {
	return lifecycle.Step{
		ID: stepid.BootDevice, Effect: lifecycle.Idempotent, Timeout: step.PowerTimeout,
		Summary:      "set a one-time network boot for " + b.Machine.Node.Name,
		Help:         "Check that the BMC responds, and that its account may control the machine.",
		Done:         b.isSetToBootFromNetwork,
		Precondition: before,
		Do:           func(ctx context.Context) error { return b.setOneTimeBootDevice(ctx, power.PXE) },
	}
}

// ClearBootOverrideStep is the final step that undoes the run's overrides. It is needed because
// some BMCs keep a one-time override after the boot (pyghmi, sushy-emulator), and because on every
// BMC a one-time override replaces an earlier persistent one.
func (b BMC) ClearBootOverrideStep() lifecycle.Step {
	return lifecycle.Step{
		ID: stepid.BMCCleanup, Effect: lifecycle.Idempotent, Timeout: step.PowerTimeout,
		Summary: "restore the BMC's previous boot setting if the override is still set",
		Help:    "Check the boot override of the node's BMC, and restore it by hand.",
		Done: func(ctx context.Context) (bool, error) {
			if !b.mayHaveLeftOverride(ctx) {
				return true, nil
			}
			current, err := b.Power.BootOverride(ctx, b.Address())
			return err == nil && !b.needsRestore(ctx, current), nil // Do reports the error
		},
		Do: b.undoOverrides,
	}
}

// undoOverrides restores the earlier override. It fails if the node has booted and the BMC may
// still have the run's override. If the node has not booted, the run has already failed, and its
// original error is the one to report.
func (b BMC) undoOverrides(ctx context.Context) error {
	hasBooted := b.hasBooted(ctx)
	current, err := b.Power.BootOverride(ctx, b.Address())
	if hasBooted && lifecycle.KindOf(err).Temporary() {
		err = lifecycle.Wait(ctx, "the BMC to report its boot override", b.Machine.PollInterval(), restoreTimeout,
			func(ctx context.Context) (_ bool, _ string, err error) {
				current, err = b.Power.BootOverride(ctx, b.Address())
				return err == nil, "", err
			})
	}
	if err != nil {
		if hasBooted {
			return fmt.Errorf("the BMC may keep the boot override of this run: %w", err)
		}
		lifecycle.SetStepMessage(ctx, "the node may boot from the network once: "+err.Error())
		return nil
	}
	if !b.needsRestore(ctx, current) {
		return nil
	}

	isDown := step.MayHaveActed(ctx, stepid.Wipe) || step.MayHaveActed(ctx, stepid.PowerOff)
	if b.NeedsProof { // another machine must not keep the override
		isDown = step.Succeeded(ctx, stepid.PowerOff)
	}
	alwaysBootsFromNetwork := current.Persistent && current.Device == power.PXE
	if isDown && !hasBooted && current.Device != power.DeviceNone && !alwaysBootsFromNetwork {
		lifecycle.SetStepMessage(ctx, fmt.Sprintf("the BMC keeps %q, because the node has not booted yet", current))
		return nil
	}

	err = b.restoreOverride(ctx, b.Earlier)
	if err != nil && !current.Persistent && !hasBooted { // the run has failed anyway
		lifecycle.SetStepMessage(ctx, "the node may boot from the network once: "+err.Error())
		return nil
	}
	return err
}

func (b BMC) mayHaveLeftOverride(ctx context.Context) bool {
	began := func(id string) bool { return lifecycle.StepBegan(ctx, id) }
	isUnfinished := func(id string) bool { return began(id) && !step.Succeeded(ctx, id) }
	isTestUnfinished := isUnfinished(stepid.BMCCheck) || isUnfinished(stepid.BMCRecheck)
	hasSelectedDevice := b.IsFromFailedRun || began(stepid.BootDevice) || began(stepid.PowerOn)
	mayHaveWritten := isTestUnfinished || hasSelectedDevice
	return b.needsOverride(b.Device) && mayHaveWritten
}

// needsRestore reports whether this run has caused the BMC's override to differ from the earlier
// one.
func (b BMC) needsRestore(ctx context.Context, current power.Boot) bool {
	if current.Device != power.DeviceNone {
		return current.Device == b.Device && !current.Matches(b.Earlier)
	}
	if b.Earlier.Device == "" {
		return false
	}
	return b.Earlier.Persistent || !b.hasBooted(ctx) // a boot uses up a one-time override
}

// hasBooted reports whether the firmware has read the run's override.
func (b BMC) hasBooted(ctx context.Context) bool {
	if b.IsFromFailedRun || step.Succeeded(ctx, stepid.BootScript) || step.Succeeded(ctx, stepid.Boot) {
		return true
	}
	if !lifecycle.StepBegan(ctx, stepid.PowerOn) {
		return false
	}
	id, err := b.Machine.Inspect(ctx)
	return err == nil && id.Boot != b.Machine.BootID
}
