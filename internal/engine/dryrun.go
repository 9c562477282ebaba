package engine

import (
	"context"
	"errors"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/runenv"
)

// StepPreview describes what a run would do with one step.
type StepPreview struct {
	Step    string            `json:"step"`
	Summary string            `json:"summary"`
	Effect  lifecycle.Effect  `json:"effect"`
	Verdict lifecycle.Outcome `json:"verdict"`
	Detail  string            `json:"detail,omitempty"`
	Err     error             `json:"-"` // the refusal
}

// DryRun runs the checks that [Run] would run, and writes nothing, not even to the journal. DryRun
// returns an error only if the plan is invalid or ctx ends. A step that would be refused has
// [lifecycle.OutcomeRefused] in its preview.
func DryRun(ctx context.Context, p *lifecycle.Plan, opts ...lifecycle.Option) ([]StepPreview, error) {
	if err := validatePlan(p); err != nil {
		return nil, err
	}

	e := newExecutor(NewConfig(opts...), p)
	ctx = context.WithValue(ctx, runenv.DryRunKey{}, true)

	var out []StepPreview
	hasEarlierChange := false
	for _, s := range slices.Concat(p.Steps, p.Finally) {
		if ctx.Err() != nil {
			return out, lifecycle.Wrap(ctx.Err(), p.Target)
		}

		preview := StepPreview{Step: s.ID, Summary: s.Summary, Effect: s.Effect}
		preview.Verdict, preview.Err = e.dryRunStep(ctx, s)
		if preview.Err != nil {
			preview.Detail = e.messageOf(preview.Err)
		}

		if hasEarlierChange && preview.Verdict == lifecycle.OutcomeAlreadyDone { // the change may undo it
			preview.Verdict = lifecycle.OutcomeCheckedLater
		}
		if s.Effect != lifecycle.Read && preview.Verdict != lifecycle.OutcomeAlreadyDone {
			hasEarlierChange = true
		}
		out = append(out, preview)
	}
	return out, nil
}

func (e *executor) dryRunStep(parent context.Context, s lifecycle.Step) (lifecycle.Outcome, error) {
	ctx, cancel := e.stepContextWithTimeout(parent, s)
	defer cancel()

	if s.Done != nil {
		done, err := s.Done(ctx)
		switch {
		case errors.Is(err, lifecycle.NotYet):
			return lifecycle.OutcomeCheckedLater, nil
		case err != nil:
			return lifecycle.OutcomeRefused, err
		case done:
			return lifecycle.OutcomeAlreadyDone, nil
		}
	}

	if s.Precondition != nil {
		switch err := s.Precondition(ctx); {
		case errors.Is(err, lifecycle.NotYet):
			return lifecycle.OutcomeCheckedLater, nil
		case err != nil:
			return lifecycle.OutcomeRefused, err
		}
	}

	if s.Effect == lifecycle.Read {
		return lifecycle.OutcomeCheckedLater, nil
	}
	return lifecycle.OutcomeWouldRun, nil
}
