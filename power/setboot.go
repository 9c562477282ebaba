package power

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ncnkit/lifecycle"
)

// SetBoot writes the boot override and reads it back. A nil error means that the BMC keeps the
// requested device, persistence and, if the BMC reports it, firmware. SetBoot writes even if the
// BMC shows the same override already, because an old override may expire soon (after 60 seconds,
// IPMI v2.0 §28.12).
//
// After a temporary refusal, such as an iLO's during the machine's self-test, SetBoot retries until
// the deadline. If the BMC shows another override, SetBoot writes up to three times, one retry
// interval apart. Then the error is Unavailable, and names the override that the BMC keeps. If the
// BMC made a one-time override persistent, SetBoot clears it, so that the machine does not boot
// from the network every time; but see [WithPersistenceAllowed].
//
// Other errors: Invalid for a device that the transport does not know; Timeout; Canceled; and the
// BMC's refusals.
func SetBoot(ctx context.Context, ctl Controller, bmc BMC, b Boot, opts ...Option) error {
	if err := validateArgs(ctl, bmc, opts); err != nil {
		return err
	}

	return runWithPoller(ctx, ctl, bmc, newOptions(opts), func(ctx context.Context, p *poller) error {
		for {
			kept, err := p.writeAndVerifyBootOverride(ctx, b)
			switch {
			case err != nil:
				p.clearUnwantedPersistentOverride(ctx, b, kept)
				return err
			case p.options.acceptsOverride(kept, b):
				return nil
			case p.sends < maxSends:
				continue
			case p.lastErr != nil:
				return lifecycle.Wrap(p.lastErr, bmc.String())
			}

			note := p.clearUnwantedPersistentOverride(ctx, b, kept)
			lost := lifecycle.Unavailable.Errorf(
				"cannot set the boot override to %q: the BMC still reports %q after %d attempts%s: %w",
				b, kept, p.sends, note, adviceForLostOverride(b, kept))
			return lifecycle.Wrap(lost, bmc.String())
		}
	})
}

// acceptsOverride reports whether the override that the BMC keeps serves as the requested one.
func (o options) acceptsOverride(kept, requested Boot) bool {
	if o.allowsPersistence && kept.Persistent {
		requested.Persistent = true
	}
	return kept.Matches(requested)
}

func adviceForLostOverride(requested, kept Boot) error {
	if kept.Device == requested.Device && !kept.FirmwareUnknown && kept.EFI != requested.EFI {
		advice := errors.New("request the firmware mode that the BMC reports, if the machine can boot in that mode")
		return lifecycle.WrapOption(advice, "Boot.EFI")
	}
	return errors.New("set the boot device in the firmware's setup, or choose an override that the BMC supports")
}

// clearUnwantedPersistentOverride removes a one-time override that the BMC made persistent, and
// returns a note for the error.
func (p *poller) clearUnwantedPersistentOverride(ctx context.Context, requested, kept Boot) string {
	if requested.Persistent || !kept.Persistent || kept.Device == DeviceNone {
		return ""
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), callTimeout)
	defer cancel()
	if err := p.ctl.SetBoot(ctx, p.bmc, Boot{Device: DeviceNone}); err != nil {
		return fmt.Sprintf(", and refused to clear it (%v)", err)
	}
	return " and was told to clear it"
}

// writeAndVerifyBootOverride writes the override once, and reads it back until it matches or the
// retry interval is over.
func (p *poller) writeAndVerifyBootOverride(ctx context.Context, b Boot) (kept Boot, err error) {
	want := "to keep the boot override " + b.String()
	callCtx, cancel := context.WithTimeout(ctx, callTimeout)
	err = p.ctl.SetBoot(callCtx, p.bmc, b)
	cancel()
	p.lastErr = err
	switch {
	case isPermanent(err):
		return kept, lifecycle.Wrap(err, p.bmc.String())
	case isTemporaryRefusal(err):
		return kept, p.waitForNextPoll(ctx, want) // nothing was written, so reading back would prove nothing
	}

	p.sends++
	p.interval = p.options.initialPoll
	for end := time.Now().Add(p.options.retryIntervalOr(bootRetryInterval)); ; {
		kept, err = p.readBootOverride(ctx)
		if err != nil {
			return kept, err
		}
		if p.options.acceptsOverride(kept, b) || !time.Now().Before(end) {
			return kept, nil
		}
		if err := p.waitForNextPoll(ctx, want); err != nil {
			return kept, err
		}
	}
}

// readBootOverride reads the override. A temporary failure is stored in p.lastErr.
func (p *poller) readBootOverride(ctx context.Context) (Boot, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	kept, err := p.ctl.BootOverride(ctx, p.bmc)
	p.lastErr = err
	switch {
	case err == nil:
		return kept, nil
	case isPermanent(err):
		return Boot{}, lifecycle.Wrap(err, p.bmc.String())
	}
	return Boot{}, nil
}
