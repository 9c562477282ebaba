package reboot_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// crashLifetimes are all shorter than the minute for which a pod must stay ready by default.
var crashLifetimes = []time.Duration{time.Millisecond, time.Second, 5 * time.Second, 30 * time.Second, 59 * time.Second}

func TestDaemonSetInACrashLoopFailsTheReboot(t *testing.T) {
	for _, lifetime := range crashLifetimes {
		t.Run(lifetime.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newPlainCluster(t, kubeadmWithWorkers(3))
				cluster.addAgent()
				cluster.afterStep("reboot", func(node string) { cluster.setCrashLoop("network", node, lifetime) })

				require.ErrorContains(t, ncn.Reboot(t.Context(), cluster.site.Host("worker1")), "network/agent")
				require.True(t, cluster.isCordoned("worker1"))
			})
		})
	}
}

// The Node stays Ready throughout a quick reboot, and its pods at first show their old status.
func TestStaleStatusAfterAQuickRebootProvesNothing(t *testing.T) {
	layout := fakes.Layout{Kubeadm: true, Masters: 1, Workers: 2, POST: time.Second, Boot: 10 * time.Second, Pace: 1}
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, layout)
		cluster.addAgent()
		cluster.afterStep("reboot", func(node string) { cluster.setCrashLoop("network", node, 40*time.Second) })
		before, _ := cluster.k8s.Node("worker1")

		require.ErrorContains(t, ncn.Reboot(t.Context(), cluster.site.Host("worker1")), "network/agent")
		after, _ := cluster.k8s.Node("worker1")
		require.Equal(t, before.Conditions, after.Conditions)
	})
}

func TestStaticPodInACrashLoopFailsTheReboot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, kubeadmWithWorkers(3))
		scheduler := kube.PodRef{Namespace: "kube-system", Name: "kube-scheduler-master1"}
		cluster.afterStep("reboot", func(string) { cluster.k8s.SetCrashLoop(scheduler, 45*time.Second) })

		require.ErrorContains(t, ncn.Reboot(t.Context(), cluster.site.Host("master1")), scheduler.Name)
		require.True(t, cluster.isCordoned("master1"))
	})
}

func TestPodThatWasCrashLoopingBeforeDoesNotFailTheNode(t *testing.T) {
	for _, lifetime := range crashLifetimes {
		t.Run(lifetime.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newPlainCluster(t, kubeadmWithWorkers(3))
				cluster.addAgent()
				cluster.k8s.AddWorkload(memkube.Workload{
					Kind: "StatefulSet", Namespace: "shop", Name: "db", Replicas: 3,
				})
				cluster.setCrashLoop("network", "worker1", lifetime)
				cluster.setCrashLoop("shop", "worker2", lifetime)
				time.Sleep(time.Hour) // so that the crash loops predate the reboot
				cluster.waitUntilReady("network", "worker1")

				require.NoError(t, ncn.Reboot(t.Context(), cluster.site.Host("worker1")))
			})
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
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, kubeadmWithWorkers(3))
		cluster.addAgent()
		for _, p := range cluster.podsIn("network") {
			cluster.k8s.RemovePod(p.Ref())
		}
		cluster.waitUntilReady("network", "worker1")
		cluster.afterStep("reboot", func(node string) { cluster.setCrashLoop("network", node, time.Second) })

		require.ErrorContains(t, ncn.Reboot(t.Context(), cluster.site.Host("worker1")), "network/agent")
	})
}

// A kubelet may restart a container so quickly that the pod never shows as not ready.
func TestRestartWithoutALossOfReadinessCounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, kubeadmWithWorkers(3))
		cluster.addAgent()
		cluster.afterStep("reboot", func(string) {
			cluster.every(time.Second, func() {
				for _, p := range cluster.podsIn("network") {
					cluster.k8s.ChangePod(p.Ref(), func(p *kube.Pod) { p.Restarts++ })
				}
			})
		})

		require.ErrorContains(t, ncn.Reboot(t.Context(), cluster.site.Host("worker1")), "network/agent")
	})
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
		for j, condition := range p.Conditions {
			list.Pods[i].Conditions[j].Since = condition.Since.Add(s.skew)
		}
	}
	return list, err
}

// The static pods and the DaemonSets, before and after the uncordon, share one wait. It overlaps
// with a slow check, and does not depend on the node's clock.
func TestPodsStayReadyForTheMinimumTimeOnce(t *testing.T) {
	for _, skew := range []time.Duration{0, -24 * time.Hour, 24 * time.Hour} {
		for setting, want := range map[time.Duration]time.Duration{0: time.Minute, time.Hour: time.Hour} {
			t.Run(fmt.Sprintf("skew %v, MinReady %v", skew, setting), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					cluster := newPlainCluster(t, kubeadmWithWorkers(3))
					cluster.site.Kube = skewedKubelets{cluster.site.Kube, skew}
					cluster.site.Timeouts.MinReady = setting
					cluster.site.Actions = []ncn.Action{{
						Name: "configure", Phase: ncn.Booted, Applies: ncn.Always,
						Do: ncn.Func(func(context.Context, ncn.Task) error {
							time.Sleep(30 * time.Second)
							return nil
						}),
					}}

					require.NoError(t, ncn.Reboot(t.Context(), cluster.site.Host("master1")))

					for _, p := range cluster.podsIn("kube-flannel") {
						if p.Node == "master1" {
							require.WithinRange(t, time.Now(), p.Conditions[0].Since.Add(want),
								p.Conditions[0].Since.Add(want+30*time.Second))
						}
					}
				})
			})
		}
	}
}

func TestPodThatStartsCrashingInTheSoakStopsTheJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, kubeadmWithWorkers(3))
		cluster.addAgent()
		time.AfterFunc(20*time.Minute, func() { cluster.setCrashLoop("network", "worker1", 45*time.Second) })
		spec := ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"worker1", "worker2"}}
		spec.Policy.Canary = 1
		spec.Policy.Waves.Soak = lifecycle.Duration(30 * time.Minute)

		require.ErrorIs(t, cluster.jobs.Run(t.Context(), spec), lifecycle.Incomplete)
		require.Equal(t, []string{"worker1"}, cluster.listRebooted())
	})
}

func TestEvictedPodInACrashLoopStopsTheJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, kubeadmWithWorkers(3))
		cluster.k8s.AddWorkload(memkube.Workload{
			Kind: "Deployment", Namespace: "shop", Name: "web", Replicas: 1, On: []string{"worker1"},
		})
		cluster.afterStep("reboot", func(string) {
			cluster.k8s.SetCrashLoop(cluster.podsIn("shop")[0].Ref(), 30*time.Second)
		})

		err := cluster.jobs.Run(t.Context(), ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"worker1", "worker2"}})

		rig.RequireFailedCheck(t, err, "workloads")
		require.Equal(t, []string{"worker1"}, cluster.listRebooted())
	})
}

// A pinned pod can start only after the uncordon, and is ready until its first crash.
func TestPinnedPodInACrashLoopStopsTheJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, kubeadmWithWorkers(3))
		cluster.addQueue()
		cluster.afterStep("uncordon", func(node string) { cluster.setCrashLoop("queue", node, 30*time.Second) })

		err := cluster.jobs.Run(t.Context(), ncn.Spec{Op: ncn.OpReboot, Hosts: threeWorkers})
		rig.RequireFailedCheck(t, err, "workloads")
		require.Equal(t, threeWorkers[:1], cluster.listRebooted())
	})
}

func TestMemberThatHasJustRestartedIsStillAwaited(t *testing.T) {
	for _, restarted := range []string{"queue-0", "queue-2"} {
		t.Run(restarted, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newPlainCluster(t, kubeadmWithWorkers(3))
				cluster.addQueue()
				cluster.breakReplacements("queue")
				cluster.k8s.ChangePod(kube.PodRef{Namespace: "queue", Name: restarted}, func(p *kube.Pod) {
					p.Restarts = 1
					p.Conditions[0].Since = time.Now()
				})

				err := cluster.jobs.Run(t.Context(), ncn.Spec{Op: ncn.OpReboot, Hosts: threeWorkers})
				rig.RequireFailedCheck(t, err, "workloads")
				require.Equal(t, threeWorkers[:1], cluster.listRebooted())
			})
		})
	}
}
