package reboot_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// A node whose BMC is locked is neither drained nor erased: it could not be turned off and on
// afterwards.
func TestLockedBMC(t *testing.T) {
	guarded := func(cluster *fakes.Cluster) *ncn.Site {
		site := cluster.Site()
		site.Power = power.Guard(site.Power, cluster.Locks())
		return site
	}
	untouched := func(t *testing.T, cluster *fakes.Cluster, k memkube.Admin, err error) {
		require.ErrorIs(t, err, lifecycle.Conflict)
		require.ErrorContains(t, err, "alice")
		require.Zero(t, rig.CountCalls(cluster, fakes.KubeEvict, ""))
		require.Zero(t, rig.CountCalls(cluster, fakes.PowerSet, ""))
		require.False(t, rig.KubeNode(t, k, "ncn-w001").Unschedulable)
		require.Equal(t, 1, cluster.Machine("ncn-w001").Generation())
	}
	t.Run("before the plan", func(t *testing.T) {
		rig.Run(t, rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
			f.LockBMC("ncn-w001", "alice", "firmware update")
			err := rig.PlanAndRunRebuild(t.Context(), f.Cluster, guarded(f.Cluster), nil)
			untouched(t, f.Cluster, f.Kubernetes(), err)
			var state *lifecycle.StateError
			require.ErrorAs(t, err, &state)
			require.Equal(t, lifecycle.StateRefused, state.State)
		})
	})
	t.Run("after the plan", func(t *testing.T) {
		rig.Run(t, rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
			err := rig.PlanAndRunRebuild(t.Context(), f.Cluster, guarded(f.Cluster), func() {
				f.LockBMC("ncn-w001", "alice", "firmware update")
			})
			untouched(t, f.Cluster, f.Kubernetes(), err)
		})
	})
	t.Run("behind a fallback", func(t *testing.T) {
		rig.Run(t, rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
			f.LockBMC("ncn-w001", "alice", "firmware update")
			site := f.Site
			site.Power = power.Fallback(power.Guard(site.Power, f.Locks()), power.Guard(site.Power, f.Locks()))
			untouched(t, f.Cluster, f.Kubernetes(), rig.PlanAndRunRebuild(t.Context(), f.Cluster, site, nil))
		})
	})
	t.Run("another node's", func(t *testing.T) {
		rig.Run(t, rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
			f.LockBMC("ncn-w002", "alice", "firmware update")
			require.NoError(t, rig.PlanAndRunRebuild(t.Context(), f.Cluster, guarded(f.Cluster), nil))
		})
	})
}

// A node whose BMC cannot be used is neither drained nor erased: it could not be turned off and on
// afterwards.
func TestUnusableBMC(t *testing.T) {
	const node = "ncn-w001"
	for name, c := range map[string]struct {
		spoil func(*fakes.Cluster)
		kind  lifecycle.Kind
		says  string
	}{
		"it does not let us in": {
			func(cluster *fakes.Cluster) {
				cluster.Fail(fakes.PowerState.On(node), lifecycle.Unauthenticated)
			}, lifecycle.Unauthenticated, "BMC",
		},
		"it has no boot override": {
			func(cluster *fakes.Cluster) { cluster.Fail(fakes.PowerBoot.On(node), lifecycle.Invalid) }, lifecycle.Invalid, "BMC",
		},
		"it is of another machine": {
			func(cluster *fakes.Cluster) { cluster.MisreportPower(fakes.PowerState.On(node).Times(10_000)) },
			lifecycle.Precondition, "reports that the machine is off",
		},
		"nobody responds at all now": {
			func(cluster *fakes.Cluster) {
				cluster.Fail(fakes.PowerState.On(node).Times(10_000), lifecycle.Unavailable)
			}, lifecycle.Unavailable, "BMC",
		},
	} {
		untouched := func(t *testing.T, cluster *fakes.Cluster, k memkube.Admin, err error) {
			require.ErrorContains(t, err, c.says)
			require.Zero(t, rig.CountCalls(cluster, fakes.KubeEvict, ""))
			require.Zero(t, rig.CountCalls(cluster, fakes.PowerSet, ""))
			require.False(t, rig.KubeNode(t, k, node).Unschedulable)
			require.Equal(t, 1, cluster.Machine(node).Generation())
		}
		t.Run(name+", before the plan", func(t *testing.T) {
			rig.Run(t, rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
				c.spoil(f.Cluster)
				err := rig.PlanAndRunRebuild(t.Context(), f.Cluster, f.Site, nil)
				untouched(t, f.Cluster, f.Kubernetes(), err)
				require.ErrorIs(t, err, c.kind)
				require.Equal(t, lifecycle.StateRefused, lifecycle.StateOf(err))
			})
		})
		t.Run(name+", after the plan", func(t *testing.T) {
			rig.Run(t, rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
				untouched(
					t,
					f.Cluster,
					f.Kubernetes(),
					rig.PlanAndRunRebuild(t.Context(), f.Cluster, f.Site, func() { c.spoil(f.Cluster) }),
				)
			})
		})
	}
}
