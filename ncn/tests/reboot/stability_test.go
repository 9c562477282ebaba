package reboot_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

func onKubeadm(t *testing.T, workers int, test func(*testing.T, plainCluster)) {
	onPlainKubernetes(t, fakes.Layout{Kubeadm: true, NoBMC: true, Masters: 3, Workers: workers}, test)
}

func (c plainCluster) addAgent() {
	c.k.AddWorkload(memkube.Workload{Kind: "DaemonSet", Namespace: "network", Name: "agent"})
}

// setCrashLoop changes the pods of a namespace on a node.
func (c plainCluster) setCrashLoop(namespace, node string, lifetime time.Duration) {
	for _, p := range c.podsIn(namespace) {
		if p.Node == node {
			c.k.SetCrashLoop(p.Ref(), lifetime)
		}
	}
}

// afterStep calls do whenever a run has finished the step.
func (c plainCluster) afterStep(step string, do func(node string)) {
	c.site.Observer = func(e lifecycle.Event) {
		if e.Type == lifecycle.EventResult && e.Step == step {
			do(e.Node)
		}
	}
}

var crashLifetimes = []time.Duration{time.Millisecond, time.Second, 5 * time.Second, 30 * time.Second, 59 * time.Second}

func TestDaemonSetInACrashLoopFailsTheReboot(t *testing.T) {
	for _, lifetime := range crashLifetimes {
		t.Run(lifetime.String(), func(t *testing.T) {
			onKubeadm(t, 3, func(t *testing.T, c plainCluster) {
				c.addAgent()
				c.afterStep("reboot", func(node string) { c.setCrashLoop("network", node, lifetime) })

				require.ErrorContains(t, ncn.Reboot(t.Context(), c.site.Host("worker1")), "network/agent")
				require.True(t, c.isCordoned("worker1"))
			})
		})
	}
}

// The Node stays Ready throughout a quick reboot, and its pods at first show their old status.
func TestStaleStatusAfterAQuickRebootProvesNothing(t *testing.T) {
	layout := fakes.Layout{Kubeadm: true, Masters: 1, Workers: 2, POST: time.Second, Boot: 10 * time.Second, Pace: 1}
	onPlainKubernetes(t, layout, func(t *testing.T, c plainCluster) {
		c.addAgent()
		c.afterStep("reboot", func(node string) { c.setCrashLoop("network", node, 40*time.Second) })
		before, _ := c.k.Node("worker1")

		require.ErrorContains(t, ncn.Reboot(t.Context(), c.site.Host("worker1")), "network/agent")
		after, _ := c.k.Node("worker1")
		require.Equal(t, before.Conditions, after.Conditions)
	})
}

func TestStaticPodInACrashLoopFailsTheReboot(t *testing.T) {
	onKubeadm(t, 3, func(t *testing.T, c plainCluster) {
		scheduler := kube.PodRef{Namespace: "kube-system", Name: "kube-scheduler-master1"}
		c.afterStep("reboot", func(string) { c.k.SetCrashLoop(scheduler, 45*time.Second) })

		require.ErrorContains(t, ncn.Reboot(t.Context(), c.site.Host("master1")), scheduler.Name)
		require.True(t, c.isCordoned("master1"))
	})
}

func TestPodThatWasCrashLoopingBeforeDoesNotFailTheNode(t *testing.T) {
	for _, lifetime := range crashLifetimes {
		onKubeadm(t, 3, func(t *testing.T, c plainCluster) {
			c.addAgent()
			c.k.AddWorkload(memkube.Workload{Kind: "StatefulSet", Namespace: "shop", Name: "db", Replicas: 3})
			c.setCrashLoop("network", "worker1", lifetime)
			c.setCrashLoop("shop", "worker2", lifetime)
			time.Sleep(time.Hour)
			c.waitUntilReady("network", "worker1")

			require.NoError(t, ncn.Reboot(t.Context(), c.site.Host("worker1")), lifetime)
		})
	}
}

// waitUntilReady returns at the moment at which the node's pod of that namespace is ready.
func (c plainCluster) waitUntilReady(namespace, node string) {
	isReadyThere := func(p kube.Pod) bool {
		isReady, _ := p.Ready()
		return isReady && p.Node == node
	}
	for giveUp := time.Now().Add(6 * time.Minute); time.Now().Before(giveUp); time.Sleep(time.Second / 2) {
		if slices.ContainsFunc(c.podsIn(namespace), isReadyThere) {
			return
		}
	}
}

func TestPodThatHadJustStartedMustComeBack(t *testing.T) {
	onKubeadm(t, 3, func(t *testing.T, c plainCluster) {
		c.addAgent()
		for _, p := range c.podsIn("network") {
			c.k.RemovePod(p.Ref())
		}
		c.waitUntilReady("network", "worker1")
		c.afterStep("reboot", func(node string) { c.setCrashLoop("network", node, time.Second) })

		require.ErrorContains(t, ncn.Reboot(t.Context(), c.site.Host("worker1")), "network/agent")
	})
}

// A kubelet may restart a container so quickly that the pod never shows as not ready.
func TestRestartWithoutALossOfReadinessCounts(t *testing.T) {
	onKubeadm(t, 3, func(t *testing.T, c plainCluster) {
		c.addAgent()
		c.afterStep("reboot", func(string) {
			c.simulate(func() {
				for _, p := range c.podsIn("network") {
					c.k.ChangePod(p.Ref(), func(p *kube.Pod) { p.Restarts++ })
				}
			})
		})

		require.ErrorContains(t, ncn.Reboot(t.Context(), c.site.Host("worker1")), "network/agent")
	})
}

// simulate calls a controller every second, until the test ends.
func (c plainCluster) simulate(controller func()) {
	go func() {
		for {
			select {
			case <-c.t.Context().Done():
				return
			case <-time.After(time.Second):
				controller()
			}
		}
	}()
}

// skewedKubelets shifts the timestamps of all pods, as nodes with wrong clocks do.
type skewedKubelets struct {
	kube.API
	skew time.Duration
}

func (s skewedKubelets) Pods(ctx context.Context, q kube.PodQuery) (kube.PodList, error) {
	list, err := s.API.Pods(ctx, q)
	for i, p := range list.Pods {
		list.Pods[i].Conditions = slices.Clone(p.Conditions)
		for j, c := range p.Conditions {
			list.Pods[i].Conditions[j].Since = c.Since.Add(s.skew)
		}
	}
	return list, err
}

// The static pods and the DaemonSets, before and after the uncordon, share one wait. It overlaps
// with a slow check, and does not depend on the node's clock.
func TestPodsStayReadyForTheMinimumTimeOnce(t *testing.T) {
	for _, skew := range []time.Duration{0, -24 * time.Hour, 24 * time.Hour} {
		for setting, want := range map[time.Duration]time.Duration{0: time.Minute, time.Hour: time.Hour} {
			onKubeadm(t, 3, func(t *testing.T, c plainCluster) {
				c.site.Kube, c.site.Timeouts.MinReady = skewedKubelets{c.site.Kube, skew}, setting
				c.site.Actions = []ncn.Action{{
					Name: "configure", Phase: ncn.Booted, Applies: ncn.Always,
					Do: ncn.Func(func(context.Context, ncn.Task) error { time.Sleep(30 * time.Second); return nil }),
				}}

				require.NoError(t, ncn.Reboot(t.Context(), c.site.Host("master1")))
				for _, p := range c.podsIn("kube-flannel") {
					if p.Node == "master1" {
						require.WithinRange(t, time.Now(), p.Conditions[0].Since.Add(want),
							p.Conditions[0].Since.Add(want+30*time.Second))
					}
				}
			})
		}
	}
}

func TestPodThatStartsCrashingInTheSoakStopsTheJob(t *testing.T) {
	onKubeadm(t, 3, func(t *testing.T, c plainCluster) {
		c.addAgent()
		time.AfterFunc(20*time.Minute, func() { c.setCrashLoop("network", "worker1", 45*time.Second) })
		spec := ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"worker1", "worker2"}}
		spec.Policy.Canary, spec.Policy.Waves.Soak = 1, lifecycle.Duration(30*time.Minute)

		require.Error(t, c.jobs.Run(t.Context(), spec))
		require.Equal(t, []string{"worker1"}, c.listRebooted())
	})
}

func TestEvictedPodInACrashLoopStopsTheJob(t *testing.T) {
	onKubeadm(t, 3, func(t *testing.T, c plainCluster) {
		c.k.AddWorkload(memkube.Workload{
			Kind: "Deployment", Namespace: "shop", Name: "web", Replicas: 1, On: []string{"worker1"},
		})
		c.afterStep("reboot", func(string) { c.k.SetCrashLoop(c.podsIn("shop")[0].Ref(), 30*time.Second) })

		require.Error(t, c.jobs.Run(t.Context(), ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"worker1", "worker2"}}))
		require.Equal(t, []string{"worker1"}, c.listRebooted())
	})
}

// A pinned pod can start only after the uncordon, and is ready until its first crash.
func TestPinnedPodInACrashLoopStopsTheJob(t *testing.T) {
	onKubeadm(t, 3, func(t *testing.T, c plainCluster) {
		c.addQueue(0)
		c.afterStep("uncordon", func(node string) { c.setCrashLoop("queue", node, 30*time.Second) })

		require.Error(t, c.jobs.Run(t.Context(), ncn.Spec{Op: ncn.OpReboot, Hosts: threeWorkers}))
		require.Equal(t, threeWorkers[:1], c.listRebooted())
	})
}

func TestMemberThatHasJustRestartedIsStillAwaited(t *testing.T) {
	for _, restarted := range []string{"queue-0", "queue-2"} {
		onKubeadm(t, 3, func(t *testing.T, c plainCluster) {
			c.addQueue(0)
			c.breakReplacements("queue")
			c.k.ChangePod(kube.PodRef{Namespace: "queue", Name: restarted}, func(p *kube.Pod) {
				p.Restarts, p.Conditions[0].Since = 1, time.Now()
			})

			require.Error(t, c.jobs.Run(t.Context(), ncn.Spec{Op: ncn.OpReboot, Hosts: threeWorkers}))
			require.Equal(t, threeWorkers[:1], c.listRebooted(), restarted)
		})
	}
}
