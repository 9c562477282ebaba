package power

import "context"

// TurnOn turns a machine on, and returns when the BMC reports it on. If the machine is on already,
// no command is sent.
//
// An accepted command that has no effect is sent again after the retry interval, up to three times
// in all. While the BMC is unreachable or refuses temporarily, TurnOn retries until the deadline.
//
// Errors: Invalid; Unauthenticated, Denied, NotFound and Conflict from the BMC, without a retry;
// Timeout after the deadline, with the BMC, its last state and the number of commands; Canceled.
func TurnOn(ctx context.Context, ctl Controller, bmc BMC, opts ...Option) error {
	if err := validateArgs(ctl, bmc, opts); err != nil {
		return err
	}
	return driveToState(ctx, ctl, bmc, On, newOptions(opts))
}
