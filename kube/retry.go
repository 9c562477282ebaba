package kube

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/internal/runenv"
)

// callTimeout limits each request, so that a hung server cannot use up the overall timeout.
const callTimeout = 30 * time.Second

const waitForServer = "the Kubernetes API to respond"

// maxConflicts limits how often a change starts over because another client wrote first.
const maxConflicts = 10

// callWithTimeout calls f once, limited by callTimeout.
func callWithTimeout[T any](ctx context.Context, f func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return f(ctx)
}

// writeWithTimeout is callWithTimeout for a request without a result.
func writeWithTimeout(ctx context.Context, write func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return write(ctx)
}

// retryRead retries a read until it succeeds, fails permanently, or ctx ends.
func retryRead[T any](ctx context.Context, o options, f func(context.Context) (T, error)) (T, error) {
	defer lifecycle.NotifyWaitEnded(ctx, waitForServer)
	var last error
	for tries := 1; ; tries++ {
		v, err := callWithTimeout(ctx, f)
		if err == nil {
			return v, nil
		}
		if ctx.Err() == nil && !lifecycle.KindOf(err).Temporary() {
			return v, err
		}

		last = lastErrorBeforeCancel(ctx, last, err)
		lifecycle.NotifyWaiting(ctx, waitForServer, last.Error())
		if err := runenv.CheckInterrupt(ctx); err != nil {
			return v, err
		}
		if clock.Sleep(ctx, o.retryDelay(tries)) != nil {
			return v, contextEndedError(ctx, last)
		}
	}
}

// isAuthOrInvalidError reports whether err needs manual intervention, so that retrying is
// pointless.
func isAuthOrInvalidError(err error) bool {
	switch lifecycle.KindOf(err) {
	case lifecycle.Denied, lifecycle.Unauthenticated, lifecycle.Invalid:
		return true
	}
	return false
}

// isRetryableWrite reports whether a write failed temporarily or lost its response.
func isRetryableWrite(kind lifecycle.Kind) bool {
	return kind == lifecycle.Unknown || kind.Temporary()
}

// retryDelay returns the delay after the given number of attempts: at most 5 polling intervals.
func (o options) retryDelay(tries int) time.Duration {
	return time.Duration(min(max(tries, 1), 5)) * o.poll
}

// lastErrorBeforeCancel returns the most recent error that came from the server. Once ctx has
// ended, err may only reflect that, so the previous error is preferred.
func lastErrorBeforeCancel(ctx context.Context, last, err error) error {
	if ctx.Err() != nil && last != nil {
		return last
	}
	return err
}

// contextEndedError returns the error for a context that ended while requests were failing.
func contextEndedError(ctx context.Context, last error) error {
	return lifecycle.KindOf(ctx.Err()).Errorf("%w; last error from the API server: %w", ctx.Err(), last)
}

// patchNodeWithRetry reads the node and applies the patch that buildPatch returns, if any. It
// starts over after a Conflict, a lost response or a temporary failure.
func patchNodeWithRetry(
	ctx context.Context, api Nodes, node string, o options, buildPatch func(Node) (*NodePatch, error),
) (Node, error) {
	defer lifecycle.NotifyWaitEnded(ctx, waitForServer)
	conflicts := 0
	var last error
	for tries := 1; ; tries++ {
		n, err := retryRead(ctx, o, func(ctx context.Context) (Node, error) { return api.Node(ctx, node) })
		if err != nil {
			return n, err
		}
		p, err := buildPatch(n)
		if err != nil {
			return n, err
		}
		if p == nil {
			return n, nil
		}

		p.Version = n.Version
		n, err = callWithTimeout(ctx, func(ctx context.Context) (Node, error) { return api.PatchNode(ctx, node, *p) })
		switch kind := lifecycle.KindOf(err); {
		case err == nil:
			return n, nil
		case kind == lifecycle.Conflict && conflicts < maxConflicts:
			conflicts++
			continue
		case ctx.Err() == nil && !isRetryableWrite(kind):
			return n, err
		}

		last = lastErrorBeforeCancel(ctx, last, err)
		lifecycle.NotifyWaiting(ctx, waitForServer, last.Error())
		if clock.Sleep(ctx, o.retryDelay(tries)) != nil {
			return n, contextEndedError(ctx, last)
		}
	}
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

// retryChange retries change after a Conflict, a lost response or a temporary failure. change must
// read before it writes, so that it does not repeat a request that has already taken effect.
func retryChange(ctx context.Context, o options, change func() error) error {
	defer lifecycle.NotifyWaitEnded(ctx, waitForServer)
	var last error
	for tries := 1; ; tries++ {
		err := change()
		switch kind := lifecycle.KindOf(err); {
		case err == nil:
			return nil
		case kind == lifecycle.Conflict && tries < maxConflicts:
			// A different object now has this name, which the next read will detect.
		case ctx.Err() == nil && !isRetryableWrite(kind):
			return err
		}

		last = lastErrorBeforeCancel(ctx, last, err)
		lifecycle.NotifyWaiting(ctx, waitForServer, last.Error())
		if clock.Sleep(ctx, o.retryDelay(tries)) != nil {
			return contextEndedError(ctx, last)
		}
	}
}
