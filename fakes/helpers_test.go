package fakes_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/power"
)

// fastLayout is a layout whose machines need 30 s from power-on to the end of cloud-init.
var fastLayout = fakes.Layout{
	Release: fakes.CSM12, Masters: 1, Workers: 3, POST: 10 * time.Second, Boot: 20 * time.Second,
	PowerDelay: time.Second, Pace: 1,
}

func sendPowerAction(t *testing.T, w *fakes.Cluster, node string, a power.Action) {
	t.Helper()
	bmc := power.BMC{Host: w.Machine(node).BMC()}
	require.NoError(t, w.Power().Do(fakes.AllowUnsafe(t.Context()), bmc, a))
	time.Sleep(time.Second)
	w.RunDueTimers()
}

// reinstallNode ends when cloud-init does.
func reinstallNode(t *testing.T, w *fakes.Cluster, node string) {
	t.Helper()
	m := w.Machine(node)
	before := m.Generation()
	sendPowerAction(t, w, node, power.ActionOff)
	m.ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
		for _, d := range disks {
			d.Children, d.Signature = nil, ""
		}
		return disks
	})
	require.NoError(t, w.Power().SetBoot(t.Context(), power.BMC{Host: m.BMC()}, power.Boot{Device: power.PXE}))
	sendPowerAction(t, w, node, power.ActionOn)
	time.Sleep(30 * time.Second)
	require.Equal(t, before+1, m.Generation())
}
