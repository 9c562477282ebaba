package ncn

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/files"
	"github.com/ncnkit/lifecycle/ncn/internal/kubenode"
)

// readLock reads the node's pending actions and checks.
func (r *factReader) readLock(ctx context.Context, c *requester) error {
	f := r.facts
	need := r.site.needOf(*r.spec, f.Node.Role)
	if need == "" {
		return nil
	}
	const attemptsBeforeRepair = 3
	attempts := 0
	err := r.retryRead(ctx, "the lock table", func(within context.Context) error {
		table, err := disruption.Read(within, r.site.Kube)
		f.Lock, f.LockTableUID = table.Lock(f.Node.Name), table.UID
		attempts++
		mayBeBrief := lifecycle.KindOf(err) == lifecycle.Unavailable && attempts < attemptsBeforeRepair
		if f.LockTableUnread = err != nil && !mayBeBrief && c.mayBypassTable(ctx, need, err); f.LockTableUnread {
			return nil
		}
		return err
	})
	if f.Lock == nil && r.earlier.knowsPending() &&
		(f.LockTableUnread || r.earlier[len(r.earlier)-1].facts.LockTableUID != f.LockTableUID) {
		f.Lock = r.earlier.recallLock()
	}
	return err
}

// recallLock returns a lock for a job that has outlived the lock table, or nil. The job has its own
// actions and checks, and knows what it has inherited.
func (h history) recallLock() *disruption.Lock {
	last := h[len(h)-1].facts
	if !h.hasChangedNode() {
		return last.Lock
	}
	subject := disruption.Subject{
		Node: last.Node.Name, Role: last.Node.Role, Job: last.Job, Op: string(last.JobOp), Since: last.Planned,
	}
	lock := *cmp.Or(last.Lock, &disruption.Lock{Subject: subject, Rebuilds: last.JobOp.Erases()})
	lock.Stage, lock.NeedsTaint, lock.Unfinished = disruption.Changed, true, "job "+last.Job
	return &lock
}

// readBootOfPending reads the node's boot, if a pending item depends on it.
func (r *factReader) readBootOfPending(ctx context.Context) (err error) {
	f := r.facts
	r.boot = f.Boot
	isOfOtherBoot := func(d disruption.PendingItem) bool { return d.Boot != "" && d.Boot != r.boot }
	if r.boot == "" && r.site.Exec != nil && slices.ContainsFunc(f.pendingItems(), isOfOtherBoot) {
		id, _ := r.newMachine().ReadVerifiedIdentity(ctx) // an unreachable node owes all its actions
		r.boot = id.Boot
	}
	f.RestartedByHand = slices.ContainsFunc(f.pendingItems(), isOfOtherBoot)
	return ctx.Err()
}

// readWhetherBetweenOps sets disruptionFacts.AwaitsLaterOperation. The caller of the single-node
// operations has made the cordon, while a whole rebuild makes its own.
func (r *factReader) readWhetherBetweenOps(ctx context.Context) error {
	if f := r.facts; f.isUnverified() && f.Lock.Rebuilds && f.Kube.Cordoned {
		err := r.checkNotHalfBuilt(ctx)
		f.AwaitsLaterOperation = lifecycle.KindOf(err) == lifecycle.Precondition
	}
	return ctx.Err()
}

// isCordonOfDisruption reports whether the owner of a cordon is a run of the node's present
// disruption.
func (r *factReader) isCordonOfDisruption(owner string) bool {
	isOwner := func(run pastRun) bool { return run.Run == owner }
	lock := r.facts.Lock
	return lock != nil && slices.Contains(lock.Runs, owner) || slices.ContainsFunc(r.earlier, isOwner)
}

// endsWithPlan reports whether the node's cordon ends when the plan returns the node (I8). The
// cordon of a drain outlasts a reboot, and that of an operator outlasts everything.
func (r *factReader) endsWithPlan(n kube.Node) bool {
	f, op := r.facts, r.spec.Op
	switch {
	case r.isCordonOfDisruption(kube.CordonedBy(n)):
		return true
	case op == OpUncordon:
		return kubenode.HasRequestedCordon(n) || kube.CordonedOutsideRun(n)
	case op == OpPostRebuildKube:
		return kubenode.HasRequestedCordon(n)
	}
	// A new installation does not inherit the cordon of a run, not even from the record of a
	// backup.
	return kube.CordonedInRun(n) && (f.installsSystem(op) && !f.UpToDate || op == OpBackup)
}

// checkLockNotLost refuses a node that a run has left out of service, if nothing tells the node's
// pending actions and checks. Somebody may have deleted the lock table. A repair without the lock
// table continues up to the node's return.
func (r *factReader) checkLockNotLost(ctx context.Context) error {
	f, op := r.facts, r.spec.Op
	writesLock := op.has(returnsToService) || op.has(takesOut) && op != OpDrain
	isRecorded := writesLock && r.spec.Force == "" && r.site.needOf(*r.spec, f.Node.Role) != ""
	if !isRecorded || f.Lock != nil || f.Node.Role == lifecycle.Storage {
		return nil
	}
	var n kube.Node
	err := r.retryRead(ctx, "Kubernetes", func(ctx context.Context) (err error) {
		if n, err = r.site.Kube.Node(ctx, f.Node.Name); errors.Is(err, lifecycle.NotFound) || f.LockTableUnread {
			return nil
		}
		return err
	})
	switch owner := kube.CordonedBy(n); {
	case err != nil, !kubenode.IsLeftByRun(n), r.isCordonOfDisruption(owner) && r.earlier.knowsPending():
		return err
	case !f.LockTableUnread:
		return newLostLockError(f.Node.Name, owner)
	}
	f.HasUnknownPending = true
	return nil
}

// retryRead outlasts a short outage of the API.
func (r *factReader) retryRead(ctx context.Context, what string, read func(context.Context) error) error {
	poll := r.site.pollInterval()
	return lifecycle.Wait(
		ctx,
		what,
		min(poll, time.Second),
		time.Minute,
		func(ctx context.Context) (bool, string, error) {
			return true, "", callWithTimeout(ctx, read)
		},
	)
}

// knowsPending reports whether there are runs, and the last one has known what its node pending.
func (h history) knowsPending() bool { return len(h) > 0 && !h[len(h)-1].facts.HasUnknownPending }

// checkNotLeftArmed refuses to end the disruption of a rebuild while the next boot would erase the
// node.
func (r *factReader) checkNotLeftArmed(ctx context.Context) error {
	if lock := r.facts.Lock; lock == nil || !lock.Rebuilds || r.site.Installer == nil {
		return nil
	}
	status, err := r.newInstaller().status(ctx)
	if err == nil && (status.Next.Armed || status.Next.ResetsSystem) {
		return lifecycle.Precondition.Errorf("the node's next boot erases it; disarm it first")
	}
	return err
}

// checkBackupNotLost refuses a reinstalled node that was never restored, if the store knows nothing
// of its earlier installation. Nobody can then tell which files and volumes the node lacks.
func (r *factReader) checkBackupNotLost(ctx context.Context) error {
	lock := r.facts.Lock
	if lock == nil || lock.OldInstallation == "" || isNil(r.site.Exec) || isNil(r.site.Backups) {
		return nil
	}
	id, err := r.newMachine().Inspect(ctx)
	if err != nil {
		return err
	}
	if !files.AwaitsRestore(id, lock.OldInstallation) {
		return nil
	}

	state, err := r.target().newBackup().LocateNodeFiles(ctx, id)
	if err != nil {
		return err
	}
	if state.Last.Source != "" || state.Last.Installation != "" {
		return nil
	}
	next := "keep the node's files (operation restore, backup: " + CurrentFiles + ")"
	if r.facts.Node.Role == lifecycle.Storage { // its files can be kept only while Ceph runs
		next = "copy the files by hand and unlock the node by force (operation unlock)"
	}
	return lifecycle.Precondition.Errorf(
		"the node was never restored, and its backup is missing from the store; put the backup back, or %s", next)
}

// precheckBackupNotLost is checkBackupNotLost for planning. It skips an unreachable node, which may
// still be booting, because the check runs again before the node returns to service.
func (r *factReader) precheckBackupNotLost(ctx context.Context) error {
	if !r.facts.State.isReachable() {
		return nil
	}
	return r.checkBackupNotLost(ctx)
}
