package power

import "context"

// TurnOn turns a machine on, and returns when the BMC reports it on. To a machine that is on already, nothing is sent.
//
// A command that was accepted but has no effect is sent again after a quiet interval, up to three times in all. Kinds: Invalid;
// Unauthenticated, Denied, NotFound and Conflict from the BMC at once; Timeout after the deadline, naming the BMC, its last state
// and the number of commands; Canceled. While the BMC cannot be reached, or refuses for now, TurnOn retries until the deadline.
func TurnOn(ctx context.Context, ctl Controller, bmc BMC, opts ...Option) error {
	const op = "power.TurnOn"
	if err := validateArgs(op, ctl, bmc); err != nil {
		return err
	}
	return driveToState(ctx, op, ctl, bmc, On, newOptions(opts))
}
