package disruptions_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// A drain gives up on a pod that takes a day to stop, so the pod's workload is missing a replica.
func TestLockOfAnAbandonedDrainHasAPendingWorkloadCheck(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		time.Sleep(time.Hour) // so that no node or pod has just started
		f.Site.PollInterval = time.Minute
		f.Kubernetes().AddWorkload(memkube.Workload{
			Kind: "StatefulSet", Namespace: "queue", Name: "queue", Replicas: 1, On: []string{"worker1"},
			Grace: 24 * time.Hour, StopTime: 24 * time.Hour,
		})

		require.ErrorIs(t, ncn.Drain(t.Context(), f.Site.Host("worker1")), lifecycle.Incomplete)

		locks := f.MaintenanceLocks()
		require.Len(t, locks, 1)
		require.Contains(t, locks[0].Checks, "workloads")
	})
}
