package ncn

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn/internal/kubenode"
	"github.com/ncnkit/lifecycle/ncn/internal/permit"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// This file computes a node's maintenance lock from the progress of its run and contains the steps
// that release the lock.

// writesLock reports whether the run creates a lock, or completes the pending items of an existing
// one.
func (r *runbook) writesLock() bool {
	f := r.facts
	if r.isDisruption || r.returns {
		return true
	}
	return f.isUnverified() && slices.ContainsFunc(f.pendingItems(), f.covers)
}

// lockBefore returns the lock that must be in the table in case the owner dies during the step
// next, or nil if the run writes no lock. If next is "", it returns the lock for the run's current
// state.
func (res *reservation) lockBefore(ctx context.Context, next string) *disruption.Lock {
	r, p := res.runbook, res.runbook.procedure
	if !r.writesLock() {
		return nil
	}

	e := res.firstLock(ctx)
	hasChanged := false
	if r.isDisruption {
		isAboutToChange := slices.ContainsFunc(r.changes, func(c change) bool { return c.id == next })
		hasChanged = isAboutToChange || r.needsVerification(ctx)
	}
	if hasChanged {
		e.Job, e.Op, e.Actor = res.requester.subject.Job, res.requester.subject.Op, res.requester.subject.Actor
		inheritsTaint := e.NeedsTaint && e.Stage == disruption.Changed
		e.NeedsTaint = r.requiresTaint() || inheritsTaint
		e.Stage = disruption.Changed
		e.Rebuilds = e.Rebuilds || p.spec.Op == OpRebuild || p.spec.Op.partOf() == OpRebuild
		if step.Succeeded(ctx, stepid.Backup) {
			e.OldInstallation = cmp.Or(p.facts.Record.Installation, permit.Unknown)
			e.Backup = p.facts.Record.Source
		}
	}

	startsDisruption := res.inherited == nil && r.isDisruption
	switch {
	case r.isUnfitAfterUncordon(ctx):
		e.Stage, e.NeedsTaint, e.Unfit = disruption.Changed, true, true
	case step.Succeeded(ctx, stepid.Uncordon):
		e.Stage, e.Unfit, e.Unfinished = disruption.Returned, false, ""
	case hasUnrecoveredWorkloads(ctx): // treated like a failed check after a reboot
		e.Stage, e.Unfinished = disruption.Returned, ""
	case hasChanged || startsDisruption:
		e.Unfinished = r.describeUnfinishedWork(ctx, next)
	}
	e.Unfinished = cmp.Or(e.Unfinished, r.describeOpenFinalSteps(ctx))
	e.Pending = res.listPendingItems(ctx, e.Pending, next, hasChanged)
	return &e
}

// firstLock returns the lock as it is before the run's first change.
func (res *reservation) firstLock(ctx context.Context) disruption.Lock {
	f := res.runbook.facts
	e := disruption.Lock{Subject: res.requester.subject, Stage: disruption.Unchanged}
	e.Since = f.Planned.Truncate(time.Second)
	switch {
	case res.inherited != nil:
		e = *res.inherited
	case !res.runbook.isDisruption:
		e.Stage = disruption.Returned
	}

	if f.Kube.CordonedByRun != "" && kubenode.RunOfRequest(f.Kube.CordonedByRun) == "" {
		e.Runs = []string{f.Kube.CordonedByRun} // only this earlier run still owns a cordon
	}
	e.Runs = append(slices.Clip(e.Runs), step.RunID(ctx))
	e.Stamp, e.End = res.describeRun().Stamp, ""

	if res.work == nil {
		res.work = f.Pack()
	}
	if res.work != nil {
		e.Work = res.work
	}
	e.Services = cmp.Or(e.Services, baselineOfRun(ctx, f.ServiceBaseline))
	return e
}

// listPendingItems returns the inherited pending items that the run has not completed, and the
// run's own.
func (res *reservation) listPendingItems(
	ctx context.Context,
	inherited []disruption.PendingItem,
	next string,
	hasChanged bool,
) []disruption.PendingItem {
	p := res.runbook.procedure
	hasReturned := step.Succeeded(ctx, stepid.Uncordon)
	pendingItems := slices.DeleteFunc(slices.Clone(inherited), func(d disruption.PendingItem) bool {
		if selectedOf(d).isWaivedBy(p.spec.Waive) {
			return hasReturned || hasChanged
		}
		return hasReturned && d.IsAction()
	})
	remove := func(d disruption.PendingItem) (wasPending bool) {
		count := len(pendingItems)
		pendingItems = slices.DeleteFunc(
			pendingItems,
			func(o disruption.PendingItem) bool { return o.Name == d.Name && o.Before == d.Before },
		)
		return len(pendingItems) < count
	}

	for _, a := range p.facts.Actions {
		if a.Phase == Returned {
			remove(a.asPendingItem())
			if !res.runbook.hasCompletedReturned(ctx, a) {
				pendingItems = append(pendingItems, a.asPendingItem())
			}
			continue
		}
		d := res.pendingItemOfAction(ctx, a, next)
		succeededInThisRun := d.Succeeded && a.isPending()
		if !hasChanged && !d.MayRun && !succeededInThisRun {
			continue
		}
		wasPending := remove(d)
		if hasReturned {
			continue
		}
		isRequired := wasPending || d.MayRun || a.Phase != BeforeDisruption
		isOpen := isRequired && !d.Succeeded
		if isOpen || d.Boot != "" {
			pendingItems = append(pendingItems, d)
		}
	}

	for _, c := range slices.Concat(p.facts.allChecks(), p.facts.LaterChecks) {
		isPending := c.Before.followsDisruption() && c.Name != checkCondition && !c.isWaivedBy(p.spec.Waive)
		wasDisrupted := c.Name == checkWorkloads && hasUnrecoveredWorkloads(ctx)
		isDue := hasChanged || wasDisrupted || !res.runbook.isDisruption
		if isPending && isDue {
			remove(c.asPendingItem())
			pendingItems = append(pendingItems, pendingItemOfCheck(ctx, c))
		}
		// A node that is back in service is not probed again.
		if isNewPods(c.Use) && hasReturned && res.runbook.hasProbed.Load() {
			remove(c.asPendingItem())
		}
	}
	return pendingItems
}

func (res *reservation) pendingItemOfAction(ctx context.Context, a plannedAction, next string) disruption.PendingItem {
	p, d := res.runbook.procedure, a.asPendingItem()
	d.Succeeded = !a.hasOpenStep(ctx)
	d.MayRun = !d.Succeeded && slices.ContainsFunc(a.Steps, func(r journal.StepRecord) bool {
		if r.Effect == lifecycle.Read {
			return false
		}
		return r.ID == next || mayStillRun(ctx, r.ID)
	})

	d.Boot = res.boots[a.Name]
	if a.Phase == Booted && a.Complete && !p.bootsNode() {
		d.Boot = p.facts.Boot
	}
	return d
}

// mayStillRun reports whether a step of an action has started without being seen to end. A script
// keeps running on the node when the run stops waiting for it.
func mayStillRun(ctx context.Context, id string) bool {
	last := journal.LastRecord(ctx, id)
	switch {
	case !lifecycle.StepBegan(ctx, id):
		return false
	case last.Kind == lifecycle.Canceled:
		execution, _ := lifecycle.ExecutionFrom(ctx)
		return execution.Resumed // without a resume, the step itself handled the cancellation
	}
	return last.Type == journal.RecordIntent || last.Kind == lifecycle.Unknown || last.Kind == lifecycle.Timeout
}

// recordActionBoots records the ID of the boot in which each action of the Booted phase begins. If
// the node is unreachable, it is queried again before later steps.
func (res *reservation) recordActionBoots(ctx context.Context, next string) {
	p := res.runbook.procedure
	isNext := func(r journal.StepRecord) bool { return r.ID == next }
	wasAttempted := func(r journal.StepRecord) bool { return step.WasAttempted(ctx, r.ID) }
	for _, a := range p.facts.Actions {
		isDue := slices.ContainsFunc(a.Steps, isNext)
		if hasBegun := slices.ContainsFunc(a.Steps, wasAttempted); hasBegun {
			isDue = res.boots[a.Name] == ""
		}
		if a.Phase == Booted && isDue {
			id, _ := p.facts.newMachine(p.site).Inspect(ctx)
			res.boots[a.Name] = id.Boot
		}
	}
}

// describeUnfinishedWork returns the value for disruption.Lock.Unfinished.
func (r *runbook) describeUnfinishedWork(ctx context.Context, next string) string {
	f := r.facts
	isOpen := next != ""
	isVerifying := next == stepid.WaitHealthy || step.WasAttempted(ctx, stepid.WaitHealthy)
	hasRestarted := step.Succeeded(ctx, stepid.PowerOn) || step.Succeeded(ctx, stepid.Reboot)
	isRefused := step.AnyFailed(ctx, stepid.Boot) && !journal.LastRecord(ctx, stepid.Boot).Kind.Temporary()
	isBeforeRestart := isOpen && !isVerifying && !hasRestarted
	if isBeforeRestart || isRefused {
		return "the " + string(f.JobOp)
	}

	hasReachedBooted := hasRestarted || !r.bootsNode()
	for _, a := range f.PlatformActions {
		if a.Phase == Booted && a.hasOpenStep(ctx) && hasReachedBooted {
			return a.String()
		}
	}
	return ""
}

// describeOpenFinalSteps names an action that has started but whose final steps have not all
// succeeded, or returns "".
func (r *runbook) describeOpenFinalSteps(ctx context.Context) string {
	hasBegun := func(s journal.StepRecord) bool { return step.MayHaveActed(ctx, s.ID) }
	isOpen := func(s journal.StepRecord) bool { return !step.Succeeded(ctx, s.ID) }
	for _, a := range r.facts.Actions {
		needsCleanup := a.HasPendingFinal || slices.ContainsFunc(a.Steps, hasBegun)
		if needsCleanup && slices.ContainsFunc(a.Final, isOpen) {
			return "the cleanup of " + a.String()
		}
	}
	return ""
}

// checkNothingIsPending keeps a node from returning to service while it has pending items (I20).
func (r *runbook) checkNothingIsPending(ctx context.Context) error {
	if r.reservation == nil || lifecycle.InDryRun(ctx) {
		return nil
	}

	p, e := r.procedure, r.reservation.lockBefore(ctx, "")
	if p.facts.HasUnknownPending && r.reservation.inherited == nil {
		return newLostLockError(e.Node, "")
	}
	for _, d := range e.Pending {
		switch {
		case selectedOf(d).isWaivedBy(p.spec.Waive):
		case d.Succeeded:
			if err := p.checkStillInBootOf(ctx, d); err != nil {
				return err
			}
		case !p.facts.covers(d):
			return newPendingItemError(cmp.Or(r.reservation.inherited, e), d)
		}
	}

	if err := p.newTarget().checkBackupNotLost(ctx); err != nil {
		return err
	}
	if e.Rebuilds && p.spec.Op.servicesNode() {
		return p.newTarget().checkNotPartiallyRebuilt(ctx)
	}
	return nil
}

func (p *procedure) checkStillInBootOf(ctx context.Context, d disruption.PendingItem) error {
	i := slices.IndexFunc(p.facts.Actions, func(a plannedAction) bool { return a.Name == d.Name })
	if i >= 0 && !p.facts.Actions[i].isPending() {
		d.Boot = cmp.Or(p.facts.Boot, d.Boot) // planning found that the action need not be repeated
	}

	id, err := p.facts.newMachine(p.site).Inspect(ctx)
	if err != nil {
		return err
	}
	if d.IsDueOn(id.Boot) {
		return lifecycle.Precondition.Errorf(
			"the node has restarted since the action %s; continue the job to repeat it",
			d.Name,
		)
	}
	return nil
}

// ownsCordon reports whether the owner of a cordon is one of the runs in the node's current
// disruption.
func (r *runbook) ownsCordon(ctx context.Context, owner string) bool {
	return r.reservation != nil && slices.Contains(r.reservation.firstLock(ctx).Runs, owner)
}

// finalStep returns the last final step of every run that writes a lock.
func (res *reservation) finalStep(service kubenode.Service) lifecycle.Step {
	name := res.requester.node.Name
	return lifecycle.Step{
		ID: stepid.Unlock, Effect: lifecycle.Idempotent, Timeout: 3 * step.SettleTimeout,
		Summary: "unlock " + name + " if it is healthy or unchanged; otherwise record its pending checks and actions",
		Help:    service.Help() + " The node stays locked.",
		Do: func(ctx context.Context) error {
			err := res.settle(ctx, service)
			if errors.Is(err, disruption.ErrDisplaced) || errors.Is(err, disruption.ErrEnded) {
				lifecycle.SetStepMessage(ctx, "this run no longer holds the node's lock")
				return nil
			}
			return err
		},
	}
}

// settle brings the node and its lock into the state in which the run should leave them.
func (res *reservation) settle(ctx context.Context, service kubenode.Service) error {
	r, hold := res.runbook, res.requester.hold
	hasFinished := step.Succeeded(ctx, r.steps[len(r.steps)-1].ID)
	isCleanedUp := r.describeOpenFinalSteps(ctx) == ""
	isDone := hasFinished && isCleanedUp
	res.isVerifying = false
	if isDone && r.returns {
		return res.endLock(ctx)
	}
	if node := r.facts.Node; isDone && node.Role == lifecycle.Standalone { // No cordon reminds the operator.
		lifecycle.SetStepWarning(ctx, node.Name+" stays out of service; unlock it once it is up again")
	}

	var e *disruption.Lock
	if err := res.write(ctx, func(ctx context.Context) error {
		e = res.lockBefore(ctx, "")
		e.End = disruption.Failed
		if isDone {
			e.End = disruption.HandedOver
		}
		return hold.Keep(ctx, e)
	}); err != nil {
		return err
	}
	if e == nil { // the lock table is unreadable
		e = res.lockBefore(ctx, "")
	}

	if e.Stage == disruption.Changed && e.NeedsTaint {
		if !isDone {
			lifecycle.SetStepWarning(ctx, e.Node+" stays out of service until its checks pass; continue the job")
		}
		return service.KeepOut(ctx)
	}
	if err := service.Undo(ctx); err != nil {
		return err
	}

	keepsLock := e.Stage != disruption.Unchanged || len(e.Pending) > 0 || !isCleanedUp
	if keepsLock {
		return nil
	}
	return res.write(ctx, hold.End)
}

// endLock removes the node's lock. A failure is ignored if the node has no lock, which happens when
// the run was never able to write one.
func (res *reservation) endLock(ctx context.Context) error {
	c := res.requester
	failure := res.write(ctx, c.hold.End)
	if failure == nil {
		return nil
	}
	if errors.Is(failure, lifecycle.Conflict) {
		return failure
	}

	if table, err := disruption.Read(ctx, c.site.lockStore()); err == nil && table.Lock(c.node.Name) == nil {
		return nil
	}
	return failure
}

// write updates the lock table from within a step. A damaged lock table only causes a warning, so
// that it cannot prevent the repair of a node.
func (res *reservation) write(ctx context.Context, change func(context.Context) error) error {
	return lifecycle.Wait(ctx, "the lock table", res.requester.site.pollInterval(), step.SettleTimeout,
		func(ctx context.Context) (bool, string, error) {
			err := step.ChainChecks(res.bind, lifecycle.CheckLease, change)(ctx)
			kind := lifecycle.KindOf(err)
			isUnbound := err != nil && !res.isBound
			switch {
			case errors.Is(err, disruption.ErrBusy) || kind.Temporary():
				return false, err.Error(), step.CheckInterrupted(ctx)
			case errors.Is(err, disruption.ErrNewerFormat):
				return true, "", err
			case kind == lifecycle.Precondition || isUnbound:
				lifecycle.SetStepWarning(ctx, err.Error())
				return true, "", ctx.Err()
			}
			return true, "", err
		})
}

// planForcedUnlock removes a node's lock, and with it the node's pending actions and checks.
func (n nodeComponents) planForcedUnlock(r *runbook) {
	r.addSteps(lifecycle.Step{
		ID: stepid.Unlock, Effect: lifecycle.Idempotent, Timeout: 2 * step.SettleTimeout,
		Summary: "remove " + n.machine.Node.Name + " from the lock table; forced: " + r.spec.Force,
		Help:    r.newService().Help(),
		Do: func(ctx context.Context) error {
			if err := r.newService().HandOverToOperator(ctx); err != nil {
				return err
			}
			if skipped := r.facts.pendingReturnedActions(); len(skipped) > 0 {
				lifecycle.SetStepWarning(ctx, "the "+string(Returned)+" actions have not run, starting with "+
					skipped[0].Name+"; do their work by hand once the node is healthy")
			}
			return r.reservation.requester.hold.End(ctx)
		},
	})
}
