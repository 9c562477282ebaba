package etcdjournal

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/journal/internal/contract"
)

// Append implements [journal.Journal].
func (j *Journal) Append(ctx context.Context, lease journal.Lease, rec journal.Record) error {
	return lifecycle.Wrap(j.appendRecord(ctx, lease, rec), contract.TargetNameIfValid(lease.Target))
}

func (j *Journal) appendRecord(ctx context.Context, lease journal.Lease, rec journal.Record) error {
	l, err := j.findHeldLock(ctx, lease)
	if err != nil {
		return err
	}

	l.appending.Lock()
	defer l.appending.Unlock()
	if l.isBroken.Load() {
		return contract.LeaseLostError(lease.Run, lease.Epoch)
	}

	rec.Version = journal.Version
	rec.Run = l.Run
	rec.Rev = l.summary.Rev + 1
	rec.Epoch = l.Epoch
	value, err := encodeValue(rec)
	if err != nil {
		return err
	}

	key := j.keys.recordKey(l.Run, rec.Rev)
	summary := summaryAfterRecord(l, rec)
	ops, err := j.buildSummaryUpdateOps(l, summary)
	if err != nil {
		return err
	}

	conditions := []clientv3.Cmp{cmpValueIsNonce(j.keys.targetLockKey(l.Target), l.nonce), cmpKeyAbsent(key)}
	if rec.Rev > 1 { // a restored snapshot may contain the lock but not the latest records
		conditions = append(conditions, cmpKeyExists(j.keys.recordKey(l.Run, rec.Rev-1)))
	}
	resp, isUncertain, err := j.commitTxn(ctx,
		clientv3.OpTxn(conditions, append(ops, clientv3.OpPut(key, value)), []clientv3.Op{clientv3.OpGet(key)}))
	if err != nil && isUncertain {
		l.isBroken.Store(true)
		return lifecycle.Unknown.Errorf("the %s record may have been written: %w", rec.Type, err)
	}
	if err != nil {
		return err
	}
	if !resp.Succeeded {
		// The value has the epoch, so an equal one comes from an earlier attempt of this call.
		if found := resp.Responses[0].GetResponseRange().GetKvs(); len(found) == 0 || string(found[0].Value) != value {
			l.isBroken.Store(true)
			return contract.LeaseLostError(lease.Run, lease.Epoch)
		}
	}

	l.summary = summary
	return nil
}

// summaryAfterRecord returns the summary of a run after one more record.
func summaryAfterRecord(l *heldLock, rec journal.Record) journal.RunSummary {
	last := journal.SummaryOf([]journal.Record{rec})
	summary := l.summary
	if rec.Rev == 1 {
		summary = last
	}

	summary.State = last.State
	summary.Rev = last.Rev
	summary.Ended = last.Ended
	summary.Owner = ""
	if summary.State == lifecycle.StateOpen {
		summary.Owner = l.Owner
	}
	return summary
}

// buildSummaryUpdateOps returns the writes of a run's new summary. While the run stays open, only
// one key changes.
func (j *Journal) buildSummaryUpdateOps(l *heldLock, summary journal.RunSummary) ([]clientv3.Op, error) {
	value, err := encodeValue(storedSummary{Version: journal.Version, Head: summary, Lock: l.Target})
	if err != nil {
		return nil, err
	}

	ops := []clientv3.Op{clientv3.OpDelete(j.keys.openRunKey(l.Run))}
	if summary.State == lifecycle.StateOpen {
		ops[0] = clientv3.OpPut(j.keys.openRunKey(l.Run), value)
	}

	if summary.State != lifecycle.StateOpen || l.summary.State != lifecycle.StateOpen {
		for _, key := range j.keys.allSummaryKeys(summary) {
			ops = append(ops, clientv3.OpPut(key, value))
		}
	}
	return ops, nil
}

// Records implements [journal.Journal].
func (j *Journal) Records(ctx context.Context, run string) ([]journal.Record, error) {
	recs, err := j.readRecords(ctx, run)
	return recs, lifecycle.Wrap(err, "")
}

func (j *Journal) readRecords(ctx context.Context, run string) ([]journal.Record, error) {
	if err := lifecycle.CheckRunID(run); err != nil {
		return nil, err
	}

	resp, err := j.getWithRetry(ctx, j.keys.recordPrefix(run), clientv3.WithPrefix())
	if err != nil {
		return nil, err
	}
	if len(resp.Kvs) == 0 {
		return nil, contract.RunNotFoundError(run)
	}

	recs := make([]journal.Record, len(resp.Kvs))
	for i, kv := range resp.Kvs {
		if err := decodeValue(kv, &recs[i]); err != nil {
			return nil, err
		}
		if rec := &recs[i]; rec.Run != run || rec.Rev != int64(i+1) {
			return nil, corruptionError(kv, "found record %d of run %s, want record %d", rec.Rev, rec.Run, i+1)
		}
	}
	return recs, nil
}
