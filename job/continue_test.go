package job_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// serviceWith returns a service of the test site whose rollouts are changed by edit.
func (s *testSite) serviceWith(edit func(*rollout.Rollout)) *job.Service {
	d := s.jobDefinition()
	build := d.Rollout
	d.Rollout = func(id string, spec flashSpec, facts struct{}) (*rollout.Rollout, error) {
		r, err := build(id, spec, facts)
		edit(r)
		return r, err
	}
	return job.New(s.store, job.Define(d))
}

func TestEachNewPlanHasItsOwnRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newTestSite("w1"), t.Context()
		var asked [][]string
		jobs := s.serviceWith(func(r *rollout.Rollout) {
			r.Replan = func(ctx context.Context, host string, earlier []string) (*lifecycle.Plan, error) {
				asked = append(asked, earlier)
				return r.Plan(ctx, host)
			}
		})
		again := func() error {
			require.NoError(t, jobs.Continue(ctx, "j"))
			return jobs.Execute(ctx, "j")
		}
		require.Error(t, jobs.Run(ctx, newFlashSpec("w1"), job.WithID("j")))
		s.unplanned = true
		require.Error(t, again())
		s.unplanned = false
		require.Error(t, again())
		s.repairHosts()
		require.NoError(t, again())
		require.Equal(t, [][]string{{"j-w1"}, {"j-w1"}, {"j-w1", "j-w1_2"}}, asked)
		require.Equal(t, map[string]int{"j-w1": 1, "j-w1_2": 1, "j-w1_3": 1}, s.flashed)
		all, err := jobs.List(ctx, job.Filter{Host: "w1"})
		require.NoError(t, err)
		require.Len(t, all, 1, "no run counts as a single run")
	})
}

func TestJobWithoutARequiredHostIsNotDone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newTestSite(), t.Context()
		jobs := s.serviceWith(func(r *rollout.Rollout) { r.Required = []string{"post"} })
		id, err := jobs.Submit(ctx, newFlashSpec("post", "w1"))
		require.NoError(t, err)
		require.NoError(t, jobs.Skip(ctx, id, "post", "later"))
		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(jobs.Execute(ctx, id)))
		s.requireFlashedOnce(t, 1)
		require.NoError(t, jobs.Continue(ctx, id))
		require.NoError(t, jobs.Execute(ctx, id))
		s.requireFlashedOnce(t, 2)
	})
}

func TestFailureIsDescribedWhileFinalStepsRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, tidied := newTestSite("w1"), make(chan struct{})
		jobs := s.serviceWith(func(r *rollout.Rollout) {
			r.Plan = func(_ context.Context, host string) (*lifecycle.Plan, error) {
				p := s.newPlan(host)
				p.Finally[0].Do = func(context.Context) error { <-tidied; return nil }
				return p, nil
			}
		})
		ended := make(chan error)
		go func() { ended <- jobs.Run(t.Context(), newFlashSpec("w1"), job.WithID("j")) }()
		synctest.Wait()
		status, err := jobs.Get(t.Context(), "j", job.WithSteps)
		close(tidied)
		require.Error(t, <-ended)
		require.NoError(t, err)
		h := status.Hosts[0]
		require.Equal(t, []string{"running", "boot", "boot: no DHCP"},
			[]string{string(h.State), h.FailedStep, h.Message})
	})
}

func TestControlsThatACancellationWouldLoseAreRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newTestSite(), t.Context()
		server := s.startServer(t)
		id := server.mustSubmit(t, newFlashSpec("w1", "w2", "w3"))
		require.NoError(t, server.Hold(ctx, id, "w3", "in use"))
		time.Sleep(time.Minute) // the hosts boot
		require.NoError(t, server.Cancel(ctx, id, "wrong rack"))

		require.ErrorIs(t, server.Continue(ctx, id), lifecycle.Conflict)
		require.ErrorIs(t, server.Unpause(ctx, id), lifecycle.Conflict)
		require.ErrorIs(t, server.Unhold(ctx, id, "w3"), lifecycle.Conflict)
		require.ErrorIs(t, server.Stop(ctx, id, "lunch"), lifecycle.Conflict)
		require.Equal(t, lifecycle.StateCanceled, server.waitForJob(t, id).State)

		require.NoError(t, server.Continue(ctx, id))
		require.Equal(t, lifecycle.StateDone, server.waitForJob(t, id).State)
		s.requireFlashedOnce(t, 3)
	})
}

func TestContinueOfAHaltedJobIsRefusedWhileItsOwnerEndsIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newTestSite("w2"), t.Context()
		server, client := s.startServer(t), s.startClient(t)
		id := server.mustSubmit(t, newFlashSpec("w1", "w2", "w3"))
		time.Sleep(time.Minute) // w2 has failed, and w1 boots
		s.repairHosts()
		require.ErrorIs(t, client.Continue(ctx, id), lifecycle.Conflict)

		server.kill()
		time.Sleep(time.Minute)
		require.NoError(t, client.Continue(ctx, id), "after a crash")
		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(client.Execute(ctx, id)))
		require.NoError(t, client.Continue(ctx, id))
		require.NoError(t, client.Execute(ctx, id))
	})
}
