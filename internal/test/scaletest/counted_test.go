package scaletest_test

import (
	"context"
	"fmt"
	"path"
	"runtime"
	"sync"
	"sync/atomic"

	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
)

// countedJournal counts the records and run summaries that a journal returns.
type countedJournal struct {
	journal.Journal
	items atomic.Int64
}

func (c *countedJournal) Records(ctx context.Context, run string) ([]journal.Record, error) {
	records, err := c.Journal.Records(ctx, run)
	c.items.Add(int64(len(records)))
	return records, err
}

func (c *countedJournal) Find(ctx context.Context, q journal.Query) ([]journal.RunSummary, error) {
	summaries, err := c.Journal.Find(ctx, q)
	c.items.Add(int64(len(summaries)))
	return summaries, err
}

// countedKube counts the lists of all Nodes, and the pods in all lists.
type countedKube struct {
	kube.API
	nodeLists, pods atomic.Int64

	mu      sync.Mutex
	listers map[string]int // number of lists by call stack, for the failure message
}

func (c *countedKube) Nodes(ctx context.Context) ([]kube.Node, error) {
	c.nodeLists.Add(1)
	callers := "\n"
	for depth := range 6 {
		_, file, line, _ := runtime.Caller(depth + 1)
		callers += fmt.Sprintf("%s:%d ", path.Base(file), line)
	}

	c.mu.Lock()
	if c.listers == nil {
		c.listers = map[string]int{}
	}
	c.listers[callers]++
	c.mu.Unlock()

	return c.API.Nodes(ctx)
}

func (c *countedKube) Pods(ctx context.Context, q kube.PodQuery) (kube.PodList, error) {
	list, err := c.API.Pods(ctx, q)
	c.pods.Add(int64(len(list.Pods)))
	return list, err
}

func workerNames(n int) (hosts []string) {
	for i := range n {
		hosts = append(hosts, fmt.Sprintf("ncn-w%03d", i+1))
	}
	return hosts
}

func errOf[T any](_ T, err error) error { return err }
