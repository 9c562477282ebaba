package power

import (
	"context"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/errcause"
)

// Cycle turns a machine off and on again, and verifies both states. Between them the machine stays
// off for a few seconds. A machine that is off already is turned on.
//
// Canceling ctx ends Cycle only until the machine's state is known. After that, Cycle runs to its
// end within the deadline of each wait ([WithTimeout]), so that a canceled caller does not leave
// the machine off. If the process dies in between, the machine may be off: call Cycle again, or
// [TurnOn].
//
// Errors are those of [TurnOff] and [TurnOn]. A nil error means that the machine was off and is on.
// To verify that the operating system has restarted, compare its boot ID.
//
// With [WithNativeCycle], Cycle sends the BMC's own cycle command instead, exactly once, and
// succeeds when the BMC has reported the machine off and then on. Canceling ctx then ends Cycle at
// any time. Some machines are off too briefly to be noticed: then, and when the command was lost on
// the way, the error is of kind Unknown, and nothing is sent again. When the BMC refuses the
// command, nothing has happened (Invalid, Precondition, Unavailable). Prefer the default wherever
// both work.
func Cycle(ctx context.Context, ctl Controller, bmc BMC, opts ...Option) error {
	if err := validateArgs(ctl, bmc); err != nil {
		return err
	}
	o := newOptions(opts)
	before, err := waitForKnownState(ctx, ctl, bmc, o)
	if err != nil {
		return err
	}
	if o.native {
		return cycleWithBMCCommand(ctx, ctl, bmc, o, before)
	}
	ctx = context.WithoutCancel(ctx)
	if err := turnOffAndSettle(ctx, ctl, bmc, o, o.settleTime); err != nil {
		return err
	}
	return driveToState(ctx, ctl, bmc, On, o)
}

func cycleWithBMCCommand(ctx context.Context, ctl Controller, bmc BMC, o options, before State) error {
	if before == Off {
		return driveToState(ctx, ctl, bmc, On, o)
	}
	o.maxPoll = o.initialPoll // the machine is off only briefly: poll often
	if err := sendOnceAndConfirm(ctx, ctl, bmc, o, ActionCycle, Off); err != nil {
		return err
	}
	return waitForTargetState(ctx, ctl, bmc, o, On)
}

// sendOnceAndConfirm sends a command that must not be repeated, and waits for the state that proves
// its effect.
func sendOnceAndConfirm(
	ctx context.Context, ctl Controller, bmc BMC, o options, a Action, proof State,
) error {
	return runWithPoller(ctx, ctl, bmc, o, func(ctx context.Context, w *poller) error {
		call, cancel := context.WithTimeout(ctx, callTimeout)
		err := ctl.Do(call, bmc, a)
		cancel()
		w.sends, w.lastCommandErr = 1, err
		if err != nil && errorProvesNoEffect(err) {
			return lifecycle.Wrap(err, bmc.String())
		}
		sent := err
		for {
			s, err := w.pollState(ctx)
			if err == nil && s == proof {
				return nil
			}
			if err == nil {
				err = w.waitForNextPoll(ctx, "to be "+string(proof)+" after "+string(a))
			}
			if err != nil {
				return newUnconfirmedError(bmc, a, sent, err)
			}
		}
	})
}

// newUnconfirmedError returns the error for a command that was sent but whose effect was not
// observed.
func newUnconfirmedError(bmc BMC, a Action, sent, watched error) error {
	how, cause := "was accepted", errcause.Of(watched)
	if sent != nil {
		how, cause = "was sent and not answered", sent
	}
	return lifecycle.Wrap(
		lifecycle.Unknown.Errorf(
			"the %s command %s, and its effect was not observed; it is not sent again: compare the machine's boot ID, "+
				"then decide: %w",
			a,
			how,
			cause,
		),
		bmc.String(),
	)
}

// waitForTargetState waits until the machine is in the state, and sends nothing.
func waitForTargetState(ctx context.Context, ctl Controller, bmc BMC, o options, target State) error {
	return runWithPoller(ctx, ctl, bmc, o, func(ctx context.Context, w *poller) error {
		for {
			s, err := w.pollState(ctx)
			if err != nil || s == target {
				return err
			}
			if err := w.waitForNextPoll(ctx, "to be "+string(target)); err != nil {
				return err
			}
		}
	})
}

// waitForKnownState polls until the BMC reports any state.
func waitForKnownState(ctx context.Context, ctl Controller, bmc BMC, o options) (state State, err error) {
	err = runWithPoller(ctx, ctl, bmc, o, func(ctx context.Context, w *poller) error {
		for {
			s, err := w.pollState(ctx)
			if err != nil || s != "" {
				state = s
				return err
			}
			if err := w.waitForNextPoll(ctx, "to report its state"); err != nil {
				return err
			}
		}
	})
	return state, err
}
