package engine

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
)

// This file handles resuming a run whose recorded steps differ from the steps that this program
// plans.

const errStepsDiffer = lifecycle.Sentinel("this program plans different steps from the one that began the run")

// NeedsOnlyNewSteps reports whether a run ended only because its steps differ, and left nothing
// that needs an operator's attention first, such as a missing Finally step or an unknown outcome.
func NeedsOnlyNewSteps(err error) bool {
	return errors.Is(err, errStepsDiffer) && !errors.Is(err, lifecycle.ErrNeedsAttention)
}

// divergence is the point at which a resumed run ends because its steps differ from the program's.
type divergence struct {
	index int // index of the first step that is not run
	cause error
}

func (d *divergence) checkNotReached(index int) error {
	if d == nil || index < d.index {
		return nil
	}
	return d.cause
}

func matchesRecord(s lifecycle.Step, r journal.StepRecord) bool {
	return s.ID == r.ID && s.Effect == r.Effect && bytes.Equal(compactJSON(s.Args), r.Args)
}

// reconcilePlan adapts the executor's plan to the replayed records. It returns the plan to record,
// or nil if the steps match the recorded ones.
func (e *executor) reconcilePlan(records []journal.Record, isRetry bool) (*journal.PlanRecord, error) {
	var recorded journal.PlanRecord
	for _, r := range records {
		if r.Plan != nil {
			recorded = *r.Plan
		}
	}

	planned := planRecord(e.plan)
	switch {
	case recorded.Kind != planned.Kind:
		return nil, lifecycle.Conflict.Errorf(
			"the run has the kind %s, but the planner returned the kind %s", recorded.Kind, planned.Kind)
	case slices.EqualFunc(e.plan.Steps, recorded.Steps, matchesRecord) &&
		slices.EqualFunc(e.plan.Finally, recorded.Finally, matchesRecord):
		return nil, nil
	case isRetry && recorded.LeaseTarget() != planned.LeaseTarget():
		return nil, lifecycle.Conflict.Errorf("the steps of this program need another lock; submit a new job")
	}

	e.plan = new(*e.plan) // do not modify the planner's copy
	if isRetry {
		e.plan.Steps = e.withoutPassedNewSteps(recorded.Steps)
	} else {
		e.followRecordedSteps(recorded.Steps)
		e.keepRecordedFinally(recorded.Finally)
	}

	adapted := planRecord(e.plan)
	recorded.Steps, recorded.Finally = adapted.Steps, adapted.Finally
	return &recorded, nil
}

func (e *executor) hasSucceeded(s lifecycle.Step) bool {
	outcome := e.results[s.ID].Outcome
	return outcome != "" && outcome != lifecycle.OutcomeFailed
}

// withoutPassedNewSteps returns the program's steps, except for new ones that the run is already
// past.
func (e *executor) withoutPassedNewSteps(recorded []journal.StepRecord) (steps []lifecycle.Step) {
	isReached := func(s lifecycle.Step) bool { return e.intents[s.ID] || e.results[s.ID].Outcome != "" }
	for i, s := range e.plan.Steps {
		if isRecorded(recorded, s) || !slices.ContainsFunc(e.plan.Steps[i:], isReached) {
			steps = append(steps, s)
		}
	}
	return steps
}

func isRecorded(recorded []journal.StepRecord, s lifecycle.Step) bool {
	return slices.ContainsFunc(recorded, func(r journal.StepRecord) bool { return r.ID == s.ID })
}

// followRecordedSteps makes the run keep its recorded steps and sets the point at which it ends.
// If the target is intact, the run finishes only the interrupted step. If the target is disrupted,
// the run continues, including any added steps, until a step is missing or has moved, because an
// installation must not stop halfway.
func (e *executor) followRecordedSteps(recorded []journal.StepRecord) {
	rest := slices.DeleteFunc(e.withoutPassedNewSteps(recorded), e.hasSucceeded)
	steps, lostOneShot := e.implementRecordedSteps(recorded)
	cause := cmp.Or(
		lostOneShot,
		lifecycle.Conflict.Errorf("%w; continue the job to replan its remaining steps", errStepsDiffer),
	)
	isIntact := !e.hasBegunAny(steps, "", disrupts)

	e.plan.Steps = nil
	for i, s := range steps {
		if e.hasSucceeded(s) || e.divergence != nil {
			e.plan.Steps = append(e.plan.Steps, s)
			continue
		}

		// The steps before the next recorded one are those that this program has added.
		added := slices.IndexFunc(rest, func(s lifecycle.Step) bool { return isRecorded(recorded, s) })
		isNextInPlan := added >= 0 && matchesRecord(rest[added], recorded[i])
		canEndSafely := isIntact && !e.intents[s.ID]
		mayRepeatEffect := added > 0 && lostOneShot != nil
		if !isNextInPlan || canEndSafely || mayRepeatEffect {
			e.divergence = &divergence{len(e.plan.Steps), cause}
		} else {
			e.plan.Steps = append(e.plan.Steps, rest[:added]...)
			rest = rest[added+1:]
		}
		e.plan.Steps = append(e.plan.Steps, s)
	}

	if len(rest) > 0 && e.divergence == nil {
		e.divergence = &divergence{len(e.plan.Steps), cause}
	}
}

// implementRecordedSteps returns the program's step or a stand-in for each record. lostOneShot is
// set if a new step could repeat an effect under another name.
func (e *executor) implementRecordedSteps(recorded []journal.StepRecord) (steps []lifecycle.Step, lostOneShot error) {
	for _, r := range recorded {
		s := standInFor(r)
		if i := slices.IndexFunc(e.plan.Steps, func(s lifecycle.Step) bool { return matchesRecord(s, r) }); i >= 0 {
			s = e.plan.Steps[i]
		} else if r.Effect == lifecycle.OneShot && e.mayHaveActed(r.ID) {
			lostOneShot = lifecycle.Conflict.Errorf(
				"this program is missing the step %s, or has it with other arguments, "+
					"so a new plan may repeat its effect; inspect the target; %w",
				r.ID,
				lifecycle.ErrNeedsAttention,
			)
		}
		steps = append(steps, s)
	}
	return steps, lostOneShot
}

// keepRecordedFinally adds a failing step for each recorded Finally step that the program is
// missing, so that an operator learns what was not undone.
func (e *executor) keepRecordedFinally(recorded []journal.StepRecord) {
	for _, r := range recorded {
		if !slices.ContainsFunc(e.plan.Finally, func(s lifecycle.Step) bool { return s.ID == r.ID }) {
			e.plan.Finally = append(slices.Clip(e.plan.Finally), standInFor(r))
		}
	}
}

// standInFor returns a step that looks like a recorded one, and fails.
func standInFor(r journal.StepRecord) lifecycle.Step {
	return lifecycle.Step{
		ID: r.ID, Summary: r.Summary, Effect: r.Effect, Args: r.Args, Help: r.Help, Disrupts: r.Disrupts,
		Do: func(context.Context) error {
			return lifecycle.NotFound.Errorf(
				"this program is missing the step; do its work by hand; %w",
				lifecycle.ErrNeedsAttention,
			)
		},
	}
}
