package ncn

import (
	"context"
	"time"

	"github.com/ncnkit/lifecycle/internal/guard"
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

// stateTimeout limits each request of NodeStates.
const stateTimeout = 30 * time.Second

func callWithTimeout(ctx context.Context, call func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, stateTimeout)
	defer cancel()
	return guard.Call("the request", func() error { return call(ctx) })
}
