package kubelease_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/kubelease"
)

const node = "ncn-w001"

func TestHeartbeatFollowsTheKubelet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 3})
		age := func() time.Duration {
			beat, err := kubelease.LastHeartbeat(t.Context(), cluster.Kube(), node)
			require.NoError(t, err)
			return time.Since(beat)
		}

		time.Sleep(25 * time.Second)
		require.Equal(t, 5*time.Second, age(), "the Lease is renewed every 10 s")

		cluster.Kubernetes().StopKubelet(node)
		time.Sleep(30 * time.Second)
		require.Equal(t, 35*time.Second, age())

		const reinstalled = false
		fakeaccess.MachineOf(cluster.Machine(node)).ReportUp("boot-2", "", reinstalled)
		require.Equal(t, 35*time.Second, age(), "the kubelet starts some time after the boot")
		time.Sleep(time.Minute) // let the kubelet start
		require.Less(t, age(), 10*time.Second)

		cluster.Kubernetes().RemoveNode(node)
		_, err := kubelease.LastHeartbeat(t.Context(), cluster.Kube(), node)
		require.ErrorIs(t, err, lifecycle.NotFound)
	})
}
