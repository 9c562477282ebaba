package clustertest

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/outage"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

const confirm = " --confirm n1 --confirm n2"

func TestCluster(t *testing.T) {
	c := startCluster(t)
	site := readFile(t, "testdata/site.yaml")
	require.LessOrEqual(t, strings.Count(site, "\n"), 15)
	c.writeFile(t, "site.yaml", site)
	pods := startProbe(t, c.kube)

	// In each scene, both guests reboot once and return to service, and a pod runs at every moment.
	scene := func(name string, play func(t *testing.T)) {
		passed := t.Run(name, func(t *testing.T) {
			began := c.waitForPods(t, pods)
			before := []int{c.guests[0].countBoots(t), c.guests[1].countBoots(t)}
			play(t)
			for i, g := range c.guests {
				require.Equal(t, before[i]+1, g.countBoots(t), "boots of %s", g.Name)
			}
			c.requireInService(t)
			ended := time.Now()
			c.waitForPods(t, pods)
			require.NoError(t, pods.checkCovered(began, ended))
		})
		require.True(t, passed, "later scenes need an intact cluster")
	}
	scene("script", c.runScriptThatReboots)
	scene("killed", c.rebootKilledAndResumed)
	scene("reboot", c.rebootWithControlPlaneLabel)
	require.True(t, t.Run("nightly", func(t *testing.T) { c.rebootNightly(t, pods) }))

	t.Run("the probe notices a power cut", func(t *testing.T) {
		began := c.waitForPods(t, pods)
		for _, g := range c.guests {
			g.qemu.kill()
		}
		cut := time.Now()
		pods.askAllPods(c.ctx) // the API has not noticed yet, and still lists them
		require.Error(t, pods.checkCovered(began, cut))
	})
}

func (c *cluster) rebootWithControlPlaneLabel(t *testing.T) {
	setLabel := func(value *string) {
		_, err := c.kube.PatchNode(t.Context(), "n1", kube.NodePatch{
			Labels: map[string]*string{"node-role.kubernetes.io/control-plane": value},
		})
		require.NoError(t, err)
	}
	setLabel(new(""))
	defer setLabel(nil)
	require.Regexp(t, `n1 +master +ready .*\nn2 +worker +ready`, c.runNcnctl(t, "nodes"))
	c.runNcnctl(t, "doctor")
	c.runNcnctl(t, "reboot n1 n2"+confirm)
}

func (c *cluster) rebootKilledAndResumed(t *testing.T) {
	n1 := c.guests[0]
	boots := n1.countBoots(t)
	c.killNcnctlWhen(t, "reboot n1 n2"+confirm, "n1 to boot", func() bool { return n1.countBoots(t) > boots })
	const resume = "continue n2" // a host stands for its open job
	c.killNcnctlWhen(t, resume, "the drain of n2", func() bool {
		n, _ := c.kube.Node(t.Context(), "n2")
		return n.Unschedulable
	})
	c.runNcnctl(t, resume)
}

// The script calls reboot and returns. ncnctl is killed while the script runs on the second guest.
func (c *cluster) runScriptThatReboots(t *testing.T) {
	id := regexp.MustCompile(`(?m)^\d{8}t\d{6}-[0-9a-f]{8}$`).FindString(
		c.runNcnctl(t, "maintain n1 n2 --action patch --detach"+confirm))
	c.killNcnctlWhen(t, "continue "+id, "the script on n2", func() bool {
		return strings.Contains(readFile(t, c.guests[1].qemu.log), "patched by root")
	})
	c.runNcnctl(t, "continue "+id)
	require.Contains(t, c.runNcnctl(t, "show "+id), "maintain, done; 2 done")
	logs := c.runNcnctl(t, "logs "+id)
	for _, g := range c.guests {
		require.Equal(t, g.Name+" patched by root", c.runOn(t, g, "cat /etc/patched"), "the script ran once")
		require.Contains(t, logs, g.Name+" patched by root")
	}
}

// runNcnctl runs a command that must succeed, and returns its output.
func (c *cluster) runNcnctl(t *testing.T, args string) string {
	return c.waitForSuccess(t, c.startNcnctl(t, args))
}

func (c *cluster) startNcnctl(t *testing.T, args string) *process {
	return c.startProcess(t, *ncnctl, strings.Fields(args)...)
}

func (c *cluster) waitForSuccess(t *testing.T, p *process) string {
	out := c.waitForEnd(t, p)
	require.Zero(t, p.cmd.ProcessState.ExitCode(), "exit code")
	return out
}

// waitForEnd logs and returns the output of ncnctl.
func (c *cluster) waitForEnd(t *testing.T, p *process) string {
	command := "ncnctl " + strings.Join(p.cmd.Args[1:], " ")
	c.waitFor(t, command, p.hasEnded)
	out := readFile(t, p.log)
	t.Logf("%s\n%s", command, out)
	return out
}

func (c *cluster) killNcnctlWhen(t *testing.T, args, what string, holds func() bool) {
	p := c.startNcnctl(t, args)
	c.waitFor(t, what, func() bool { return p.hasEnded() || holds() })
	c.killNcnctl(t, p)
}

func (c *cluster) killNcnctl(t *testing.T, p *process) {
	p.kill()
	c.waitForEnd(t, p)
	require.False(t, p.cmd.ProcessState.Exited(), "ncnctl ended before the kill")
}

// countBoots counts the kernel's greetings on the serial console.
func (g guest) countBoots(t *testing.T) int {
	return strings.Count(readFile(t, g.qemu.log), "] Linux version ")
}

// requireInService checks that each kubelet is ready on its guest's present boot, and uncordoned.
// The record of outages must have no entry.
func (c *cluster) requireInService(t *testing.T) {
	for _, g := range c.guests {
		node, err := c.kube.Node(t.Context(), g.Name)
		require.NoError(t, err)
		ready, why := node.Ready()
		require.True(t, ready, "%s: %s", g.Name, why)
		require.False(t, node.Unschedulable, "%s is cordoned", g.Name)
		require.Equal(t, c.runOn(t, g, "cat /proc/sys/kernel/random/boot_id"), node.BootID)
		require.False(t, slices.ContainsFunc(node.Taints, isUnprovenTaint), "%s is tainted", g.Name)
	}
	record, err := outage.Read(t.Context(), c.kube)
	require.NoError(t, err)
	require.Empty(t, record.Entries)
}

func isUnprovenTaint(taint kube.Taint) bool { return taint.Key == ncn.UnprovenTaint }

func (c *cluster) countHealthyPods(t *testing.T) int {
	budgets, err := c.kube.Budgets(t.Context(), "default")
	require.NoError(t, err)
	return budgets[0].Healthy
}

// waitForPods returns a moment at which the Deployment is complete, and both pods have answered.
func (c *cluster) waitForPods(t *testing.T, pods *probe) time.Time {
	c.waitFor(t, "two pods", func() bool { return c.countHealthyPods(t) == 2 && pods.askAllPods(c.ctx) >= 2 })
	return time.Now()
}
