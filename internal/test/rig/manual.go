package rig

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// DrainByHand drains a node without a run, as an administrator would.
func DrainByHand(t *testing.T, cluster *fakes.Cluster, host ncn.Host) ncn.Host {
	t.Helper()
	require.NoError(t, kube.Drain(t.Context(), cluster.Kube(), host.Name, kube.WithPolicy(kube.Policy{EmptyDir: true})))
	return host
}

// ArmByHand arms the disk wipe in BSS, as an administrator would. The node may stay armed without
// violating an invariant.
func ArmByHand(t *testing.T, cluster *fakes.Cluster, node string) {
	t.Helper()
	cluster.AllowArmed(node)
	require.NoError(t, bss.ArmDiskWipe(t.Context(), cluster.BSS(), cluster.Machine(node).XName()))
}

// InstallByHand reinstalls a CSM node without package ncn, and accepts its new host key.
func InstallByHand(t *testing.T, cluster *fakes.Cluster, node string) {
	ctx := t.Context()
	machine := cluster.Machine(node)

	ArmByHand(t, cluster, node)
	TurnOff(t, cluster, node)
	fromNetwork := power.Boot{Device: power.PXE, EFI: true}
	require.NoError(t, power.SetBoot(ctx, cluster.Power(), BMCOfNode(cluster, node), fromNetwork))
	TurnOn(t, cluster, node)
	fakeaccess.ClusterOf(cluster).RunDueTimers()

	require.NoError(t, bss.DisarmDiskWipe(ctx, cluster.BSS(), machine.XName()))
	require.NoError(t, cluster.Exec().SetHostKeys(ctx, lifecycle.Node{Name: node}, []string{machine.PublicHostKey()}))
}
