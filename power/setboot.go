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
	return runWithPoller(ctx, ctl, bmc, newOptions(opts), func(ctx context.Context, w *poller) error {
		for {
			kept, err := w.writeAndVerifyBootOverride(ctx, b)
			switch {
			case err != nil:
				w.clearUnwantedPersistentOverride(ctx, b, kept)
				return err
			case w.o.acceptsOverride(kept, b):
				return nil
			case w.sends < maxSends:
				continue
			case w.lastErr != nil:
				return lifecycle.Wrap(w.lastErr, bmc.String())
			}
			lost := lifecycle.Unavailable.Errorf(
				"cannot set the boot override to %q: the BMC still reports %q after %d attempts%s: %w",
				b, kept, w.sends, w.clearUnwantedPersistentOverride(ctx, b, kept), adviceForLostOverride(b, kept))
			return lifecycle.Wrap(lost, bmc.String())
		}
	})
}

// acceptsOverride reports whether the override that the BMC keeps serves as the requested one.
func (o options) acceptsOverride(kept, asked Boot) bool {
	if o.allowsPersistence && kept.Persistent {
		asked.Persistent = true
	}
	return kept.Matches(asked)
}

func adviceForLostOverride(asked, kept Boot) error {
	if kept.Device == asked.Device && !kept.FirmwareUnknown && kept.EFI != asked.EFI {
		advice := errors.New("request the firmware mode that the BMC reports, if the machine can boot in that mode")
		return lifecycle.WrapOption(advice, "Boot.EFI")
	}
	return errors.New("set the boot device in the firmware's setup, or choose an override that the BMC supports")
}

// clearUnwantedPersistentOverride removes a one-time override that the BMC made persistent, and
// returns a note for the error.
func (p *poller) clearUnwantedPersistentOverride(ctx context.Context, asked, kept Boot) string {
	if asked.Persistent || !kept.Persistent || kept.Device == DeviceNone {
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
	call, cancel := context.WithTimeout(ctx, callTimeout)
	err = p.ctl.SetBoot(call, p.bmc, b)
	cancel()
	p.lastErr = err
	switch {
	case err != nil && isPermanent(err):
		return kept, lifecycle.Wrap(err, p.bmc.String())
	case isTemporaryRefusal(err):
		return kept, p.waitForNextPoll(ctx, want) // nothing was written, so reading back would prove nothing
	}
	p.sends++
	p.interval = p.o.initialPoll
	for end := time.Now().Add(p.o.retryIntervalOr(bootRetryInterval)); ; {
		kept, err = p.readBootOverride(ctx)
		if err != nil || p.o.acceptsOverride(kept, b) || !time.Now().Before(end) {
			return kept, err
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
