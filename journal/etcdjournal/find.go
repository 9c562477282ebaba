package etcdjournal

import (
	"cmp"
	"context"
	"math"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/journal/internal/contract"
)

// pageSize is the maximum number of summaries in one etcd response.
const pageSize = 5000

// Find implements [journal.Journal].
func (j *Journal) Find(ctx context.Context, q journal.Query) ([]journal.RunSummary, error) {
	summaries, err := j.findRuns(ctx, q)
	return summaries, lifecycle.Wrap(err, "")
}

func (j *Journal) findRuns(ctx context.Context, q journal.Query) ([]journal.RunSummary, error) {
	if err := cmp.Or(q.Check(), ctx.Err()); err != nil {
		return nil, err
	}

	var after journal.RunSummary
	if q.After != "" {
		resp, err := j.getWithRetry(ctx, j.keys.summaryKey(q.After))
		if err != nil {
			return nil, err
		}
		if len(resp.Kvs) == 0 {
			return nil, contract.RunNotFoundError(q.After)
		}
		if after = decodeSummary(resp.Kvs[0]); after.Err != nil {
			return nil, after.Err
		}
	}

	if !q.Open && q.Target == "" { // the kind index is already sorted like the result
		index := j.keys.kindIndexPrefix(q.Kind)
		if q.After == "" {
			return j.scanIndex(ctx, index, "", q.Limit)
		}
		return j.scanIndex(ctx, index, newestFirstSortKey(after)+"\x00", q.Limit)
	}

	if !q.Open {
		var page []journal.RunSummary
		err := j.withRetry(ctx, func(ctx context.Context, c *clientv3.Client) (err error) {
			page, err = j.findByTarget(ctx, c, q, after)
			return err
		})
		return page, err
	}

	summaries, err := j.scanIndex(ctx, j.keys.openRunKey(""), "", 0)
	if err != nil {
		return nil, err
	}
	return q.Page(keepMatches(summaries, q), after), nil
}

func keepMatches(summaries []journal.RunSummary, q journal.Query) []journal.RunSummary {
	return slices.DeleteFunc(summaries, func(h journal.RunSummary) bool { return !q.Matches(h) })
}

// findByTarget decodes only the summaries that the query needs, because decoding takes far longer
// than fetching.
func (j *Journal) findByTarget(
	ctx context.Context, c *clientv3.Client, q journal.Query, after journal.RunSummary,
) ([]journal.RunSummary, error) {
	index := j.keys.targetIndexPrefix(q.Target)
	resp, err := c.Get(ctx, index, clientv3.WithPrefix()) // no transaction: see getWithRetry
	if err != nil {
		return nil, err
	}
	lastLease, err := c.Get(ctx, j.keys.lastLeaseKey(q.Target), clientv3.WithRev(resp.Header.Revision))
	if err != nil {
		return nil, err
	}

	lastEpoch := int64(math.MaxInt64)
	for _, kv := range lastLease.Kvs {
		if target := (storedTarget{}); decodeValue(kv, &target) == nil { // Acquire reports a damaged key
			lastEpoch = target.Last.Epoch
		}
	}

	kvs := resp.Kvs
	outlines := make([]journal.RunSummary, len(kvs))
	kvOf := make(map[string]*mvccpb.KeyValue, len(kvs))
	for i, kv := range kvs {
		outlines[i] = outlineOf(string(kv.Key[len(index):]), kv.Value)
		kvOf[outlines[i].Run] = kv
	}
	return q.PageFromOutlines(outlines, after, lastEpoch, func(runs []string) ([]journal.RunSummary, error) {
		summaries := make([]journal.RunSummary, len(runs))
		for i, run := range runs {
			summaries[i] = decodeSummary(kvOf[run])
		}
		err := j.refreshOpenRunSummaries(ctx, c, summaries, resp.Header.Revision)
		return keepMatches(summaries, q), err
	})
}

// scanIndex returns the summaries of an index, from the key index+from on. A limit of 0 means all.
func (j *Journal) scanIndex(ctx context.Context, index, from string, limit int) ([]journal.RunSummary, error) {
	var summaries []journal.RunSummary
	next := index + from
	for next != "" {
		size := pageSize
		if limit > 0 {
			size = min(size, limit-len(summaries))
		}

		err := j.withRetry(ctx, func(ctx context.Context, c *clientv3.Client) error {
			resp, err := c.Get(ctx, next, clientv3.WithRange(clientv3.GetPrefixRangeEnd(index)),
				clientv3.WithLimit(int64(size)))
			if err != nil {
				return err
			}

			page := decodeSummaries(resp)
			if index != j.keys.openRunKey("") {
				if err := j.refreshOpenRunSummaries(ctx, c, page, resp.Header.Revision); err != nil {
					return err
				}
			}

			summaries = append(summaries, page...)
			next = ""
			if resp.More {
				next = string(resp.Kvs[len(resp.Kvs)-1].Key) + "\x00"
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
		if limit > 0 && len(summaries) >= limit {
			break
		}
	}
	return summaries, nil
}

func decodeSummaries(resp *clientv3.GetResponse) []journal.RunSummary {
	summaries := make([]journal.RunSummary, len(resp.Kvs))
	for i, kv := range resp.Kvs {
		summaries[i] = decodeSummary(kv)
	}
	return summaries
}

// refreshOpenRunSummaries replaces the summaries of open runs, because an index has their state at
// the time of opening.
func (j *Journal) refreshOpenRunSummaries(
	ctx context.Context, c *clientv3.Client, summaries []journal.RunSummary, revision int64,
) error {
	if !slices.ContainsFunc(summaries, func(h journal.RunSummary) bool { return h.State == lifecycle.StateOpen }) {
		return nil
	}

	resp, err := c.Get(ctx, j.keys.openRunKey(""), clientv3.WithPrefix(), clientv3.WithRev(revision))
	if err != nil {
		return err
	}
	open := map[string]journal.RunSummary{}
	for _, h := range decodeSummaries(resp) {
		open[h.Run] = h
	}

	for i, h := range summaries {
		if fresh, ok := open[h.Run]; ok {
			summaries[i] = fresh
		}
	}
	return nil
}
