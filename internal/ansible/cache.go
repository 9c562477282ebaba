package ansible

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/ncnkit/lifecycle/internal/cache"
	"github.com/ncnkit/lifecycle/internal/jobscope"
)

// maxAge lets the lookups of one command or request share a read, which takes seconds.
const maxAge = time.Minute

// Cache decides when an inventory is read. A job keeps the first answer that it gets, so that a
// host does not vanish from a dynamic source while it reboots. Every other call gets an answer that
// is at most a minute old, so that a server sees new hosts. Failures are not kept.
//
// The zero value is ready, and safe for concurrent use.
type Cache[T any] struct {
	newest atomic.Pointer[answer[T]]
	reads  cache.SingleFlight[struct{}, *answer[T]] // a read outlives a caller with a short timeout
}

type answer[T any] struct {
	value T
	time  time.Time
}

// jobAnswer is the answer that a job keeps. A job may use several sites, and so several caches.
type jobAnswer[T any] struct{ atomic.Pointer[answer[T]] }

// Get returns the answer for ctx, and calls read if there is none.
func (c *Cache[T]) Get(ctx context.Context, read func(context.Context) (T, error)) (value T, err error) {
	kept := jobscope.SharedValue[jobscope.Cache](ctx).Value[jobAnswer[T]](c)
	if a := kept.Load(); a != nil {
		return a.value, nil
	}

	a := c.newest.Load()
	if a == nil || time.Since(a.time) >= maxAge {
		a, err = c.reads.Do(ctx, struct{}{}, func(ctx context.Context) (*answer[T], error) {
			value, err := read(ctx)
			if err != nil {
				return nil, err
			}
			fresh := &answer[T]{value, time.Now()}
			c.newest.Store(fresh)
			return fresh, nil
		})
		if err != nil {
			return value, err
		}
	}
	kept.CompareAndSwap(nil, a)
	return kept.Load().value, nil
}
