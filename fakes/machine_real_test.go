package fakes_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/fakemodel/membss"
	"github.com/ncnkit/lifecycle/ncn"
)

// A second cluster stands in for the real hardware of one node. A reboot reaches it, and the checks
// apply.
func TestRebootOfConnectedHardware(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const name = "ncn-w001"
		outside := fakes.New(fakes.Layout{Workers: 1})
		hardware := outside.Machine(name)
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		node := cluster.Machine(name)
		fakeaccess.MachineOf(node).ConnectHardware(outside.Exec(), outside.Power())
		cluster.LoseReply(fakes.PowerSet.On(name))

		old := hardware.BootID()
		go func() { // its firmware and its cloud-init
			for hardware.BootID() == old || !hardware.IsUp() {
				time.Sleep(time.Second)
			}

			_ = fakeaccess.BootStoreOf(cluster).WithNodeView(t.Context(), name, func(v membss.NodeView) error {
				v.RecordFetch(node.XName(), "bootscript")
				return nil
			})
			cmdline, _ := hardware.ReadFile("/proc/cmdline")
			const isReinstalled = false
			fakeaccess.MachineOf(node).ReportUp(hardware.BootID(), string(cmdline), isReinstalled)
		}()

		require.NoError(t, ncn.Reboot(t.Context(), cluster.Site().Host(name)))

		require.NotEqual(t, old, hardware.BootID())
		require.Equal(t, hardware.BootID(), node.BootID())
		require.Equal(t, 1, node.Generation())
	})
}
