package clustertest

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/ncn/podrun"
)

// TestMasters covers the quorum of a stacked etcd. The site file has no etcd endpoints, so ncnctl
// must infer the health of the members from Kubernetes.
func TestMasters(t *testing.T) {
	c := startMasters(t)
	// For some seconds after a boot, the API still shows the static pods as they were before it.
	c.writeSite(t, "{minReady: 20s}")

	runOrStop(t, "rolling", c.rebootAllMasters)
	runOrStop(t, "frozen", c.refuseRebootWhileAnEtcdMemberIsFrozen)
	t.Run("nossh", c.rebootAllMastersThroughPods)
}

// ncnctl uses the API server of n1, so it reaches no node at all while n1 reboots.
func (c *cluster) rebootAllMastersThroughPods(t *testing.T) {
	const kubectl = "sudo kubectl --kubeconfig " + adminConf + " "
	n1 := c.guests[0]
	c.runOnce(t, n1, kubectl+"apply -f -", podrun.Manifest(busyboxImage))
	c.runOnce(t, n1, kubectl+bindShellRole, "")
	c.waitForReadyPods(t, podrun.Namespace, len(c.guests))
	c.writeFile(t, "site.yaml", strings.Replace(podSite, "minReady: 3s", "minReady: 20s", 1)+"kubeconfig: kubeconfig\n")
	c.stopSSH(t, n1.Name+adminConf)

	c.rebootAllMasters(t)

	c.requireQuorum(t)
	c.requireNoSSH(t)
}

func (c *cluster) rebootAllMasters(t *testing.T) {
	listReboots := c.trackReboots(t)

	p := c.startNcnctl(t, "reboot n1 n2 n3 --confirm n1 --confirm n2 --confirm n3")
	mostStopped := 0
	c.waitFor(t, "the end of the reboots", func() bool {
		mostStopped = max(mostStopped, c.countStoppedEtcdMembers())
		return p.hasEnded()
	})
	c.waitForSuccess(t, p)

	require.Equal(t, []string{"n1", "n2", "n3"}, listReboots())
	require.Equal(t, 1, mostStopped, "etcd members that were down at the same time")
	c.requireInService(t)
}

// The kubelet of n3 reports through the local API server, which needs the frozen member. Kubernetes
// therefore still shows a healthy n3, although a reboot of n2 would cost etcd its quorum.
func (c *cluster) refuseRebootWhileAnEtcdMemberIsFrozen(t *testing.T) {
	c.waitForControlPlane(t)
	listReboots := c.trackReboots(t)
	thaw := c.freezeEtcd(t, c.guests[2]) // n3 has started last, so it is not etcd's leader

	p := c.startNcnctl(t, "reboot n2 --confirm n2")
	c.waitFor(t, "the drain of n2", func() bool { return p.hasEnded() || c.isCordoned(t, "n2") })
	isDraining := !p.hasEnded()
	readyDuringDrain := c.listReadyNodes(t)
	c.waitForEnd(t, p)

	require.True(t, isDraining, "the preflight checks cannot see the frozen member")
	require.Equal(t, []string{"n1", "n2", "n3"}, readyDuringDrain, "the Nodes that were still Ready")
	require.Empty(t, listReboots(), "no master may reboot")
	require.Positive(t, p.cmd.ProcessState.ExitCode(), "exit code")
	require.False(t, c.isCordoned(t, "n2"), "n2 is left cordoned")
	c.requireQuorum(t)

	thaw()
	c.waitForControlPlane(t)
	c.runNcnctl(t, "continue n2 --confirm n2")

	require.Equal(t, []string{"n2"}, listReboots())
	c.requireInService(t)
}
