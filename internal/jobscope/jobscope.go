// Package jobscope lets the runs of one job share values in memory, so that cluster-wide work is
// not repeated for each host. The values are lost when the job's driver returns. They must
// therefore only save work: a run that finds none must be correct too.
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

// NewPreview is [New] for planning whose plans are never run.
func NewPreview(ctx context.Context) context.Context {
	return context.WithValue(New(ctx), previewKey{}, true)
}

// ReadOnceInPreview shares the first successful answer of type T among the hosts of a preview.
// Callers must not change the answer. Outside a preview, each call reads fresh state.
func ReadOnceInPreview[T any](ctx context.Context, read func(context.Context) (T, error)) (T, error) {
	if ctx.Value(previewKey{}) == nil {
		return read(ctx)
	}
	answer := SharedValue[atomic.Pointer[T]](ctx)
	if known := answer.Load(); known != nil {
		return *known, nil
	}
	value, err := read(ctx)
	if err == nil {
		answer.Store(&value)
	}
	return value, err
}
