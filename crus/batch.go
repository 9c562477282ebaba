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
	open map[string]*batch // by key: the batches that still accept nodes
}

type batch struct {
	nodes   []string
	done    chan struct{} // closed when results and err are set
	results any
	err     error
}

func newBatcher(linger func() time.Duration) *batcher {
	return &batcher{linger: linger, open: map[string]*batch{}}
}

// joinBatchAndWait adds a node to the open batch for key and returns the finished batch and the
// node's index in it. The first node waits for others to join and then calls f for all of them.
// Because the call starts after every node has joined, no node gets a stale response.
func (b *batcher) joinBatchAndWait(ctx context.Context, key, node string, f func([]string) (any, error)) (*batch, int) {
	b.mu.Lock()
	own := b.open[key]
	if own == nil {
		own = &batch{done: make(chan struct{}), err: lifecycle.Internal.Errorf("the call %q panicked", key)}
		b.open[key] = own
	}
	i := len(own.nodes)
	own.nodes = append(own.nodes, node)
	b.mu.Unlock()

	if i > 0 {
		<-own.done // all runs of an owner end with the same context
		return own, i
	}

	defer close(own.done)
	_ = clock.Sleep(ctx, b.linger())
	b.mu.Lock()
	delete(b.open, key)
	b.mu.Unlock()
	own.results, own.err = f(own.nodes)
	return own, i
}

// batchUpdate calls f once for all nodes that use the same key at about the same time.
func (b *batcher) batchUpdate(ctx context.Context, key, node string, f func(nodes []string) error) error {
	own, _ := b.joinBatchAndWait(ctx, key, node, func(nodes []string) (any, error) { return nil, f(nodes) })
	return own.err
}

// queryNodeInBatch is like [batcher.batchUpdate], for a function that returns one result per node.
func queryNodeInBatch[T any](
	ctx context.Context, b *batcher, key, node string, f func([]string) ([]T, error),
) (v T, err error) {
	own, i := b.joinBatchAndWait(ctx, key, node, func(nodes []string) (any, error) { return f(nodes) })
	results, _ := own.results.([]T)
	switch {
	case own.err != nil:
		return v, own.err
	case len(results) != len(own.nodes):
		return v, lifecycle.Internal.Errorf("%d responses for %d nodes", len(results), len(own.nodes))
	}
	return results[i], nil
}
