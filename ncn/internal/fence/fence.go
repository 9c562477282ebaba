// Package fence wraps clients whose servers cannot detect a stale owner. Each wrapper checks the
// run's lease immediately before every write (I6), so an owner that was paused and replaced in the
// meantime changes nothing when it resumes.
package fence

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/power"
)

// PowerWithLeaseCheck returns a controller that checks the lease before each write to a BMC.
func PowerWithLeaseCheck(c power.Controller) power.Controller { return fencedPower{c} }

// KubeWithLeaseCheck returns a client that checks the lease before each write to Kubernetes.
func KubeWithLeaseCheck(api kube.API) kube.API { return fencedKube{api} }

// EtcdWithLeaseCheck returns a client that checks the lease before adding or removing a member.
func EtcdWithLeaseCheck(c etcd.Cluster) etcd.Cluster { return fencedEtcd{c} }

// ReaderWithLeaseCheck returns a reader that fails once the lease is lost.
func ReaderWithLeaseCheck(ctx context.Context, r io.Reader) io.Reader {
	return &fencedReader{ctx: ctx, r: r}
}

type fencedPower struct{ power.Controller }

func (f fencedPower) Do(ctx context.Context, b power.BMC, a power.Action) error {
	if err := lifecycle.CheckLease(ctx); err != nil {
		return err
	}
	return f.Controller.Do(ctx, b, a)
}

func (f fencedPower) SetBoot(ctx context.Context, b power.BMC, boot power.Boot) error {
	if err := lifecycle.CheckLease(ctx); err != nil {
		return err
	}
	return f.Controller.SetBoot(ctx, b, boot)
}

// StoreWithLeaseCheck returns a store that checks the lease before each write, and during uploads.
func StoreWithLeaseCheck(s backup.Store) backup.Store { return fencedStore{s} }

type fencedStore struct{ backup.Store }

func (f fencedStore) Put(ctx context.Context, key string, r io.Reader) error {
	if err := lifecycle.CheckLease(ctx); err != nil {
		return err
	}
	return f.Store.Put(ctx, key, ReaderWithLeaseCheck(ctx, r))
}

func (f fencedStore) Delete(ctx context.Context, key string) error {
	if err := lifecycle.CheckLease(ctx); err != nil {
		return err
	}
	return f.Store.Delete(ctx, key)
}

// fencedReader returns an error once its owner has been replaced. It checks the lease at the end of
// the stream, so that a stale owner cannot complete an upload, and once per second, so that one
// that resumes mid-stream stops soon.
type fencedReader struct {
	ctx       context.Context
	r         io.Reader
	lastCheck time.Time
}

func (f *fencedReader) Read(p []byte) (int, error) {
	n, err := f.r.Read(p)
	if errors.Is(err, io.EOF) || time.Since(f.lastCheck) > time.Second {
		if lost := lifecycle.CheckLease(f.ctx); lost != nil {
			return 0, lost
		}
		f.lastCheck = time.Now()
	}
	return n, err
}

type fencedKube struct{ kube.API }

func (f fencedKube) PatchNode(ctx context.Context, name string, p kube.NodePatch) (kube.Node, error) {
	if err := lifecycle.CheckLease(ctx); err != nil {
		return kube.Node{}, err
	}
	return f.API.PatchNode(ctx, name, p)
}

func (f fencedKube) CreateNode(ctx context.Context, n kube.Node) error {
	if err := lifecycle.CheckLease(ctx); err != nil {
		return err
	}
	return f.API.CreateNode(ctx, n)
}

func (f fencedKube) DeleteNode(ctx context.Context, name, uid string) error {
	if err := lifecycle.CheckLease(ctx); err != nil {
		return err
	}
	return f.API.DeleteNode(ctx, name, uid)
}

func (f fencedKube) CreateObject(ctx context.Context, q kube.ObjectQuery, manifest json.RawMessage) error {
	if err := lifecycle.CheckLease(ctx); err != nil {
		return err
	}
	return f.API.CreateObject(ctx, q, manifest)
}

func (f fencedKube) UpdateObject(ctx context.Context, q kube.ObjectQuery, manifest json.RawMessage) error {
	if err := lifecycle.CheckLease(ctx); err != nil {
		return err
	}
	return f.API.UpdateObject(ctx, q, manifest)
}

func (f fencedKube) DeleteObject(ctx context.Context, q kube.ObjectQuery, uid string) error {
	if err := lifecycle.CheckLease(ctx); err != nil {
		return err
	}
	return f.API.DeleteObject(ctx, q, uid)
}

func (f fencedKube) Evict(ctx context.Context, p kube.PodRef, grace *time.Duration) error {
	if err := lifecycle.CheckLease(ctx); err != nil {
		return err
	}
	return f.API.Evict(ctx, p, grace)
}

func (f fencedKube) DeletePod(ctx context.Context, p kube.PodRef, grace *time.Duration) error {
	if err := lifecycle.CheckLease(ctx); err != nil {
		return err
	}
	return f.API.DeletePod(ctx, p, grace)
}

type fencedEtcd struct{ etcd.Cluster }

func (f fencedEtcd) Add(ctx context.Context, peer string) (etcd.Member, error) {
	if err := lifecycle.CheckLease(ctx); err != nil {
		return etcd.Member{}, err
	}
	return f.Cluster.Add(ctx, peer)
}

func (f fencedEtcd) Remove(ctx context.Context, id uint64) error {
	if err := lifecycle.CheckLease(ctx); err != nil {
		return err
	}
	return f.Cluster.Remove(ctx, id)
}
