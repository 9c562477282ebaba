package reboot_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/power"
)

// requireUntouched requires that a node was not drained, powered off or reinstalled.
func requireUntouched(t *testing.T, f *rig.Fixture, node string) {
	t.Helper()
	require.Zero(t, rig.CountCalls(f.Cluster, fakes.KubeEvict, ""))
	require.Zero(t, rig.CountCalls(f.Cluster, fakes.PowerSet, ""))
	require.False(t, rig.KubeNode(t, f.Kubernetes(), node).Unschedulable)
	require.Equal(t, rig.NeverReinstalled, f.Machine(node).Generation())
}

// A node whose BMC is locked is neither drained nor erased: it could not be turned off and on
// afterwards.
func TestLockedBMC(t *testing.T) {
	requireBlockedByLock := func(t *testing.T, f *rig.Fixture, err error) {
		require.ErrorIs(t, err, lifecycle.Conflict)
		require.ErrorContains(t, err, "alice")
		requireUntouched(t, f, "ncn-w001")
	}

	rig.Subtest(t, "before the plan", rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
		f.Site.Power = power.Guard(f.Site.Power, f.Locks())
		f.LockBMC("ncn-w001", "alice", "firmware update")

		err := rig.PlanAndRunRebuild(t.Context(), f.Cluster, f.Site.Host("ncn-w001"), nil)

		requireBlockedByLock(t, f, err)
		var state *lifecycle.StateError
		require.ErrorAs(t, err, &state)
		require.Equal(t, lifecycle.StateRefused, state.State)
	})

	rig.Subtest(t, "after the plan", rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
		f.Site.Power = power.Guard(f.Site.Power, f.Locks())

		err := rig.PlanAndRunRebuild(t.Context(), f.Cluster, f.Site.Host("ncn-w001"), func() {
			f.LockBMC("ncn-w001", "alice", "firmware update")
		})

		requireBlockedByLock(t, f, err)
	})

	rig.Subtest(t, "behind a fallback", rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
		f.LockBMC("ncn-w001", "alice", "firmware update")
		site := f.Site
		site.Power = power.Fallback(power.Guard(site.Power, f.Locks()), power.Guard(site.Power, f.Locks()))

		err := rig.PlanAndRunRebuild(t.Context(), f.Cluster, site.Host("ncn-w001"), nil)

		requireBlockedByLock(t, f, err)
	})

	rig.Subtest(t, "another node's", rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
		f.Site.Power = power.Guard(f.Site.Power, f.Locks())
		f.LockBMC("ncn-w002", "alice", "firmware update")

		require.NoError(t, rig.PlanAndRunRebuild(t.Context(), f.Cluster, f.Site.Host("ncn-w001"), nil))
	})
}

// A node whose BMC cannot be used is neither drained nor erased: it could not be turned off and on
// afterwards.
func TestUnusableBMC(t *testing.T) {
	const node = "ncn-w001"
	tests := map[string]struct {
		arrange func(*fakes.Cluster)
		kind    lifecycle.Kind
		wantErr string
	}{
		"it rejects the login": {
			arrange: func(cluster *fakes.Cluster) {
				cluster.Fail(fakes.PowerState.On(node), lifecycle.Unauthenticated)
			},
			kind: lifecycle.Unauthenticated, wantErr: "BMC",
		},
		"it has no boot override": {
			arrange: func(cluster *fakes.Cluster) { cluster.Fail(fakes.PowerBoot.On(node), lifecycle.Invalid) },
			kind:    lifecycle.Invalid, wantErr: "BMC",
		},
		"it belongs to another machine": {
			arrange: func(cluster *fakes.Cluster) {
				cluster.MisreportPower(fakes.PowerState.On(node).Times(rig.EveryCall))
			},
			kind: lifecycle.Precondition, wantErr: "reports that the machine is off",
		},
		"it is unreachable": {
			arrange: func(cluster *fakes.Cluster) {
				cluster.Fail(fakes.PowerState.On(node).Times(rig.EveryCall), lifecycle.Unavailable)
			},
			kind: lifecycle.Unavailable, wantErr: "BMC",
		},
	}

	for name, tt := range tests {
		rig.Subtest(t, name+", before the plan", rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
			tt.arrange(f.Cluster)

			err := rig.PlanAndRunRebuild(t.Context(), f.Cluster, f.Site.Host("ncn-w001"), nil)

			require.ErrorContains(t, err, tt.wantErr)
			require.ErrorIs(t, err, tt.kind)
			require.Equal(t, lifecycle.StateRefused, lifecycle.StateOf(err))
			requireUntouched(t, f, node)
		})

		rig.Subtest(t, name+", after the plan", rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
			err := rig.PlanAndRunRebuild(
				t.Context(),
				f.Cluster,
				f.Site.Host("ncn-w001"),
				func() { tt.arrange(f.Cluster) },
			)

			require.ErrorContains(t, err, tt.wantErr)
			requireUntouched(t, f, node)
		})
	}
}
