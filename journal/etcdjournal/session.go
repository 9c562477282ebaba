package etcdjournal

import (
	"context"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// A process has a single etcd lease, its session. The session ends only when etcd reports that it
// has expired: etcd extends all leases when it regains quorum, and concurrency.Session would have
// given up by then.

// ensureEtcdLease returns the session, and requests a new one if there is none.
func (j *Journal) ensureEtcdLease(ctx context.Context, c *clientv3.Client) (clientv3.LeaseID, error) {
	if id := j.currentEtcdLease(); id != 0 {
		return id, nil
	}

	granted, err := c.Grant(ctx, int64(j.cfg.Lease/time.Second))
	if err != nil {
		return 0, err
	}

	j.mu.Lock()
	defer j.mu.Unlock()
	if j.session == 0 { // else the new lease stays unused, and expires
		j.session = granted.ID
	}
	return j.session, nil
}

func (j *Journal) currentEtcdLease() clientv3.LeaseID {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.session
}

func (j *Journal) forgetEtcdLease(id clientv3.LeaseID) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.session == id {
		j.session = 0
	}
}

// runPeriodically runs a task four times in each lease time, until Close. The next round retries a
// failure.
func (j *Journal) runPeriodically(task func(context.Context, *clientv3.Client, clientv3.LeaseID) error) {
	ticker := time.NewTicker(j.cfg.Lease / 4)
	defer ticker.Stop()

	for {
		select {
		case <-j.base.Done():
			return
		case <-ticker.C:
		}

		if id := j.currentEtcdLease(); id != 0 {
			ctx, cancel := context.WithTimeout(j.base, j.cfg.Lease)
			_ = j.withRetry(ctx, func(ctx context.Context, c *clientv3.Client) error { return task(ctx, c, id) })
			cancel()
		}
	}
}

// renewEtcdLease does not use KeepAliveOnce, which retries without a pause while there is no
// leader.
func (j *Journal) renewEtcdLease(ctx context.Context, c *clientv3.Client, id clientv3.LeaseID) error {
	stream, err := etcdserverpb.NewLeaseClient(c.ActiveConnection()).LeaseKeepAlive(ctx)
	if err != nil {
		return err
	}

	_ = stream.Send(&etcdserverpb.LeaseKeepAliveRequest{ID: int64(id)}) // Recv returns the cause of a failure
	renewed, err := stream.Recv()
	if err != nil {
		return err
	}
	if renewed.TTL <= 0 {
		j.forgetEtcdLease(id)
	}
	return nil
}

// removeStrayLocks removes this session's unused locks: those of a failed Release, and of an
// Acquire that etcd applied after the call had failed. Otherwise, they would last as long as the
// process.
func (j *Journal) removeStrayLocks(ctx context.Context, c *clientv3.Client, id clientv3.LeaseID) error {
	for _, prefix := range []string{j.keys.runLockKey(""), j.keys.targetLockKey("")} {
		locks, err := c.Get(ctx, prefix, clientv3.WithPrefix())
		if err != nil {
			return err
		}

		for _, kv := range locks.Kvs {
			if nonce := string(kv.Value); kv.Lease == int64(id) && !j.isLockNonceInUse(nonce) {
				if _, err := c.Do(ctx, deleteOwnLockOp(nonce, string(kv.Key))); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

func (j *Journal) isLockNonceInUse(nonce string) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.nonces[nonce]
}

func cmpValueIsNonce(key, nonce string) clientv3.Cmp {
	return clientv3.Compare(clientv3.Value(key), "=", nonce)
}

func cmpKeyAbsent(key string) clientv3.Cmp {
	return clientv3.Compare(clientv3.CreateRevision(key), "=", 0)
}

func cmpKeyExists(key string) clientv3.Cmp {
	return clientv3.Compare(clientv3.CreateRevision(key), ">", 0)
}

// deleteOwnLockOp deletes a key, unless another owner has it by now.
func deleteOwnLockOp(nonce, key string) clientv3.Op {
	return clientv3.OpTxn([]clientv3.Cmp{cmpValueIsNonce(key, nonce)}, []clientv3.Op{clientv3.OpDelete(key)}, nil)
}
