package job_test

import (
	"context"
	"encoding/json"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// doomedSpec is a job that fails on every host.
type doomedSpec struct {
	Hosts  []string
	Budget int
}

func (doomedSpec) JobKind() string { return "doomed" }

func defineDoomedKind() job.Definition[doomedSpec, struct{}] {
	plan := func(_ context.Context, host string) (*lifecycle.Plan, error) {
		return &lifecycle.Plan{Kind: "doomed", Target: host, Steps: []lifecycle.Step{{
			ID: "flash", Effect: lifecycle.Idempotent, Help: "look at the console",
			Do: func(context.Context) error { return lifecycle.Internal.Errorf("bad checksum") },
		}}}, nil
	}

	return job.Definition[doomedSpec, struct{}]{
		Rollout: func(_ string, spec doomedSpec, _ struct{}) (*rollout.Rollout, error) {
			return &rollout.Rollout{
				Hosts: spec.Hosts, Plan: plan,
				Policy: rollout.Policy{Budget: rollout.Budget{Total: rollout.IntOrPercent{Count: spec.Budget}}},
				Planner: func(context.Context, string, json.RawMessage, json.RawMessage) (*lifecycle.Plan, error) {
					return nil, lifecycle.Internal.Errorf("no run is interrupted")
				},
			}, nil
		},
	}
}

// requireRemedies checks the advice of WithSteps and of WithOverview.
func requireRemedies(t *testing.T, jobs *job.Service, withSteps, withOverview []job.Remedy) {
	t.Helper()
	list := func(s job.Status, err error) (remedies []job.Remedy) {
		require.NoError(t, err)
		for _, a := range s.Advice {
			remedies = append(remedies, a.Remedy)
		}
		return remedies
	}

	require.Equal(t, withSteps, list(jobs.Get(t.Context(), "j", job.WithSteps)), "WithSteps")
	require.Equal(t, withOverview, list(jobs.Get(t.Context(), "j", job.WithOverview)), "WithOverview")
}

func TestAdviceFollowsTheStateOfAJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		type remedies = []job.Remedy
		ctx := t.Context()
		records := journal.NewMemory()
		jobs := job.New(records, job.Define(defineDoomedKind()))
		lacking := defineDoomedKind()
		lacking.CheckCanExecute = func(doomedSpec, struct{}) error { return lifecycle.NotFound.Errorf("no flash") }
		others := []*job.Service{job.New(records, job.Define(lacking)), job.New(records)}

		_, err := jobs.Submit(ctx, doomedSpec{Hosts: []string{"a", "b"}}, job.WithID("j"))
		require.NoError(t, err)
		requireRemedies(t, jobs, remedies{job.RemedyContinue}, nil)
		for _, other := range others {
			requireRemedies(t, other, remedies{job.RemedyOtherProgram}, remedies{job.RemedyOtherProgram})
		}

		require.NoError(t, jobs.Pause(ctx, "j", "lunch"))
		requireRemedies(t, jobs, remedies{job.RemedyContinue}, remedies{job.RemedyContinue})

		require.NoError(t, jobs.Continue(ctx, "j"))
		require.Error(t, jobs.Execute(ctx, "j"))
		requireRemedies(t, jobs, remedies{job.RemedyCheck, job.RemedyReadRun, job.RemedyContinue},
			remedies{job.RemedyDetail, job.RemedyContinue})
		for _, other := range others {
			requireRemedies(t, other, remedies{job.RemedyCheck, job.RemedyReadRun, job.RemedyOtherProgram},
				remedies{job.RemedyDetail, job.RemedyOtherProgram})
		}
	})
}

// The advice covers at most three hosts, and arrives even if the kind's Advise function hangs.
func TestAdviceIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kind := defineDoomedKind()
		kind.Advise = func(ctx context.Context, s job.Status, spec doomedSpec, _ struct{}) []job.Advice {
			<-ctx.Done() // a host hangs
			return append(s.Advice, job.SubmitAdvice(spec, "", ""))
		}
		jobs := job.New(nil, job.Define(kind))
		spec := doomedSpec{Hosts: []string{"a", "b", "c", "d", "e"}, Budget: 5}

		require.NoError(t, jobs.Run(t.Context(), spec, job.WithID("j")))

		const read, describe = job.RemedyReadRun, job.RemedyDetail
		requireRemedies(t, jobs, []job.Remedy{job.RemedyCheck, read, read, read, job.RemedySubmit},
			[]job.Remedy{describe, describe, describe})
	})
}

func TestKindWithOnlyUnreserveIsRefused(t *testing.T) {
	kind := defineDoomedKind()
	kind.Rollout = func(id string, spec doomedSpec, facts struct{}) (*rollout.Rollout, error) {
		r, err := defineDoomedKind().Rollout(id, spec, facts)
		r.Unreserve = func(context.Context, string) {}
		return r, err
	}

	_, err := job.New(journal.NewMemory(), job.Define(kind)).Submit(t.Context(), doomedSpec{Hosts: []string{"a"}})

	require.ErrorIs(t, err, lifecycle.Invalid)
	require.ErrorContains(t, err, "Unreserve")
}
