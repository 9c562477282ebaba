// Package jobscope keeps values in memory for one job or one run, so that work is not repeated for
// each host or each step. The values are lost when the owner returns, so use them only as a cache:
// a run must still be correct without them.
package jobscope

import (
	"context"
	"sync"
	"sync/atomic"
)

// Cache holds one value for each type and key. The zero value is empty and ready to use.
type Cache struct{ values sync.Map }

// Value returns the value of type T for a key, which is zero at first. A nil cache returns a new
// value each time. T must be safe for concurrent use.
func (c *Cache) Value[T any, K comparable](key K) *T {
	value, _ := c.loadOrStore(key, new(T))
	return value
}

func (c *Cache) loadOrStore[T any, K comparable](key K, fresh *T) (value *T, wasStored bool) {
	if c == nil {
		return fresh, false
	}
	entry, wasStored := c.values.LoadOrStore(entryKey[T, K]{key}, fresh)
	return entry.(*T), wasStored
}

// entryKey is a different type for each T, so values of different types never collide.
type entryKey[T any, K comparable] struct{ key K }

type scopeKey struct{}

type scope struct {
	job, run  *Cache // nil outside a job, and outside a run
	isPreview bool
}

func scopeOf(ctx context.Context) scope {
	s, _ := ctx.Value(scopeKey{}).(scope)
	return s
}

// New returns a context for a job that has no values yet. The job is no preview, even if a check
// starts it from one.
func New(ctx context.Context) context.Context {
	return context.WithValue(ctx, scopeKey{}, scope{job: new(Cache), run: scopeOf(ctx).run})
}

// NewPreview is like [New], for building plans that will never run.
func NewPreview(ctx context.Context) context.Context { return WithPreview(ctx, new(Cache)) }

// WithPreview is like [NewPreview], but continues with the values in c.
func WithPreview(ctx context.Context, c *Cache) context.Context {
	return context.WithValue(ctx, scopeKey{}, scope{job: c, run: scopeOf(ctx).run, isPreview: true})
}

// IsPreview reports whether ctx belongs to a preview.
func IsPreview(ctx context.Context) bool { return scopeOf(ctx).isPreview }

// WithRun returns a context in which [OfRun] returns c.
func WithRun(ctx context.Context, c *Cache) context.Context {
	s := scopeOf(ctx)
	s.run = c
	return context.WithValue(ctx, scopeKey{}, s)
}

// OfRun returns the cache that the steps of a run share, or nil. A resumed run starts with an empty
// one, and planning has its own.
func OfRun(ctx context.Context) *Cache { return scopeOf(ctx).run }

// SharedValue returns the job's only value of type T: see [Cache.Value].
func SharedValue[T any](ctx context.Context) *T { return scopeOf(ctx).job.Value[T]("") }

// ReadOnceInPreview caches the first successful response of type T for all hosts in a preview.
// Callers must not modify the response. Outside a preview, every call reads fresh state.
func ReadOnceInPreview[T any](ctx context.Context, read func(context.Context) (T, error)) (T, error) {
	return ReadOnceForKey(ctx, "", read)
}

// ReadOnceForKey is like [ReadOnceInPreview], but caches one response per key. Concurrent callers
// wait for the first read. If it fails, they each read independently, so that their timeouts do not
// add up.
func ReadOnceForKey[T any](ctx context.Context, key string, read func(context.Context) (T, error)) (T, error) {
	if !IsPreview(ctx) {
		return read(ctx)
	}

	shared, hasReader := scopeOf(ctx).job.loadOrStore(key, &response[T]{tried: make(chan struct{})})
	if hasReader {
		select {
		case <-shared.tried:
		case <-ctx.Done():
		}
	} else {
		defer close(shared.tried)
	}
	if known := shared.value.Load(); known != nil {
		return *known, nil
	}

	value, err := read(ctx)
	if err == nil {
		shared.value.Store(&value)
	}
	return value, err
}

type response[T any] struct {
	tried chan struct{} // closed after the first read
	value atomic.Pointer[T]
}
