package kube

import (
	"context"
	"errors"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/jobscope"
)

// readOnce is retryRead with a cache: o.reads, and in a job preview, the one that all nodes share.
func readOnce[T any](ctx context.Context, o options, key string, read func(context.Context) (T, error)) (T, error) {
	if known, ok := o.reads.Load(key); ok {
		return known.(T), nil
	}
	value, err := jobscope.ReadOnceForKey(ctx, key, func(ctx context.Context) (T, error) {
		return retryRead(ctx, o, read)
	})
	if err == nil {
		o.reads.Store(key, value)
	}
	return value, err
}

func ignoreNotFound(err error) error {
	if errors.Is(err, lifecycle.NotFound) {
		return nil
	}
	return err
}
