package ncn

import (
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// A plan lists the steps of the Returned phase twice: after the uncordon, and as final steps for a
// run that is abandoned before it changes the node. At most one of the two copies runs.

// abandonedPrefix starts the step IDs of the second copy.
const abandonedPrefix = "final-"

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

// recheckIfResumed repeats the Return checks, whose results may be hours old in a resumed run.
func (r *runbook) recheckIfResumed(ctx context.Context) error {
	if e, _ := lifecycle.ExecutionFrom(ctx); !e.Resumed {
		return nil
	}
	return r.runChecks(ctx, Return)
}

// addFinalReturnedPhase adds the second copy. It does not run the site's checks, because they may
// test for a change that was never made.
func (r *runbook) addFinalReturnedPhase() {
	isHealthy := func(ctx context.Context) error { return r.site.newSafetyGates(nil).CheckHealthy(ctx, r.facts.Node) }
	for _, s := range r.newReturnedSteps(isHealthy) {
		s.ID, s.Guards = abandonedPrefix+s.ID, ""
		s.Summary = "if the run ends without changing the node, " + s.Summary
		r.addFinalUnlock(skipUnless(s, r.isAbandonedUnchanged))
	}
}

// isAbandonedUnchanged reports whether the run is ending early, with a node that is at most drained.
func (r *runbook) isAbandonedUnchanged(ctx context.Context) bool {
	if step.Succeeded(ctx, stepid.Uncordon) || step.Succeeded(ctx, r.steps[len(r.steps)-1].ID) {
		return false
	}
	return !r.facts.isUnverified() && !r.needsVerification(ctx)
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
	return slices.ContainsFunc(r.facts.Actions, func(a plannedAction) bool { return slices.ContainsFunc(a.Steps, hasRun) })
}
