package rig

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// RequireMasters checks that etcd has one healthy member for each master.
func RequireMasters(t *testing.T, cluster *fakes.Cluster, names ...string) {
	t.Helper()
	members, err := cluster.Etcd().Members(t.Context())
	require.NoError(t, err)

	var got []string
	for _, m := range members {
		require.True(t, m.Healthy, "%s: %s", m, m.Reason)
		got = append(got, m.Name)
	}
	require.ElementsMatch(t, names, got)
}

// RequireUnmetCondition requires a Precondition error if the run was refused, and an Incomplete
// error if it had already changed the node.
func RequireUnmetCondition(t *testing.T, err error) {
	t.Helper()
	want := lifecycle.Incomplete
	if lifecycle.StateOf(err) == lifecycle.StateRefused {
		want = lifecycle.Precondition
	}
	require.ErrorIs(t, err, want)
}

// RequireNoCall requires that no call of the named command was recorded on any node.
func RequireNoCall(t *testing.T, cluster *fakes.Cluster, name string) {
	t.Helper()
	require.Zero(t, CountCalls(cluster, fakes.Exec, name), name)
}

// RequireNotErased requires that a node was not wiped, powered on or off, changed in etcd, or left
// set to boot from the network.
func RequireNotErased(t *testing.T, cluster *fakes.Cluster, node string) {
	t.Helper()
	for _, call := range cluster.Calls() {
		if call.Name == "ncn.wipe-start" || call.Op == fakes.PowerSet || call.Op == fakes.EtcdChange {
			require.NotEqual(t, node, call.Host, "destructive call: %v", call)
		}
	}

	boot, err := cluster.Power().BootOverride(t.Context(), BMCOfNode(cluster, node))
	require.NoError(t, err)
	require.NotEqual(t, power.PXE, boot.Device)
}

// RequireFailedCheck requires a CheckError of the named check, whose message offers a waiver
// exactly if the check is waivable.
func RequireFailedCheck(t *testing.T, err error, name string) *ncn.CheckError {
	t.Helper()
	var failed *ncn.CheckError
	require.ErrorAs(t, err, &failed)
	require.Equal(t, name, failed.Check, "%v", err)

	offer := "(" + name + " can be waived)"
	if failed.Waivable {
		require.ErrorContains(t, err, offer)
	} else {
		require.NotContains(t, err.Error(), offer)
	}
	return failed
}
