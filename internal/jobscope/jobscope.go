// Package jobscope lets the runs of one job share values in memory, so that cluster-wide work is
// not repeated for each host. The values are lost when the job's owner returns, so use them only as
// a cache: a run must still be correct without them.
package jobscope

import (
	"context"
	"reflect"
	"sync"
	"sync/atomic"
)

type scopeKey struct{}

// New returns a context with an empty scope.
func New(ctx context.Context) context.Context {
	return context.WithValue(ctx, scopeKey{}, new(sync.Map))
}

// SharedValue returns the scope's only value of type T, which is zero at first. Outside a scope,
// each call returns a new value. T must be safe for concurrent use.
func SharedValue[T any](ctx context.Context) *T {
	scope, ok := ctx.Value(scopeKey{}).(*sync.Map)
	if !ok {
		return new(T)
	}
	value, _ := scope.LoadOrStore(reflect.TypeFor[T](), new(T))
	return value.(*T)
}

type previewKey struct{}

// NewPreview is like [New], for building plans that will never run.
func NewPreview(ctx context.Context) context.Context {
	return context.WithValue(New(ctx), previewKey{}, true)
}

// IsPreview reports whether the scope comes from [NewPreview].
func IsPreview(ctx context.Context) bool { return ctx.Value(previewKey{}) != nil }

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

	entry, hasReader := SharedValue[responses[T]](ctx).LoadOrStore(key, &response[T]{tried: make(chan struct{})})
	shared := entry.(*response[T])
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

type responses[T any] struct{ sync.Map } // of *response[T], by key

type response[T any] struct {
	tried chan struct{} // closed after the first read
	value atomic.Pointer[T]
}
