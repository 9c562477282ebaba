// Package fence wraps transports whose targets cannot detect an old owner. Right before each
// write, the wrapper checks the run's lease (I6). So an owner that was paused and replaced in the
// meantime changes nothing when it continues.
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

// PowerWithLeaseCheck fences the BMCs.
func PowerWithLeaseCheck(c power.Controller) power.Controller { return fencedPower{c} }

// KubeWithLeaseCheck fences Kubernetes.
func KubeWithLeaseCheck(api kube.API) kube.API { return fencedKube{api} }

// EtcdWithLeaseCheck fences the members of etcd.
func EtcdWithLeaseCheck(c etcd.Cluster) etcd.Cluster { return fencedEtcd{c} }

// ReaderWithLeaseCheck fences a stream.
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

// StoreWithLeaseCheck fences a backup store.
func StoreWithLeaseCheck(s backup.Store) backup.Store { return fencedStore{s} }

type fencedStore struct{ backup.Store }

func (f fencedStore) Put(ctx context.Context, key string, r io.Reader) error {
	if err := lifecycle.CheckLease(ctx); err != nil {
		return err
	}
	return f.Store.Put(ctx, key, ReaderWithLeaseCheck(ctx, r))
}

// fencedReader returns an error when its owner was replaced in the meantime. It checks at the end
// of the stream, so that an object is not stored, and once per second, so that an owner that
// continues in the middle soon stops.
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

func (f fencedStore) Delete(ctx context.Context, key string) error {
	if err := lifecycle.CheckLease(ctx); err != nil {
		return err
	}
	return f.Store.Delete(ctx, key)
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
