package ncn

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/power"
)

// This file decides which refusals of a preview count for [job.Preview.Err].

// MayClearAfterWait reports whether Err may clear once the disruptions in WaitReason have ended.
func (n NodePreview) MayClearAfterWait() bool {
	kind := lifecycle.KindOf(n.Err)
	mayClear := kind == lifecycle.Precondition || kind.Temporary()
	return n.WaitReason != "" && mayClear
}

// judge implements [job.Prediction].Judge. A refusal that may clear before the node's turn counts
// only if the request erases disks, because an operator has to see those disks first.
func (d *PreviewDetails) judge(dryRun job.Status) error {
	isEarly := map[string]bool{} // nodes that cannot be judged before their turn
	for _, n := range d.Nodes {
		switch {
		case n.Deferred:
		case d.Op == OpBackup && findHost(dryRun.Hosts, n.Node).State == job.HostDeferred: // another job has it
		case n.Err == nil: // a master or storage node fails its gates while a peer is out of service
			isEarly[n.Node] = n.WaitReason != "" && n.Role.HasQuorum()
		case !n.MayClearAfterWait():
			return n.Err
		case d.Op.Erases():
			return fmt.Errorf("%w; try again once the disruption has ended or its node is unlocked (%s)",
				n.Err, n.WaitReason)
		default:
			isEarly[n.Node] = true
		}
	}
	dryRun.Hosts = slices.DeleteFunc(slices.Clone(dryRun.Hosts), func(h job.HostStatus) bool { return isEarly[h.Name] })
	return cmp.Or(d.noTurn, dryRun.Err())
}

// findNodeWithoutTurn returns a node that the job would refuse because other locks use up the
// limit. It returns none if a node has an error of its own, or if the job is scheduled for later,
// because the locks may be gone by then.
func (b batch) findNodeWithoutTurn(ctx context.Context, nodes []NodePreview) (_ NodePreview, ok bool) {
	isScheduled := len(b.spec.Policy.Windows) > 0 || b.spec.Policy.NotBefore.After(time.Now())
	hasOtherError := slices.ContainsFunc(nodes, func(n NodePreview) bool { return n.Err != nil })
	i := slices.IndexFunc(nodes, func(n NodePreview) bool { return n.Blocked != nil })
	if i < 0 || isScheduled || hasOtherError {
		return NodePreview{}, false
	}
	if b.waitsForAbandonedLocks() {
		isRival := func(lock MaintenanceLock) bool { return b.keepsFromContinuing(ctx, lock.Job, lock.Node) }
		return nodes[i], slices.ContainsFunc(nodes[i].Blocked.Locks, isRival)
	}

	// The job waits briefly for such a host, and unlocks it once it is up.
	mayBeBooting := func(lock MaintenanceLock) bool {
		awaitsUnlock := lock.Role == lifecycle.Standalone && lock.State == LockHandedOver && lock.Op.onlyCutsPower()
		return awaitsUnlock && b.readPowerState(ctx, lock.Node).Power == power.On
	}
	return nodes[i], !slices.ContainsFunc(nodes[i].Blocked.Locks, mayBeBooting)
}

// findBlocker returns the reason why the job could not finish, or nil: a disruption that an
// operator has to end first, a blocked drain that would not be deferred, or too many deferrals.
func (d *PreviewDetails) findBlocker() error {
	for _, n := range d.Nodes {
		if n.Blocked != nil {
			return lifecycle.Wrap(n.Blocked, n.Node)
		}
		if n.stuckDrain != nil && !n.DrainBlocked {
			return lifecycle.Wrap(lifecycle.Timeout.Errorf("the job would time out: %w", n.stuckDrain), n.Node)
		}
	}
	return d.halt
}

// checkAcceptedLosses predicts the error of recordAcceptedLosses: Submit refuses the whole request
// if it accepts a loss that the node does not have.
func (d *PreviewDetails) checkAcceptedLosses(spec Spec) error {
	for _, n := range d.Nodes {
		for id := range spec.Consent[n.Node].Accept {
			isListed := slices.ContainsFunc(n.Losses, func(l Loss) bool { return l.ID == id })
			if n.Err != nil && !isListed && !n.UpToDate {
				return n.Err
			}
		}
	}
	return nil
}
