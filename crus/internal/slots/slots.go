// Package slots limits the number of nodes whose reboot command runs at a time.
package slots

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
)

// Pool has as many slots as its capacity. A send takes a slot, a receive frees it.
type Pool chan struct{}

// Take waits for a slot. At each interval, an error of check ends the wait. The holders' timeouts
// bound the wait. release may be called more than once.
func (p Pool) Take(
	ctx context.Context, interval time.Duration, check func(context.Context) error,
) (release func(), err error) {
	release = sync.OnceFunc(func() { <-p })
	select {
	case p <- struct{}{}:
		return release, nil
	default:
	}
	const what = "a turn to reboot"
	lifecycle.NotifyWaiting(ctx, what, fmt.Sprintf("the commands of %d other nodes are running", cap(p)))
	defer lifecycle.NotifyWaitEnded(ctx, what)
	for err == nil {
		select {
		case p <- struct{}{}:
			return release, nil
		case <-ctx.Done():
			err = ctx.Err()
		case <-time.After(interval):
			err = check(ctx)
		}
	}
	return nil, err
}

type releaseKey struct{}

// WithRelease lets a callee free the caller's slot by [ReleaseEarly].
func WithRelease(ctx context.Context, release func()) context.Context {
	return context.WithValue(ctx, releaseKey{}, release)
}

// ReleaseEarly frees the caller's slot, if any, because the rest of the call needs none.
func ReleaseEarly(ctx context.Context) {
	if release, ok := ctx.Value(releaseKey{}).(func()); ok {
		release()
	}
}
