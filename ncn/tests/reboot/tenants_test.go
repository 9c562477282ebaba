package reboot_test

import (
	"io"
	"slices"
	"testing"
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

func (c plainCluster) addTenant(kind, name string, on ...string) {
	c.k.AddWorkload(memkube.Workload{Kind: kind, Namespace: "tenant", Name: name, Replicas: len(on), On: on})
}

func TestBrokenEtcdOfATenantHoldsOnlyItsOwnNode(t *testing.T) {
	onKubeadm(t, 6, func(t *testing.T, c plainCluster) {
		c.addTenant("StatefulSet", "etcd", sixWorkers[:4]...)
		c.setReady("tenant", "worker1", "False")
		c.setReady("tenant", "worker2", "False")
		timer := c.newTimer(sixWorkers...)

		_, err := timer.Run(t.Context())
		require.ErrorIs(t, err, lifecycle.Deferred)
		require.Equal(t, sixWorkers[4:], c.listRebooted())

		timer.Spec.Waive = ncn.Waivers{"etcd-pods": "a test installation"}
		_, err = timer.Run(t.Context())
		require.NoError(t, err)
	})
}

func TestUnreadablePostgresOfATenantHoldsNoOtherNode(t *testing.T) {
	onKubeadm(t, 3, func(t *testing.T, c plainCluster) {
		require.NoError(t, c.k.SetObject(kube.Object{JSON: []byte(`{"apiVersion": "acid.zalan.do/v1",
			"kind": "postgresql", "metadata": {"namespace": "tenant", "name": "db"},
			"spec": {"numberOfInstances": "two"}}`)}))
		c.k.AddWorkload(memkube.Workload{
			Kind: "StatefulSet", Namespace: "tenant", Name: "db", Replicas: 1, On: threeWorkers[:1],
			Labels: map[string]string{"application": "spilo", "cluster-name": "db"},
		})

		_, err := c.newTimer(threeWorkers...).Run(t.Context())
		require.ErrorIs(t, err, lifecycle.Deferred)
		require.Equal(t, threeWorkers[1:], c.listRebooted())
	})
}

func TestPodThatCannotRestartDoesNotEndAllPatching(t *testing.T) {
	onKubeadm(t, 6, func(t *testing.T, c plainCluster) {
		c.addTenant("Deployment", "web", "worker1", "worker3")
		repair := c.breakReplacements("tenant")
		timer := c.newTimer(sixWorkers...)

		require.ErrorAs(t, c.runNight(timer), new(*ncn.TimerBlockedError))
		require.Equal(t, sixWorkers[:1], c.listRebooted())

		preview, err := timer.Preview(t.Context())
		require.NoError(t, err)
		require.Equal(t, []string{"worker3"}, listDeferredNodes(preview))
		for range 2 {
			require.ErrorIs(t, c.runNight(timer), lifecycle.Deferred)
			require.ElementsMatch(t, []string{"worker1", "worker2", "worker4", "worker5", "worker6"}, c.listRebooted())
		}

		repair()
		require.NoError(t, c.runNight(timer))
		table, err := disruption.Read(t.Context(), c.Kube())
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
			c.k.Cordon(node, "test")
		}
	}
	c.k.RemovePod(c.podsIn("tenant")[0].Ref())
	for _, node := range threeWorkers {
		c.k.Uncordon(node)
	}
}

func TestTimerGoesOnOnlyIfTheWorkloadFailsWithoutTheUpdate(t *testing.T) {
	for name, tt := range map[string]struct {
		failsOn string // after the reboot of worker2, which follows that of worker1
		then    func(plainCluster)
		after   time.Duration
		goesOn  bool
	}{
		"node without the update": {failsOn: "worker3", after: 12 * time.Hour, goesOn: true},
		"too early":               {failsOn: "worker3", after: 12*time.Hour - time.Minute},
		"the pod has moved since": {
			failsOn: "worker3", then: func(c plainCluster) { c.moveTenantPod("worker1") },
			after: 24 * time.Hour, goesOn: true,
		},
		"the failed node": {failsOn: "worker2", after: 48 * time.Hour},
		"an updated node": {failsOn: "worker1", after: 48 * time.Hour},
		"a newer update": {
			failsOn: "worker1", then: func(c plainCluster) { c.requestReboot("worker1") }, after: 48 * time.Hour,
		},
		"a pod that is still starting": {
			failsOn: "worker1", then: func(c plainCluster) { time.Sleep(24 * time.Hour); c.moveTenantPod("worker3") },
		},
	} {
		t.Run(name, func(t *testing.T) {
			onKubeadm(t, 3, func(t *testing.T, c plainCluster) {
				c.addTenant("Deployment", "web", "worker2")
				c.breakReplacements("tenant")
				c.afterStep("uncordon", func(node string) {
					if node == "worker2" && len(c.listRebooted()) == 2 {
						c.moveTenantPod(tt.failsOn)
					}
				})
				timer := c.newTimer(threeWorkers...)
				_, err := timer.Run(t.Context())
				require.ErrorContains(t, err, "tenant/web")
				c.site.Observer = nil
				if tt.then != nil {
					tt.then(c)
				}

				time.Sleep(tt.after)
				_, err = timer.Run(t.Context())
				require.Equal(t, tt.goesOn, slices.Contains(c.listRebooted(), "worker3"), err)
				if !tt.goesOn {
					require.ErrorAs(t, err, new(*ncn.TimerBlockedError))
				}
			})
		})
	}
}

func TestUnscheduledPodKeepsTheTimerBlockedUntilAnOperatorDecides(t *testing.T) {
	onKubeadm(t, 3, func(t *testing.T, c plainCluster) {
		c.k.AddWorkload(memkube.Workload{
			Kind: "StatefulSet", Namespace: "tenant", Name: "gpu", Replicas: 1, On: threeWorkers[:1], Pinned: true,
		})
		c.afterStep("reboot", func(node string) { // the update has cost the node its GPUs
			if node == "worker1" {
				taint := kube.Taint{Key: "no-gpu", Effect: "NoSchedule"}
				c.k.ChangeNode(node, func(n *kube.Node) { n.Taints = append(n.Taints, taint) })
			}
		})
		timer := c.newTimer(threeWorkers...)

		var blocked *ncn.TimerBlockedError
		for range 3 {
			require.ErrorAs(t, c.runNight(timer), &blocked)
		}
		require.Equal(t, threeWorkers[:1], c.listRebooted())

		require.Equal(t, job.RemedySubmit, blocked.Advice[len(blocked.Advice)-1].Remedy)
		require.NoError(
			t,
			c.jobs.Run(t.Context(), ncn.Spec{Op: ncn.OpUnlock, Hosts: threeWorkers[:1], Force: "known"}),
		)
		require.NoError(t, c.runNight(timer))
	})
}

func TestNodeThatLacksTheProgramOfACheckIsDeferred(t *testing.T) {
	onKubeadm(t, 3, func(t *testing.T, c plainCluster) {
		c.site.Checks = []ncn.Check{{Name: "gpus", Script: "nvidia-smi"}}
		c.HandleCommand("check.gpus", func(m *fakes.Machine, _ []string, _ io.Reader, _, _ io.Writer) error {
			if m.Name() == "worker1" {
				return &lifecycle.ExitError{Status: 127}
			}
			return nil
		})

		err := c.jobs.Run(t.Context(), ncn.Spec{Op: ncn.OpReboot, Hosts: threeWorkers})
		require.Equal(t, lifecycle.Deferred, lifecycle.KindOf(err), err)
		require.Equal(t, threeWorkers[1:], c.listRebooted())
	})
}

func TestTimerDefersANodeWithoutAZone(t *testing.T) {
	onKubeadm(t, 3, func(t *testing.T, c plainCluster) {
		timer := c.newTimer(threeWorkers...)
		timer.Spec.Policy.Serial = true
		c.k.ChangeNode("worker1", func(n *kube.Node) { delete(n.Labels, "topology.kubernetes.io/zone") })

		_, err := timer.Run(t.Context())
		require.Equal(t, lifecycle.Deferred, lifecycle.KindOf(err), err)
		require.Equal(t, threeWorkers[1:], c.listRebooted())
	})
}

func TestTimerDefersAHostThatHasLeftTheInventory(t *testing.T) {
	onKubeadm(t, 3, func(t *testing.T, c plainCluster) {
		timer := c.newTimer(threeWorkers...)
		timer.Spec.Hosts = append([]string{"retired"}, threeWorkers...)
		result, err := timer.Run(t.Context())
		require.Equal(t, lifecycle.Deferred, lifecycle.KindOf(err), err)
		require.Equal(t, "retired", result.Waiting[0].Node)
		require.Equal(t, threeWorkers, c.listRebooted())

		timer.Spec.Hosts = []string{"typo"}
		_, err = timer.Run(t.Context())
		require.Equal(t, lifecycle.NotFound, lifecycle.KindOf(err), err)
	})
}

func TestNodeUpdatedByAnEarlierJobIsNoEvidence(t *testing.T) {
	onKubeadm(t, 3, func(t *testing.T, c plainCluster) {
		c.addTenant("Deployment", "web", "worker2")
		timer := c.newTimer(threeWorkers...)
		shortNight := timer
		shortNight.Spec.Policy.NotAfter = time.Now().Add(time.Minute)
		_ = c.runNight(shortNight)
		require.Equal(t, threeWorkers[:1], c.listRebooted())

		c.breakReplacements("tenant")
		c.afterStep("uncordon", func(string) { c.moveTenantPod("worker1") })
		require.ErrorAs(t, c.runNight(timer), new(*ncn.TimerBlockedError))

		c.requestReboot("worker1") // a newer update
		require.ErrorAs(t, c.runNight(timer), new(*ncn.TimerBlockedError))
		require.Equal(t, threeWorkers[:2], c.listRebooted())
	})
}
