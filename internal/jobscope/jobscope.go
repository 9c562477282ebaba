// Package jobscope lets the runs of one job share values in memory, so that cluster-wide work is
// not repeated for each host. The values are lost when the job's driver returns. They must
// therefore only save work: a run that finds none must be correct too.
package jobscope

import (
	"context"
	"reflect"
	"sync"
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
