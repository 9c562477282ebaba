package reboot_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

var threeWorkers = []string{"worker1", "worker2", "worker3"}

// newTimer returns a timer that tolerates one unavailable node. All of its nodes need a reboot.
func (c plainCluster) newTimer(nodes ...string) ncn.Timer {
	for _, node := range nodes {
		c.requestReboot(node)
	}
	policy := rollout.Policy{MaxUnavailable: rollout.IntOrPercent{Count: 2}}
	return ncn.Timer{Site: c.site, Spec: ncn.Spec{Op: ncn.OpReboot, Hosts: nodes, Policy: policy}}
}

// runNight makes three hourly calls like the shipped timer, and waits for the next night. It
// returns the error of the last call.
func (c plainCluster) runNight(timer ncn.Timer) (err error) {
	began := time.Now()
	for hour := range time.Duration(3) {
		time.Sleep(time.Until(began.Add(hour * time.Hour)))
		_, err = timer.Run(c.t.Context())
		c.t.Log(err)
	}
	time.Sleep(time.Until(began.Add(24 * time.Hour)))
	return err
}

func (c plainCluster) listPods(prefix string) []kube.Pod {
	return slices.DeleteFunc(c.k.Pods(), func(p kube.Pod) bool { return !strings.HasPrefix(p.Name, prefix) })
}

func (c plainCluster) countServing(prefix string) (count int) {
	for _, p := range c.listPods(prefix) {
		if isReady, _ := p.Ready(); isReady && p.Deleting.IsZero() {
			count++
		}
	}
	return count
}

// addQueue adds a quorum of three members with local volumes, and without a PodDisruptionBudget.
func (c plainCluster) addQueue(stopTime time.Duration) {
	c.k.AddWorkload(memkube.Workload{
		Kind: "StatefulSet", Namespace: "queue", Name: "queue", Replicas: 3, On: threeWorkers, Pinned: true,
		Grace: 24 * time.Hour, StopTime: stopTime,
	})
}

// requireQueueKeepsQuorum checks at each eviction that another member is not missing.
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
	c.k.AddPod(kube.Pod{Node: node, Meta: kube.Meta{Name: "db-1", Labels: labels, Owners: owners}})
	c.k.AddBudget(kube.PodDisruptionBudget{
		Meta:     kube.Meta{Name: "db-primary", Owners: owners},
		Selector: &kube.Selector{MatchLabels: labels}, MinAvailable: "1",
	})
}

// countEvictions counts the evictions of the pods whose NAMESPACE/NAME starts with prefix.
func (c plainCluster) countEvictions(prefix string) int {
	return len(slices.DeleteFunc(c.Calls(), func(call fakes.Call) bool {
		return call.Op != fakes.KubeEvict || !strings.HasPrefix(call.Name, prefix)
	}))
}

func TestPodsOfADeferredNodeReturnBeforeTheNextDrain(t *testing.T) {
	for name, prepare := range map[string]func(plainCluster){
		"no drain gives up":       func(c plainCluster) { c.addQueue(0) },
		"a database blocks":       func(c plainCluster) { c.addQueue(0); c.addSingleDatabase("worker1") },
		"the members stop slowly": func(c plainCluster) { c.addQueue(25 * time.Minute) },
		"they outlast the wait":   func(c plainCluster) { c.addQueue(90 * time.Minute) },
		"a check fails after the drain": func(c plainCluster) {
			c.addQueue(0)
			c.site.Checks = []ncn.Check{{Name: "spare", Before: ncn.Shutdown, Run: func(context.Context, ncn.Task) error {
				return ncn.Permanent(errors.New("not now"))
			}}}
		},
	} {
		t.Run(name, func(t *testing.T) {
			onKubeadm(t, 3, func(t *testing.T, c plainCluster) {
				prepare(c)
				c.requireQueueKeepsQuorum(func() { _ = c.runNight(c.newTimer(threeWorkers...)) })
				require.NotZero(t, c.countEvictions("queue/queue-1"), "the next node has had its turn")
			})
		})
	}
}

func TestAbandonedDrainOfAnyRequestAwaitsItsPods(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpReboot, ncn.OpDrain} {
		onKubeadm(t, 3, func(t *testing.T, c plainCluster) {
			c.addQueue(0)
			c.addSingleDatabase("worker1")

			require.Error(t, c.jobs.Run(t.Context(), ncn.Spec{Op: op, Hosts: []string{"worker1"}}))
			require.Equal(t, 1, c.countEvictions("queue/queue-0"), op)
			require.Equal(t, 3, c.countServing("queue"), op)
			require.False(t, c.isCordoned("worker1"), op)
		})
	}
}

// breakReplacements lets each new pod of a namespace crash at once, as after its Secret was
// deleted. The result repairs them.
func (c plainCluster) breakReplacements(namespace string) (repair func()) {
	var isRepaired atomic.Bool
	original := c.podsIn(namespace)
	breakPods := func(status string) {
		for _, p := range c.podsIn(namespace) {
			isOriginal := slices.ContainsFunc(original, func(o kube.Pod) bool { return o.UID == p.UID })
			if !isOriginal && p.Phase == kube.Running && p.Conditions[0].Status != status {
				c.k.ChangePod(p.Ref(), func(p *kube.Pod) { p.Conditions[0].Status = status })
			}
		}
	}
	c.OnCall(func(fakes.Call) error {
		if !isRepaired.Load() {
			breakPods("False")
		}
		return nil
	}, nil)
	return func() {
		isRepaired.Store(true)
		breakPods("True")
	}
}

func TestWorkloadThatDoesNotRecoverFromAnAbandonedDrainHaltsTheJob(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpReboot, ncn.OpDrain} {
		onKubeadm(t, 4, func(t *testing.T, c plainCluster) {
			c.addQueue(0)
			c.addSingleDatabase("worker1")
			repair := c.breakReplacements("queue")
			spec := ncn.Spec{Op: op, Hosts: threeWorkers[:2]}
			spec.Policy.MaxConcurrent, spec.Policy.MaxUnavailable.Count = 1, 3
			spec.Policy.Budget.Total.Count = 2

			require.ErrorContains(t, c.jobs.Run(t.Context(), spec), "queue/queue")
			require.Zero(t, c.countEvictions("queue/queue-1"), op)
			require.False(t, c.isCordoned("worker1"), op)

			repair()
			c.k.RemoveBudget("default", "db-primary")
			require.NoError(t, c.jobs.Continue(t.Context(), c.lastJob().ID))
			require.NoError(t, c.jobs.Execute(t.Context(), c.lastJob().ID))
		})
	}
}

func TestTimerWaitsForTheWorkloadsOfAnAbandonedDrain(t *testing.T) {
	onKubeadm(t, 3, func(t *testing.T, c plainCluster) {
		c.addQueue(0)
		c.addSingleDatabase("worker1")
		repair := c.breakReplacements("queue")
		timer := c.newTimer(threeWorkers...)

		require.ErrorAs(t, c.runNight(timer), new(*ncn.TimerBlockedError))
		require.Empty(t, c.listRebooted())

		repair()
		require.ErrorIs(t, c.runNight(timer), lifecycle.Deferred)
		require.Equal(t, threeWorkers[1:], c.listRebooted())
	})
}

// The drain evicts nothing, so a replica that fails elsewhere meanwhile is not its doing.
func TestBlockedDrainDoesNotWaitForPodsThatItHasSpared(t *testing.T) {
	onKubeadm(t, 4, func(t *testing.T, c plainCluster) {
		c.addQueue(0)
		addBlockingBudget(c.k, "worker1")
		time.AfterFunc(time.Minute, func() { c.setReady("queue", "worker2", "False") })

		_, err := c.newTimer("worker1", "worker4").Run(t.Context())
		require.ErrorIs(t, err, lifecycle.Deferred)
		require.Equal(t, []string{"worker4"}, c.listRebooted())
	})
}

func TestOperatorsPodMustEndBeforeTheNextDrain(t *testing.T) {
	onKubeadm(t, 3, func(t *testing.T, c plainCluster) {
		owner := kube.Owner{
			APIVersion: "core.strimzi.io/v1beta2",
			Kind:       "StrimziPodSet",
			Name:       "kafka",
			Controller: true,
		}
		pod := c.k.AddPod(kube.Pod{
			Node: "worker1", GracePeriod: 2 * time.Hour, Meta: kube.Meta{Name: "kafka-0", Owners: []kube.Owner{owner}},
		})
		c.k.SetPodStopTime(pod.Ref(), 2*time.Hour)

		require.Error(t, c.jobs.Run(t.Context(), ncn.Spec{Op: ncn.OpReboot, Hosts: threeWorkers}))
		require.Empty(t, c.listRebooted())
	})
}

func TestTimerDoesNotRepeatAHopelessDrainEveryHour(t *testing.T) {
	onKubeadm(t, 3, func(t *testing.T, c plainCluster) {
		c.addQueue(0)
		c.addSingleDatabase("worker1")
		timer := c.newTimer("worker1")
		for night := range 3 {
			require.ErrorIs(t, c.runNight(timer), lifecycle.Deferred)
			require.Equal(t, night+1, c.countEvictions("queue/queue-0"), "evictions of a bystander")
		}

		_, err := timer.Run(t.Context())
		require.ErrorIs(t, err, lifecycle.Deferred)
		c.k.RemoveBudget("default", "db-primary")
		_, err = timer.Run(t.Context())
		require.NoError(t, err, "the same night, once the budget is gone")
	})
}

// Two pinned pods share a budget. It allows one eviction again after each abandoned drain.
func TestBudgetThatBlocksTheSecondPodIsRetriedOnceADay(t *testing.T) {
	onKubeadm(t, 3, func(t *testing.T, c plainCluster) {
		labels := map[string]string{"tier": "db"}
		for _, name := range []string{"orders", "users"} {
			c.k.AddWorkload(memkube.Workload{
				Kind: "StatefulSet", Namespace: "tenant", Name: name, Labels: labels,
				Replicas: 1, On: threeWorkers[:1], Pinned: true,
			})
		}
		c.k.AddBudget(kube.PodDisruptionBudget{
			Meta:     kube.Meta{Namespace: "tenant", Name: "db"},
			Selector: &kube.Selector{MatchLabels: labels}, MaxUnavailable: "1",
		})
		c.addQueue(0)

		require.ErrorIs(t, c.runNight(c.newTimer("worker1")), lifecycle.Deferred)
		require.Equal(t, 1, c.countEvictions("queue/queue-0"), "evictions of a bystander")
	})
}

func TestAbandonedDrainHoldsBackLaterJobs(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpReboot, ncn.OpDrain} {
		for _, isCanceled := range []bool{false, true} {
			onKubeadm(t, 4, func(t *testing.T, c plainCluster) {
				c.addQueue(0)
				c.addSingleDatabase("worker1")
				repair := c.breakReplacements("queue")
				if isCanceled {
					time.AfterFunc(time.Minute, func() { _ = c.jobs.Cancel(t.Context(), c.lastJob().ID, "test") })
				}
				require.Error(t, c.jobs.Run(t.Context(), ncn.Spec{Op: op, Hosts: threeWorkers[:1]}))

				timer := c.newTimer("worker2")
				_, err := timer.Run(t.Context())
				require.ErrorAs(t, err, new(*ncn.TimerBlockedError), op)

				repair()
				require.NoError(t, c.runNight(timer), op)
			})
		}
	}
}
