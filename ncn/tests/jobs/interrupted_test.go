package jobs_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestJobWithoutAProcessIsNotShownAsRunning(t *testing.T) {
	rig.Run(t, withWorkers(3), func(t *testing.T, f *rig.Fixture) {
		jobs := f.Jobs()
		ctx := t.Context()
		requireActivity := func(want string) (remedies []job.Remedy) {
			t.Helper()
			plain, err := jobs.Get(ctx, "reboot")
			require.NoError(t, err)
			detailed, err := jobs.Get(ctx, "reboot", job.WithSteps)
			require.NoError(t, err)
			list, err := jobs.List(ctx, job.Filter{})
			require.NoError(t, err)
			require.Equal(t, []string{want, want, want}, []string{plain.Activity, detailed.Activity, list[0].Activity})

			for _, advice := range detailed.Advice {
				remedies = append(remedies, advice.Remedy)
			}
			return remedies
		}

		_, err := jobs.Submit(ctx, ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"worker1"}}, job.WithID("reboot"))
		require.NoError(t, err)
		remedies := requireActivity("waiting")
		require.Contains(t, remedies, job.RemedyContinue)

		process, kill := context.WithCancel(ctx)
		go func() { _ = jobs.Execute(process, "reboot") }()
		time.Sleep(time.Minute) // until the reboot is under way
		remedies = requireActivity("running")
		require.NotContains(t, remedies, job.RemedyContinue)

		var watched []string
		go func() {
			_ = jobs.Watch(ctx, "reboot", func(s job.Status) error {
				watched = append(watched, s.Activity)
				return nil
			})
		}()
		synctest.Wait()

		kill()
		time.Sleep(time.Hour) // until the watcher has noticed
		synctest.Wait()
		remedies = requireActivity("interrupted")
		require.Contains(t, remedies, job.RemedyContinue)
		require.Equal(t, []string{"running", "interrupted"}, watched)

		// A conflicting request is not told to wait for a job that is not running.
		_, err = jobs.Submit(ctx, ncn.Spec{Op: ncn.OpDrain, Hosts: []string{"worker1"}})
		require.ErrorAs(t, err, new(*lifecycle.LockedError))
		require.NotContains(t, err.Error(), "wait")

		require.NoError(t, jobs.Execute(ctx, "reboot"))
	})
}
