package etcdjournal

import (
	"cmp"
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/journal/internal/contract"
)

// Remove implements [journal.Journal]. etcd reuses the space after its next compaction. If etcd's
// response is lost, Remove may remove the run and return NotFound.
func (j *Journal) Remove(ctx context.Context, h journal.RunSummary) error {
	if err := lifecycle.CheckRunID(h.Run); err != nil {
		return lifecycle.Wrap(err, "")
	}

	err := j.withRetry(ctx, func(ctx context.Context, c *clientv3.Client) error { return j.tryRemoveRun(ctx, c, h) })
	return lifecycle.Wrap(err, "")
}

func (j *Journal) tryRemoveRun(ctx context.Context, c *clientv3.Client, h journal.RunSummary) error {
	kvs, err := getKeysAtomically(ctx, c, j.keys.summaryKey(h.Run), j.keys.openRunKey(h.Run), j.keys.runLockKey(h.Run))
	if err != nil {
		return err
	}

	summary, open, runLock := kvs[0], kvs[1], kvs[2]
	if summary == nil {
		return contract.RunNotFoundError(h.Run)
	}
	current := decodeSummary(cmp.Or(open, summary))
	if runLock != nil {
		return contract.LockedByOwnerError("run "+h.Run, h.Run, current.Owner)
	}
	if err := cmp.Or(current.Err, h.CheckRemovable(current)); err != nil {
		return err
	}

	ops := []clientv3.Op{clientv3.OpDelete(j.keys.runPrefix(h.Run), clientv3.WithPrefix())}
	for _, key := range j.keys.allSummaryKeys(current) {
		ops = append(ops, clientv3.OpDelete(key))
	}
	resp, err := c.Txn(ctx).If(
		clientv3.Compare(clientv3.ModRevision(j.keys.summaryKey(h.Run)), "=", summary.ModRevision),
		cmpKeyAbsent(j.keys.runLockKey(h.Run)),
	).Then(ops...).Commit()
	if err != nil {
		return err
	}
	if !resp.Succeeded {
		return errStaleRead
	}
	return nil
}
