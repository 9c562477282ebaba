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

const here = "ncn-w001"

func TestHeartbeatFollowsTheKubelet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.NewCluster(t, fakes.Layout{Workers: 3})
		age := func() time.Duration {
			beat, err := kubelease.LastHeartbeat(t.Context(), w.Kube(), here)
			require.NoError(t, err)
			return time.Since(beat)
		}
		time.Sleep(25 * time.Second)
		require.Equal(t, 5*time.Second, age())
		w.Kubernetes().StopKubelet(here)
		time.Sleep(30 * time.Second)
		require.Equal(t, 35*time.Second, age())
		fakeaccess.MachineOf(w.Machine(here)).ReportUp("boot-2", "", false)
		require.Equal(t, 35*time.Second, age())
		time.Sleep(time.Minute)
		require.Less(t, age(), 10*time.Second)

		w.Kubernetes().RemoveNode(here)
		_, err := kubelease.LastHeartbeat(t.Context(), w.Kube(), here)
		require.ErrorIs(t, err, lifecycle.NotFound)
	})
}
