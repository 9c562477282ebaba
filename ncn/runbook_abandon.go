package ncn

import (
	"context"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// awaitEvictedStep returns the final step for a run that drains its node and then gives up before
// changing it. The evictions still disrupted the workloads, so the next node must not be drained
// until they have recovered.
func (r *runbook) awaitEvictedStep() lifecycle.Step {
	timeout := r.site.Timeouts.stepTimeouts().ForServices() + r.site.minReady()
	return skipUnless(lifecycle.Step{
		ID: stepid.FinalWorkloads, Effect: lifecycle.Idempotent, Timeout: step.SettleTimeout + timeout + time.Minute,
		Summary: "if the drain was abandoned, uncordon " + r.facts.Node.Name + " and wait for the evicted workloads",
		Help:    "Run kubectl describe on the pods named in the error. Repair them, then continue the job.",
		Do: func(ctx context.Context) error {
			if !r.writesLock() { // a standalone drain, which has already undone its own cordon
				if err := r.newService().AbandonMoves(ctx); err != nil {
					return err
				}
				return r.recordIfUnrecovered(ctx, r.waitForEvicted(ctx, timeout))
			}
			if err := r.newService().Undo(ctx); err != nil {
				return err
			}
			return r.waitForEvicted(ctx, timeout)
		},
	}, r.hasAbandonedDrain)
}

// hasAbandonedDrain reports whether the current run is ending early after only draining its node.
func (r *runbook) hasAbandonedDrain(ctx context.Context) bool {
	hasFinished := step.Succeeded(ctx, r.steps[len(r.steps)-1].ID)
	if hasFinished || !step.MayHaveActed(ctx, stepid.Drain) {
		return false
	}
	staysOut := r.facts.isUnverified() || r.needsVerification(ctx)
	return !staysOut && r.reservation.checkMayCleanUp(ctx) == nil
}

func (r *runbook) waitForEvicted(ctx context.Context, timeout time.Duration) error {
	if r.spec.Waive.hasWaiver(checkWorkloads) {
		return nil
	}
	f := r.facts
	return lifecycle.Wait(ctx, "the evicted workloads to recover", r.site.pollInterval(), timeout,
		func(ctx context.Context) (bool, string, error) {
			err := f.CheckDisrupted(ctx, r.site.Kube, f.Node.Name, f.Planned, r.stability)
			if kind := lifecycle.KindOf(err); kind == lifecycle.Precondition || kind.Temporary() {
				return false, err.Error(), step.CheckInterrupted(ctx)
			}
			return err == nil, "", err
		})
}

// recordIfUnrecovered locks the node of a standalone drain if the wait for its workloads failed,
// which holds back later jobs. Other runs write this lock in their last final step.
func (r *runbook) recordIfUnrecovered(ctx context.Context, failure error) error {
	if failure == nil || r.facts.Lock != nil {
		return failure
	}

	lock := r.reservation.firstLock(ctx)
	lock.Stage = disruption.Returned
	lock.End = disruption.Failed
	lock.Pending = []disruption.PendingItem{{Name: checkWorkloads, Before: string(NextNode), Platform: true}}
	return joinFailures(failure, r.reservation.requester.hold.Keep(ctx, &lock))
}

// hasUnrecoveredWorkloads reports whether the wait after an abandoned drain has failed.
func hasUnrecoveredWorkloads(ctx context.Context) bool {
	return step.WasAttempted(ctx, stepid.FinalWorkloads) && !step.Succeeded(ctx, stepid.FinalWorkloads)
}
