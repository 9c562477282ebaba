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

func TestEachNewPlanHasItsOwnRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		site := newTestSite("w1")
		var earlierRuns [][]string
		jobs := site.serviceWith(func(r *rollout.Rollout) {
			r.Replan = func(ctx context.Context, host string, earlier []string) (*lifecycle.Plan, error) {
				earlierRuns = append(earlierRuns, earlier)
				return r.Plan(ctx, host)
			}
		})
		continueJob := func() error {
			require.NoError(t, jobs.Continue(ctx, "j"))
			return jobs.Execute(ctx, "j")
		}

		// Of four attempts, the second fails at planning and so has no run.
		require.ErrorIs(t, jobs.Run(ctx, newFlashSpec("w1"), job.WithID("j")), lifecycle.Incomplete)
		site.failsPlanning = true
		require.ErrorIs(t, continueJob(), lifecycle.Incomplete)
		site.failsPlanning = false
		require.ErrorIs(t, continueJob(), lifecycle.Incomplete)
		site.repairHosts()
		require.NoError(t, continueJob())

		require.Equal(t, [][]string{{"j-w1"}, {"j-w1"}, {"j-w1", "j-w1_2"}}, earlierRuns)
		require.Equal(t, map[string]int{"j-w1": 1, "j-w1_2": 1, "j-w1_3": 1}, site.flashed)
		all, err := jobs.List(ctx, job.Filter{Host: "w1"})
		require.NoError(t, err)
		require.Len(t, all, 1, "no run counts as a single run")
	})
}

func TestJobWithoutARequiredHostIsNotDone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		site := newTestSite()
		jobs := site.serviceWith(func(r *rollout.Rollout) { r.Required = []string{"post"} })
		id, err := jobs.Submit(ctx, newFlashSpec("post", "w1"))
		require.NoError(t, err)

		require.NoError(t, jobs.Skip(ctx, id, "post", "later"))
		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(jobs.Execute(ctx, id)))
		site.requireFlashedRuns(t, 1)

		require.NoError(t, jobs.Continue(ctx, id))
		require.NoError(t, jobs.Execute(ctx, id))
		site.requireFlashedRuns(t, 2)
	})
}

func TestFailureIsDescribedWhileFinalStepsRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newTestSite("w1")
		tidied := make(chan struct{})
		jobs := site.serviceWith(func(r *rollout.Rollout) {
			r.Plan = func(_ context.Context, host string) (*lifecycle.Plan, error) {
				p := site.newPlan(host)
				p.Finally[0].Do = func(context.Context) error { <-tidied; return nil }
				return p, nil
			}
		})
		ended := make(chan error)
		go func() { ended <- jobs.Run(t.Context(), newFlashSpec("w1"), job.WithID("j")) }()
		synctest.Wait()

		status, err := jobs.Get(t.Context(), "j", job.WithSteps)
		close(tidied)

		require.ErrorIs(t, <-ended, lifecycle.Incomplete)
		require.NoError(t, err)
		host := status.Hosts[0]
		require.Equal(t, job.HostRunning, host.State)
		require.Equal(t, "boot", host.FailedStep)
		require.Equal(t, "boot: no DHCP", host.Message)
	})
}

func TestControlsThatACancellationWouldLoseAreRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		site := newTestSite()
		server := site.startServer(t)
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
		site.requireFlashedRuns(t, 3)
	})
}

func TestContinueOfAHaltedJobIsRefusedWhileItsOwnerEndsIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		site := newTestSite("w2")
		server := site.startServer(t)
		client := site.startClient(t)
		id := server.mustSubmit(t, newFlashSpec("w1", "w2", "w3"))
		time.Sleep(time.Minute) // w2 has failed, and w1 boots
		site.repairHosts()

		require.ErrorIs(t, client.Continue(ctx, id), lifecycle.Conflict)

		server.kill()
		time.Sleep(time.Minute) // until the killed server has stopped
		require.NoError(t, client.Continue(ctx, id), "after a crash")
		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(client.Execute(ctx, id)))
		require.NoError(t, client.Continue(ctx, id))
		require.NoError(t, client.Execute(ctx, id))
	})
}
