package checks_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestWaitingJobDoesNotFillTheJournalWithUnlocks(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.Site.PollInterval = 20 * time.Second
		addRuntimeActions(f)
		failProbe(f, "worker1")
		time.AfterFunc(3*time.Hour, func() { f.Kubernetes().RepairRuntime("worker1") })

		err := f.Run(ncn.OpReboot, "worker2", "worker3")

		require.NoError(t, err, "the job continues once the node is repaired")
		jobs, err := f.Jobs().List(t.Context(), job.Filter{})
		require.NoError(t, err)
		require.Less(t, len(jobs), 10)
	})
}

func TestWaitingJobNoticesAnUnlockBetweenItsOwnAttempts(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		addRuntimeActions(f)
		failProbe(f, "worker1")
		done := make(chan error, 1)
		go func() { done <- f.Run(ncn.OpReboot, "worker2", "worker3") }()
		time.Sleep(10 * time.Minute) // until the job's first attempt has failed
		f.Kubernetes().RepairRuntime("worker1")

		require.NoError(t, unlock(f, "worker1"))
		time.Sleep(time.Minute) // until the job has polled the locks

		require.True(t, f.IsCordoned("worker2"))
		require.NoError(t, <-done)
	})
}
