package reinstall_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestKubeadmUpgradeSkipsNodesThatRunTheImage(t *testing.T) {
	tests := map[string]struct {
		hasBMC        bool
		acceptRestart []string
	}{
		"with BMCs":    {hasBMC: true},
		"without BMCs": {acceptRestart: []string{"master1", "master2", "master3"}},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", tt.hasBMC, func(t *testing.T, n *rig.KubeadmNode) {
				image := ncn.Image("debian", "13")
				require.NoError(t, n.Rebuild(image))

				all := []string{"master1", "master2", "master3", "worker1", "worker2", "worker3"}
				var consent ncn.Spec
				for _, master := range tt.acceptRestart {
					consent = consent.WithConsent(rig.ConsentToLosses(master, "restart"))
				}
				require.NoError(t, ncn.Upgrade(t.Context(), n.Site, all, image, consent))

				for _, m := range n.Cluster.Machines() {
					require.Equal(t, rig.ReinstalledOnce, m.Generation(), m.Name())
				}
				n.RequireInService(rig.ReinstalledOnce)

				require.NoError(t, n.Rebuild())
				require.Equal(t, "debian/13", n.StampedImage(), "a rebuild keeps the node's image")
			})
		})
	}
}

// reinstalledThreeTimes is the generation after two rebuilds and a rollback.
const reinstalledThreeTimes = rig.ReinstalledTwice + 1

func TestKubeadmRollback(t *testing.T) {
	rig.RunOnKubeadmNodes(t, func(t *testing.T, n *rig.KubeadmNode) {
		require.NoError(t, n.Rebuild(ncn.Image("debian", "13")))
		require.ErrorIs(t, ncn.Rollback(t.Context(), n.Host(), n.Role(), n.AcceptRestart()), lifecycle.Precondition,
			"the image of the first system is unknown")

		require.NoError(t, n.Rebuild(ncn.Image("debian", "14")))
		require.NoError(t, ncn.Rollback(t.Context(), n.Host(), n.Role(), n.AcceptRestart()))

		n.RequireInService(reinstalledThreeTimes)
		require.Equal(t, "debian/13", n.StampedImage())
	})
}

func TestKubeadmRollbackOfAnImageThatDoesNotBoot(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		n.Cluster.BreakBootImage("debian/14")
		require.NoError(t, n.Rebuild())
		require.ErrorIs(t, n.Rebuild(ncn.Image("debian", "14")), lifecycle.Timeout)

		require.NoError(t, ncn.Rollback(t.Context(), n.Host(), n.Role(), n.AcceptRestart(), ncn.Unreachable()))

		n.RequireInService(reinstalledThreeTimes)
		require.Equal(t, "debian/12", n.StampedImage())
	})
}
