package reboot_test

import (
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

var sixWorkers = []string{"worker1", "worker2", "worker3", "worker4", "worker5", "worker6"}

// addTenant adds a workload to the namespace "tenant", with one replica on each of the nodes.
func (c plainCluster) addTenant(kind, name string, on ...string) {
	c.k8s.AddWorkload(memkube.Workload{Kind: kind, Namespace: "tenant", Name: name, Replicas: len(on), On: on})
}

func TestBrokenEtcdOfATenantHoldsOnlyItsOwnNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, kubeadmWithWorkers(6))
		cluster.addTenant("StatefulSet", "etcd", sixWorkers[:4]...)
		cluster.setReady("tenant", "worker1", "False")
		cluster.setReady("tenant", "worker2", "False")
		timer := cluster.newTimer(sixWorkers...)

		_, err := timer.Run(t.Context())
		require.ErrorIs(t, err, lifecycle.Deferred)
		require.Equal(t, sixWorkers[4:], cluster.listRebooted())

		timer.Spec.Waive = ncn.Waivers{"etcd-pods": "a test installation"}
		_, err = timer.Run(t.Context())
		require.NoError(t, err)
	})
}

func TestUnreadablePostgresOfATenantHoldsNoOtherNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, kubeadmWithWorkers(3))

		require.NoError(t, cluster.k8s.SetObject(kube.Object{JSON: []byte(`{"apiVersion": "acid.zalan.do/v1",
			"kind": "postgresql", "metadata": {"namespace": "tenant", "name": "db"},
			"spec": {"numberOfInstances": "two"}}`)}))
		cluster.k8s.AddWorkload(memkube.Workload{
			Kind: "StatefulSet", Namespace: "tenant", Name: "db", Replicas: 1, On: threeWorkers[:1],
			Labels: map[string]string{"application": "spilo", "cluster-name": "db"},
		})

		_, err := cluster.newTimer(threeWorkers...).Run(t.Context())

		require.ErrorIs(t, err, lifecycle.Deferred)
		require.Equal(t, threeWorkers[1:], cluster.listRebooted())
	})
}

func TestPodThatCannotRestartDoesNotEndAllPatching(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, kubeadmWithWorkers(6))
		cluster.addTenant("Deployment", "web", "worker1", "worker3")
		repair := cluster.breakReplacements("tenant")
		timer := cluster.newTimer(sixWorkers...)

		require.ErrorAs(t, cluster.runNight(timer), new(*ncn.TimerBlockedError))
		require.Equal(t, sixWorkers[:1], cluster.listRebooted())

		preview, err := timer.Preview(t.Context())
		require.NoError(t, err)
		require.Equal(t, []string{"worker3"}, listDeferredNodes(preview))
		for range 2 {
			require.ErrorIs(t, cluster.runNight(timer), lifecycle.Deferred)
			allButWorker3 := []string{"worker1", "worker2", "worker4", "worker5", "worker6"}
			require.ElementsMatch(t, allButWorker3, cluster.listRebooted())
		}

		repair()
		require.NoError(t, cluster.runNight(timer))
		table, err := disruption.Read(t.Context(), cluster.Kube())
		require.NoError(t, err)
		require.Empty(t, table.BrokenWorkloads)
	})
}

func listDeferredNodes(p job.Preview) (nodes []string) {
	for _, n := range ncn.PreviewDetailsOf(p).Nodes {
		if n.Deferred {
			nodes = append(nodes, n.Node)
		}
	}
	return nodes
}

// moveTenantPod replaces the tenant's only pod by one on the given node, or by an unscheduled one.
func (c plainCluster) moveTenantPod(to string) {
	for _, node := range threeWorkers {
		if node != to {
			c.k8s.Cordon(node, "test")
		}
	}
	c.k8s.RemovePod(c.podsIn("tenant")[0].Ref())
	for _, node := range threeWorkers {
		c.k8s.Uncordon(node)
	}
}

func TestTimerContinuesOnlyIfTheWorkloadFailsWithoutTheUpdate(t *testing.T) {
	tests := map[string]struct {
		failsOn   string // after the reboot of worker2, which follows that of worker1
		then      func(plainCluster)
		after     time.Duration
		continues bool
	}{
		"node without the update": {failsOn: "worker3", after: 12 * time.Hour, continues: true},
		"too early":               {failsOn: "worker3", after: 12*time.Hour - time.Minute},
		"the pod has moved since": {
			failsOn: "worker3", then: func(c plainCluster) { c.moveTenantPod("worker1") },
			after: 24 * time.Hour, continues: true,
		},
		"the failed node": {failsOn: "worker2", after: 48 * time.Hour},
		"an updated node": {failsOn: "worker1", after: 48 * time.Hour},
		"a newer update": {
			failsOn: "worker1", then: func(c plainCluster) { c.requestReboot("worker1") }, after: 48 * time.Hour,
		},
		"a pod that is still starting": {
			failsOn: "worker1",
			then: func(c plainCluster) {
				time.Sleep(24 * time.Hour) // until the next night
				c.moveTenantPod("worker3")
			},
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newPlainCluster(t, kubeadmWithWorkers(3))
				cluster.addTenant("Deployment", "web", "worker2")
				cluster.breakReplacements("tenant")
				cluster.afterStep("uncordon", func(node string) {
					if node == "worker2" && len(cluster.listRebooted()) == 2 {
						cluster.moveTenantPod(tt.failsOn)
					}
				})
				timer := cluster.newTimer(threeWorkers...)
				_, err := timer.Run(t.Context())
				require.ErrorContains(t, err, "tenant/web")
				cluster.site.Observer = nil
				if tt.then != nil {
					tt.then(cluster)
				}

				time.Sleep(tt.after)
				_, err = timer.Run(t.Context())

				require.Equal(t, tt.continues, slices.Contains(cluster.listRebooted(), "worker3"), err)
				if !tt.continues {
					require.ErrorAs(t, err, new(*ncn.TimerBlockedError))
				}
			})
		})
	}
}

func TestUnscheduledPodKeepsTheTimerBlockedUntilAnOperatorDecides(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, kubeadmWithWorkers(3))
		cluster.k8s.AddWorkload(memkube.Workload{
			Kind: "StatefulSet", Namespace: "tenant", Name: "gpu", Replicas: 1, On: threeWorkers[:1], Pinned: true,
		})
		cluster.afterStep("reboot", func(node string) { // the update has cost the node its GPUs
			if node == "worker1" {
				taint := kube.Taint{Key: "no-gpu", Effect: "NoSchedule"}
				cluster.k8s.ChangeNode(node, func(n *kube.Node) { n.Taints = append(n.Taints, taint) })
			}
		})
		timer := cluster.newTimer(threeWorkers...)

		var blocked *ncn.TimerBlockedError
		for range 3 {
			require.ErrorAs(t, cluster.runNight(timer), &blocked)
		}
		require.Equal(t, threeWorkers[:1], cluster.listRebooted())

		require.Equal(t, job.RemedySubmit, blocked.Advice[len(blocked.Advice)-1].Remedy)
		unlock := ncn.Spec{Op: ncn.OpUnlock, Hosts: threeWorkers[:1], Force: "known"}
		require.NoError(t, cluster.jobs.Run(t.Context(), unlock))
		require.NoError(t, cluster.runNight(timer))
	})
}

func TestNodeThatLacksTheProgramOfACheckIsDeferred(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, kubeadmWithWorkers(3))
		cluster.site.Checks = []ncn.Check{{Name: "gpus", Script: "nvidia-smi"}}
		cluster.HandleCommand("check.gpus", func(m *fakes.Machine, _ []string, _ io.Reader, _, _ io.Writer) error {
			if m.Name() == "worker1" {
				return &lifecycle.ExitError{Status: 127} // command not found
			}
			return nil
		})

		err := cluster.jobs.Run(t.Context(), ncn.Spec{Op: ncn.OpReboot, Hosts: threeWorkers})

		require.Equal(t, lifecycle.Deferred, lifecycle.KindOf(err), err)
		require.Equal(t, threeWorkers[1:], cluster.listRebooted())
	})
}

func TestTimerDefersANodeWithoutAZone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, kubeadmWithWorkers(3))
		timer := cluster.newTimer(threeWorkers...)
		timer.Spec.Policy.Serial = true
		cluster.k8s.ChangeNode("worker1", func(n *kube.Node) { delete(n.Labels, "topology.kubernetes.io/zone") })

		_, err := timer.Run(t.Context())

		require.Equal(t, lifecycle.Deferred, lifecycle.KindOf(err), err)
		require.Equal(t, threeWorkers[1:], cluster.listRebooted())
	})
}

func TestTimerDefersAHostThatHasLeftTheInventory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, kubeadmWithWorkers(3))
		timer := cluster.newTimer(threeWorkers...)
		timer.Spec.Hosts = append([]string{"retired"}, threeWorkers...)

		result, err := timer.Run(t.Context())
		require.Equal(t, lifecycle.Deferred, lifecycle.KindOf(err), err)
		require.Equal(t, "retired", result.Waiting[0].Node)
		require.Equal(t, threeWorkers, cluster.listRebooted())

		timer.Spec.Hosts = []string{"typo"}
		_, err = timer.Run(t.Context())
		require.Equal(t, lifecycle.NotFound, lifecycle.KindOf(err), err)
	})
}

// The workload fails on a node that got the update on an earlier night, so the update may still be
// the cause.
func TestNodeUpdatedByAnEarlierJobIsNoEvidence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, kubeadmWithWorkers(3))
		cluster.addTenant("Deployment", "web", "worker2")
		timer := cluster.newTimer(threeWorkers...)
		shortNight := timer
		shortNight.Spec.Policy.NotAfter = time.Now().Add(time.Minute)
		_ = cluster.runNight(shortNight)
		require.Equal(t, threeWorkers[:1], cluster.listRebooted())

		cluster.breakReplacements("tenant")
		cluster.afterStep("uncordon", func(string) { cluster.moveTenantPod("worker1") })
		require.ErrorAs(t, cluster.runNight(timer), new(*ncn.TimerBlockedError))

		cluster.requestReboot("worker1") // a newer update
		require.ErrorAs(t, cluster.runNight(timer), new(*ncn.TimerBlockedError))
		require.Equal(t, threeWorkers[:2], cluster.listRebooted())
	})
}
