package jobs_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestJobWithoutAProcessIsNotShownAsRunning(t *testing.T) {
	runWithWorkers(t, 3, func(t *testing.T, _ *fakes.Cluster, _ *ncn.Site, jobs *job.Service) {
		ctx := t.Context()
		requireActivity := func(want string, advisesContinue bool) {
			t.Helper()
			plain, err := jobs.Get(ctx, "reboot")
			require.NoError(t, err)
			detailed, err := jobs.Get(ctx, "reboot", job.WithSteps)
			require.NoError(t, err)
			list, err := jobs.List(ctx, job.Filter{})
			require.NoError(t, err)
			require.Equal(t, []string{want, want, want}, []string{plain.Activity, detailed.Activity, list[0].Activity})
			hasContinue := false
			for _, a := range detailed.Advice {
				hasContinue = hasContinue || a.Remedy == job.RemedyContinue
			}
			require.Equal(t, advisesContinue, hasContinue)
		}
		_, err := jobs.Submit(ctx, ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"worker1"}}, job.WithID("reboot"))
		require.NoError(t, err)
		requireActivity("waiting", true)

		process, kill := context.WithCancel(ctx)
		go func() { _ = jobs.Execute(process, "reboot") }()
		time.Sleep(time.Minute)
		requireActivity("running", false)
		var watched []string
		go func() {
			_ = jobs.Watch(
				ctx,
				"reboot",
				func(s job.Status) error { watched = append(watched, s.Activity); return nil },
			)
		}()
		synctest.Wait()

		kill()
		time.Sleep(time.Hour)
		synctest.Wait()
		requireActivity("interrupted", true)
		require.Equal(t, []string{"running", "interrupted"}, watched)
		_, err = jobs.Submit(ctx, ncn.Spec{Op: ncn.OpDrain, Hosts: []string{"worker1"}})
		require.ErrorAs(t, err, new(*lifecycle.LockedError))
		require.NotContains(t, err.Error(), "wait")

		require.NoError(t, jobs.Execute(ctx, "reboot"))
	})
}
