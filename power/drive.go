package power

import (
	"context"
	"time"

	"github.com/ncnkit/lifecycle"
)

// rung is one command of a ladder, and the time to wait for its effect before the next rung.
type rung struct {
	action Action
	wait   time.Duration
}

// ladder lists the commands that lead to target, mildest first. All are safe to repeat.
func (o options) ladder(target State) []rung {
	action := ActionOn
	var rungs []rung
	if target == Off {
		action = ActionOff
		switch o.soft {
		case softOnly:
			return []rung{{ActionSoftOff, o.timeout}}
		case softFirst:
			rungs = append(rungs, rung{ActionSoftOff, o.grace})
		}
	}
	for range maxSends {
		rungs = append(rungs, rung{action, o.quietOr(defaultQuiet)})
	}
	return rungs
}

// drive brings a machine to target, and returns when the BMC has confirmed the state.
func drive(ctx context.Context, op string, ctl Controller, bmc BMC, target State, o options) error {
	return within(ctx, op, ctl, bmc, o, func(ctx context.Context, w *wait) error {
		rungs := o.ladder(target)
		var due time.Time      // when the next command may be sent
		var graceEnd time.Time // of a shutdown that the BMC refuses for now
		for {
			seen, err := w.look(ctx)
			if err != nil || seen == target {
				return err
			}
			// Send nothing while the state is unknown: the machine may be in the target state.
			if seen != "" && len(rungs) > 0 && !time.Now().Before(due) {
				if o.soft == softFirst && o.mayForce != nil && rungs[0].action == ActionOff {
					if err := o.mayForce(ctx); err != nil {
						return err
					}
				}
				had, err := w.send(ctx, rungs[0].action)
				if had && rungs[0].action == ActionOff {
					o.mayForce = nil // after a refusal, time passes, and the check is due again
				}
				switch {
				case err != nil && rungs[0].action == ActionSoftOff && len(rungs) > 1 && lifecycle.KindOf(err) == lifecycle.Invalid:
					rungs = rungs[1:] // the BMC cannot ask the operating system; force is allowed
				case err != nil:
					return err
				case had:
					due = time.Now().Add(rungs[0].wait)
					rungs = rungs[1:]
					w.pause = o.first
				case rungs[0].action == ActionSoftOff && len(rungs) > 1 && graceEnd.IsZero():
					graceEnd = time.Now().Add(o.grace)
				case rungs[0].action == ActionSoftOff && len(rungs) > 1 && !time.Now().Before(graceEnd):
					rungs = rungs[1:]
				}
			}
			if err := w.sleep(ctx, "to be "+string(target)); err != nil {
				return err
			}
		}
	})
}
