package reinstall_test

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// A program tries the step-by-step flow of CSM at a kubeadm site, and follows the refusal's advice.
func TestRebuildFollowsARefusedStepByStepFlow(t *testing.T) {
	for _, node := range []string{"worker2", "master2"} {
		t.Run(node, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 3, Workers: 3})
				ctx := t.Context()
				host := cluster.Site().Host(node)
				require.NoError(t, ncn.Drain(ctx, host))

				// A master is refused at PrepareEtcd, and a worker at Wipe.
				err := ncn.PrepareEtcd(ctx, host)
				if err == nil {
					err = ncn.Wipe(ctx, host, ncn.AnyRole)
				}
				require.ErrorIs(t, err, lifecycle.Invalid)
				require.ErrorContains(t, err, string(ncn.OpRebuild))

				require.NoError(t, ncn.Rebuild(ctx, host, ncn.AnyRole))
				require.Equal(t, rig.ReinstalledOnce, cluster.Machine(node).Generation())
				require.False(t, rig.KubeNode(t, cluster.Kubernetes(), node).Unschedulable)
			})
		})
	}
}
