package lifecycle

import (
	"context"
	"errors"
	"slices"
)

// Verdict is the result of a dry run for one step.
type Verdict string

// The possible results of a dry run for a step.
const (
	VerdictWouldRun    Verdict = "would do"
	VerdictAlreadyDone Verdict = "in place already"
	VerdictDeferred    Verdict = "checked when its turn comes"
	VerdictRefused     Verdict = "refused"
)

// Forecast describes what a run would do with one step.
type Forecast struct {
	Step    string  `json:"step"`
	Summary string  `json:"summary"`
	Effect  Effect  `json:"effect"`
	Verdict Verdict `json:"verdict"`
	Detail  string  `json:"detail,omitempty"`
}

// DryRun makes the checks that [Run] would make, and writes nothing, not even to the journal.
// DryRun returns an error only if the plan is invalid or ctx ends. A step that would be refused has
// [VerdictRefused] in its forecast.
func DryRun(ctx context.Context, p *Plan, opts ...Option) ([]Forecast, error) {
	if err := p.validate(); err != nil {
		return nil, err
	}
	d := newDriver(NewConfig(opts...), p)
	ctx = context.WithValue(ctx, dryRunKey{}, true)
	var out []Forecast
	changes := false // an earlier step changes something
	for _, s := range slices.Concat(p.Steps, p.Finally) {
		if ctx.Err() != nil {
			return out, Wrap(ctx.Err(), p.Target)
		}
		f := Forecast{Step: s.ID, Summary: s.Summary, Effect: s.Effect}
		f.Verdict, f.Detail = d.dryRunStep(ctx, s)
		if changes && f.Verdict == VerdictAlreadyDone {
			f.Verdict, f.Detail = VerdictDeferred, "in place now, but earlier steps may undo it"
		}
		changes = changes || s.Effect != Read && f.Verdict != VerdictAlreadyDone
		out = append(out, f)
	}
	return out, nil
}

func (d *driver) dryRunStep(parent context.Context, s Step) (Verdict, string) {
	ctx, cancel := d.stepContextWithTimeout(parent, s)
	defer cancel()
	if s.Done != nil {
		done, err := s.Done(ctx)
		switch {
		case errors.Is(err, NotYet):
			return VerdictDeferred, ""
		case err != nil:
			return VerdictRefused, err.Error()
		case done:
			return VerdictAlreadyDone, ""
		}
	}
	if s.Precondition != nil {
		switch err := s.Precondition(ctx); {
		case errors.Is(err, NotYet):
			return VerdictDeferred, ""
		case err != nil:
			return VerdictRefused, err.Error()
		}
	}
	if s.Effect == Read {
		return VerdictDeferred, ""
	}
	return VerdictWouldRun, ""
}
