package power

import (
	"context"

	"github.com/ncnkit/lifecycle"
)

// Reset resets a running machine without asking its operating system. The power stays on. The
// command is sent exactly once.
//
// The power state does not show a reset. A nil error means that the BMC accepted the command and
// that the machine is on. To verify that the operating system has restarted, compare its boot ID.
// Kinds: Precondition for a machine that is off (turn it on instead); Unknown when the command was
// sent and no answer came; Timeout when the BMC did not report its state, before or after; the
// BMC's own refusals.
func Reset(ctx context.Context, ctl Controller, bmc BMC, opts ...Option) error {
	if err := validateArgs(ctl, bmc); err != nil {
		return err
	}
	o := newOptions(opts)
	before, err := waitForKnownState(ctx, ctl, bmc, o)
	if err != nil {
		return err
	}
	if before == Off {
		return lifecycle.Wrap(
			lifecycle.Precondition.Errorf("the machine is off, nothing was sent: use power.TurnOn"),
			bmc.String(),
		)
	}
	call, cancel := context.WithTimeout(ctx, min(callTimeout, o.timeout))
	defer cancel()
	err = ctl.Do(call, bmc, ActionReset)
	switch {
	case err != nil && errorProvesNoEffect(err):
		return lifecycle.Wrap(err, bmc.String())
	case err != nil:
		return newUnconfirmedError(bmc, ActionReset, err, nil)
	}
	return waitForTargetState(ctx, ctl, bmc, o, On)
}
