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

// Periodically calls load immediately and then at each interval, and returns nil when ctx ends. A
// load is canceled after a minute, or after the interval if that is longer. A failed load is passed
// to report, which may be nil, and is retried after 1, 2, 4, … seconds, up to the interval.
// Periodically returns Invalid if the interval is not positive or load is nil.
func Periodically(
	ctx context.Context, interval time.Duration, load func(context.Context) error, report func(error),
) error {
	if interval <= 0 || load == nil {
		return lifecycle.Invalid.Errorf(
			"invalid interval %s or nil load function: pass a positive interval and a function", interval)
	}

	retry := firstRetry
	for ctx.Err() == nil {
		pause := interval
		if err := loadWithTimeout(ctx, interval, load); err == nil {
			retry = firstRetry
		} else if ctx.Err() == nil {
			if report != nil {
				report(err)
			}
			pause = min(interval, retry)
			retry = min(2*retry, interval)
		}
		_ = clock.Sleep(ctx, pause)
	}
	return nil
}

func loadWithTimeout(ctx context.Context, interval time.Duration, load func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, max(interval, time.Minute))
	defer cancel()
	return load(ctx)
}
