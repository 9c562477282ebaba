package fakessh_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

// The iSCSI scripts behave like their simulations. Each step runs in two clusters: one over SSH,
// and one in memory.
func TestISCSIScriptsAgree(t *testing.T) {
	layout := fakes.Layout{Release: fakes.CSM17, Masters: 1, Workers: 2, Compute: 3}
	f := newSSHFixture(t, layout)
	inMemory := fakes.New(layout)
	clusters := []*fakes.Cluster{f.cluster, inMemory}
	nodes := inMemory.Compute().Nodes()
	for _, cluster := range clusters {
		cluster.EnableISCSIProjection("ncn-w001", "ncn-w002")
		cluster.Compute().PowerOff(nodes[1])
		fakeaccess.ClusterOf(cluster).ISCSIClient(nodes[2]).SetHung(true)
	}

	run := func(node, name string, args ...string) string {
		t.Helper()
		cmd := lifecycle.Command{Name: name, Script: csm.Scripts()[name], Args: args}
		overSSH, err := f.exec.Run(contextWithTimeout(t), f.node(node), cmd)
		require.NoError(t, err)
		simulated, err := inMemory.Exec().Run(t.Context(), f.node(node), cmd)
		require.NoError(t, err)
		require.Equal(t, string(simulated.Stdout), string(overSSH.Stdout))
		return string(overSSH.Stdout)
	}

	// request logs the clients in to ncn-w002 or out of it, and checks the first one's targets.
	const succeeds, fails = true, false
	clients := strings.Join(nodes, ",")
	request := func(action string, isDone bool, targets ...string) {
		t.Helper()
		out := run("ncn-m001", "csm.iscsi-change", "ncn-w002", clients, action)
		require.Equal(t, isDone, strings.Contains(out, nodes[0]+": state=done"), out)
		for _, cluster := range clusters {
			require.Equal(t, targets, fakeaccess.ClusterOf(cluster).ISCSIClient(nodes[0]).Targets())
		}
	}
	setLabel := func(value string) {
		for _, cluster := range clusters {
			cluster.Kubernetes().ChangeNode("ncn-w002", func(n *kube.Node) { n.Labels["iscsi"] = value })
		}
	}

	// Logins and logouts are idempotent.
	require.Contains(t, run("ncn-w002", "csm.iscsi-target"), nodes[0])
	require.Empty(t, run("ncn-m001", "csm.iscsi-target"))
	request("login", succeeds, "ncn-w001", "ncn-w002")
	request("logout", succeeds, "ncn-w001")
	request("logout", succeeds, "ncn-w001")
	require.NotContains(t, run("ncn-w002", "csm.iscsi-target"), nodes[0])
	require.Contains(t, run("ncn-m001", "csm.iscsi-status", "ncn-w002", clients), "state=pending")

	// A login fails while the target is disabled.
	setLabel("")
	require.Empty(t, run("ncn-w002", "csm.iscsi-target"))
	request("login", fails, "ncn-w001")
	setLabel("sbps")
	request("login", succeeds, "ncn-w001", "ncn-w002")
	require.NotContains(t, run("ncn-m001", "csm.iscsi-status", "ncn-w002", clients), "state=pending")

	// A logout is refused without iscsid, without multipathd, or without a path to another worker.
	requireRefusal := func(targets ...string) {
		t.Helper()
		require.Contains(t, run("ncn-m001", "csm.iscsi-status", "ncn-w002", clients), "logout=refused")
		request("logout", fails, targets...)
	}
	setService := func(unit string, isOn bool) {
		for _, cluster := range clusters {
			client, _ := fakeaccess.ClusterOf(cluster).ConnectToClient(nodes[0])
			client.SetServiceEnabled(unit, isOn)
		}
	}
	for _, unit := range []string{"iscsid.service", "multipathd.service"} {
		setService(unit, false)
		requireRefusal("ncn-w001", "ncn-w002")
		setService(unit, true)
	}
	run("ncn-m001", "csm.iscsi-change", "ncn-w001", clients, "logout")
	requireRefusal("ncn-w002")
	run("ncn-m001", "csm.iscsi-change", "ncn-w001", clients, "login")

	// A session without LUNs counts neither as a login nor as a path.
	request("logout", succeeds, "ncn-w001")
	for _, cluster := range clusters {
		for lun := range 3 {
			require.NoError(t, cluster.Machine("ncn-w002").Remove(fmt.Sprint(
				"/sys/kernel/config/target/iscsi/iqn.2023-06.csm.iscsi:ncn-w002/tpgt_1/lun/lun_", lun)))
		}
	}
	request("login", fails, "ncn-w001")
	require.Contains(t, run("ncn-m001", "csm.iscsi-change", "ncn-w001", clients, "logout"), "no path")
	for _, cluster := range clusters {
		cluster.EnableISCSIProjection("ncn-w002")
	}
	request("login", succeeds, "ncn-w001", "ncn-w002")

	// A session to a disabled target does not count as a path either.
	for _, cluster := range clusters {
		cluster.Kubernetes().ChangeNode("ncn-w001", func(n *kube.Node) { delete(n.Labels, "iscsi") })
	}
	requireRefusal("ncn-w002")
}

// Clients have iscsid.safe_logout=Yes.
func TestISCSISessionWithDisksCannotLogOut(t *testing.T) {
	f := newSSHFixture(t, fakes.Layout{Workers: 1})
	f.cluster.EnableISCSIProjection("ncn-w001")

	out, err := f.runScript(t,
		"pdsh -R ssh -f 1 -t 1 -u 1 -w "+simenv.ApplicationNode+" 'iscsiadm -m session -r 1 -u; echo $?'")

	require.NoError(t, err)
	require.Equal(t, simenv.ApplicationNode+": 28\n", string(out.Stdout))
}
