package power

import (
	"context"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/runenv"
)

// escalationStep is one command, and the time to wait for its effect before the next step.
type escalationStep struct {
	action Action
	wait   time.Duration
}

// escalationSteps lists the commands that lead to target, mildest first. All are safe to repeat.
func (o options) escalationSteps(target State) []escalationStep {
	action := ActionOn
	var steps []escalationStep
	if target == Off {
		action = ActionOff
		if o.isSoftFirst {
			steps = append(steps, escalationStep{ActionSoftOff, o.grace})
		}
	}

	for range maxSends {
		steps = append(steps, escalationStep{action, o.retryIntervalOr(defaultRetryInterval)})
	}
	return steps
}

// driveToState brings a machine to target, and returns when the BMC has confirmed the state.
func driveToState(ctx context.Context, ctl Controller, bmc BMC, target State, o options) error {
	ctx = context.WithValue(ctx, runenv.AwaitsPowerOnKey{}, target == On)
	return runWithPoller(ctx, ctl, bmc, o, func(ctx context.Context, p *poller) error {
		e := escalation{poller: p, steps: o.escalationSteps(target), forceCheck: o.forceCheck}
		for {
			state, err := p.pollState(ctx)
			if err != nil {
				return err
			}
			if state == target {
				return nil
			}

			// Send nothing while the state is unknown: the machine may be in the target state.
			if state != "" && e.isCommandDue() {
				if err := e.sendNextCommand(ctx); err != nil {
					return err
				}
			}

			if err := p.waitForNextPoll(ctx, "to be "+string(target)); err != nil {
				return err
			}
		}
	})
}

// escalation tracks the progress through a list of steps.
type escalation struct {
	poller     *poller
	steps      []escalationStep            // remaining
	due        time.Time                   // when the next command may be sent
	graceEnd   time.Time                   // deadline for a soft shutdown that the BMC refuses temporarily
	forceCheck func(context.Context) error // nil once a forced power-off has been sent
}

func (e *escalation) isCommandDue() bool {
	return len(e.steps) > 0 && !time.Now().Before(e.due)
}

// sendNextCommand sends the command of the current step. After a temporary refusal, the step
// remains current, and is tried again after the next poll.
func (e *escalation) sendNextCommand(ctx context.Context) error {
	o := e.poller.options
	step := e.steps[0]
	isForced := step.action == ActionOff
	isSoft := step.action == ActionSoftOff

	if isForced && o.isSoftFirst && e.forceCheck != nil {
		if err := e.forceCheck(ctx); err != nil {
			return err
		}
	}

	sent, err := e.poller.sendCommand(ctx, step.action)
	if sent && isForced {
		e.forceCheck = nil // only once accepted: after a refusal, the check must run again
	}

	isUnsupported := lifecycle.KindOf(err) == lifecycle.Invalid
	switch {
	case isSoft && isUnsupported && o.shutdownFallback == nil:
		e.steps = e.steps[1:] // the BMC has no soft shutdown, and force is allowed
	case err != nil:
		return err
	case sent:
		e.due = time.Now().Add(step.wait)
		e.steps = e.steps[1:]
		e.poller.interval = o.initialPoll
	case isSoft && e.graceEnd.IsZero():
		e.graceEnd = time.Now().Add(o.grace)
	case isSoft && !time.Now().Before(e.graceEnd):
		e.steps = e.steps[1:] // the BMC has refused for the whole grace period
	}
	return nil
}
