package job_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// erasingDefinition has specs that erase, unless their version is "harmless".
func (s *testSite) erasingDefinition() job.Definition[flashSpec, struct{}] {
	d := s.jobDefinition()
	d.Erases = func(spec flashSpec) bool { return spec.Version != "harmless" }
	d.IsTooLateToJoin = func(journal.Status) bool { return true }
	return d
}

func (s *testSite) newErasingService() *job.Service {
	return job.New(s.store, job.Define(s.erasingDefinition()))
}

// newServiceWithPlan returns a service that runs the given plan on one host at a time.
func (s *testSite) newServiceWithPlan(newPlan func(host string) *lifecycle.Plan) *job.Service {
	plan := func(_ context.Context, host string) (*lifecycle.Plan, error) { return newPlan(host), nil }
	d := s.jobDefinition()
	d.Rollout = func(_ string, spec flashSpec, _ struct{}) (*rollout.Rollout, error) {
		return &rollout.Rollout{Hosts: spec.Hosts, Plan: plan, Planner: s.restorePlan}, nil
	}
	return job.New(s.store, job.Define(d))
}

// Each case leaves the job "first" in some state, and then runs an equal request.
func TestRetryRules(t *testing.T) {
	optionsFor := map[string][]job.Option{
		"no ID":     nil,
		"same ID":   {job.WithID("first")},
		"new ID":    {job.WithID("second")},
		"confirmed": {job.Confirmed()},
	}
	tests := []struct {
		earlier, version      string
		request               string
		wantJobs, wantRetries int
		wantErr               lifecycle.Kind
	}{
		{earlier: "open", request: "same ID", wantJobs: 1},
		{earlier: "open", request: "no ID", wantJobs: 1},
		{earlier: "open", request: "new ID", wantJobs: 1, wantErr: lifecycle.Conflict},
		{earlier: "open, interrupted", request: "no ID", wantJobs: 1},
		{earlier: "failed", version: "harmless", request: "same ID", wantJobs: 1, wantRetries: 1},
		{earlier: "failed", request: "no ID", wantJobs: 1, wantRetries: 1},
		{earlier: "failed", version: "harmless", request: "no ID", wantJobs: 2},
		{earlier: "failed", request: "new ID", wantJobs: 2},
		{earlier: "failed", request: "confirmed", wantJobs: 2},
		{earlier: "failed, updated", request: "same ID", wantJobs: 1},
		{earlier: "failed, canceled", request: "same ID", wantJobs: 1, wantErr: lifecycle.Canceled},
		{earlier: "failed, canceled", request: "no ID", wantJobs: 2},
		{earlier: "failed, skipped", request: "no ID", wantJobs: 2},
		{earlier: "failed, overtaken", request: "no ID", wantJobs: 3},
		{earlier: "failed, unrelated job", request: "no ID", wantJobs: 2, wantRetries: 1},
		{earlier: "done", request: "same ID", wantJobs: 1},
		{earlier: "done", request: "no ID", wantJobs: 2},
		{earlier: "done, deleted", request: "same ID", wantJobs: 0, wantErr: lifecycle.Conflict},
		{earlier: "done, pruned", request: "same ID", wantJobs: 0, wantErr: lifecycle.Conflict},
		{earlier: "open, canceled", request: "same ID", wantJobs: 1, wantErr: lifecycle.Canceled},
		{earlier: "open, canceled", request: "no ID", wantJobs: 2},
	}

	for _, tt := range tests {
		t.Run(strings.TrimSpace(tt.earlier+"/"+tt.request+" "+tt.version), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				site := newTestSite()
				spec := flashSpec{Hosts: []string{"n1"}, Version: tt.version}
				retries := 0
				jobs := site.newErasingService().With(lifecycle.WithObserver(func(e lifecycle.Event) {
					if e.Type == lifecycle.EventRetry {
						retries++
					}
				}))
				site.leaveFirstJob(t, jobs, spec, tt.earlier)

				err := jobs.Run(t.Context(), spec, optionsFor[tt.request]...)

				require.Equal(t, tt.wantErr, lifecycle.KindOf(err), err)
				all, err := jobs.List(t.Context(), job.Filter{})
				require.NoError(t, err)
				require.Len(t, all, tt.wantJobs)
				require.Equal(t, tt.wantRetries, retries)
			})
		})
	}
}

// leaveFirstJob takes the job "first" through a list of states.
func (s *testSite) leaveFirstJob(t *testing.T, jobs *job.Service, spec flashSpec, states string) {
	ctx := t.Context()
	id, err := jobs.Submit(ctx, spec, job.WithID("first"))

	for state := range strings.SplitSeq(states, ", ") {
		switch state {
		case "failed":
			s.broken["n1"] = true
			require.Error(t, jobs.Execute(ctx, id))
			s.repairHosts()
		case "done":
			err = jobs.Execute(ctx, id)
		case "interrupted":
			brief, cancel := context.WithTimeout(ctx, time.Minute)
			require.Error(t, jobs.Execute(brief, id))
			cancel()
		case "overtaken":
			err = jobs.Run(ctx, flashSpec{Hosts: spec.Hosts, Version: "2"}, job.WithID("later"))
		case "unrelated job":
			err = jobs.Run(ctx, newFlashSpec("n9"))
		case "updated":
			err = jobs.Update(ctx, id, flashSpec{Hosts: spec.Hosts, Version: "2"})
		case "canceled":
			err = jobs.Cancel(ctx, id, "wrong node")
			require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(jobs.Join(ctx, id)))
		case "skipped":
			err = jobs.Skip(ctx, id, "n1", "later")
		case "deleted":
			err = jobs.Delete(ctx, id, "old")
		case "pruned":
			_, err = journal.Prune(ctx, s.store, time.Now().Add(time.Hour))
		}
		require.NoError(t, err, state)
	}
}

func TestRetryIsRecognizedWithoutQueryingTheCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newTestSite()
		var refusal error
		d := site.jobDefinition()
		d.Resolve = func(_ context.Context, spec *flashSpec) (struct{}, error) {
			spec.Hosts = []string{"n1"}
			return struct{}{}, refusal
		}
		jobs := job.New(site.store, job.Define(d))

		require.NoError(t, jobs.Run(t.Context(), newFlashSpec("alias"), job.WithID("r")))
		require.NoError(t, jobs.Run(t.Context(), newFlashSpec("other-alias"), job.WithID("r")))

		refusal = lifecycle.Precondition.Errorf("the host has that version")
		require.NoError(t, jobs.Run(t.Context(), newFlashSpec("alias"), job.WithID("r")))
		require.ErrorIs(t, jobs.Run(t.Context(), newFlashSpec("n2"), job.WithID("r")), lifecycle.Conflict)
		site.requireFlashedRuns(t, 1)
	})
}

func TestFailureAfterAChangeIsNotAPreconditionError(t *testing.T) {
	tests := map[string]struct {
		failsAtOnce   bool // otherwise planning fails once the first host is done
		want, wantNot lifecycle.Kind
	}{
		"refused at once":      {failsAtOnce: true, want: lifecycle.Precondition, wantNot: lifecycle.Incomplete},
		"refused after a host": {want: lifecycle.Incomplete, wantNot: lifecycle.Precondition},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				site := newTestSite()
				site.failsPlanning = tt.failsAtOnce
				jobs := site.newErasingService().With(lifecycle.WithObserver(func(e lifecycle.Event) {
					if e.Type == lifecycle.EventEnd {
						site.withLock(func() { site.failsPlanning = true })
					}
				}))

				runErr := jobs.Run(t.Context(), newFlashSpec("n1", "n2", "n3"), job.WithID("r"))
				status, err := jobs.Get(t.Context(), "r")
				require.NoError(t, err)
				executeErr := jobs.Execute(t.Context(), "r")

				for _, err := range []error{runErr, status.Err(), executeErr} {
					require.Equal(t, tt.want, lifecycle.KindOf(err))
					require.ErrorIs(t, err, tt.want)
					require.NotErrorIs(t, err, tt.wantNot)
				}
			})
		})
	}
}

// unreadableRunJournal fails to read the records of one run or job.
type unreadableRunJournal struct {
	journal.Journal
	run string
}

func (j unreadableRunJournal) Records(ctx context.Context, id string) ([]journal.Record, error) {
	if id == j.run {
		return nil, lifecycle.Unavailable
	}
	return j.Journal.Records(ctx, id)
}

func TestUnreadableJournalNeitherStartsNorContinuesAJob(t *testing.T) {
	firstRun := rollout.RunID("first", "n1")
	tests := []struct {
		earlier, unreadable string
		opts                []job.Option
	}{
		{earlier: "open, interrupted", unreadable: firstRun},
		{earlier: "failed", unreadable: "first"},
		{earlier: "failed, overtaken", unreadable: rollout.RunID("later", "n1")},
		{earlier: "done, pruned", unreadable: firstRun, opts: []job.Option{job.WithID("first")}},
	}

	for _, tt := range tests {
		t.Run(tt.earlier, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				site := newTestSite()
				spec := newFlashSpec("n1")
				site.leaveFirstJob(t, site.newErasingService(), spec, tt.earlier)
				jobs := job.New(unreadableRunJournal{site.store, tt.unreadable}, job.Define(site.erasingDefinition()))

				id, err := jobs.Submit(t.Context(), spec, tt.opts...)

				require.ErrorIs(t, err, lifecycle.Unavailable)
				require.Empty(t, id)
			})
		})
	}
}

func TestOnlyALaterChangeOfItsHostEndsAFailedRequest(t *testing.T) {
	tests := map[string]struct {
		effect               lifecycle.Effect
		kind                 string
		isEarlier, isRetried bool
	}{
		"a later change":    {effect: lifecycle.Idempotent, kind: "repair"},
		"an earlier change": {effect: lifecycle.Idempotent, kind: "repair", isEarlier: true, isRetried: true},
		"a later read":      {effect: lifecycle.Read, kind: "repair", isRetried: true},
		"a harmless plan":   {effect: lifecycle.Idempotent, kind: "backup", isRetried: true},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				site := newTestSite()
				spec := newFlashSpec("n1")
				d := site.erasingDefinition()
				d.HarmlessPlans = []string{"backup"}
				jobs := job.New(site.store, job.Define(d))
				step := lifecycle.Step{ID: "work", Effect: tt.effect, Do: func(context.Context) error { return nil }}
				other := site.newServiceWithPlan(func(host string) *lifecycle.Plan {
					return &lifecycle.Plan{Kind: tt.kind, Target: host, Steps: []lifecycle.Step{step}}
				})

				if tt.isEarlier {
					require.NoError(t, other.Run(t.Context(), spec))
				}
				site.leaveFirstJob(t, jobs, spec, "failed")
				time.Sleep(time.Minute) // so that the next job has a later timestamp
				if !tt.isEarlier {
					require.NoError(t, other.Run(t.Context(), spec))
				}

				id, err := jobs.Submit(t.Context(), spec)

				require.NoError(t, err)
				require.Equal(t, tt.isRetried, id == "first", "Submit returned the job %s", id)
			})
		})
	}
}

func TestRequestThatEqualsAnUpdatedJobIsARetry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newTestSite()
		jobs := site.newErasingService()
		site.leaveFirstJob(t, jobs, newFlashSpec("n1"), "failed, updated")

		id, err := jobs.Submit(t.Context(), flashSpec{Hosts: []string{"n1"}, Version: "2"})

		require.NoError(t, err)
		require.Equal(t, "first", id)
	})
}

func TestDifferentRequestDoesNotContinueAFailedJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newTestSite()
		jobs := site.newErasingService()
		site.leaveFirstJob(t, jobs, newFlashSpec("n1"), "failed")

		id, err := jobs.Submit(t.Context(), newFlashSpec("n2"))

		require.NoError(t, err)
		require.NotEqual(t, "first", id)
	})
}

func TestRetryDoesNotContinueAJobThatNeedsAttention(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newTestSite()
		spec := newFlashSpec("n1")
		site.runUntilStep(t, spec, "prepare", lifecycle.ErrNeedsAttention)
		jobs := site.newErasingService()

		id, err := jobs.Submit(t.Context(), spec, job.WithID("first"))

		require.NoError(t, err)
		status, err := jobs.Get(t.Context(), id)
		require.NoError(t, err)
		require.ErrorIs(t, status.Err(), lifecycle.ErrNeedsAttention)
	})
}

func TestSkippedHostsEndARequestThatHasAJobPhase(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newTestSite()
		spec := newFlashSpec(rollout.BeforeJob, "n1")
		jobs := site.newErasingService()
		site.leaveFirstJob(t, jobs, spec, "failed, skipped")

		id, err := jobs.Submit(t.Context(), spec)

		require.NoError(t, err)
		require.NotEqual(t, "first", id)
	})
}

// otherKindSpec has the same JSON as a flashSpec.
type otherKindSpec struct{ flashSpec }

func (otherKindSpec) JobKind() string { return "other" }

func TestEqualSpecOfAnotherKindIsNotARetry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newTestSite()
		spec := newFlashSpec("n1")
		jobs := job.New(site.store, site.jobKind(), job.Define(job.Definition[otherKindSpec, struct{}]{
			Rollout: func(id string, spec otherKindSpec, facts struct{}) (*rollout.Rollout, error) {
				return site.jobDefinition().Rollout(id, spec.flashSpec, facts)
			},
		}))
		site.leaveFirstJob(t, jobs, spec, "failed")

		_, err := jobs.Submit(t.Context(), otherKindSpec{spec}, job.WithID("first"))

		require.ErrorIs(t, err, lifecycle.Conflict)
	})
}

func TestRetryDoesNotReopenAJobThatAParallelRetryHasLeftToAnOperator(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newTestSite()
		spec := newFlashSpec("n1")
		site.failsPlanning = true
		site.leaveFirstJob(t, site.newErasingService(), spec, "failed")
		parallelRetry := func() { site.runUntilStep(t, spec, "prepare", lifecycle.ErrNeedsAttention) }
		jobs := job.New(&hookedJournal{Journal: site.store, afterRecords: parallelRetry}, site.jobKind())

		id, err := jobs.Submit(t.Context(), spec, job.WithID("first"))

		require.NoError(t, err)
		status, err := jobs.Get(t.Context(), id)
		require.NoError(t, err)
		require.ErrorIs(t, status.Err(), lifecycle.ErrNeedsAttention)
	})
}

// runUntilStep runs the job "first", and returns its state. The given step of n1 fails with err. If
// err is nil, the owner stops during that step instead.
func (s *testSite) runUntilStep(t *testing.T, spec flashSpec, step string, err error) lifecycle.State {
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	jobs := s.newServiceWithPlan(func(host string) *lifecycle.Plan {
		p := s.newPlan(host)
		prepare := lifecycle.Step{ID: "prepare", Effect: lifecycle.Idempotent, Do: p.Finally[0].Do}
		p.Steps = slices.Insert(p.Steps, 0, prepare)
		at := slices.IndexFunc(p.Steps, func(s lifecycle.Step) bool { return s.ID == step })
		if host == "n1" {
			p.Steps[at].Do = func(context.Context) error {
				if err != nil {
					return err
				}
				stop()
				return ctx.Err()
			}
		}
		return p
	})

	return lifecycle.StateOf(jobs.Run(ctx, spec, job.WithID("first")))
}

func TestErrorStaysTemporaryOnlyIfARetryIsSafe(t *testing.T) {
	const fault = lifecycle.Denied
	erases := newFlashSpec("n1")
	harmless := flashSpec{Hosts: []string{"n1", "n2"}, Version: "harmless"}
	halfDone := newFlashSpec("n0", "n1")
	afterPhase := newFlashSpec(rollout.BeforeJob, "n1")
	id := []job.Option{job.WithID("first")}
	run := rollout.RunID("first", "n1")
	tests := map[string]struct {
		spec       flashSpec
		opts       []job.Option
		step       string
		err        error
		unreadable string
		isSafe     bool
	}{
		"no host is done":                    {spec: erases, step: "boot", err: fault, isSafe: true},
		"a job phase is done":                {spec: afterPhase, step: "boot", err: fault, isSafe: true},
		"a host is done":                     {spec: halfDone, step: "boot", err: fault},
		"a host is done, with ID":            {spec: halfDone, opts: id, step: "boot", err: fault, isSafe: true},
		"the job is still open":              {spec: erases, step: "boot"},
		"the job is unreadable":              {spec: erases, step: "boot", err: fault, unreadable: "first"},
		"needs manual intervention":          {spec: erases, step: "boot", err: lifecycle.ErrNeedsAttention},
		"needs manual intervention, with ID": {spec: erases, opts: id, step: "boot", err: lifecycle.ErrNeedsAttention},
		"before a one-shot step":             {spec: harmless, step: "prepare", err: fault, isSafe: true},
		"during a one-shot step":             {spec: harmless, step: "flash"},
		"after a one-shot step":              {spec: harmless, step: "boot", err: fault},
		"unreadable failed job":              {spec: harmless, step: "boot", err: fault, unreadable: "first"},
		"unreadable open job":                {spec: harmless, step: "prepare", unreadable: "first", isSafe: true},
		"the run is unreadable":              {spec: harmless, step: "prepare", err: fault, unreadable: run},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				site := newTestSite()
				state := site.runUntilStep(t, tt.spec, tt.step, tt.err)
				ended := &lifecycle.StateError{Run: "first", State: state, Err: lifecycle.Timeout}
				jobs := job.New(unreadableRunJournal{site.store, tt.unreadable}, job.Define(site.erasingDefinition()))

				err := jobs.ForbidUnsafeRetry(t.Context(), ended, tt.spec, tt.opts...)

				require.Equal(t, tt.isSafe, lifecycle.KindOf(err).Temporary(), "%v", err)
			})
		})
	}
}

func TestRetryOfAnUnknownKindIsNotSafe(t *testing.T) {
	observer := job.New(journal.NewMemory())
	ended := &lifecycle.StateError{Run: "first", State: lifecycle.StateFailed, Err: lifecycle.Timeout}

	err := observer.ForbidUnsafeRetry(t.Context(), ended, doomedSpec{Hosts: []string{"a"}})

	require.Equal(t, lifecycle.Incomplete, lifecycle.KindOf(err))
}
