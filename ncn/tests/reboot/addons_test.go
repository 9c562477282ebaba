package reboot_test

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// addOnWorkload describes a workload of an add-on's default manifests.
type addOnWorkload struct {
	Name, Kind                   string
	Replicas                     int
	Writes                       []string
	EmptyDir                     bool
	ToleratesCordon              bool
	OnePerNode, TiedToNode       bool
	MinAvailable, MaxUnavailable int
	Needs                        string // a workload without which the pods do not become ready
}

func TestCommonAddOnsSurviveARollingReboot(t *testing.T) {
	text, err := os.ReadFile("../losses/testdata/addons.json")
	require.NoError(t, err)
	var addOns []struct {
		AddOn, Reboot string
		Workloads     []addOnWorkload
	}
	require.NoError(t, json.Unmarshal(text, &addOns))
	require.NotEmpty(t, addOns)

	for _, a := range addOns {
		t.Run(a.AddOn, func(t *testing.T) {
			require.Equal(t, "passes", a.Reboot)
			onKubeadm(t, 3, func(t *testing.T, c plainCluster) {
				for _, w := range a.Workloads {
					c.install(w)
				}
				before := len(c.podsIn("addon"))

				_, err := c.newTimer(threeWorkers...).Run(t.Context())
				require.NoError(t, err)
				require.Equal(t, threeWorkers, c.listRebooted())
				require.Len(t, c.podsIn("addon"), before)
				for _, p := range c.podsIn("addon") {
					isReady, why := p.Ready()
					require.True(t, isReady, "%s: %s", p.Name, why)
				}
			})
		})
	}
}

// install puts the first replica on worker1.
func (c plainCluster) install(w addOnWorkload) {
	workload := memkube.Workload{
		Kind: w.Kind, Namespace: "addon", Name: w.Name, Replicas: w.Replicas, On: threeWorkers[:w.Replicas],
		HostPaths: w.Writes, ToleratesCordon: w.ToleratesCordon, AntiAffinity: w.OnePerNode, Pinned: w.TiedToNode,
	}
	if w.EmptyDir {
		workload.EmptyDirs = []string{"tmp"}
	}
	if slices.Contains([]string{"Deployment", "StatefulSet", "DaemonSet"}, w.Kind) {
		c.k.AddWorkload(workload)
	} else {
		c.runOperator(workload)
	}

	budget := kube.PodDisruptionBudget{
		Meta:     kube.Meta{Namespace: "addon", Name: w.Name},
		Selector: &kube.Selector{MatchLabels: map[string]string{"app": w.Name}},
	}
	switch {
	case w.MinAvailable > 0:
		budget.MinAvailable = strconv.Itoa(w.MinAvailable)
		c.k.AddBudget(budget)
	case w.MaxUnavailable > 0:
		budget.MaxUnavailable = strconv.Itoa(w.MaxUnavailable)
		c.k.AddBudget(budget)
	}
	if w.Needs != "" {
		c.makeDependent(w.Name, w.Needs)
	}
}

// runOperator keeps one pod of a custom resource on each node of w.On. A replacement stays
// unscheduled while its node is cordoned.
func (c plainCluster) runOperator(w memkube.Workload) {
	owner := kube.Owner{APIVersion: "example.org/v1", Kind: w.Kind, Name: w.Name, UID: w.Name, Controller: true}
	reconcile := func() {
		for i, node := range w.On {
			pod := c.k.AddPod(kube.Pod{
				Meta: kube.Meta{
					Namespace: w.Namespace, Name: fmt.Sprint(w.Name, "-", i), Owners: []kube.Owner{owner},
					Labels: map[string]string{"app": w.Name},
				},
				HostPaths: w.HostPaths, Conditions: []kube.Condition{{Type: "Ready", Status: "False"}},
			})
			if pod.Node == "" && !c.isCordoned(node) {
				c.k.ChangePod(pod.Ref(), func(p *kube.Pod) { p.Node, p.Conditions[0].Status = node, "True" })
			}
		}
	}
	reconcile()
	c.simulate(reconcile)
}

// makeDependent lets the pods of an agent crash if they start while their server is away.
func (c plainCluster) makeDependent(agent, server string) {
	isCrashing := map[string]bool{}
	c.simulate(func() {
		isServerUp := c.countServing(server) > 0
		for _, p := range c.listPods(agent) {
			isReady, _ := p.Ready()
			switch {
			case isServerUp && isCrashing[p.Name]:
				c.k.SetCrashLoop(p.Ref(), 0)
				isCrashing[p.Name] = false
			case !isServerUp && !isReady && !isCrashing[p.Name]:
				c.k.SetCrashLoop(p.Ref(), time.Millisecond)
				isCrashing[p.Name] = true
			}
		}
	})
}

func (c plainCluster) addPinnedServer() {
	c.install(addOnWorkload{Name: "server", Kind: "StatefulSet", Replicas: 1, TiedToNode: true})
}

// The agents of SPIRE and CrowdSec start only once their server is reachable. If a local volume
// pins that server to the rebooted node, the server waits for the uncordon, and the uncordon for
// the agent.
func TestDaemonSetThatNeedsAPodOfItsOwnNodeLetsTheNodeReturn(t *testing.T) {
	onKubeadm(t, 3, func(t *testing.T, c plainCluster) {
		c.addPinnedServer()
		c.install(addOnWorkload{Name: "agent", Kind: "DaemonSet", Needs: "server"})

		_, err := c.newTimer("worker1", "worker2").Run(t.Context())
		require.NoError(t, err)
		require.Equal(t, 1, c.countServing("server"))
		require.Equal(t, threeWorkers[:2], c.listRebooted())
	})
}

func TestBrokenDaemonSetBesideAPinnedPodCordonsTheNodeAgain(t *testing.T) {
	onKubeadm(t, 3, func(t *testing.T, c plainCluster) {
		c.addPinnedServer()
		c.addAgent()
		c.afterStep("reboot", func(node string) { c.setCrashLoop("network", node, time.Second) })

		require.ErrorAs(t, c.runNight(c.newTimer("worker1", "worker2")), new(*ncn.TimerBlockedError))
		require.True(t, c.isCordoned("worker1"))
		require.Equal(t, threeWorkers[:1], c.listRebooted())
	})
}

func TestSlowDaemonSetIsAwaitedBeforeTheUncordon(t *testing.T) {
	for name, tt := range map[string]struct {
		isPinned bool
		takes    time.Duration // from the reboot
	}{
		"beside a pinned pod":  {true, 6 * time.Minute},
		"without a pinned pod": {false, 14 * time.Minute},
	} {
		onKubeadm(t, 3, func(t *testing.T, c plainCluster) {
			if tt.isPinned {
				c.addPinnedServer()
			}
			c.addAgent()
			c.afterStep("reboot", func(node string) {
				c.setCrashLoop("network", node, time.Millisecond)
				time.AfterFunc(tt.takes, func() {
					assert.True(t, c.isCordoned(node), name)
					c.setCrashLoop("network", node, 0)
				})
			})
			require.NoError(t, ncn.Reboot(t.Context(), c.site.Host("worker1")), name)
		})
	}
}

// By default, Cilium taints each node whose agent is not ready, and so each dead node. That taint
// must not make the last live worker look like a pool of its own.
func TestLastWorkerStaysBesideADeadWorkerThatCiliumHasTainted(t *testing.T) {
	for _, taints := range [][]kube.Taint{
		nil,
		{{Key: "node.cilium.io/agent-not-ready", Effect: "NoSchedule"}},
		{{Key: "ignore-taint.cluster-autoscaler.kubernetes.io/cilium-agent-not-ready", Effect: "NoSchedule"}},
	} {
		onKubeadm(t, 2, func(t *testing.T, c plainCluster) {
			timer := c.newTimer("worker1")
			c.k.RemoveBudget("default", "web")
			c.Machine("worker2").PowerOff()
			time.Sleep(time.Hour)
			c.k.ChangeNode("worker2", func(n *kube.Node) { n.Taints = append(n.Taints, taints...) })

			require.ErrorIs(t, c.runNight(timer), lifecycle.Deferred)
			require.Empty(t, c.listRebooted(), taints)
		})
	}
}

// withoutEtcdPods hides kubeadm's etcd pods, for a cluster that runs etcd.service.
type withoutEtcdPods struct{ kube.API }

func (w withoutEtcdPods) Pods(ctx context.Context, q kube.PodQuery) (kube.PodList, error) {
	list, err := w.API.Pods(ctx, q)
	list.Pods = slices.DeleteFunc(list.Pods, func(p kube.Pod) bool { return p.Labels["component"] == "etcd" })
	return list, err
}

// Kubespray's documented layout has two control-plane nodes, and the third etcd member on a worker.
func TestThirdMemberOfEtcdOnAWorkerCounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := rig.NewClusterWithViolations(t, fakes.Layout{Kubeadm: true, Masters: 2, Workers: 3},
			"the fakes do not know the etcd member on the worker", "etcd loses its quorum: it has only two members")
		members := []string{"master1", "master2", "worker1"}
		for _, node := range members {
			require.NoError(t, c.Machine(node).PutFile("/etc/systemd/system/etcd.service", fakes.File{Mode: 0o644}))
		}
		site := rig.PlainSite(c)
		site.Kube, site.Inventory = withoutEtcdPods{c.Kube()}, kube.Inventory{API: c.Kube()}
		require.ErrorIs(t, ncn.Reboot(t.Context(), site.Host("worker1")), lifecycle.Precondition)

		asMaster := map[string]lifecycle.Node{"worker1": {Role: lifecycle.Master}}
		site.Inventory = kube.Inventory{API: c.Kube(), Overrides: asMaster}
		for _, node := range members {
			require.NoError(t, ncn.Reboot(t.Context(), site.Host(node)))
		}

		c.Machine("worker1").Crash()
		require.ErrorIs(t, ncn.Reboot(t.Context(), site.Host("master1")), lifecycle.Precondition)
	})
}

// KubeVirt restarts an evicted machine that does not migrate as a new object of the same name.
func TestVirtualMachineThatDoesNotStartAgainStopsTheJob(t *testing.T) {
	for ready, want := range map[string][]string{
		"True": {"worker1", "worker2"}, "False": {"worker1"}, "no pod": {"worker1"},
	} {
		onKubeadm(t, 3, func(t *testing.T, c plainCluster) {
			start := func(node, uid, ready string) {
				owner := kube.Owner{
					APIVersion: "kubevirt.io/v1",
					Kind:       "VirtualMachineInstance",
					Name:       "vm",
					UID:        uid,
					Controller: true,
				}
				c.k.AddPod(kube.Pod{
					Node: node, Meta: kube.Meta{Name: "launcher-" + uid, Owners: []kube.Owner{owner}},
					Conditions: []kube.Condition{{Type: "Ready", Status: ready}},
				})
			}
			start("worker1", "first", "True")
			c.afterStep("drain", func(string) {
				if ready != "no pod" {
					start("worker3", "second", ready)
				}
			})

			_, _ = c.newTimer("worker1", "worker2").Run(t.Context())
			require.Equal(t, want, c.listRebooted())
		})
	}
}
