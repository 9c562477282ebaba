package etcdjournal

import (
	"context"
	"fmt"
	"hash/crc32"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/journal/internal/contract"
)

// Wait implements [journal.Journal] with an etcd watch. Wait returns after Config.Lease at the
// latest, because a watch on a hung member delivers no events.
func (j *Journal) Wait(ctx context.Context, run string, seen int64) (int64, error) {
	latest, err := j.waitForChange(ctx, run, seen)
	if err != nil {
		return seen, lifecycle.Wrap(err, "")
	}
	return latest, nil
}

func (j *Journal) waitForChange(ctx context.Context, run string, seen int64) (int64, error) {
	if err := contract.ValidateWaitArgs(ctx, run); err != nil {
		return 0, err
	}

	watchCtx, cancel := context.WithTimeout(clientv3.WithRequireLeader(ctx), j.cfg.Lease)
	defer cancel()

	prefix, readVersion := j.keys.runPrefix(run), j.countKeys
	if run == "" {
		prefix, readVersion = j.keys.locksAndOpenRunsPrefix(), j.computeKeysChecksum
	}

	for {
		version, revision, err := readVersion(ctx, prefix)
		if err != nil {
			return 0, err
		}
		if version != seen || watchCtx.Err() != nil {
			return version, nil
		}

		if err := j.watchForNextWrite(watchCtx, prefix, revision); err != nil {
			return 0, err
		}
	}
}

// countKeys returns the number of a run's keys, which only grows and so serves as its version.
func (j *Journal) countKeys(ctx context.Context, prefix string) (version, revision int64, err error) {
	resp, err := j.getWithRetry(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err != nil {
		return 0, 0, err
	}
	return resp.Count, resp.Header.Revision, nil
}

// computeKeysChecksum returns a checksum of the open runs and their owners, which serves as their
// version.
func (j *Journal) computeKeysChecksum(ctx context.Context, prefix string) (version, revision int64, err error) {
	resp, err := j.getWithRetry(ctx, prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return 0, 0, err
	}

	sum := crc32.NewIEEE()
	for _, kv := range resp.Kvs {
		_, _ = fmt.Fprintln(sum, string(kv.Key), kv.CreateRevision)
	}
	return int64(sum.Sum32()), resp.Header.Revision, nil
}

// watchForNextWrite returns after the first write since revision, or when ctx ends. A watch that
// fails, for a compaction or a lost leader, counts as a write.
func (j *Journal) watchForNextWrite(ctx context.Context, prefix string, revision int64) error {
	client, err := j.ensureClient(ctx)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if resp := <-client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(revision+1)); len(resp.Events) == 0 {
		_ = clock.Sleep(ctx, retryInterval)
	}
	return nil
}
