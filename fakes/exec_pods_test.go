package fakes_test

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/podrun"
)

var podLayout = fakes.Layout{Kubeadm: true, NoBMC: true, Masters: 1, Workers: 3}

func newPodSite(c *fakes.Cluster) *ncn.Site {
	site := c.Site()
	site.Exec = c.ExecThroughPods()
	site.Installer = nil
	return site
}

func listShellPods(c *fakes.Cluster, node string) []kube.Pod {
	return slices.DeleteFunc(c.Kubernetes().Pods(), func(p kube.Pod) bool {
		return p.Namespace != podrun.Namespace || p.Node != node
	})
}

// loseShellPod removes the node's pod, and keeps its replacement from starting.
func loseShellPod(c *fakes.Cluster, node string) {
	c.Kubernetes().BreakRuntime(node)
	c.Kubernetes().RemovePod(listShellPods(c, node)[0].Ref())
}

// afterWrite calls f once, when the first write with m's Op and Name has taken effect.
func afterWrite(c *fakes.Cluster, m fakes.Match, f func()) {
	f = sync.OnceFunc(f)
	c.OnCall(nil, func(call fakes.Call) error {
		if call.Writes && call.Op == m.Op && (m.Name == "" || call.Name == m.Name) {
			f()
		}
		return nil
	})
}

func TestPodRunnerBlamesANodeOnlyIfKubernetesDoes(t *testing.T) {
	crash := func(c *fakes.Cluster) { c.Machine("worker1").Crash() }
	stopKubelet := func(c *fakes.Cluster) { c.Kubernetes().StopKubelet("worker1") }
	failExec := func(kind lifecycle.Kind) func(*fakes.Cluster) {
		return func(c *fakes.Cluster) { c.Fail(fakes.Exec.On("worker1"), kind) }
	}
	tests := map[string]struct {
		fault       func(*fakes.Cluster)
		after       time.Duration
		want        lifecycle.Kind
		blamesRelay bool
	}{
		"the node has just crashed":    {crash, 39 * time.Second, lifecycle.Unavailable, true},
		"the node is not ready":        {crash, 41 * time.Second, lifecycle.Unavailable, false},
		"the kubelet has just stopped": {stopKubelet, 0, lifecycle.Unavailable, true},
		"the kubelet stays down":       {stopKubelet, time.Minute, lifecycle.Unavailable, false},
		"the tunnel is broken":         {failExec(lifecycle.Unavailable), 0, lifecycle.Unavailable, true},
		"exec is forbidden":            {failExec(lifecycle.Denied), 0, lifecycle.Internal, false},
		"the token has expired":        {failExec(lifecycle.Unauthenticated), 0, lifecycle.Internal, false},
		"the stream stalls": {
			func(c *fakes.Cluster) { c.Hang(fakes.Exec.On("worker1")) }, 0, lifecycle.Unknown, true,
		},
		"the pod cannot start": {
			func(c *fakes.Cluster) { loseShellPod(c, "worker1") }, time.Hour, lifecycle.Unavailable, true,
		},
		"the Node is gone": {
			func(c *fakes.Cluster) { c.Kubernetes().RemoveNode("worker1") }, time.Minute, lifecycle.Unavailable, false,
		},
		"the API server is down": {
			func(c *fakes.Cluster) { c.Kubernetes().StopAPIServer(time.Hour) }, 0, lifecycle.Unavailable, true,
		},
		"the node and the API server are down": {
			func(c *fakes.Cluster) { crash(c); c.Machine("master1").Crash() }, time.Hour, lifecycle.Unavailable, true,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			runInBubble(t, podLayout, func(t *testing.T, c *fakes.Cluster) {
				runner := c.ExecThroughPods()
				c.HandleCommand("test", func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error {
					t.Error("the command has run")
					return nil
				})
				tt.fault(c)
				time.Sleep(tt.after)
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()

				_, err := runner.Run(
					ctx,
					lifecycle.Node{Name: "worker1"},
					lifecycle.Command{Name: "test", Script: "true"},
				)

				require.Equal(t, tt.want, lifecycle.KindOf(err), err)
				require.Equal(t, tt.blamesRelay, errors.Is(err, lifecycle.ErrRelayFailed), err)
				require.NotErrorIs(t, err, lifecycle.Denied, "that would mean a wrong host key")
			})
		})
	}
}

func TestPodRunnerNeedsTheKubeletAndHasNoHostKeys(t *testing.T) {
	runInBubble(t, podLayout, func(t *testing.T, c *fakes.Cluster) {
		ctx, node := t.Context(), lifecycle.Node{Name: "worker1"}
		c.ExecThroughPods()
		runner := c.ExecThroughPods()
		cmd := lifecycle.Command{Name: "ncn.inspect", Script: "true"}

		result, err := runner.Run(ctx, node, cmd)
		cmd.HostKeys = []string{"ssh-ed25519 AAAA"}
		_, errWithKeys := runner.Run(ctx, node, cmd)

		require.NoError(t, err)
		require.Empty(t, result.HostKey)
		require.ErrorIs(t, errWithKeys, lifecycle.Invalid)
		require.ErrorIs(t, runner.SetHostKeys(ctx, node, cmd.HostKeys), lifecycle.Invalid)
		require.Equal(t, []string{lifecycle.ThroughKubelet}, runner.JumpHostBootIDs(ctx))
		require.Len(t, listShellPods(c, "master1"), 1, "two runners share one DaemonSet")
	})
}

func TestRebootThroughPods(t *testing.T) {
	tests := map[string]struct {
		masters int
		node    string
	}{
		"a worker":             {1, "worker1"},
		"one of three masters": {3, "master1"},
		"the only master":      {1, "master1"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			layout := podLayout
			layout.Masters = tt.masters
			runInBubble(t, layout, func(t *testing.T, c *fakes.Cluster) {
				require.NoError(t, ncn.Reboot(t.Context(), newPodSite(c).Host(tt.node)))

				require.Equal(t, 2, c.Machine(tt.node).BootCount())
				c.AssertInService(t)
			})
		})
	}
}

func TestMaintainThroughPods(t *testing.T) {
	for name, boots := range map[string]int{"the action only patches": 1, "the action reboots": 2} {
		t.Run(name, func(t *testing.T) {
			runInBubble(t, podLayout, func(t *testing.T, c *fakes.Cluster) {
				site := newPodSite(c)
				site.Actions = []ncn.Action{{
					Name: "patch", Phase: ncn.Drained, Applies: ncn.OnRequest,
					Do: ncn.Script{Run: "patch", Check: "is-patched"},
				}}
				runs := 0
				c.HandleCommand("action.patch", func(m *fakes.Machine, _ []string, _ io.Reader, _, _ io.Writer) error {
					runs++
					if boots == 2 {
						m.Reboot()
					}
					return nil
				})
				c.HandleCommand(
					"action.patch.check",
					func(m *fakes.Machine, _ []string, _ io.Reader, _, _ io.Writer) error {
						if runs == 0 || m.BootCount() < boots {
							return &lifecycle.ExitError{Status: 1}
						}
						return nil
					},
				)

				require.NoError(t, ncn.Maintain(t.Context(), site.Host("worker1"), ncn.WithAction("patch", nil)))

				require.Equal(t, 1, runs)
				require.Equal(t, boots, c.Machine("worker1").BootCount())
				c.AssertInService(t)
			})
		})
	}
}

func TestTimerThroughPodsRebootsTheNodesThatNeedIt(t *testing.T) {
	runInBubble(t, podLayout, func(t *testing.T, c *fakes.Cluster) {
		for _, name := range []string{"master1", "worker2"} {
			require.NoError(t, c.Machine(name).PutFile("/run/reboot-required", fakes.File{Mode: 0o644}))
		}
		hosts := []string{"master1", "worker1", "worker2"}
		timer := ncn.Timer{Site: newPodSite(c), Spec: ncn.Spec{Op: ncn.OpReboot, Hosts: hosts}}

		for range 2 { // the second call finds nothing to do
			_, err := timer.Run(t.Context())
			require.NoError(t, err)
		}

		for name, boots := range map[string]int{"master1": 2, "worker1": 1, "worker2": 2} {
			require.Equal(t, boots, c.Machine(name).BootCount(), name)
		}
		c.AssertInService(t)
	})
}

func TestRebootThroughPodsOutlastsAnAPIOutage(t *testing.T) {
	runInBubble(t, podLayout, func(t *testing.T, c *fakes.Cluster) {
		site := newPodSite(c)
		const outage = 4 * time.Minute // the node is back after two
		afterWrite(c, fakes.Exec.Command("ncn.reboot"), func() { c.Kubernetes().StopAPIServer(outage) })
		began := time.Now()

		require.NoError(t, ncn.Reboot(t.Context(), site.Host("worker1")))

		require.Greater(t, time.Since(began), outage)
		require.Equal(t, 2, c.Machine("worker1").BootCount())
		c.AssertInService(t)
	})
}

// brokenPaths cut the way to worker1, which keeps running and must not be taken for a dead node.
var brokenPaths = map[string]func(*fakes.Cluster){
	"stopped kubelet": func(c *fakes.Cluster) { c.Kubernetes().StopKubelet("worker1") },
	"missing pod":     func(c *fakes.Cluster) { loseShellPod(c, "worker1") },
	"API outage":      func(c *fakes.Cluster) { c.Kubernetes().StopAPIServer(2 * time.Hour) },
}

func TestBrokenPathToANodeNeverLeadsToAPowerCommand(t *testing.T) {
	tests := map[string]struct {
		noBMC bool
		after time.Duration
		want  lifecycle.Kind
	}{
		"at once, without BMCs": {true, 0, lifecycle.Unavailable},
		"later, without BMCs":   {true, time.Hour, lifecycle.Unavailable},
		"at once, with BMCs":    {false, 0, lifecycle.Precondition},
		"later, with BMCs":      {false, time.Hour, lifecycle.Precondition},
	}
	for faultName, breakPath := range brokenPaths {
		for name, tt := range tests {
			t.Run(faultName+"/"+name, func(t *testing.T) {
				layout := podLayout
				layout.NoBMC = tt.noBMC
				runInBubble(t, layout, func(t *testing.T, c *fakes.Cluster) {
					site := newPodSite(c)
					breakPath(c)
					time.Sleep(tt.after)

					err := ncn.Reboot(t.Context(), site.Host("worker1"))

					require.Equal(t, tt.want, lifecycle.KindOf(err), err)
					require.Empty(t, c.Calls(), "nothing was changed")
				})
			})
		}
	}
}

func TestPathThatStaysBrokenLeavesARebootUnfinished(t *testing.T) {
	tests := map[string]struct {
		fault     string
		after     fakes.Match
		wantBoots int
	}{
		"the kubelet stops during the drain": {"stopped kubelet", fakes.KubePatchNode.On("worker1"), 1},
		"the pod is lost during the drain":   {"missing pod", fakes.KubePatchNode.On("worker1"), 1},
		"the pod does not start again":       {"missing pod", fakes.Exec.Command("ncn.reboot"), 2},
		"the API server does not come back":  {"API outage", fakes.Exec.Command("ncn.reboot"), 2},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			runInBubble(t, podLayout, func(t *testing.T, c *fakes.Cluster) {
				site := newPodSite(c)
				afterWrite(c, tt.after, func() { brokenPaths[tt.fault](c) })

				err := ncn.Reboot(t.Context(), site.Host("worker1"))

				require.ErrorIs(t, err, lifecycle.Timeout)
				require.Equal(t, tt.wantBoots, c.Machine("worker1").BootCount())
				if tt.wantBoots == 2 {
					node, _ := c.Kubernetes().Node("worker1")
					require.True(t, node.Unschedulable, "an unverified node stays cordoned")
				}
			})
		})
	}
}
