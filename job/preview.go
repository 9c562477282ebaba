package job

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/internal/scheduler"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// Preview returns the rollout that [Service.Submit] would record, or the error with which Submit
// would refuse the spec. Preview records nothing. See also [EstimateSchedule] and
// [Service.DryRun].
func (s *Service) Preview(ctx context.Context, spec Spec) (*rollout.Rollout, error) {
	r, err := s.previewRollout(ctx, spec)
	if err != nil {
		return nil, lifecycle.Wrap(err, "")
	}
	return &r.Rollout, nil
}

// EstimateSchedule returns the schedule of a rollout from [Service.Preview], if it began now, each
// host took perHost, and none failed. The estimate makes the same decisions as a job, and changes
// nothing. Hosts that are out of service now are assumed to stay so, and Health to pass.
//
// Errors: Invalid (the policy, the list of hosts), and those of the rollout's Unavailable.
func EstimateSchedule(ctx context.Context, r *rollout.Rollout, perHost time.Duration) (rollout.Schedule, error) {
	var out []lifecycle.Outage
	if r.Unavailable != nil {
		var err error
		if out, err = r.Unavailable(ctx); err != nil {
			return rollout.Schedule{}, err
		}
	}
	start := time.Now()
	if r.Policy.NotBefore.After(start) {
		start = r.Policy.NotBefore
	}
	estimate := scheduler.Rollout{Rollout: *r}
	return estimate.Preview(func(string) time.Duration { return perHost }, start.UTC(), out...)
}

func (s *Service) previewRollout(ctx context.Context, spec Spec) (*scheduler.Rollout, error) {
	req, err := newSubmitRequest(spec, nil)
	if err != nil {
		return nil, err
	}
	r, err := s.buildRolloutForRequest(ctx, req)
	if err == nil {
		err = r.Check()
	}
	if err != nil {
		return nil, err
	}
	open, err := readOpenJobsAndRuns(ctx, s.journal)
	req.spec = r.Job.Args
	if err == nil && open.findEqualJob(req) == nil {
		err = open.checkConflicts(claimsOfNewJob(r), s.runConfig().Now())
	}
	if err != nil {
		return nil, err
	}
	return r, nil
}

// maxPlanners is the number of hosts that a dry run plans at once.
const maxPlanners = 8

// DryRun plans each host of a spec as if the host started now, and changes nothing. Each step has
// an outcome such as [lifecycle.OutcomeWouldRun]. A host that cannot be planned is [HostRefused];
// see [Status.Err]. The errors are those of [Service.Preview].
func (s *Service) DryRun(ctx context.Context, spec Spec) (Status, error) {
	r, err := s.previewRollout(ctx, spec)
	if err != nil {
		return Status{}, lifecycle.Wrap(err, "")
	}
	status := Status{
		Kind: r.Job.Kind, Spec: r.Job.Args, Facts: r.Job.Facts, State: lifecycle.StateOpen, Policy: r.Policy,
		Operation: cmp.Or(r.Job.Operation, r.Job.Kind), Hosts: make([]HostStatus, len(r.Hosts)),
	}
	ctx = jobscope.NewPreview(ctx)
	var planners sync.WaitGroup
	for first := range maxPlanners {
		planners.Go(func() {
			for i := first; i < len(r.Hosts) && ctx.Err() == nil; i += maxPlanners {
				status.Hosts[i] = dryRunHost(ctx, r, r.Hosts[i])
			}
		})
	}
	planners.Wait()
	return status, lifecycle.Wrap(ctx.Err(), "")
}

func dryRunHost(ctx context.Context, r *scheduler.Rollout, name string) HostStatus {
	h := HostStatus{Name: name, State: HostWaiting}
	var forecasts []engine.Forecast
	err := guard.Call("the planning", func() error {
		if r.Group != nil {
			h.Group = r.Group(name)
		}
		plan, err := r.Plan(ctx, name)
		if err == nil {
			forecasts, err = engine.DryRun(ctx, plan)
		}
		return err
	})
	if err != nil {
		h.State, h.ErrorKind, h.Message = HostRefused, lifecycle.KindOf(err), lifecycle.CauseText(err)
		h.Causes = journal.CausesOf(err)
	} else if i := slices.IndexFunc(forecasts, func(f engine.Forecast) bool { return f.Err != nil }); i >= 0 {
		h.Causes = journal.CausesOf(forecasts[i].Err)
	}
	for _, f := range forecasts {
		h.Steps = append(h.Steps, journal.StepStatus{
			ID: f.Step, Summary: f.Summary, Effect: f.Effect,
			Outcome: f.Verdict, Message: f.Detail,
		})
	}
	return h
}
