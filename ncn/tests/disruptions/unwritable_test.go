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

// addPinnedWebhook simulates an admission webhook that guards all ConfigMaps, and whose pod can
// only run on worker1. While that node is cordoned, the lock table cannot be written.
func addPinnedWebhook(f *rig.Fixture, kind lifecycle.Kind) {
	f.OnCall(func(call fakes.Call) error {
		if call.Op == fakes.KubeUpdateObject && f.IsCordoned("worker1") {
			return kind.Errorf("failed calling webhook")
		}
		return nil
	}, nil)
}

// webhookErrors lists the ways in which a broken webhook can reject a write.
func webhookErrors() []lifecycle.Kind {
	return []lifecycle.Kind{lifecycle.Unavailable, lifecycle.Denied, lifecycle.Invalid}
}

func TestIntactNodeReturnsWhileTheLockTableCannotBeWritten(t *testing.T) {
	for name, waive := range map[string]ncn.Waivers{"plain": nil, "waived": {"workloads": "test"}} {
		t.Run(name, func(t *testing.T) {
			for _, kind := range webhookErrors() {
				rig.Subtest(t, string(kind), withWorkers(2), func(t *testing.T, f *rig.Fixture) {
					addPinnedWebhook(f, kind)
					boot := f.Machine("worker1").BootID()
					ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
					defer cancel()

					require.Error(t, ncn.Reboot(ctx, f.Site.Host("worker1"), ncn.Spec{Waive: waive}))

					require.True(t, f.TakesPods("worker1"))
					require.Equal(t, boot, f.Machine("worker1").BootID())
					require.Empty(t, f.MaintenanceLocks())
				})
			}
		})
	}
}

func TestCancelReturnsAnIntactNodeWhileTheLockTableCannotBeWritten(t *testing.T) {
	rig.Run(t, withWorkers(2), func(t *testing.T, f *rig.Fixture) {
		addPinnedWebhook(f, lifecycle.Unavailable)
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
		defer cancel()
		require.Error(t, ncn.Reboot(ctx, f.Site.Host("worker1"), ncn.WithID("j")))
		require.True(t, f.IsCordoned("worker1"))

		require.NoError(t, f.Jobs().Cancel(t.Context(), "j", "it hangs"))
		require.ErrorIs(t, f.Jobs().Execute(t.Context(), "j"), lifecycle.Canceled)

		require.True(t, f.TakesPods("worker1"))
		require.Empty(t, f.MaintenanceLocks())
	})
}

func TestDrainCanBeUndoneWhileTheLockTableCannotBeWritten(t *testing.T) {
	for _, kind := range webhookErrors() {
		rig.Subtest(t, string(kind), withWorkers(2), func(t *testing.T, f *rig.Fixture) {
			addPinnedWebhook(f, kind)
			require.NoError(t, drain(f, "worker1"))
			f.Wait(3 * time.Minute) // the drain could not remove its reservation

			require.NoError(t, f.Run(ncn.OpUncordon, "worker1"))

			require.True(t, f.TakesPods("worker1"))
			require.NoError(t, f.Reboot("worker2"))
		})
	}
}

func TestDrainCanBeUndoneIfTheLockTableStaysUnwritable(t *testing.T) {
	for _, kind := range webhookErrors() {
		rig.Subtest(t, string(kind), withWorkers(2), func(t *testing.T, f *rig.Fixture) {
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
}

func TestNodeOfALostJobReturnsWhileTheLockTableCannotBeWritten(t *testing.T) {
	rig.Run(t, withWorkers(2), func(t *testing.T, f *rig.Fixture) {
		addPinnedWebhook(f, lifecycle.Unavailable)
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
		defer cancel()
		require.Error(t, ncn.Reboot(ctx, f.SiteWithOtherJournal().Host("worker1")))
		f.Wait(5 * time.Minute)

		require.NoError(t, f.Run(ncn.OpUncordon, "worker1"))

		require.True(t, f.TakesPods("worker1"))
		require.Empty(t, f.MaintenanceLocks())
	})
}

func TestChangedNodeStaysOutWhileTheLockTableCannotBeWritten(t *testing.T) {
	for _, kind := range webhookErrors() {
		rig.Subtest(t, string(kind), withWorkers(2), func(t *testing.T, f *rig.Fixture) {
			repair := f.AddFailingCheck(ncn.Return, "worker1")
			rig.RequireFailedCheck(t, f.Reboot("worker1"), "sensor")
			repair()
			addPinnedWebhook(f, kind)

			require.Error(t, f.Run(ncn.OpUncordon, "worker1"))

			require.False(t, f.TakesPods("worker1"))
		})
	}
}

// Timeouts.Outage limits the whole wait for a service, not the wait of each step.
func TestOutageTimeoutIsTheTotal(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpRebuild, ncn.OpReboot} {
		rig.Subtest(t, string(op), withWorkers(2), func(t *testing.T, f *rig.Fixture) {
			f.Site.Timeouts.Outage = 4 * time.Hour
			boot := f.Machine("worker1").BootID()
			f.OnCall(func(call fakes.Call) error {
				if strings.HasPrefix(string(call.Op), "kube.") && f.Machine("worker1").BootID() != boot {
					return lifecycle.Unavailable.Errorf("connection refused")
				}
				return nil
			}, nil)
			began := time.Now()

			require.ErrorIs(t, f.Run(op, "worker1"), lifecycle.Incomplete)

			require.Less(t, time.Since(began), 6*time.Hour)
			f.OnCall(nil, nil)
		})
	}
}
