// Package clock sleeps until a context ends, and validates durations.
package clock

import (
	"context"
	"time"
)

// Sleep waits for d. If ctx ends first, Sleep returns ctx.Err(). To wait for a condition, use
// lifecycle.Wait.
func Sleep(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
