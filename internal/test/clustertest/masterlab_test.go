package clustertest

import (
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/kube/kubeclient"
)

const adminConf = "/etc/kubernetes/admin.conf"

// startMasters sets up three masters in containers with kubeadm. Each runs an etcd member. There is
// no load balancer: ncnctl and the test use the API server of n1, and each kubelet uses its own.
func startMasters(t *testing.T) *cluster {
	c := newCluster(t, "masters")
	c.startContainers(t, "n", c.configureKubelet)
	n1 := c.guests[0]

	c.runKubeadm(t, n1, "init --upload-certs",
		readFile(t, "testdata/masters/init.yaml")+readFile(t, "kubelets-etc/kubelet.yaml"))
	for _, g := range c.guests[1:] {
		c.runKubeadm(t, g, "join", readFile(t, "testdata/masters/join.yaml"))
	}
	c.kube = kubeclient.NewFromConfig(kubeclient.Config{Kubeconfig: c.filePath(n1.Name + adminConf)})
	c.waitForControlPlane(t)

	for _, manifest := range []string{"../../../kube/kubeclient/clusterrole.yaml", "testdata/binding.yaml"} {
		c.runOnce(t, n1, "sudo kubectl --kubeconfig "+adminConf+" apply -f -", readFile(t, manifest))
	}
	recipe := readNightlyGuideFrom(t, "kubectl -n kube-system get configmap kubeadm-config")
	c.writeFile(t, "kubeconfig", c.runOnce(t, n1, "sudo env KUBECONFIG="+adminConf+" sh -e", recipe+"cat ncnctl.conf"))
	return c
}

// runKubeadm prints to the console, where the output counts as progress.
func (c *cluster) runKubeadm(t *testing.T, g guest, command, config string) {
	c.writeFile(t, g.Name+"/etc/kubeadm/config.yaml", config)
	require.NoError(t, os.CopyFS(c.filePath(g.Name+"/etc/kubeadm/patches"), os.DirFS("testdata/masters/patches")))
	c.runOn(t, g, "until systemctl is-active containerd; do sleep 1; done")

	c.runOnce(t, g, "sudo ctr --namespace k8s.io images import /srv/images.tar", "")
	c.runOnce(t, g, "sudo sh -c 'kubeadm "+command+" --config /etc/kubeadm/config.yaml >/dev/console 2>&1'", "")
}

// runOnce runs a script that must succeed on a guest, and returns its output.
func (c *cluster) runOnce(t *testing.T, g guest, script, input string) string {
	out, err := c.ssh.Run(c.ctx, g.Node, lifecycle.Command{
		Name: "test", Script: script, Stdin: strings.NewReader(input),
	})
	require.NoError(t, err, "%s on %s: %s%s", script, g.Name, out.Stdout, out.Stderr)
	return string(out.Stdout)
}

// waitForControlPlane waits until all Nodes and all of kubeadm's static pods are Ready.
func (c *cluster) waitForControlPlane(t *testing.T) {
	const podsPerMaster = 4
	c.waitFor(t, "all Nodes to be Ready", func() bool { return len(c.listReadyNodes(t)) == len(c.guests) })
	c.waitForReadyPods(t, "kube-system", podsPerMaster*len(c.guests))
}

func (c *cluster) listReadyNodes(t *testing.T) (names []string) {
	for _, g := range c.guests {
		node, err := c.kube.Node(t.Context(), g.Name)
		require.NoError(t, err)
		if isReady, _ := node.Ready(); isReady {
			names = append(names, g.Name)
		}
	}
	return names
}

// countStoppedEtcdMembers counts the masters whose client port of etcd is closed. The kernel
// accepts the connection, so a member that is merely slow or frozen does not count.
func (c *cluster) countStoppedEtcdMembers() (count int) {
	for _, g := range c.guests {
		conn, err := net.DialTimeout("tcp", g.Addr+":2379", 2*time.Second)
		if err != nil {
			count++
			continue
		}
		conn.Close()
	}
	return count
}

// freezeEtcd suspends the master's etcd member, as a hung disk would.
func (c *cluster) freezeEtcd(t *testing.T, g guest) (thaw func()) {
	pid := c.runOn(t, g, "busybox pidof etcd")
	c.runOnce(t, g, "sudo kill -STOP "+pid, "")
	return func() { c.runOnce(t, g, "sudo kill -CONT "+pid, "") }
}

// requireQuorum writes to a Node, which etcd permits only while it has a quorum.
func (c *cluster) requireQuorum(t *testing.T) {
	_, err := c.kube.PatchNode(t.Context(), "n1", kube.NodePatch{
		Annotations: map[string]*string{"example.com/written": new(time.Now().String())},
	})
	require.NoError(t, err, "the cluster accepts writes")
}
