package reboot_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// addQueue adds a quorum of three members with local volumes, and without a PodDisruptionBudget.
func (c plainCluster) addQueue() { c.addSlowQueue(0) }

// addSlowQueue is like addQueue, with members that take stopTime to terminate.
func (c plainCluster) addSlowQueue(stopTime time.Duration) {
	c.k8s.AddWorkload(memkube.Workload{
		Kind: "StatefulSet", Namespace: "queue", Name: "queue", Replicas: 3, On: threeWorkers, Pinned: true,
		Grace: 24 * time.Hour, StopTime: stopTime,
	})
}

// requireQueueKeepsQuorum requires that a member is only evicted while all three are serving.
func (c plainCluster) requireQueueKeepsQuorum(during func()) {
	var hasLostQuorum atomic.Bool
	c.OnCall(func(call fakes.Call) error {
		if call.Op == fakes.KubeEvict && strings.HasPrefix(call.Name, "queue/") && c.countServing("queue") < 3 {
			hasLostQuorum.Store(true)
		}
		return nil
	}, nil)

	during()

	require.False(c.t, hasLostQuorum.Load(), "a second member was evicted")
}

// addSingleDatabase adds an operator's database of one instance, whose budget is never lifted. A
// drain cannot predict that, and so evicts the node's other pods.
func (c plainCluster) addSingleDatabase(node string) {
	owners := []kube.Owner{{APIVersion: "postgresql.cnpg.io/v1", Kind: "Cluster", Name: "db", Controller: true}}
	labels := map[string]string{"cnpg.io/cluster": "db"}
	c.k8s.AddPod(kube.Pod{Node: node, Meta: kube.Meta{Name: "db-1", Labels: labels, Owners: owners}})
	c.k8s.AddBudget(kube.PodDisruptionBudget{
		Meta:     kube.Meta{Name: "db-primary", Owners: owners},
		Selector: &kube.Selector{MatchLabels: labels}, MinAvailable: "1",
	})
}

func TestPodsOfADeferredNodeReturnBeforeTheNextDrain(t *testing.T) {
	tests := map[string]func(plainCluster){
		"no drain gives up": func(c plainCluster) { c.addQueue() },
		"a database blocks": func(c plainCluster) {
			c.addQueue()
			c.addSingleDatabase("worker1")
		},
		"the members stop slowly": func(c plainCluster) { c.addSlowQueue(25 * time.Minute) },
		"they outlast the wait":   func(c plainCluster) { c.addSlowQueue(90 * time.Minute) },
		"a check fails after the drain": func(c plainCluster) {
			c.addQueue()
			refuse := func(context.Context, ncn.Task) error { return ncn.Permanent(errors.New("not now")) }
			c.site.Checks = []ncn.Check{{Name: "spare", Before: ncn.Shutdown, Run: refuse}}
		},
	}

	for name, prepare := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newPlainCluster(t, kubeadmWithWorkers(3))
				prepare(cluster)

				cluster.requireQueueKeepsQuorum(func() { _ = cluster.runNight(cluster.newTimer(threeWorkers...)) })

				require.NotZero(t, cluster.countEvictions("queue/queue-1"), "the next node has had its turn")
			})
		})
	}
}

func TestAbandonedDrainOfAnyRequestAwaitsItsPods(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpReboot, ncn.OpDrain} {
		t.Run(string(op), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newPlainCluster(t, kubeadmWithWorkers(3))
				cluster.addQueue()
				cluster.addSingleDatabase("worker1")

				err := cluster.jobs.Run(t.Context(), ncn.Spec{Op: op, Hosts: []string{"worker1"}})
				require.ErrorIs(t, err, lifecycle.Timeout)
				require.Equal(t, 1, cluster.countEvictions("queue/queue-0"))
				require.Equal(t, 3, cluster.countServing("queue"))
				require.False(t, cluster.isCordoned("worker1"))
			})
		})
	}
}

func TestWorkloadThatDoesNotRecoverFromAnAbandonedDrainHaltsTheJob(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpReboot, ncn.OpDrain} {
		t.Run(string(op), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newPlainCluster(t, kubeadmWithWorkers(4))
				cluster.addQueue()
				cluster.addSingleDatabase("worker1")
				repair := cluster.breakReplacements("queue")
				spec := ncn.Spec{Op: op, Hosts: threeWorkers[:2]}
				spec.Policy.MaxConcurrent = 1
				spec.Policy.MaxUnavailable.Count = 3
				spec.Policy.Budget.Total.Count = 2

				require.ErrorContains(t, cluster.jobs.Run(t.Context(), spec), "queue/queue")
				require.Zero(t, cluster.countEvictions("queue/queue-1"))
				require.False(t, cluster.isCordoned("worker1"))

				repair()
				cluster.k8s.RemoveBudget("default", "db-primary")
				require.NoError(t, cluster.continueJob(cluster.lastJob().ID))
			})
		})
	}
}

func TestTimerWaitsForTheWorkloadsOfAnAbandonedDrain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, kubeadmWithWorkers(3))
		cluster.addQueue()
		cluster.addSingleDatabase("worker1")
		repair := cluster.breakReplacements("queue")
		timer := cluster.newTimer(threeWorkers...)

		require.ErrorAs(t, cluster.runNight(timer), new(*ncn.TimerBlockedError))
		require.Empty(t, cluster.listRebooted())

		repair()
		require.ErrorIs(t, cluster.runNight(timer), lifecycle.Deferred)
		require.Equal(t, threeWorkers[1:], cluster.listRebooted())
	})
}

// The drain evicts nothing, so it is not responsible for a replica that fails elsewhere meanwhile.
func TestBlockedDrainDoesNotWaitForPodsThatItHasSpared(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, kubeadmWithWorkers(4))
		cluster.addQueue()
		addBlockingBudget(cluster.k8s, "worker1")
		time.AfterFunc(time.Minute, func() { cluster.setReady("queue", "worker2", "False") })

		_, err := cluster.newTimer("worker1", "worker4").Run(t.Context())

		require.ErrorIs(t, err, lifecycle.Deferred)
		require.Equal(t, []string{"worker4"}, cluster.listRebooted())
	})
}

func TestOperatorsPodMustEndBeforeTheNextDrain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, kubeadmWithWorkers(3))
		owner := kube.Owner{
			APIVersion: "core.strimzi.io/v1beta2",
			Kind:       "StrimziPodSet",
			Name:       "kafka",
			Controller: true,
		}
		pod := cluster.k8s.AddPod(kube.Pod{
			Node: "worker1", GracePeriod: 2 * time.Hour, Meta: kube.Meta{Name: "kafka-0", Owners: []kube.Owner{owner}},
		})
		cluster.k8s.SetPodStopTime(pod.Ref(), 2*time.Hour)

		err := cluster.jobs.Run(t.Context(), ncn.Spec{Op: ncn.OpReboot, Hosts: threeWorkers})
		require.ErrorIs(t, err, lifecycle.Timeout)
		require.Empty(t, cluster.listRebooted())
	})
}

func TestTimerDoesNotRepeatAHopelessDrainEveryHour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, kubeadmWithWorkers(3))
		cluster.addQueue()
		cluster.addSingleDatabase("worker1")
		timer := cluster.newTimer("worker1")

		for night := range 3 {
			require.ErrorIs(t, cluster.runNight(timer), lifecycle.Deferred)
			require.Equal(t, night+1, cluster.countEvictions("queue/queue-0"), "evictions of a bystander")
		}

		_, err := timer.Run(t.Context())
		require.ErrorIs(t, err, lifecycle.Deferred)

		cluster.k8s.RemoveBudget("default", "db-primary")
		_, err = timer.Run(t.Context())
		require.NoError(t, err, "the same night, once the budget is gone")
	})
}

// Two pinned pods share a budget. It allows one eviction again after each abandoned drain.
func TestBudgetThatBlocksTheSecondPodIsRetriedOnceADay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, kubeadmWithWorkers(3))
		labels := map[string]string{"tier": "db"}
		for _, name := range []string{"orders", "users"} {
			cluster.k8s.AddWorkload(memkube.Workload{
				Kind: "StatefulSet", Namespace: "tenant", Name: name, Labels: labels,
				Replicas: 1, On: threeWorkers[:1], Pinned: true,
			})
		}
		cluster.k8s.AddBudget(kube.PodDisruptionBudget{
			Meta:     kube.Meta{Namespace: "tenant", Name: "db"},
			Selector: &kube.Selector{MatchLabels: labels}, MaxUnavailable: "1",
		})
		cluster.addQueue()

		require.ErrorIs(t, cluster.runNight(cluster.newTimer("worker1")), lifecycle.Deferred)
		require.Equal(t, 1, cluster.countEvictions("queue/queue-0"), "evictions of a bystander")
	})
}

func TestAbandonedDrainHoldsBackLaterJobs(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpReboot, ncn.OpDrain} {
		for outcome, isCanceled := range map[string]bool{"timed out": false, "canceled": true} {
			t.Run(string(op)+" "+outcome, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					cluster := newPlainCluster(t, kubeadmWithWorkers(4))
					cluster.addQueue()
					cluster.addSingleDatabase("worker1")
					repair := cluster.breakReplacements("queue")
					if isCanceled {
						time.AfterFunc(time.Minute, func() {
							_ = cluster.jobs.Cancel(t.Context(), cluster.lastJob().ID, "test")
						})
					}
					require.Error(t, cluster.jobs.Run(t.Context(), ncn.Spec{Op: op, Hosts: threeWorkers[:1]}))

					timer := cluster.newTimer("worker2")
					_, err := timer.Run(t.Context())
					require.ErrorAs(t, err, new(*ncn.TimerBlockedError))

					repair()
					require.NoError(t, cluster.runNight(timer))
				})
			})
		}
	}
}
