package bootsrv

import (
	"context"
	"time"

	"github.com/ncnkit/lifecycle"
)

// within calls f in a new goroutine, and returns after d at the latest, because a hanging system call does not end with its
// context. If f panics, within returns an error: net/http does not recover panics in other goroutines. Errors: those of f and
// of ctx.
func within[T any](ctx context.Context, d time.Duration, f func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	type result struct {
		value T
		err   error
	}
	ended := make(chan result, 1)
	go func() {
		var r result
		defer func() {
			if broken := recover(); broken != nil {
				r.err = lifecycle.Errorf(lifecycle.Internal, "", "", "a Content or Source panicked: %v; report this to its author", broken)
			}
			ended <- r
		}()
		r.value, r.err = f(ctx)
	}()
	select {
	case r := <-ended:
		return r.value, r.err
	case <-ctx.Done():
		var none T
		return none, ctx.Err()
	}
}
