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
	guarded := func(w *fakes.Cluster) *ncn.Site {
		site := w.Site()
		site.Power = power.Guard(site.Power, w.Locks())
		return site
	}
	untouched := func(t *testing.T, w *fakes.Cluster, k memkube.Admin, err error) {
		require.ErrorIs(t, err, lifecycle.Conflict)
		require.ErrorContains(t, err, "alice")
		require.Zero(t, rig.CountCalls(w, fakes.KubeEvict, ""))
		require.Zero(t, rig.CountCalls(w, fakes.PowerSet, ""))
		require.False(t, rig.KubeNode(t, k, "ncn-w001").Unschedulable)
		require.Equal(t, 1, w.Machine("ncn-w001").Generation())
	}
	t.Run("before the plan", func(t *testing.T) {
		rig.RunOnFakeCluster(t, func(t *testing.T, w *fakes.Cluster, k memkube.Admin) {
			w.LockBMC("ncn-w001", "alice", "firmware update")
			err := rig.PlanAndRunRebuild(t.Context(), w, guarded(w), nil)
			untouched(t, w, k, err)
			var state *lifecycle.StateError
			require.ErrorAs(t, err, &state)
			require.Equal(t, lifecycle.StateRefused, state.State)
		})
	})
	t.Run("after the plan", func(t *testing.T) {
		rig.RunOnFakeCluster(t, func(t *testing.T, w *fakes.Cluster, k memkube.Admin) {
			err := rig.PlanAndRunRebuild(t.Context(), w, guarded(w), func() {
				w.LockBMC("ncn-w001", "alice", "firmware update")
			})
			untouched(t, w, k, err)
		})
	})
	t.Run("behind a fallback", func(t *testing.T) {
		rig.RunOnFakeCluster(t, func(t *testing.T, w *fakes.Cluster, k memkube.Admin) {
			w.LockBMC("ncn-w001", "alice", "firmware update")
			site := w.Site()
			site.Power = power.Fallback(power.Guard(site.Power, w.Locks()), power.Guard(site.Power, w.Locks()))
			untouched(t, w, k, rig.PlanAndRunRebuild(t.Context(), w, site, nil))
		})
	})
	t.Run("another node's", func(t *testing.T) {
		rig.RunOnFakeCluster(t, func(t *testing.T, w *fakes.Cluster, _ memkube.Admin) {
			w.LockBMC("ncn-w002", "alice", "firmware update")
			require.NoError(t, rig.PlanAndRunRebuild(t.Context(), w, guarded(w), nil))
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
			func(w *fakes.Cluster) {
				w.Fail(fakes.PowerState.On(node), lifecycle.Unauthenticated)
			}, lifecycle.Unauthenticated, "BMC",
		},
		"it has no boot override": {
			func(w *fakes.Cluster) { w.Fail(fakes.PowerBoot.On(node), lifecycle.Invalid) }, lifecycle.Invalid, "BMC",
		},
		"it is of another machine": {
			func(w *fakes.Cluster) { w.MisreportPower(fakes.PowerState.On(node).Times(10_000)) },
			lifecycle.Precondition, "reports that the machine is off",
		},
		"nobody responds at all now": {
			func(w *fakes.Cluster) {
				w.Fail(fakes.PowerState.On(node).Times(10_000), lifecycle.Unavailable)
			}, lifecycle.Unavailable, "BMC",
		},
	} {
		untouched := func(t *testing.T, w *fakes.Cluster, k memkube.Admin, err error) {
			require.ErrorContains(t, err, c.says)
			require.Zero(t, rig.CountCalls(w, fakes.KubeEvict, ""))
			require.Zero(t, rig.CountCalls(w, fakes.PowerSet, ""))
			require.False(t, rig.KubeNode(t, k, node).Unschedulable)
			require.Equal(t, 1, w.Machine(node).Generation())
		}
		t.Run(name+", before the plan", func(t *testing.T) {
			rig.RunOnFakeCluster(t, func(t *testing.T, w *fakes.Cluster, k memkube.Admin) {
				c.spoil(w)
				err := rig.PlanAndRunRebuild(t.Context(), w, w.Site(), nil)
				untouched(t, w, k, err)
				require.ErrorIs(t, err, c.kind)
				require.Equal(t, lifecycle.StateRefused, lifecycle.StateOf(err))
			})
		})
		t.Run(name+", after the plan", func(t *testing.T) {
			rig.RunOnFakeCluster(t, func(t *testing.T, w *fakes.Cluster, k memkube.Admin) {
				untouched(t, w, k, rig.PlanAndRunRebuild(t.Context(), w, w.Site(), func() { c.spoil(w) }))
			})
		})
	}
}
