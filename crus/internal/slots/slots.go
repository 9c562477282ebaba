// Package slots limits how many reboot commands run at a time.
package slots

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
)

// Pool is a semaphore with as many slots as its capacity. A send takes a slot and a receive frees
// it.
type Pool chan struct{}

// Take waits for a slot and returns a function that frees it, which may be called more than once.
// While waiting, Take calls check at every interval and gives up if it fails. It needs no timeout
// of its own, because the slot holders have theirs.
func (p Pool) Take(
	ctx context.Context, interval time.Duration, check func(context.Context) error,
) (release func(), err error) {
	release = sync.OnceFunc(func() { <-p })
	select {
	case p <- struct{}{}:
		return release, nil
	default:
	}

	const what = "a free reboot slot"
	lifecycle.NotifyWaiting(ctx, what, fmt.Sprintf("the limit of %d is reached", cap(p)))
	defer lifecycle.NotifyWaitEnded(ctx, what)

	for {
		select {
		case p <- struct{}{}:
			return release, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(interval):
			if err := check(ctx); err != nil {
				return nil, err
			}
		}
	}
}

type releaseKey struct{}

// WithRelease returns a context through which a callee can free the caller's slot with
// [ReleaseEarly].
func WithRelease(ctx context.Context, release func()) context.Context {
	return context.WithValue(ctx, releaseKey{}, release)
}

// ReleaseEarly frees the caller's slot, if any. Call it when the remaining work does not need a
// slot.
func ReleaseEarly(ctx context.Context) {
	if release, ok := ctx.Value(releaseKey{}).(func()); ok {
		release()
	}
}
