package power

import (
	"context"
	"time"

	"github.com/ncnkit/lifecycle"
)

// TurnOff turns a machine off, and returns when the BMC has reported it off for 10 seconds, or
// twice the time of [WithSettleTime]. A machine that another program is restarting is off only
// briefly; TurnOff then turns it off again. No command is sent if the machine is already off. By
// default, the operating system is not shut down first; see [WithSoftShutdownFirst].
//
// Retries and errors are as for [TurnOn]. Conflict can also mean that the machine was turned back
// on three times. Only a nil error guarantees that the machine is off: before you fence a node,
// check for nil.
func TurnOff(ctx context.Context, ctl Controller, bmc BMC, opts ...Option) error {
	if err := validateArgs(ctl, bmc, opts); err != nil {
		return err
	}
	o := newOptions(opts)
	return turnOffAndSettle(ctx, ctl, bmc, o, 2*o.settleTime)
}

// turnOffAndSettle turns a machine off, and returns when it has stayed off for d.
func turnOffAndSettle(ctx context.Context, ctl Controller, bmc BMC, o options, d time.Duration) error {
	for range maxSends {
		if err := driveToState(ctx, ctl, bmc, Off, o); err != nil {
			return err
		}

		stayed, err := staysOff(ctx, ctl, bmc, o, d)
		if err != nil {
			return err
		}
		if stayed {
			return nil
		}
	}

	err := lifecycle.Conflict.Errorf(
		"the machine was powered off %d times, but came back on within %v each time: find out what is powering it on",
		maxSends, d)
	return lifecycle.Wrap(err, bmc.String())
}

// staysOff watches a machine that is off, and reports whether it is still off after d.
func staysOff(
	ctx context.Context, ctl Controller, bmc BMC, o options, d time.Duration,
) (stayed bool, err error) {
	o.timeout += d // the BMC may be out of reach at the end of d
	err = runWithPoller(ctx, ctl, bmc, o, func(ctx context.Context, p *poller) error {
		p.lastState = Off
		for end := time.Now().Add(d); ; {
			if left := time.Until(end); left > 0 {
				p.interval = min(p.interval, left)
			}
			if err := p.waitForNextPoll(ctx, "to stay off for "+d.String()); err != nil {
				return err
			}

			state, err := p.pollState(ctx)
			if err != nil {
				return err
			}
			stayed = state == Off && !time.Now().Before(end)
			if stayed || state == On {
				return nil
			}
		}
	})
	return stayed, err
}
