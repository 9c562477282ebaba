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
	joined := b.open[key]
	if joined == nil {
		joined = &batch{done: make(chan struct{}), err: lifecycle.Internal.Errorf("the call %q panicked", key)}
		b.open[key] = joined
	}
	i := len(joined.nodes)
	joined.nodes = append(joined.nodes, node)
	b.mu.Unlock()

	if i > 0 {
		<-joined.done // all runs of an owner end with the same context
		return joined, i
	}

	defer close(joined.done)
	_ = clock.Sleep(ctx, b.linger())
	b.mu.Lock()
	delete(b.open, key)
	b.mu.Unlock()
	joined.results, joined.err = f(joined.nodes)
	return joined, i
}

// batchUpdate calls f once for all nodes that use the same key at about the same time.
func (b *batcher) batchUpdate(ctx context.Context, key, node string, f func(nodes []string) error) error {
	joined, _ := b.joinBatchAndWait(ctx, key, node, func(nodes []string) (any, error) { return nil, f(nodes) })
	return joined.err
}

// queryNodeInBatch is like [batcher.batchUpdate], for a function that returns one result per node.
func queryNodeInBatch[T any](
	ctx context.Context, b *batcher, key, node string, f func([]string) ([]T, error),
) (v T, err error) {
	joined, i := b.joinBatchAndWait(ctx, key, node, func(nodes []string) (any, error) { return f(nodes) })
	results, _ := joined.results.([]T)
	switch {
	case joined.err != nil:
		return v, joined.err
	case len(results) != len(joined.nodes):
		return v, lifecycle.Internal.Errorf("%d responses for %d nodes", len(results), len(joined.nodes))
	}
	return results[i], nil
}
