package fakes_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/power"
)

// fastLayout is a layout whose machines need 30 s from power-on to the end of cloud-init.
var fastLayout = fakes.Layout{
	Release: fakes.CSM12, Masters: 1, Workers: 3, POST: 10 * time.Second, Boot: 20 * time.Second,
	PowerDelay: time.Second, Pace: 1,
}

// runInBubble runs a test with a fake clock, and a cluster that is checked at the end.
func runInBubble(t *testing.T, layout fakes.Layout, test func(*testing.T, *fakes.Cluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) { test(t, fakes.NewCluster(t, layout)) })
}

// violatedInvariants returns the ID of each violation so far.
func violatedInvariants(cluster *fakes.Cluster) (ids []string) {
	for _, v := range cluster.Check() {
		ids = append(ids, v.Invariant)
	}
	return ids
}

// setPower sends a power command that is exempt from the availability checks.
func setPower(t *testing.T, cluster *fakes.Cluster, node string, action power.Action) {
	t.Helper()
	bmc := power.BMC{Host: cluster.Machine(node).BMC()}
	require.NoError(t, cluster.Power().Do(fakes.AllowUnsafe(t.Context()), bmc, action))
}

// setPowerAndWait also waits until the command has taken effect in a cluster with fastLayout.
func setPowerAndWait(t *testing.T, cluster *fakes.Cluster, node string, action power.Action) {
	t.Helper()
	setPower(t, cluster, node, action)
	time.Sleep(fastLayout.PowerDelay)
	fakeaccess.ClusterOf(cluster).RunDueTimers()
}

// reinstallNode boots a node with blank disks, and returns at the end of cloud-init.
func reinstallNode(t *testing.T, cluster *fakes.Cluster, node string) {
	t.Helper()
	m := cluster.Machine(node)
	before := m.Generation()

	setPowerAndWait(t, cluster, node, power.ActionOff)
	m.ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
		for _, d := range disks {
			d.Children, d.Signature = nil, ""
		}
		return disks
	})

	require.NoError(t, cluster.Power().SetBoot(t.Context(), power.BMC{Host: m.BMC()}, power.Boot{Device: power.PXE}))
	setPowerAndWait(t, cluster, node, power.ActionOn)
	time.Sleep(fastLayout.POST + fastLayout.Boot)
	require.Equal(t, before+1, m.Generation())
}
