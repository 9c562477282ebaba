// Package reload keeps a list of nodes up to date.
package reload

import (
	"context"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
)

// firstRetry is the time before the first retry of a failed load. Each further failure doubles the
// time.
const firstRetry = time.Second

// Periodically calls load at once, and then after each interval every, until ctx ends; then
// Periodically returns nil. A load is canceled after a minute, or after every if that is
// longer. When a load fails, Periodically calls report, and retries after 1, 2, 4, … seconds,
// but at most every. report may be nil. Periodically returns Invalid if every is not positive
// or load is nil.
func Periodically(
	ctx context.Context, every time.Duration, load func(context.Context) error, report func(error),
) error {
	if every <= 0 || load == nil {
		return lifecycle.Invalid.Errorf(
			"invalid interval %s or nil load function: pass a positive interval and a function", every)
	}
	retry := firstRetry
	for ctx.Err() == nil {
		pause := every
		if err := loadWithTimeout(ctx, every, load); err == nil {
			retry = firstRetry
		} else if ctx.Err() == nil {
			if report != nil {
				report(err)
			}
			pause = min(every, retry)
			retry = min(2*retry, every)
		}
		_ = clock.Sleep(ctx, pause)
	}
	return nil
}

func loadWithTimeout(ctx context.Context, every time.Duration, load func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, max(every, time.Minute))
	defer cancel()
	return load(ctx)
}
