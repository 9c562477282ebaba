package gate

import (
	"context"
	"fmt"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// Masters exclude each other by a lock in Kubernetes, and so do storage nodes. The lock does not
// expire: the node of a killed run may still be on its way down. Workers see each other's cordons.

func lockName(node lifecycle.Node) string { return "lifecycle-" + string(node.Role) + "-nodes" }

func holderOf(ctx context.Context, node lifecycle.Node) kube.LockHolder {
	e, _ := lifecycle.ExecutionFrom(ctx)
	return kube.LockHolder{Owner: e.Run, Node: node.Name}
}

// Lock takes the lock of the node's role for the run of ctx. The lock of another run is a [Blocker].
func (c Cluster) Lock(ctx context.Context, node lifecycle.Node) error {
	name, ours := lockName(node), holderOf(ctx, node)
	holder, err := kube.Lock(ctx, c.Kube, name, ours)
	if err == nil && holder != ours && c.HasEnded(ctx, holder.Owner) {
		if err = kube.Unlock(ctx, c.Kube, name, holder.Owner); err == nil {
			holder, err = kube.Lock(ctx, c.Kube, name, ours)
		}
	}
	if err == nil && holder != ours {
		return lockedError(node, holder)
	}
	return err
}

// Unlock releases the lock if the run of ctx holds it.
func (c Cluster) Unlock(ctx context.Context, node lifecycle.Node) error {
	return kube.Unlock(ctx, c.Kube, lockName(node), holderOf(ctx, node).Owner)
}

// HoldsLock reports whether the run of ctx holds the lock of the node's role.
func (c Cluster) HoldsLock(ctx context.Context, node lifecycle.Node) (bool, error) {
	holder, err := kube.LockedBy(ctx, c.Kube, lockName(node))
	return err == nil && holder == holderOf(ctx, node), err
}

// CheckLock returns a [Blocker] while another run holds the lock of the node's role.
func (c Cluster) CheckLock(ctx context.Context, node lifecycle.Node) error {
	holder, err := kube.LockedBy(ctx, c.Kube, lockName(node))
	if err != nil || holder == (kube.LockHolder{}) || holder == holderOf(ctx, node) || c.HasEnded(ctx, holder.Owner) {
		return err
	}
	return lockedError(node, holder)
}

// CheckNotInUse returns a [Blocker] while another run holds the lock for this very node. A lock that
// cannot be read blocks nothing, because Kubernetes may need the node to come back.
func (c Cluster) CheckNotInUse(ctx context.Context, node lifecycle.Node) error {
	if node.Role == lifecycle.Worker {
		return nil
	}
	if holder, err := kube.LockedBy(ctx, c.Kube, lockName(node)); err == nil && holder.Node == node.Name {
		return c.CheckLock(ctx, node)
	}
	return nil
}

func lockedError(node lifecycle.Node, holder kube.LockHolder) error {
	return &Blocker{
		Reason: fmt.Sprintf("run %s is at work on %s; wait for its end, or resume or cancel it; if its journal is lost: "+
			"kubectl delete lease -n %s %s", holder.Owner, holder.Node, kube.LockNamespace, lockName(node)),
		Locked: &lifecycle.LockedError{Resource: lockName(node), Run: holder.Owner},
	}
}
