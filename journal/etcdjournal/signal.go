package etcdjournal

import (
	"context"
	"crypto/rand"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/journal/internal/contract"
)

// Signal implements [journal.Journal].
func (j *Journal) Signal(ctx context.Context, run string, req journal.Request) error {
	return lifecycle.Wrap(j.appendRequest(ctx, run, req), "")
}

func (j *Journal) appendRequest(ctx context.Context, run string, req journal.Request) error {
	if err := lifecycle.CheckRunID(run); err != nil {
		return err
	}
	value, err := encodeValue(storedRequest{Version: journal.Version, Request: req})
	if err != nil {
		return err
	}

	// A retry writes the same key, which keeps its create revision and so its place in the order.
	put := clientv3.OpPut(j.keys.requestPrefix(run)+rand.Text(), value)
	resp, isUncertain, err := j.commitTxn(ctx,
		clientv3.OpTxn([]clientv3.Cmp{cmpKeyExists(j.keys.summaryKey(run))}, []clientv3.Op{put}, nil))
	switch {
	case err != nil && isUncertain:
		return lifecycle.Unknown.Errorf("the request may have been recorded: %w", err)
	case err != nil:
		return err
	case !resp.Succeeded:
		return contract.RunNotFoundError(run)
	}
	return nil
}

// Signals implements [journal.Journal].
func (j *Journal) Signals(ctx context.Context, run string) ([]journal.Request, error) {
	requests, err := j.readRequests(ctx, run)
	return requests, lifecycle.Wrap(err, "")
}

func (j *Journal) readRequests(ctx context.Context, run string) (requests []journal.Request, err error) {
	if err := lifecycle.CheckRunID(run); err != nil {
		return nil, err
	}

	resp, err := j.getWithRetry(ctx, j.keys.requestPrefix(run),
		clientv3.WithPrefix(), clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortAscend))
	if err != nil {
		return nil, err
	}

	for _, kv := range resp.Kvs {
		var stored storedRequest
		if err := decodeValue(kv, &stored); err != nil {
			return nil, err
		}
		requests = append(requests, stored.Request)
	}
	return requests, nil
}
