package crus

import (
	"context"
	"errors"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/internal/guard"
)

// permanentError ends a wait. Any other error is treated as a service outage and retried.
type permanentError struct{ error }

func isPermanent(err error) bool { return errors.As(err, new(permanentError)) }

func permanentErrorf(kind lifecycle.Kind, format string, args ...any) error {
	return permanentError{kind.Errorf(format, args...)}
}

// permanentIfRejected marks err as permanent if it means that a service rejected a change.
func permanentIfRejected(err error) error {
	if err == nil {
		return nil
	}
	if kind := lifecycle.KindOf(err); kind.Temporary() || kind == lifecycle.Unknown {
		return err
	}
	return permanentError{err}
}

// waitCondition returns the reason to keep waiting, or "" to end the wait. waited excludes service
// outages.
type waitCondition func(ctx context.Context, waited time.Duration) (waitReason string, err error)

// pollUntil calls cond once per polling interval until it ends the wait. All nodes poll at the same
// instants, so that their calls can be batched. Errors other than a [permanentError] are not the
// node's fault, and are retried for up to outageTimeout.
func (n *nodeRun) pollUntil(ctx context.Context, what string, cond waitCondition) error {
	defer lifecycle.NotifyWaitEnded(ctx, what)
	execution, _ := lifecycle.ExecutionFrom(ctx)

	var waited, outage time.Duration
	reported := ""
	for {
		began := time.Now()
		if err := interruptIfRequested(ctx); err != nil {
			return err
		}

		waitReason, err := cond(ctx, waited)
		if permanent, ok := errors.AsType[permanentError](err); ok {
			return permanent.error
		}
		switch {
		case err == nil && waitReason == "":
			return nil
		case ctx.Err() != nil:
			return ctx.Err()
		case guard.Exited(ctx) != nil:
			return guard.Exited(ctx)
		case err != nil && outage >= outageTimeout:
			return lifecycle.Unavailable.Errorf("no response for %v while waiting for %s: %w", outageTimeout, what, err)
		case err != nil:
			waitReason = err.Error()
		}
		if waitReason != reported {
			reported = waitReason
			lifecycle.NotifyWaiting(ctx, what, waitReason)
		}

		n.sleepUntilNextPoll(ctx, execution.Step)
		if err != nil {
			outage += time.Since(began)
		} else {
			waited += time.Since(began)
			outage = 0
		}
	}
}

// sleepUntilNextPoll sleeps until the next multiple of the polling interval, or until ctx ends.
func (n *nodeRun) sleepUntilNextPoll(ctx context.Context, step string) {
	now := time.Now()
	interval := n.pollInterval()
	if step == stepDrain {
		interval *= n.scheduler.drainPollFactor()
	}
	_ = clock.Sleep(ctx, now.Truncate(interval).Add(interval).Sub(now))
}

// interruptIfRequested returns an error if a request, such as a cancel or a stop, should end the
// current wait.
func interruptIfRequested(ctx context.Context) error {
	switch execution, _ := lifecycle.ExecutionFrom(ctx); execution.Step {
	case stepCleanUp:
		return nil
	case stepReboot:
		// Although the intent is journaled, the run can still be interrupted until Boot.Start is
		// first called.
		if err := lifecycle.BeginEffect(ctx); err != nil {
			return err
		}
		lifecycle.RetractEffect(ctx)
	}
	return lifecycle.SafePoint(ctx)
}
