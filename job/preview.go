package job

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/internal/scheduler"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// Preview describes what a job would do if it started now.
type Preview struct {
	// Spec is the request to submit. The kind has restricted it to what the preview found, such as
	// the disks to erase.
	Spec Spec `json:"spec"`
	// Details describes the consequences, in a type defined by the kind. It may be nil.
	Details any `json:"details,omitempty"`
	// Schedule assumes that no host fails, and that hosts that are out of service remain out of
	// service.
	Schedule rollout.Schedule `json:"schedule"`
	// Job is the dry run: each host is planned as if it started now. Each step has an outcome such
	// as [lifecycle.OutcomeWouldRun]. A host that cannot be planned is [HostRefused], or
	// [HostDeferred] if the job would continue without it.
	Job Status `json:"job"`

	refusal error
}

// Err returns the first reason why the request would be refused, or nil: the error of
// [Service.Preview], a host that cannot be planned, a refused step, or a host that would not start.
// Unlike Job.Err, Err ignores a refusal that the kind expects to be resolved before the host's
// turn. A deferred host does not cause a refusal.
func (p Preview) Err() error { return p.refusal }

// Prediction is a kind's part of a [Preview]: see [Definition].Preview. All fields are optional.
type Prediction struct {
	Spec    Spec // Default: the caller's spec
	Details any
	// Judge selects which of the dry run's refusals, if any, refuses the request. Default:
	// [Status.Err].
	Judge func(dryRun Status) error
	// Deferred maps the hosts that the job would defer to the reasons.
	Deferred map[string]error
	// Blocker is a reason why a host would not start that the schedule does not account for.
	Blocker error
	// Schedule is for a kind that paces its hosts itself. Default: the schedule of the policy.
	Schedule *rollout.Schedule
}

// ReportPlan adds a host's plan, or its refusal, to a preview, and returns the host's dry run. It
// runs the steps' checks, does not retain the plan, and is safe for concurrent use.
type ReportPlan func(host string, plan *lifecycle.Plan, refusal error) HostStatus

// PreviewOption configures [Service.Preview].
type PreviewOption func(*previewer)

// SkipSteps plans the hosts, but neither checks nor lists their steps.
func SkipSteps() PreviewOption { return func(pv *previewer) { pv.skipsSteps = true } }

// AllowWaiting makes [Preview.Err] accept a job that has to wait for hosts that are out of service.
// The schedule still lists the hosts that would not start. It is empty if it cannot be computed.
func AllowWaiting() PreviewOption { return func(pv *previewer) { pv.allowsWaiting = true } }

// Preview plans each host of a spec once, and changes nothing. Check [Preview.Err], show the
// preview to an operator, and submit its Spec. The job plans each host again when its turn comes.
//
// Errors: those with which [Service.Submit] would reject the spec, and failures to read the
// cluster. On error, only the preview's Details and Job.Pauses are set, and only if they are
// complete.
func (s *Service) Preview(ctx context.Context, spec Spec, opts ...PreviewOption) (Preview, error) {
	pv := &previewer{service: s}
	for _, o := range opts {
		if o != nil {
			o(pv)
		}
	}

	p, err := pv.buildPreview(jobscope.NewPreview(ctx), spec)
	if err = lifecycle.Wrap(cmp.Or(err, ctx.Err()), ""); err != nil {
		return Preview{Details: pv.prediction.Details, Job: Status{Pauses: pv.pauses}, refusal: err}, err
	}
	return p, nil
}

// PreviewUpdate reports what a job would do after [Service.Update], and changes nothing. Show the
// Details to an operator, and update the job with the preview's Spec. Job is the current status,
// with the spec as the update would record it. The preview has no schedule, and its Err is nil,
// because a job accepts a new spec even if a host would be refused again.
//
// Errors: those with which Update would reject the spec, except for conflicts with other jobs.
func (s *Service) PreviewUpdate(ctx context.Context, id string, spec Spec) (Preview, error) {
	pv := &previewer{service: s, skipsSteps: true}
	var r *scheduler.Rollout
	old, err := scheduler.Load(ctx, s.journal, id)
	if err == nil {
		r, err = s.buildUpdatedRollout(jobscope.NewPreview(ctx), old, spec, pv)
	}
	if err = lifecycle.Wrap(cmp.Or(err, ctx.Err()), ""); err != nil {
		return Preview{refusal: err}, err
	}

	p := Preview{Spec: spec, Details: pv.prediction.Details, Job: statusFromRollout(old)}
	p.Job.Spec = r.Job.Args
	if pv.prediction.Spec != nil {
		p.Spec = pv.prediction.Spec
	}
	return p, nil
}

// previewer builds one preview.
type previewer struct {
	service       *Service
	skipsSteps    bool
	allowsWaiting bool

	prediction Prediction
	pauses     map[string]string
	reported   sync.Map // a HostStatus for each host that the kind has planned
}

func (pv *previewer) buildPreview(ctx context.Context, spec Spec) (Preview, error) {
	r, err := pv.admitRollout(ctx, spec)
	if err != nil {
		return Preview{}, err
	}
	if len(pv.prediction.Deferred) > 0 {
		r.Deferred = pv.prediction.Deferred
	}

	p := Preview{Spec: spec, Details: pv.prediction.Details, Job: pv.dryRunJob(ctx, r)}
	if pv.prediction.Spec != nil {
		p.Spec = pv.prediction.Spec
	}

	err = guard.Call("the preview", func() error {
		err := pv.simulateSchedule(ctx, r, &p)
		if pv.allowsWaiting { // the job waits until it can tell which hosts are out of service
			err = nil
		}
		p.markDeferredHosts(r.Deferred)
		p.refusal = pv.findRefusal(p)
		return err
	})
	return p, err
}

// markDeferredHosts marks the hosts that the kind or the schedule defers.
func (p *Preview) markDeferredHosts(byKind map[string]error) {
	for i := range p.Job.Hosts {
		h := &p.Job.Hosts[i]
		reason := p.Schedule.Deferred[h.Name]
		if err := byKind[h.Name]; err != nil {
			reason = lifecycle.CauseText(lifecycle.Wrap(err, h.Name))
		}
		if reason != "" {
			h.State = HostDeferred
			h.ErrorKind = lifecycle.Deferred
			h.Message = reason
			h.Steps = nil
		}
	}
}

// findRefusal returns the value of [Preview.Err].
func (pv *previewer) findRefusal(p Preview) error {
	judge := pv.prediction.Judge
	if judge == nil {
		judge = Status.Err
	}
	if err := judge(p.Job); err != nil {
		return err
	}
	if pv.allowsWaiting {
		return nil
	}

	left := p.Schedule.NotStarted
	if len(left) == 0 {
		return pv.prediction.Blocker
	}
	return lifecycle.Precondition.Errorf("the job would not start %s: %s", printable.JoinNames(left), p.Schedule.Reason)
}

// admitRollout returns the rollout that Submit would record, or the refusal of Submit.
func (pv *previewer) admitRollout(ctx context.Context, spec Spec) (*scheduler.Rollout, error) {
	s := pv.service
	req, err := newSubmitRequest(spec, nil)
	if err != nil {
		return nil, err
	}

	req.previewer = pv
	r, err := s.buildRolloutForRequest(ctx, req)
	if err != nil {
		return nil, err
	}
	if err := r.Check(); err != nil {
		return nil, err
	}

	pv.pauses, err = s.listJobsToPause(ctx, r.Job)
	if err != nil {
		return nil, err
	}

	work, err := readOpenJobsAndRuns(ctx, s.journal)
	if err != nil {
		return nil, err
	}
	req.spec = r.Job.Args // compare the normalized spec
	if work.findEqualJob(req) != nil {
		return r, nil
	}

	claimed, err := work.checkNewJob(ctx, r, s.runConfig().Now())
	if len(claimed) > 0 {
		r.Deferred = claimed
	}
	return r, err
}

// simulateSchedule sets the preview's schedule, with the same decisions that a real job would make.
func (pv *previewer) simulateSchedule(ctx context.Context, r *scheduler.Rollout, p *Preview) (err error) {
	if pv.prediction.Schedule != nil {
		p.Schedule = *pv.prediction.Schedule
		return nil
	}

	var out []lifecycle.Disruption
	if r.Unavailable != nil {
		if out, err = r.Unavailable(ctx); err != nil {
			return err
		}
	}

	if pv.allowsWaiting { // the simulation ends at the first wait, and may not reach these hosts
		p.markDeferredHosts(scheduler.TakenHosts(out))
	}
	p.Schedule, err = r.Preview(out...)
	return err
}

// maxPlanners is the number of hosts that a preview plans at once.
const maxPlanners = 8

func (pv *previewer) dryRunJob(ctx context.Context, r *scheduler.Rollout) Status {
	status := Status{
		Kind: r.Job.Kind, Spec: r.Job.Args, Facts: r.Job.Facts, State: lifecycle.StateOpen, Policy: r.Policy,
		Operation: cmp.Or(r.Job.Operation, r.Job.Kind), Hosts: make([]HostStatus, len(r.Hosts)), Pauses: pv.pauses,
	}

	var planners guard.Group
	for first := range maxPlanners {
		planners.Go(func() {
			for i := first; i < len(r.Hosts) && ctx.Err() == nil; i += maxPlanners {
				status.Hosts[i] = pv.dryRunHost(ctx, r, r.Hosts[i])
			}
		})
	}
	planners.Wait()
	for i, host := range r.Hosts {
		status.Hosts[i].JobLevel = !scheduler.IsNode(host)
	}
	status.setActivity("")
	return status
}

// dryRunHost plans a host, unless the kind has done so.
func (pv *previewer) dryRunHost(ctx context.Context, r *scheduler.Rollout, name string) HostStatus {
	reported, _ := pv.reported.Load(name)
	h, isPlanned := reported.(HostStatus)

	var group string
	var plan *lifecycle.Plan
	err := guard.Call("the planning", func() (err error) {
		if r.Group != nil {
			group = r.Group(name)
		}
		if !isPlanned {
			plan, err = r.Plan(ctx, name)
		}
		return err
	})

	if !isPlanned || err != nil {
		h = pv.dryRunPlan(ctx, name, plan, err)
	}
	h.Group = group
	return h
}

func (pv *previewer) newPlanReporter(ctx context.Context) ReportPlan {
	return func(host string, plan *lifecycle.Plan, refusal error) HostStatus {
		h := pv.dryRunPlan(ctx, host, plan, refusal)
		pv.reported.Store(host, h)
		return h
	}
}

func (pv *previewer) dryRunPlan(ctx context.Context, name string, plan *lifecycle.Plan, refusal error) HostStatus {
	h := HostStatus{Name: name, State: HostWaiting}
	var previews []engine.StepPreview
	var phaser stepid.Phaser
	if refusal == nil && !pv.skipsSteps {
		refusal = guard.Call("the planning", func() (err error) {
			if plan == nil {
				return lifecycle.Invalid.Errorf("Rollout.Plan returned no plan")
			}
			phaser = stepid.NewPhaser(plan.Args)
			named := *plan
			named.ID = cmp.Or(plan.ID, "preview") // a real job assigns the run ID itself
			previews, err = engine.DryRun(ctx, &named)
			return err
		})
	}

	if refusal != nil {
		refusal = lifecycle.Wrap(refusal, name)
		h.State = HostRefused
		h.ErrorKind = lifecycle.KindOf(refusal)
		h.Message = lifecycle.CauseText(refusal)
		h.Causes = journal.CausesOf(refusal)
	} else if i := slices.IndexFunc(previews, func(s engine.StepPreview) bool { return s.Err != nil }); i >= 0 {
		h.Causes = journal.CausesOf(previews[i].Err)
	}

	h.Steps = slices.Grow(h.Steps, len(previews))
	for _, step := range previews {
		h.Steps = append(h.Steps, journal.StepStatus{
			ID: step.Step, Summary: step.Summary, Effect: step.Effect, Outcome: step.Verdict, Message: step.Detail,
			Phase: phaser.Next(step.Step, step.Summary, false).Title,
		})
	}
	return h
}
