package crus

import (
	"context"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
)

// maxLinger is the longest that a call waits for other nodes to join its batch.
const maxLinger = 500 * time.Millisecond

// batcher merges concurrent calls from the runs of many nodes into a single service call.
type batcher struct {
	linger func() time.Duration

	mu   sync.Mutex
	open map[string]any // by key: each *batch[T] that still accepts nodes
}

type batch[T any] struct {
	nodes   []string
	done    chan struct{} // closed when results and err are set
	results []T
	err     error
}

func newBatcher(linger func() time.Duration) *batcher {
	return &batcher{linger: linger, open: map[string]any{}}
}

// batchQuery adds a node to the open batch for key and returns the node's result. The first node
// waits for others to join and then calls f, which returns one result per node. Because the call
// starts after every node has joined, no node gets a stale response.
func (b *batcher) batchQuery[T any](
	ctx context.Context, key, node string, f func(nodes []string) ([]T, error),
) (zero T, err error) {
	b.mu.Lock()
	joined, isOpen := b.open[key].(*batch[T])
	if !isOpen {
		joined = &batch[T]{done: make(chan struct{}), err: lifecycle.Internal.Errorf("the call %q panicked", key)}
		b.open[key] = joined
	}
	i := len(joined.nodes)
	joined.nodes = append(joined.nodes, node)
	b.mu.Unlock()

	if isOpen {
		<-joined.done // all runs of an owner end with the same context
	} else {
		defer close(joined.done)
		_ = clock.Sleep(ctx, b.linger())
		b.mu.Lock()
		delete(b.open, key)
		b.mu.Unlock()
		joined.results, joined.err = f(joined.nodes)
	}

	switch {
	case joined.err != nil:
		return zero, joined.err
	case len(joined.results) != len(joined.nodes):
		return zero, lifecycle.Internal.Errorf("%d responses for %d nodes", len(joined.results), len(joined.nodes))
	}
	return joined.results[i], nil
}

// batchUpdate calls f once for all nodes that use the same key at about the same time.
func (b *batcher) batchUpdate(ctx context.Context, key, node string, f func(nodes []string) error) error {
	_, err := b.batchQuery(ctx, key, node, func(nodes []string) ([]struct{}, error) {
		return make([]struct{}, len(nodes)), f(nodes)
	})
	return err
}
