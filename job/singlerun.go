package job

import (
	"context"
	"encoding/json"
	"slices"

	"github.com/ncnkit/lifecycle"
)

// RunPlan is [lifecycle.Run] under the admission rule, for a single run that belongs to no job. If
// an open job claims the plan's target, the error is a [lifecycle.Conflict] with a
// [lifecycle.LockedError] and the state [lifecycle.StateRefused]. A plan that only reads is always
// admitted.
func RunPlan(ctx context.Context, p *lifecycle.Plan, opts ...lifecycle.Option) error {
	isWrite := func(s lifecycle.Step) bool { return s.Effect != lifecycle.Read }
	if p == nil || !p.Exclusive && !slices.ContainsFunc(slices.Concat(p.Steps, p.Finally), isWrite) {
		return lifecycle.Run(ctx, p, opts...)
	}
	config, wanted := lifecycle.NewConfig(opts...), claimSet{id: p.ID, claims: []string{p.Target}}
	// Without this early check, the record of a run that is about to be refused could halt the
	// competing job.
	if err := checkClaimConflicts(ctx, config, wanted); err != nil {
		return lifecycle.Wrap(&lifecycle.StateError{State: lifecycle.StateRefused, Err: err}, "job.RunPlan", p.Target)
	}
	return lifecycle.Run(ctx, planWithConflictCheck(p, config, wanted), opts...)
}

// ResumePlan is [lifecycle.Resume] for a run of [RunPlan]. A run that has changed nothing yet must
// pass the admission rule again.
func ResumePlan(ctx context.Context, id string, planner lifecycle.Planner, opts ...lifecycle.Option) error {
	config := lifecycle.NewConfig(opts...)
	if planner == nil {
		return lifecycle.Resume(ctx, id, nil, opts...)
	}
	return lifecycle.Resume(ctx, id,
		func(ctx context.Context, kind string, args, facts json.RawMessage) (*lifecycle.Plan, error) {
			records, err := config.Journal.Records(ctx, id)
			if err != nil {
				return nil, err
			}
			p, err := planner(ctx, kind, args, facts)
			isIntent := func(r lifecycle.Record) bool { return r.Type == lifecycle.RecordIntent }
			if first := records[0].Plan; err == nil && p != nil && !first.ReadOnly &&
				!slices.ContainsFunc(records, isIntent) {
				p = planWithConflictCheck(p, config, claimSet{id: id, claims: []string{first.Target}})
			}
			return p, err
		}, opts...)
}

// planWithConflictCheck returns a copy of p that checks for conflicts before its first step, when
// its own record is durable.
func planWithConflictCheck(p *lifecycle.Plan, config lifecycle.Config, wanted claimSet) *lifecycle.Plan {
	guarded, isAdmitted := *p, false
	guarded.Steps = slices.Clone(p.Steps)
	for i, step := range p.Steps { // earlier steps may be skipped as already done
		guarded.Steps[i].Precondition = func(ctx context.Context) error {
			if !isAdmitted {
				if err := checkClaimConflicts(ctx, config, wanted); err != nil {
					return err
				}
				isAdmitted = true
			}
			if step.Precondition == nil {
				return nil
			}
			return step.Precondition(ctx)
		}
	}
	return &guarded
}
