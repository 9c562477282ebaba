package power

import (
	"context"
	"time"

	"github.com/ncnkit/lifecycle"
)

// escalationStep is one command, and the time to wait for its effect before the next step.
type escalationStep struct {
	action Action
	wait   time.Duration
}

// escalationSteps lists the commands that lead to target, mildest first. All are safe to repeat.
func (o options) escalationSteps(target State) []escalationStep {
	action := ActionOn
	var rungs []escalationStep
	if target == Off {
		action = ActionOff
		if o.isSoftFirst {
			rungs = append(rungs, escalationStep{ActionSoftOff, o.grace})
		}
	}
	for range maxSends {
		rungs = append(rungs, escalationStep{action, o.retryIntervalOr(defaultRetryInterval)})
	}
	return rungs
}

// driveToState brings a machine to target, and returns when the BMC has confirmed the state.
func driveToState(ctx context.Context, ctl Controller, bmc BMC, target State, o options) error {
	return runWithPoller(ctx, ctl, bmc, o, func(ctx context.Context, w *poller) error {
		rungs := o.escalationSteps(target)
		var due time.Time      // when the next command may be sent
		var graceEnd time.Time // deadline for a soft shutdown that the BMC refuses temporarily
		for {
			seen, err := w.pollState(ctx)
			if err != nil || seen == target {
				return err
			}
			// Send nothing while the state is unknown: the machine may be in the target state.
			if seen != "" && len(rungs) > 0 && !time.Now().Before(due) {
				if o.isSoftFirst && o.forceCheck != nil && rungs[0].action == ActionOff {
					if err := o.forceCheck(ctx); err != nil {
						return err
					}
				}
				had, err := w.sendCommand(ctx, rungs[0].action)
				if had && rungs[0].action == ActionOff {
					o.forceCheck = nil // only once accepted: after a refusal, the check must run again
				}
				switch {
				case err != nil && rungs[0].action == ActionSoftOff && o.shutdownFallback == nil &&
					lifecycle.KindOf(err) == lifecycle.Invalid:
					rungs = rungs[1:] // the BMC has no soft shutdown, and force is allowed
				case err != nil:
					return err
				case had:
					due = time.Now().Add(rungs[0].wait)
					rungs = rungs[1:]
					w.interval = o.initialPoll
				case rungs[0].action == ActionSoftOff && graceEnd.IsZero():
					graceEnd = time.Now().Add(o.grace)
				case rungs[0].action == ActionSoftOff && !time.Now().Before(graceEnd):
					rungs = rungs[1:]
				}
			}
			if err := w.waitForNextPoll(ctx, "to be "+string(target)); err != nil {
				return err
			}
		}
	})
}
