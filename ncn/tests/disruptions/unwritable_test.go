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

func addPinnedWebhook(w *rig.Fixture, kind lifecycle.Kind) {
	w.OnCall(func(call fakes.Call) error {
		if call.Op == fakes.KubeUpdateObject && w.IsCordoned("worker1") {
			return kind.Errorf("failed calling webhook")
		}
		return nil
	}, nil)
}

func playWithEachRefusal(t *testing.T, scene func(*testing.T, *rig.Fixture, lifecycle.Kind)) {
	layout, _ := withWorkers(2)
	for _, kind := range []lifecycle.Kind{lifecycle.Unavailable, lifecycle.Denied, lifecycle.Invalid} {
		rig.PlayDisruptions(t, string(kind), layout, func(t *testing.T, w *rig.Fixture) { scene(t, w, kind) })
	}
}

func TestIntactNodeReturnsWhileTheLockTableCannotBeWritten(t *testing.T) {
	for name, waive := range map[string]ncn.Waivers{"plain": nil, "waived": {"workloads": "test"}} {
		t.Run(name, func(t *testing.T) {
			playWithEachRefusal(t, func(t *testing.T, w *rig.Fixture, kind lifecycle.Kind) {
				addPinnedWebhook(w, kind)
				boot := w.Machine("worker1").BootID()
				ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
				defer cancel()

				require.Error(t, ncn.Reboot(ctx, w.Site.Host("worker1"), ncn.Spec{Waive: waive}))

				require.True(t, w.TakesPods("worker1"))
				require.Equal(t, boot, w.Machine("worker1").BootID())
				require.Empty(t, w.Disruptions())
			})
		})
	}
}

func TestCancelReturnsAnIntactNodeWhileTheLockTableCannotBeWritten(t *testing.T) {
	layout, _ := withWorkers(2)
	rig.PlayDisruptions(t, "cancel", layout, func(t *testing.T, w *rig.Fixture) {
		addPinnedWebhook(w, lifecycle.Unavailable)
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
		defer cancel()
		require.Error(t, ncn.Reboot(ctx, w.Site.Host("worker1"), ncn.WithID("j")))
		require.True(t, w.IsCordoned("worker1"))

		require.NoError(t, w.Jobs().Cancel(t.Context(), "j", "it hangs"))
		require.ErrorIs(t, w.Jobs().Execute(t.Context(), "j"), lifecycle.Canceled)

		require.True(t, w.TakesPods("worker1"))
		require.Empty(t, w.Disruptions())
	})
}

func TestDrainCanBeUndoneWhileTheLockTableCannotBeWritten(t *testing.T) {
	playWithEachRefusal(t, func(t *testing.T, w *rig.Fixture, kind lifecycle.Kind) {
		addPinnedWebhook(w, kind)
		require.NoError(t, drain(w, "worker1"))
		w.Wait(3 * time.Minute) // the drain could not remove its reservation

		require.NoError(t, w.Run(ncn.OpUncordon, "worker1"))

		require.True(t, w.TakesPods("worker1"))
		require.NoError(t, w.Reboot("worker2"))
	})
}

func TestDrainCanBeUndoneIfTheLockTableStaysUnwritable(t *testing.T) {
	playWithEachRefusal(t, func(t *testing.T, w *rig.Fixture, kind lifecycle.Kind) {
		require.NoError(t, drain(w, "worker1"))
		w.OnCall(func(call fakes.Call) error {
			if call.Op == fakes.KubeUpdateObject {
				return kind.Errorf("failed calling webhook")
			}
			return nil
		}, nil)

		require.NoError(t, w.Run(ncn.OpUncordon, "worker1"))

		require.True(t, w.TakesPods("worker1"))
	})
}

func TestNodeOfALostJobReturnsWhileTheLockTableCannotBeWritten(t *testing.T) {
	layout, _ := withWorkers(2)
	rig.PlayDisruptions(t, "uncordon", layout, func(t *testing.T, w *rig.Fixture) {
		addPinnedWebhook(w, lifecycle.Unavailable)
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
		defer cancel()
		require.Error(t, ncn.Reboot(ctx, w.Elsewhere().Host("worker1")))
		w.Wait(5 * time.Minute)

		require.NoError(t, w.Run(ncn.OpUncordon, "worker1"))

		require.True(t, w.TakesPods("worker1"))
		require.Empty(t, w.Disruptions())
	})
}

func TestChangedNodeStaysOutWhileTheLockTableCannotBeWritten(t *testing.T) {
	playWithEachRefusal(t, func(t *testing.T, w *rig.Fixture, kind lifecycle.Kind) {
		repair := w.AddFailingCheck(ncn.Return, "worker1")
		require.Error(t, w.Reboot("worker1"))
		repair()
		addPinnedWebhook(w, kind)

		require.Error(t, w.Run(ncn.OpUncordon, "worker1"))

		require.False(t, w.TakesPods("worker1"))
	})
}

func TestOutageTimeoutIsTheTotal(t *testing.T) {
	layout, _ := withWorkers(2)
	for _, op := range []ncn.Op{ncn.OpRebuild, ncn.OpReboot} {
		rig.PlayDisruptions(t, string(op), layout, func(t *testing.T, w *rig.Fixture) {
			w.Site.Timeouts.Outage = 4 * time.Hour
			boot := w.Machine("worker1").BootID()
			w.OnCall(func(call fakes.Call) error {
				if strings.HasPrefix(string(call.Op), "kube.") && w.Machine("worker1").BootID() != boot {
					return lifecycle.Unavailable.Errorf("connection refused")
				}
				return nil
			}, nil)
			began := time.Now()

			require.Error(t, w.Run(op, "worker1"))

			require.Less(t, time.Since(began), 6*time.Hour)
			w.OnCall(nil, nil)
		})
	}
}
