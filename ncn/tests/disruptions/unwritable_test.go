package disruptions_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// An admission webhook guards all ConfigMaps, and its pod can only run on worker1.

func addPinnedWebhook(f *rig.Fixture, kind lifecycle.Kind) {
	f.OnCall(func(call fakes.Call) error {
		if call.Op == fakes.KubeUpdateObject && f.IsCordoned("worker1") {
			return kind.Errorf("failed calling webhook")
		}
		return nil
	}, nil)
}

func playWithEachRefusal(t *testing.T, scene func(*testing.T, *rig.Fixture, lifecycle.Kind)) {
	layout, _ := withWorkers(2)
	for _, kind := range []lifecycle.Kind{lifecycle.Unavailable, lifecycle.Denied, lifecycle.Invalid} {
		rig.Subtest(t, string(kind), layout, func(t *testing.T, f *rig.Fixture) { scene(t, f, kind) })
	}
}

func TestIntactNodeReturnsWhileTheLockTableCannotBeWritten(t *testing.T) {
	for name, waive := range map[string]ncn.Waivers{"plain": nil, "waived": {"workloads": "test"}} {
		t.Run(name, func(t *testing.T) {
			playWithEachRefusal(t, func(t *testing.T, f *rig.Fixture, kind lifecycle.Kind) {
				addPinnedWebhook(f, kind)
				boot := f.Machine("worker1").BootID()
				ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
				defer cancel()

				require.Error(t, ncn.Reboot(ctx, f.Site.Host("worker1"), ncn.Spec{Waive: waive}))

				require.True(t, f.TakesPods("worker1"))
				require.Equal(t, boot, f.Machine("worker1").BootID())
				require.Empty(t, f.Disruptions())
			})
		})
	}
}

func TestCancelReturnsAnIntactNodeWhileTheLockTableCannotBeWritten(t *testing.T) {
	layout, _ := withWorkers(2)
	rig.Subtest(t, "cancel", layout, func(t *testing.T, f *rig.Fixture) {
		addPinnedWebhook(f, lifecycle.Unavailable)
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
		defer cancel()
		require.Error(t, ncn.Reboot(ctx, f.Site.Host("worker1"), ncn.WithID("j")))
		require.True(t, f.IsCordoned("worker1"))

		require.NoError(t, f.Jobs().Cancel(t.Context(), "j", "it hangs"))
		require.ErrorIs(t, f.Jobs().Execute(t.Context(), "j"), lifecycle.Canceled)

		require.True(t, f.TakesPods("worker1"))
		require.Empty(t, f.Disruptions())
	})
}

func TestDrainCanBeUndoneWhileTheLockTableCannotBeWritten(t *testing.T) {
	playWithEachRefusal(t, func(t *testing.T, f *rig.Fixture, kind lifecycle.Kind) {
		addPinnedWebhook(f, kind)
		require.NoError(t, drain(f, "worker1"))
		f.Wait(3 * time.Minute) // the drain could not remove its reservation

		require.NoError(t, f.Run(ncn.OpUncordon, "worker1"))

		require.True(t, f.TakesPods("worker1"))
		require.NoError(t, f.Reboot("worker2"))
	})
}

func TestDrainCanBeUndoneIfTheLockTableStaysUnwritable(t *testing.T) {
	playWithEachRefusal(t, func(t *testing.T, f *rig.Fixture, kind lifecycle.Kind) {
		require.NoError(t, drain(f, "worker1"))
		f.OnCall(func(call fakes.Call) error {
			if call.Op == fakes.KubeUpdateObject {
				return kind.Errorf("failed calling webhook")
			}
			return nil
		}, nil)

		require.NoError(t, f.Run(ncn.OpUncordon, "worker1"))

		require.True(t, f.TakesPods("worker1"))
	})
}

func TestNodeOfALostJobReturnsWhileTheLockTableCannotBeWritten(t *testing.T) {
	layout, _ := withWorkers(2)
	rig.Subtest(t, "uncordon", layout, func(t *testing.T, f *rig.Fixture) {
		addPinnedWebhook(f, lifecycle.Unavailable)
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
		defer cancel()
		require.Error(t, ncn.Reboot(ctx, f.Elsewhere().Host("worker1")))
		f.Wait(5 * time.Minute)

		require.NoError(t, f.Run(ncn.OpUncordon, "worker1"))

		require.True(t, f.TakesPods("worker1"))
		require.Empty(t, f.Disruptions())
	})
}

func TestChangedNodeStaysOutWhileTheLockTableCannotBeWritten(t *testing.T) {
	playWithEachRefusal(t, func(t *testing.T, f *rig.Fixture, kind lifecycle.Kind) {
		repair := f.AddFailingCheck(ncn.Return, "worker1")
		require.Error(t, f.Reboot("worker1"))
		repair()
		addPinnedWebhook(f, kind)

		require.Error(t, f.Run(ncn.OpUncordon, "worker1"))

		require.False(t, f.TakesPods("worker1"))
	})
}

func TestOutageTimeoutIsTheTotal(t *testing.T) {
	layout, _ := withWorkers(2)
	for _, op := range []ncn.Op{ncn.OpRebuild, ncn.OpReboot} {
		rig.Subtest(t, string(op), layout, func(t *testing.T, f *rig.Fixture) {
			f.Site.Timeouts.Outage = 4 * time.Hour
			boot := f.Machine("worker1").BootID()
			f.OnCall(func(call fakes.Call) error {
				if strings.HasPrefix(string(call.Op), "kube.") && f.Machine("worker1").BootID() != boot {
					return lifecycle.Unavailable.Errorf("connection refused")
				}
				return nil
			}, nil)
			began := time.Now()

			require.Error(t, f.Run(op, "worker1"))

			require.Less(t, time.Since(began), 6*time.Hour)
			f.OnCall(nil, nil)
		})
	}
}
