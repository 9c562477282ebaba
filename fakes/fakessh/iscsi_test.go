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

// The scripts for iSCSI do what their simulations do, each in a cluster of its own.
func TestISCSIScriptsAgree(t *testing.T) {
	layout := fakes.Layout{Release: fakes.CSM17, Masters: 1, Workers: 2, Compute: 3}
	l, native := newSSHFixture(t, layout), fakes.New(layout)
	worlds, nodes := []*fakes.Cluster{l.world, native}, native.Compute().Nodes()
	for _, w := range worlds {
		w.EnableISCSIProjection("ncn-w001", "ncn-w002")
		w.Compute().PowerOff(nodes[1])
		fakeaccess.ClusterOf(w).ISCSIClient(nodes[2]).SetHung(true)
	}
	run := func(node, name string, args ...string) string {
		t.Helper()
		cmd := lifecycle.Command{Name: name, Script: csm.Scripts()[name], Args: args}
		wire, err := l.exec.Run(contextWithTimeout(t), l.lookupNode(t, node), cmd)
		require.NoError(t, err)
		simulated, err := native.Exec().Run(t.Context(), l.lookupNode(t, node), cmd)
		require.NoError(t, err)
		require.Equal(t, string(simulated.Stdout), string(wire.Stdout))
		return string(wire.Stdout)
	}
	clients := strings.Join(nodes, ",")
	request := func(action string, isDone bool, targets ...string) {
		t.Helper()
		out := run("ncn-m001", "csm.iscsi-change", "ncn-w002", clients, action)
		require.Equal(t, isDone, strings.Contains(out, nodes[0]+": state=done"), out)
		for _, w := range worlds {
			require.Equal(t, targets, fakeaccess.ClusterOf(w).ISCSIClient(nodes[0]).Targets())
		}
	}
	setLabel := func(value string) {
		for _, w := range worlds {
			w.Kubernetes().ChangeNode("ncn-w002", func(n *kube.Node) { n.Labels["iscsi"] = value })
		}
	}

	require.Contains(t, run("ncn-w002", "csm.iscsi-target"), nodes[0])
	require.Empty(t, run("ncn-m001", "csm.iscsi-target"))
	request("login", true, "ncn-w001", "ncn-w002")
	request("logout", true, "ncn-w001")
	request("logout", true, "ncn-w001")
	require.NotContains(t, run("ncn-w002", "csm.iscsi-target"), nodes[0])
	require.Contains(t, run("ncn-m001", "csm.iscsi-status", "ncn-w002", clients), "state=pending")

	setLabel("")
	require.Empty(t, run("ncn-w002", "csm.iscsi-target"))
	request("login", false, "ncn-w001")
	setLabel("sbps")
	request("login", true, "ncn-w001", "ncn-w002")
	require.NotContains(t, run("ncn-m001", "csm.iscsi-status", "ncn-w002", clients), "state=pending")

	requireRefusal := func(targets ...string) {
		t.Helper()
		require.Contains(t, run("ncn-m001", "csm.iscsi-status", "ncn-w002", clients), "logout=refused")
		request("logout", false, targets...)
	}
	setService := func(unit string, isOn bool) {
		for _, w := range worlds {
			client, _ := fakeaccess.ClusterOf(w).ConnectToClient(nodes[0])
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

	request("logout", true, "ncn-w001")
	for _, w := range worlds {
		for lun := range 3 {
			require.NoError(t, w.Machine("ncn-w002").Remove(fmt.Sprint(
				"/sys/kernel/config/target/iscsi/iqn.2023-06.csm.iscsi:ncn-w002/tpgt_1/lun/lun_", lun)))
		}
	}
	request("login", false, "ncn-w001")
	require.Contains(t, run("ncn-m001", "csm.iscsi-change", "ncn-w001", clients, "logout"), "no path")
	for _, w := range worlds {
		w.EnableISCSIProjection("ncn-w002")
	}
	request("login", true, "ncn-w001", "ncn-w002")

	for _, w := range worlds {
		w.Kubernetes().ChangeNode("ncn-w001", func(n *kube.Node) { delete(n.Labels, "iscsi") }) // disables the target
	}
	requireRefusal("ncn-w002")
}

// Clients have iscsid.safe_logout=Yes.
func TestISCSISessionWithDisksCannotLogOut(t *testing.T) {
	l := newSSHFixture(t, fakes.Layout{Workers: 1})
	l.world.EnableISCSIProjection("ncn-w001")
	out, err := l.runScript(t,
		"pdsh -R ssh -f 1 -t 1 -u 1 -w "+simenv.ApplicationNode+" 'iscsiadm -m session -r 1 -u; echo $?'")
	require.NoError(t, err)
	require.Equal(t, simenv.ApplicationNode+": 28\n", string(out.Stdout))
}
