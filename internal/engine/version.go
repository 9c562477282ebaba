package engine

import (
	"bytes"
	"context"
	"errors"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
)

// This file takes up a run whose recorded steps differ from those that this program makes.

const errStepsDiffer = lifecycle.Sentinel("this program has other steps than the one that began the run")

// NeedsOnlyNewSteps reports whether a run has ended because its steps differ, and has left nothing
// that a person must look at first: a final step that is missing, or an unknown outcome.
func NeedsOnlyNewSteps(err error) bool {
	return errors.Is(err, errStepsDiffer) && !errors.Is(err, lifecycle.NotFound) && !errors.Is(err, lifecycle.Unknown)
}

// divergence is the place at which a resumed run ends.
type divergence struct {
	index int // of the first step that is not run
	cause error
}

func (v *divergence) checkNotReached(index int) error {
	if v == nil || index < v.index {
		return nil
	}
	return v.cause
}

func matchesRecord(s lifecycle.Step, r journal.StepRecord) bool {
	return s.ID == r.ID && s.Effect == r.Effect && bytes.Equal(compactJSON(s.Args), r.Args)
}

// reconcilePlan fits the driver's plan to the replayed records. The result is the plan to record,
// or nil if the steps are the recorded ones.
func (d *driver) reconcilePlan(records []journal.Record, isRetry bool) (*journal.PlanRecord, error) {
	var was journal.PlanRecord
	for _, r := range records {
		if r.Plan != nil {
			was = *r.Plan
		}
	}
	is := planRecord(d.plan)
	switch {
	case was.Kind != is.Kind:
		return nil, lifecycle.Conflict.Errorf("the run is a %s, the planner makes a %s", was.Kind, is.Kind)
	case slices.EqualFunc(d.plan.Steps, was.Steps, matchesRecord) &&
		slices.EqualFunc(d.plan.Finally, was.Finally, matchesRecord):
		return nil, nil
	case isRetry && was.LeaseTarget() != is.LeaseTarget():
		return nil, lifecycle.Conflict.Errorf("the steps of this program need another lock; submit a new job")
	}
	d.plan = new(*d.plan)
	if isRetry {
		d.plan.Steps = d.withoutPassedNewSteps(was.Steps)
	} else {
		d.followRecordedSteps(was.Steps)
		d.keepRecordedFinally(was.Finally)
	}
	now := planRecord(d.plan)
	was.Steps, was.Finally = now.Steps, now.Finally
	return &was, nil
}

func (d *driver) hasSucceeded(s lifecycle.Step) bool {
	outcome := d.results[s.ID].Outcome
	return outcome != "" && outcome != lifecycle.OutcomeFailed
}

// withoutPassedNewSteps returns the program's steps, except for new ones whose turn is over.
func (d *driver) withoutPassedNewSteps(recorded []journal.StepRecord) (steps []lifecycle.Step) {
	for i, s := range d.plan.Steps {
		isRecorded := slices.ContainsFunc(recorded, func(r journal.StepRecord) bool { return r.ID == s.ID })
		if isRecorded || !slices.ContainsFunc(d.plan.Steps[i:], d.hasSucceeded) {
			steps = append(steps, s)
		}
	}
	return steps
}

// followRecordedSteps makes the run keep its recorded steps, and end early. An intact target only
// gets its interrupted step finished. A disrupted target goes on as far as both versions agree, so
// that a change of a later step does not end an installation halfway.
func (d *driver) followRecordedSteps(recorded []journal.StepRecord) {
	own, rest := d.plan.Steps, slices.DeleteFunc(d.withoutPassedNewSteps(recorded), d.hasSucceeded)
	cause, isIntact := lifecycle.Conflict.Errorf("%w; continue the job to plan the rest anew", errStepsDiffer), true
	d.plan.Steps = nil
	for _, r := range recorded {
		s := standInFor(r)
		if at := slices.IndexFunc(own, func(s lifecycle.Step) bool { return matchesRecord(s, r) }); at >= 0 {
			s = own[at]
		} else if r.Effect == lifecycle.OneShot && d.mayHaveActed(r.ID) {
			cause = lifecycle.Conflict.Errorf("this program lacks the step %s, or has it with other arguments; "+
				"a new plan may repeat its effect, so look at the target before you continue the job", r.ID)
		}
		if (s.Disrupts || s.Commits) && d.mayHaveActed(s.ID) {
			isIntact = false
		}
		d.plan.Steps = append(d.plan.Steps, s)
	}
	for i, s := range d.plan.Steps {
		if d.hasSucceeded(s) {
			continue
		}
		if len(rest) == 0 || !matchesRecord(rest[0], recorded[i]) || isIntact && !d.intents[s.ID] {
			d.divergence = &divergence{i, cause}
			return
		}
		rest = rest[1:]
	}
	if len(rest) > 0 {
		d.divergence = &divergence{len(recorded), cause}
	}
}

// keepRecordedFinally adds a failing step for each final step that the program lacks, so that a
// person learns what was not undone.
func (d *driver) keepRecordedFinally(recorded []journal.StepRecord) {
	for _, r := range recorded {
		if !slices.ContainsFunc(d.plan.Finally, func(s lifecycle.Step) bool { return s.ID == r.ID }) {
			d.plan.Finally = append(slices.Clip(d.plan.Finally), standInFor(r))
		}
	}
}

// standInFor returns a step that looks like a recorded one, and fails.
func standInFor(r journal.StepRecord) lifecycle.Step {
	return lifecycle.Step{
		ID: r.ID, Summary: r.Summary, Effect: r.Effect, Args: r.Args, Help: r.Help, Disrupts: r.Disrupts,
		Do: func(context.Context) error {
			return lifecycle.NotFound.Errorf("this program lacks the step; do its work by hand, then continue the job")
		},
	}
}
