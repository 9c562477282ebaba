package job_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
)

func TestWaitStoppedWaitsForTheRunningStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		site := newTestSite()
		server := job.New(site.store.Process("server"), job.Define(site.jobDefinition()))
		operator := job.New(site.store.Process("operator"))
		id, err := server.Submit(ctx, newFlashSpec("w1", "w2", "w3"))
		require.NoError(t, err)
		require.ErrorIs(t, operator.WaitStopped(ctx, id), lifecycle.Precondition)
		require.ErrorIs(t, operator.CheckCanExecute(ctx, id), lifecycle.NotFound)
		require.NoError(t, server.CheckCanExecute(ctx, id))

		began := time.Now()
		executed := make(chan error, 1)
		go func() { executed <- server.Execute(ctx, id) }()
		synctest.Wait()
		require.NoError(t, operator.Stop(ctx, id, "wrong rack"))
		before, err := operator.Get(ctx, id, job.WithSteps)
		require.NoError(t, err)

		require.NoError(t, operator.WaitStopped(ctx, id))

		require.GreaterOrEqual(t, time.Since(began), 5*time.Minute, "the boot of w1 has ended")
		require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(<-executed))
		after, err := operator.Get(ctx, id, job.WithSteps)
		require.NoError(t, err)
		require.Equal(t, before.Owner, after.LastOwner)
		require.Empty(t, after.Owner)

		require.NoError(t, server.Continue(ctx, id))
		require.NoError(t, server.Execute(ctx, id))
		require.NoError(t, operator.WaitStopped(ctx, id), "the job has ended")
	})
}
