package ncn

import (
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn/internal/hostservice"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// A plan lists the steps of the Returned phase twice: after the uncordon, and as final steps for a
// run that is abandoned before it changes the node. At most one of the two copies runs.

// abandonedPrefix starts the step IDs of the second copy.
const abandonedPrefix = "final-"

// addReturnedPhase adds the first copy.
func (r *runbook) addReturnedPhase() {
	for _, a := range r.facts.Actions {
		if a.Phase == Returned && a.LeftOut != "" {
			r.addSteps(leftOutStep(a))
		}
	}
	r.addNonModifyingSteps(r.newReturnedSteps(r.newRecheckIfResumed(Return, &r.hasVerified))...)
}

func (r *runbook) newReturnedSteps(gate step.Check) (all []lifecycle.Step) {
	r.placed = append(r.placed, string(Returned))
	for _, a := range r.facts.Actions {
		if a.Phase == Returned && a.isPending() {
			steps, _ := r.remainingSteps(a)
			all = append(all, steps...)
		}
	}
	return withGate(all, step.ChainChecks(step.SkipRestInDryRun, gate))
}

// addFinalReturnedPhase adds the second copy.
func (r *runbook) addFinalReturnedPhase() {
	var earlier []string
	for _, s := range r.newReturnedSteps(r.checkUnchangedNodeIsHealthy) {
		s.ID = abandonedPrefix + s.ID
		s.Guards = ""
		s.Summary = "if the run ends without changing the node, " + s.Summary
		s.Precondition = step.ChainChecks(step.SkipRestInDryRun, requireSuccessOf(earlier), s.Precondition)
		if s.Do != nil {
			s.Effect = lifecycle.Idempotent
			s.Do = step.ChainChecks(r.newService().Undo, s.Do) // This copy follows the uncordon too.
		}
		r.addFinalUnlock(skipUnless(s, r.isAbandonedUnchanged))
		earlier = append(earlier, s.ID)
	}
}

// checkUnchangedNodeIsHealthy does not run the site's checks, because they may test for a change
// that was never made.
func (r *runbook) checkUnchangedNodeIsHealthy(ctx context.Context) error {
	node := r.facts.Node
	if err := r.site.newSafetyGates(nil).CheckHealthy(ctx, node); err != nil {
		return err
	}

	baseline := baselineOfRun(ctx, r.facts.ServiceBaseline)
	if baseline == nil || r.spec.Waive.hasWaiver(checkServices) {
		return nil
	}
	sample, err := hostservice.ReadSample(ctx, r.site.newMachine(node), *baseline)
	if err != nil {
		return err
	}
	return sample.Check(hostservice.Sample{})
}

// requireSuccessOf keeps a node from rejoining its load balancer after the action that starts its
// service has failed. Final steps would otherwise continue after a failure.
func requireSuccessOf(ids []string) step.Check {
	return func(ctx context.Context) error {
		for _, id := range ids {
			if !step.Succeeded(ctx, id) {
				return lifecycle.Precondition.Errorf("the step %s has to succeed first", id)
			}
		}
		return nil
	}
}

// isAbandonedUnchanged reports whether the run is ending early, with a node that it has at most
// drained and that no earlier run has left unverified.
func (r *runbook) isAbandonedUnchanged(ctx context.Context) bool {
	if hasReturnedToService(ctx) || step.Succeeded(ctx, r.steps[len(r.steps)-1].ID) {
		return false
	}

	// A node whose Returned actions failed after a change may have broken since its checks.
	f := r.facts
	hasFailedToReturn := len(f.pendingReturnedActions()) > 0 && f.Lock.Stage != disruption.Unchanged
	return !f.isUnverified() && !hasFailedToReturn && !r.needsVerification(ctx)
}

// hasCompletedReturned reports whether either copy of a Returned action has succeeded.
func (r *runbook) hasCompletedReturned(ctx context.Context, a plannedAction) bool {
	if !a.hasOpenStep(ctx) {
		return true
	}
	isOpen := func(s journal.StepRecord) bool { return !step.Succeeded(ctx, abandonedPrefix+s.ID) }
	return !slices.ContainsFunc(a.Steps, isOpen) && r.isAbandonedUnchanged(ctx)
}

// hasReturnedUnchanged reports whether an abandoned run has started a Returned action.
func (r pastRun) hasReturnedUnchanged() bool {
	hasRun := func(s journal.StepRecord) bool {
		last := history{r}.lastAttempt(abandonedPrefix + s.ID)
		return last.ID != "" && last.Outcome != lifecycle.OutcomeUnchanged
	}
	return slices.ContainsFunc(r.facts.Actions, func(a plannedAction) bool {
		return slices.ContainsFunc(a.Steps, hasRun)
	})
}

func hasReturnedToService(ctx context.Context) bool {
	return step.Succeeded(ctx, stepid.Uncordon) || step.Succeeded(ctx, stepid.Return)
}
