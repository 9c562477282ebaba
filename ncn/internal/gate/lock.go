package gate

import (
	"context"
	"fmt"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/kubelease"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// Masters exclude each other by a lock in Kubernetes, and so do storage nodes. The lock does not
// expire: the node of a killed run may still be on its way down. Workers see each other's cordons.

func roleLockName(node lifecycle.Node) string { return "lifecycle-" + string(node.Role) + "-nodes" }

func lockHolderForRun(ctx context.Context, node lifecycle.Node) kubelease.Holder {
	e, _ := lifecycle.ExecutionFrom(ctx)
	return kubelease.Holder{Owner: e.Run, Node: node.Name}
}

// AcquireRoleLock takes the lock of the node's role for the run of ctx. The lock of another run is
// a [Blocker].
func (c Cluster) AcquireRoleLock(ctx context.Context, node lifecycle.Node) error {
	name, ours := roleLockName(node), lockHolderForRun(ctx, node)
	holder, err := kubelease.TryLock(ctx, c.Kube, name, ours)
	if err == nil && holder != ours && c.HasEnded(ctx, holder.Owner) {
		if err = kubelease.Unlock(ctx, c.Kube, name, holder.Owner); err == nil {
			holder, err = kubelease.TryLock(ctx, c.Kube, name, ours)
		}
	}
	if err == nil && holder != ours {
		return lockedError(node, holder)
	}
	return err
}

// waitUntilReleased releases the lock of the node's role, if the run owner holds it.
func (c Cluster) waitUntilReleased(ctx context.Context, node lifecycle.Node, owner string) error {
	return c.WaitUntilUnblocked(ctx, "Kubernetes, to release the lock", step.SettleTimeout,
		func(ctx context.Context) error { return kubelease.Unlock(ctx, c.Kube, roleLockName(node), owner) })
}

// findVoidLockOwner returns the ended run that holds the lock for this very node, or "".
func (c Cluster) findVoidLockOwner(ctx context.Context, node lifecycle.Node) string {
	holder, err := kubelease.ReadHolder(ctx, c.Kube, roleLockName(node))
	if err != nil || holder.Node != node.Name || !c.HasEnded(ctx, holder.Owner) {
		return ""
	}
	return holder.Owner
}

// HoldsRoleLock reports whether the run of ctx holds the lock of the node's role.
func (c Cluster) HoldsRoleLock(ctx context.Context, node lifecycle.Node) (bool, error) {
	holder, err := kubelease.ReadHolder(ctx, c.Kube, roleLockName(node))
	return err == nil && holder == lockHolderForRun(ctx, node), err
}

// CheckRoleLockAvailable returns a [Blocker] while another run holds the lock of the node's role.
func (c Cluster) CheckRoleLockAvailable(ctx context.Context, node lifecycle.Node) error {
	holder, err := kubelease.ReadHolder(ctx, c.Kube, roleLockName(node))
	if err != nil || holder == (kubelease.Holder{}) || holder == lockHolderForRun(ctx, node) ||
		c.HasEnded(ctx, holder.Owner) {
		return err
	}
	return lockedError(node, holder)
}

// CheckNotLockedByOtherRun returns a [Blocker] while another run holds the lock for this very node.
// A lock that cannot be read blocks nothing, because Kubernetes may need the node to come back.
func (c Cluster) CheckNotLockedByOtherRun(ctx context.Context, node lifecycle.Node) error {
	if node.Role == lifecycle.Worker {
		return nil
	}
	if holder, err := kubelease.ReadHolder(ctx, c.Kube, roleLockName(node)); err == nil && holder.Node == node.Name {
		return c.CheckRoleLockAvailable(ctx, node)
	}
	return nil
}

func lockedError(node lifecycle.Node, holder kubelease.Holder) error {
	return &Blocker{
		Reason: fmt.Sprintf(
			"run %s is at work on %s; wait for its end, or resume or cancel it; if its journal is lost: "+
				"kubectl delete lease -n %s %s",
			holder.Owner, holder.Node, kubelease.LockNamespace, roleLockName(node)),
		Cause: &lifecycle.LockedError{Resource: roleLockName(node), Run: holder.Owner},
	}
}
