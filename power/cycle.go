package power

import (
	"context"
)

// Cycle turns a machine off and on again, and verifies both states. In between, the machine stays
// off for a few seconds. A machine that is off already is turned on.
//
// Canceling ctx stops Cycle only before it has read the machine's state. After that, Cycle runs to
// completion, within the deadline of each wait ([WithTimeout]), so that a canceled caller does not
// leave the machine off. If the process dies in between, the machine may be off: call Cycle again,
// or [TurnOn].
//
// Errors are those of [TurnOff] and [TurnOn]. A nil error means that the machine was off and is on.
// To verify that the operating system has restarted, compare its boot ID.
//
// Cycle does not use the BMC's own [ActionCycle], which cannot be verified: some machines are off
// too briefly to be noticed, and the command is not safe to repeat.
func Cycle(ctx context.Context, ctl Controller, bmc BMC, opts ...Option) error {
	if err := validateArgs(ctl, bmc, opts); err != nil {
		return err
	}

	o := newOptions(opts)
	if err := waitForKnownState(ctx, ctl, bmc, o); err != nil {
		return err
	}

	ctx = context.WithoutCancel(ctx)
	if err := turnOffAndSettle(ctx, ctl, bmc, o, o.settleTime); err != nil {
		return err
	}
	return driveToState(ctx, ctl, bmc, On, o)
}

// waitForKnownState polls until the BMC reports any state.
func waitForKnownState(ctx context.Context, ctl Controller, bmc BMC, o options) error {
	return runWithPoller(ctx, ctl, bmc, o, func(ctx context.Context, p *poller) error {
		for {
			state, err := p.pollState(ctx)
			if err != nil {
				return err
			}
			if state != "" {
				return nil
			}

			if err := p.waitForNextPoll(ctx, "to report its state"); err != nil {
				return err
			}
		}
	})
}
