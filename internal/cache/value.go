package cache

import (
	"context"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
)

// Value caches one value until the value expires, and fetches the value on demand. A Value is safe
// for concurrent use; a call during a fetch waits for its value.
type Value[T any] struct {
	fetchLock chan struct{} // a send takes the lock for a fetch, a receive frees it

	mu      sync.Mutex
	value   T
	until   time.Time
	fetched int // number of completed fetches
	dropped int // number of calls of Invalidate
}

// NewValue returns an empty Value.
func NewValue[T any]() *Value[T] { return &Value[T]{fetchLock: make(chan struct{}, 1)} }

// Get returns the cached value, or fetches one. With fresh set, Get returns only a value that
// arrived after the call began. fetch also returns when its value expires.
func (v *Value[T]) Get(
	ctx context.Context, fresh bool, what string, fetch func(context.Context) (T, time.Time, error),
) (T, error) {
	value, fetchesBefore, ok := v.cachedValue()
	if ok && !fresh {
		return value, nil
	}

	var none T
	select {
	case v.fetchLock <- struct{}{}:
		defer func() { <-v.fetchLock }()
	case <-ctx.Done():
		return none, lifecycle.KindOf(ctx.Err()).Errorf("stopped while waiting for %s: %w", what, ctx.Err())
	}

	// Another caller may have fetched a value while this one waited for the lock.
	value, fetchesNow, ok := v.cachedValue()
	isFreshEnough := !fresh || fetchesNow != fetchesBefore
	if ok && isFreshEnough {
		return value, nil
	}

	dropped := v.invalidationCount()
	value, until, err := fetch(ctx)
	if err != nil {
		return none, err
	}

	v.mu.Lock()
	defer v.mu.Unlock()
	v.fetched++
	if v.dropped == dropped { // otherwise this may be the value that Invalidate was meant to remove
		v.value, v.until = value, until
	}
	return value, nil
}

// cachedValue returns the value, the number of values fetched so far, and whether the value is
// still valid.
func (v *Value[T]) cachedValue() (value T, fetched int, ok bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if !time.Now().Before(v.until) {
		v.value = value // an expired secret should not stay in memory
		return value, v.fetched, false
	}
	return v.value, v.fetched, true
}

func (v *Value[T]) invalidationCount() int {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.dropped
}

// Invalidate removes the value, and keeps a fetch in progress from being cached.
func (v *Value[T]) Invalidate() {
	v.mu.Lock()
	defer v.mu.Unlock()
	var none T
	v.value, v.until = none, time.Time{}
	v.dropped++
}

// IsEmptyAndIdle reports whether there is neither a valid value nor a fetch.
func (v *Value[T]) IsEmptyAndIdle() bool {
	_, _, ok := v.cachedValue()
	return !ok && len(v.fetchLock) == 0
}
