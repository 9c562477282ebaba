package ncn

import (
	"context"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/kube"
)

// mapParallel calls f for each item, at most 16 at a time and returns the results in order.
func mapParallel[T, R any](items []T, f func(T) R) []R {
	results := make([]R, len(items))
	slots := make(chan struct{}, 16)
	var wg guard.Group
	for i, item := range items {
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			results[i] = f(item)
		})
	}
	wg.Wait()
	return results
}

// onceValue is [sync.OnceValue] for a function that may wait. Concurrent callers queue on a
// channel, because the clock of testing/synctest stops while a goroutine waits for a mutex.
func onceValue[T any](f func() T) func() T {
	once, turn := sync.OnceValue(f), make(chan struct{}, 1)
	return func() T {
		turn <- struct{}{}
		defer func() { <-turn }()
		return once()
	}
}

// stateTimeout limits a request for the state of a node or of the cluster.
const stateTimeout = 30 * time.Second

func callWithTimeout(ctx context.Context, call func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, stateTimeout)
	defer cancel()
	return guard.Call("the request", func() error { return call(ctx) })
}

// readWithTimeout is callWithTimeout for a call that has a result.
func readWithTimeout[T any](ctx context.Context, read func(context.Context) (T, error)) (result T, err error) {
	err = callWithTimeout(ctx, func(ctx context.Context) (err error) {
		result, err = read(ctx)
		return err
	})
	return result, err
}

func (s *boundSite) readNodeWithTimeout(ctx context.Context, name string) (kube.Node, error) {
	return readWithTimeout(ctx, func(ctx context.Context) (kube.Node, error) { return s.Kube.Node(ctx, name) })
}
