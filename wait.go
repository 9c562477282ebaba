package lifecycle

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/internal/runenv"
)

// Wait polls cond at the given interval until cond returns true or the timeout expires. what names
// the awaited condition, and cond's reason explains why the condition does not hold yet. Both texts
// go to the run's observers and journal (see [NotifyWaiting]), and into the [Timeout] error.
//
// If cond fails with [Unavailable] or [Timeout], Wait keeps polling. Any other error ends the wait.
//
// Each poll is a [SafePoint] in a [Read] step, and in the Done and Precondition of a step that has
// not started. A request then ends the step, even if the step ignores the error of Wait. In a
// change, and in a Finally step, cond must call SafePoint itself.
func Wait(
	ctx context.Context, what string, every, timeout time.Duration,
	cond func(context.Context) (ok bool, reason string, err error),
) error {
	if every <= 0 || cond == nil {
		return Invalid.Errorf("cannot wait for %s: pass a positive interval and a condition", what)
	}

	defer NotifyWaitEnded(ctx, what)
	began := time.Now()
	caller := ctx
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	ticker := time.NewTicker(every)
	defer ticker.Stop()

	lastReason := ""
	for {
		ok, reason, err := cond(ctx)
		if err == nil && ok {
			return nil
		}
		if err != nil && ctx.Err() == nil {
			if !KindOf(err).Temporary() {
				return err
			}
			reason = err.Error()
		}

		// If the deadline cut the poll short, reason describes the deadline instead of the blocker.
		isCutShort := ctx.Err() != nil && lastReason != ""
		if reason != "" && reason != lastReason && !isCutShort {
			lastReason = reason
			NotifyWaiting(ctx, what, reason)
		}
		if err := cmp.Or(runenv.CheckInterrupt(ctx), guard.Exited(ctx)); err != nil {
			return err
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			took := min(timeout, time.Since(began)).Round(time.Millisecond)
			return waitTimeoutOrCancelError(ctx, caller.Err(), what, lastReason, took)
		}
	}
}

func waitTimeoutOrCancelError(ctx context.Context, callerErr error, what, lastReason string, took time.Duration) error {
	if lastReason == "" {
		lastReason = "no response yet"
	}
	host := ""
	if e, ok := ExecutionFrom(ctx); ok {
		host = e.Target
	}
	if !errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return Wrap(Canceled.Errorf("stopped while waiting for %s: %w", what, ctx.Err()), host)
	}

	const timedOut = "timed out after %v waiting for %s: %s"
	if errors.Is(callerErr, context.DeadlineExceeded) { // wrap it without adding its text
		return Wrap(Timeout.Errorf(timedOut+"%.0w", took, what, lastReason, callerErr), host)
	}
	return Wrap(Timeout.Errorf(timedOut, took, what, lastReason), host)
}
