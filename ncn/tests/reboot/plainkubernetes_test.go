package reboot_test

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// plainCluster is a cluster without Cray services, whose nodes come from Kubernetes.
type plainCluster struct {
	*fakes.Cluster
	t    *testing.T
	k    memkube.Admin
	site *ncn.Site
	jobs *job.Service
}

func onPlainKubernetes(t *testing.T, l fakes.Layout, test func(*testing.T, plainCluster)) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, l)
		site := rig.PlainSite(cluster)
		site.Inventory = kube.Inventory{API: cluster.Kube()}
		test(t, plainCluster{cluster, t, cluster.Kubernetes(), site, job.New(site.Journal, ncn.Kind(site))})
	})
}

func workersUpTo(n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprintf("ncn-w%03d", i+1))
	}
	return names
}

// maintainWith runs a maintenance whose only action calls do on each drained node.
func (c plainCluster) maintainWith(do func(node string), spec ncn.Spec) error {
	c.site.Actions = []ncn.Action{{
		Name: "p", Phase: ncn.Drained, Applies: ncn.Always,
		Do: ncn.Func(func(_ context.Context, t ncn.Task) error { do(t.Node.Name); return nil }),
	}}
	spec.Op = ncn.OpMaintain
	return c.jobs.Run(c.t.Context(), spec)
}

func (c plainCluster) podsIn(namespace string) []kube.Pod {
	return slices.DeleteFunc(c.k.Pods(), func(p kube.Pod) bool { return p.Namespace != namespace })
}

// setReady changes the pods of a namespace on a node; "" means on all nodes.
func (c plainCluster) setReady(namespace, node, status string) {
	for _, p := range c.podsIn(namespace) {
		if node == "" || p.Node == node {
			c.k.ChangePod(
				p.Ref(),
				func(p *kube.Pod) { p.Conditions = []kube.Condition{{Type: "Ready", Status: status}} },
			)
		}
	}
}

func (c plainCluster) isCordoned(node string) bool {
	n, _ := c.k.Node(node)
	return n.Unschedulable
}

func (c plainCluster) listRebooted() (nodes []string) {
	for _, call := range c.Calls() {
		if call.Name == "ncn.reboot" {
			nodes = append(nodes, call.Host)
		}
	}
	return nodes
}

func (c plainCluster) requestReboot(node string) {
	require.NoError(c.t, c.Machine(node).PutFile("/run/reboot-required", fakes.File{Mode: 0o644}))
}

func (c plainCluster) lastJob() job.Status {
	all, err := c.jobs.List(c.t.Context(), job.Filter{Limit: 1})
	require.NoError(c.t, err)
	return all[0]
}

// A kubelet must not be newer than the API server, and "agent" sorts before "server".
func TestAllNodesAreMaintainedControlPlaneFirst(t *testing.T) {
	layout := fakes.Layout{Masters: 3, Workers: 2, Nodes: []lifecycle.Node{
		{Name: "agent-1", Role: lifecycle.Worker, XName: "x3000c0s30b0n0", BMC: "agent-1-mgmt"},
	}}
	for _, width := range []int{1, 2} {
		onPlainKubernetes(t, layout, func(t *testing.T, c plainCluster) {
			all := []string{"agent-1", "ncn-m001", "ncn-m002", "ncn-m003", "ncn-w001", "ncn-w002"}
			spec := ncn.Spec{Hosts: all, Policy: rollout.Policy{MaxConcurrent: width}}
			require.NoError(t, c.maintainWith(func(string) {}, spec))
			hosts := c.lastJob().Hosts
			for i, name := range all[1:4] {
				require.Equal(t, name, hosts[i].Name)
				require.False(t, hosts[i+1].Started.Before(hosts[i].Ended), "%s did not wait", hosts[i+1].Name)
			}
			require.Equal(t, width == 2, hosts[4].Started.Before(hosts[3].Ended))
		})
	}
}

// Rook holds the other hosts with a budget of zero while Ceph recovers. To delete these pods takes
// a second copy down.
func TestNoAdviceToOverrideAnOperatorsBudget(t *testing.T) {
	onPlainKubernetes(t, fakes.Layout{Masters: 1, Workers: 3}, func(t *testing.T, c plainCluster) {
		c.k.AddWorkload(memkube.Workload{
			Kind: "Deployment", Namespace: "rook-ceph", Name: "osd", Replicas: 1, On: []string{"ncn-w002"},
		})
		const budget = "rook-ceph-osd-host-ncn-w002"
		c.k.AddBudget(kube.PodDisruptionBudget{
			Meta: kube.Meta{Namespace: "rook-ceph", Name: budget}, MaxUnavailable: "0",
			Selector: &kube.Selector{MatchLabels: map[string]string{"app": "osd"}},
		})
		err := ncn.CheckSafeToDisrupt(t.Context(), c.site.Host("ncn-w002"))
		require.ErrorContains(t, err, budget)
		require.NotContains(t, err.Error(), "delete")
		require.NotContains(t, err.Error(), "never")

		time.AfterFunc(5*time.Minute, func() { c.k.RemoveBudget("rook-ceph", budget) })
		require.NoError(t, ncn.Reboot(t.Context(), c.site.Host("ncn-w002")))
	})
}

func TestNodeIsNotBackWithoutItsDaemonSets(t *testing.T) {
	onPlainKubernetes(t, fakes.Layout{Masters: 1, Workers: 3}, func(t *testing.T, c plainCluster) {
		c.k.AddWorkload(memkube.Workload{Kind: "DaemonSet", Namespace: "storage", Name: "csi"})
		var changed []string
		err := c.maintainWith(func(node string) {
			changed = append(changed, node)
			c.setReady("storage", node, "False")
		}, ncn.Spec{Hosts: workersUpTo(3)})
		require.ErrorContains(t, err, "storage/csi")
		require.Equal(t, []string{"ncn-w001"}, changed)

		// The pod is not ready at the next planning, and is still pending.
		id, node := c.lastJob().ID, c.site.Host("ncn-w001")
		require.NoError(t, c.jobs.Continue(t.Context(), id))
		require.ErrorContains(t, c.jobs.Execute(t.Context(), id), "storage/csi")
		require.ErrorContains(t, ncn.Uncordon(t.Context(), node), "storage/csi")
		require.True(t, c.isCordoned("ncn-w001"))
		require.NoError(t, ncn.Uncordon(t.Context(), node, ncn.Waive("daemonsets", "the driver is retired")))
		require.False(t, c.isCordoned("ncn-w001"))
	})
}

func TestDaemonSetThatWasBrokenBeforeIsNotWaitedFor(t *testing.T) {
	onPlainKubernetes(t, fakes.Layout{Masters: 1, Workers: 3}, func(t *testing.T, c plainCluster) {
		c.k.AddWorkload(memkube.Workload{Kind: "DaemonSet", Namespace: "storage", Name: "csi"})
		c.setReady("storage", "", "False")
		require.NoError(t, c.maintainWith(func(string) {}, ncn.Spec{Hosts: workersUpTo(1)}))
	})
}

func TestDaemonSetWithoutAPodOnTheNode(t *testing.T) {
	const status = `{"desiredNumberScheduled":3,"currentNumberScheduled":3,"numberReady":3}` // as under the taint
	for podSpec, isBack := range map[string]bool{`{"nodeSelector":{"pool":"other"}}`: true, `{}`: false} {
		onPlainKubernetes(t, fakes.Layout{Masters: 1, Workers: 3}, func(t *testing.T, c plainCluster) {
			owner := kube.Owner{APIVersion: "apps/v1", Kind: "DaemonSet", Name: "csi", Controller: true}
			require.NoError(t, c.k.SetObject(kube.Object{
				Meta: kube.Meta{Namespace: "default", Name: "csi"},
				JSON: []byte(`{"apiVersion":"apps/v1","kind":"DaemonSet","status":` + status +
					`,"spec":{"template":{"spec":` + podSpec + `}}}`),
			}))
			sets, err := c.Kube().Objects(t.Context(),
				kube.ObjectQuery{Group: "apps", Version: "v1", Resource: "daemonsets", Namespace: "default"})
			require.NoError(t, err)
			owner.UID = sets[0].UID
			pod := c.k.AddPod(kube.Pod{Meta: kube.Meta{Name: "csi-1", Owners: []kube.Owner{owner}}, Node: "ncn-w001"})
			err = c.maintainWith(func(string) { c.k.RemovePod(pod.Ref()) }, ncn.Spec{Hosts: workersUpTo(1)})
			require.Equal(t, isBack, err == nil, "%s: %v", podSpec, err)
		})
	}
}

func TestUnlockBringsTheDaemonPodThatTheTaintKeepsAway(t *testing.T) {
	for _, way := range []string{"unlock", "continue"} {
		onPlainKubernetes(t, fakes.Layout{Masters: 1, Workers: 3}, func(t *testing.T, c plainCluster) {
			const node = "ncn-w001"
			ctx, host := t.Context(), c.site.Host(node)
			c.k.AddWorkload(memkube.Workload{Kind: "DaemonSet", Namespace: "storage", Name: "csi"})
			fault := ncn.Permanent(lifecycle.Precondition)
			c.site.Checks = []ncn.Check{{
				Name: "gpu", Before: ncn.Return, Applies: ncn.Always,
				Run: func(context.Context, ncn.Task) error { return fault },
			}}
			require.ErrorIs(t, ncn.Reboot(ctx, host, ncn.WithID("job")), lifecycle.Incomplete)
			fault = nil
			for _, pod := range c.podsIn("storage") {
				if pod.Node == node {
					c.k.RemovePod(pod.Ref())
				}
			}
			time.Sleep(time.Minute)
			require.Len(t, c.podsIn("storage"), 3)
			require.ErrorContains(t, ncn.CheckHealthy(ctx, host), ncn.UnverifiedTaint)
			require.ErrorAs(t, ncn.Reboot(ctx, c.site.Host("ncn-w002")), new(*ncn.DisruptionLimitError))

			if way == "unlock" {
				require.NoError(t, ncn.Unlock(ctx, host))
			} else {
				require.NoError(t, ncn.Reboot(ctx, host, ncn.WithID("job")))
			}
			require.Len(t, c.podsIn("storage"), 4)
			require.False(t, c.isCordoned(node))
		})
	}
}

func TestNextNodeWaitsForAWorkloadWithoutABudget(t *testing.T) {
	replicaSets := kube.ObjectQuery{Group: "apps", Version: "v1", Resource: "replicasets", Namespace: "shop"}
	scaleDown := func(c plainCluster) {
		sets, err := c.Kube().Objects(c.t.Context(), replicaSets)
		require.NoError(c.t, err)
		sets[0].JSON = []byte(strings.Replace(string(sets[0].JSON), `"replicas":1`, `"replicas":0`, 1))
		require.NoError(c.t, c.k.SetObject(sets[0]))
	}
	for name, tt := range map[string]struct {
		after10m func(plainCluster)
		waive    ncn.Waivers
		waits    bool
		halts    bool
	}{
		"slow":        {after10m: func(c plainCluster) { c.setReady("shop", "", "True") }, waits: true},
		"deleted":     {after10m: func(c plainCluster) { c.k.RemoveObjects(replicaSets) }, waits: true},
		"scaled down": {after10m: scaleDown, waits: true},
		"broken":      {after10m: func(plainCluster) {}, halts: true},
		"waived":      {after10m: func(plainCluster) {}, waive: ncn.Waivers{"workloads": "a test"}},
	} {
		t.Run(name, func(t *testing.T) {
			onPlainKubernetes(t, fakes.Layout{Masters: 1, Workers: 3}, func(t *testing.T, c plainCluster) {
				c.k.AddWorkload(memkube.Workload{
					Kind: "Deployment", Namespace: "shop", Name: "web", Replicas: 1, On: []string{"ncn-w001"},
				})
				began := time.Now()
				defer time.AfterFunc(10*time.Minute, func() { tt.after10m(c) }).Stop()
				err := c.maintainWith(func(node string) {
					if node == "ncn-w001" {
						time.Sleep(time.Minute) // the replacement has started
						c.setReady("shop", "", "False")
					}
				}, ncn.Spec{
					Hosts: workersUpTo(2), Waive: tt.waive,
					Policy: rollout.Policy{Budget: rollout.Budget{Total: rollout.IntOrPercent{Count: 1}}},
				})
				require.False(t, c.isCordoned("ncn-w001"))
				second := c.lastJob().Hosts[1]
				if tt.halts {
					require.ErrorContains(t, err, "shop/web")
					require.Equal(t, job.HostWaiting, second.State)
					return
				}
				require.NoError(t, err)
				require.Equal(t, tt.waits, second.Started.Sub(began) >= 10*time.Minute)
			})
		})
	}
}

// pinnedPod plays a pod with a local volume: the scheduler leaves its replacement pending while the
// node is cordoned.
type pinnedPod struct {
	kube.API
	node string
}

func (pp pinnedPod) Pods(ctx context.Context, q kube.PodQuery) (kube.PodList, error) {
	n, _ := pp.Node(ctx, pp.node)
	list, err := pp.API.Pods(ctx, q)
	list.Pods = slices.Clone(list.Pods)
	for i, p := range list.Pods {
		if p.Namespace == "rook-ceph" && p.Node != pp.node && n.Unschedulable {
			list.Pods[i].Node, list.Pods[i].Phase, list.Pods[i].Conditions = "", kube.Pending, nil
		}
	}
	return list, err
}

func TestLocalVolumesAndJobsDoNotHoldAJob(t *testing.T) {
	for _, staysCordoned := range []bool{false, true} {
		onPlainKubernetes(t, fakes.Layout{Masters: 1, Workers: 3}, func(t *testing.T, c plainCluster) {
			c.site.Kube = pinnedPod{c.Kube(), "ncn-w001"}
			c.k.AddWorkload(memkube.Workload{
				Kind: "Deployment", Namespace: "rook-ceph", Name: "osd-0", Replicas: 1, On: []string{"ncn-w001"},
			})
			for _, owner := range []kube.Owner{
				{APIVersion: "batch/v1", Kind: "Job", Name: "job", UID: "1", Controller: true},
				{APIVersion: "argoproj.io/v1alpha1", Kind: "Workflow", Name: "flow", UID: "2", Controller: true},
			} {
				c.k.AddPod(kube.Pod{Meta: kube.Meta{Name: owner.Name, Owners: []kube.Owner{owner}}, Node: "ncn-w001"})
			}
			if staysCordoned {
				c.k.Cordon("ncn-w001", "ops")
			}
			require.NoError(t, ncn.Reboot(t.Context(), c.site.Host("ncn-w001")))
			require.Equal(t, staysCordoned, c.isCordoned("ncn-w001"))
		})
	}
}

func TestOnlyNodeRebootsWithoutADrain(t *testing.T) {
	onPlainKubernetes(t, fakes.Layout{Workers: 1}, func(t *testing.T, c plainCluster) {
		node := c.site.Host("ncn-w001")
		details, err := rig.ReadPreviewDetails(t.Context(), c.site, ncn.Spec{Op: ncn.OpReboot, Hosts: workersUpTo(1)})
		require.NoError(t, err)
		require.True(t, details.Nodes[0].PodsCannotMove)
		require.NoError(t, details.Nodes[0].Err)

		c.k.AddWorkload(memkube.Workload{Kind: "Deployment", Namespace: "shop", Name: "web", Replicas: 2})
		c.k.AddBudget(kube.PodDisruptionBudget{
			Meta: kube.Meta{Namespace: "shop", Name: "web"}, MinAvailable: "1",
			Selector: &kube.Selector{MatchLabels: map[string]string{"app": "web"}},
		})
		require.ErrorIs(t, ncn.Reboot(t.Context(), node), ncn.ErrPodsCannotMove)
		require.Empty(t, c.Calls())

		require.NoError(t, ncn.Reboot(t.Context(), node, ncn.NoDrain()))
		require.Equal(t, workersUpTo(1), c.listRebooted())
		require.False(
			t,
			slices.ContainsFunc(c.Calls(), func(call fakes.Call) bool { return call.Op == fakes.KubeEvict }),
		)
	})
}

func TestRebootOnlyWhereNeeded(t *testing.T) {
	onPlainKubernetes(t, fakes.Layout{Masters: 1, Workers: 4}, func(t *testing.T, c plainCluster) {
		spec := ncn.Spec{
			Op: ncn.OpReboot, Hosts: workersUpTo(4), If: ncn.RebootRequired,
			Policy: rollout.Policy{Waves: rollout.Waves{Soak: lifecycle.Duration(5 * time.Hour)}},
		}
		c.requestReboot("ncn-w002")
		began := time.Now()
		require.NoError(t, c.jobs.Run(t.Context(), spec))
		require.Equal(t, []string{"ncn-w002"}, c.listRebooted())
		for _, call := range c.Calls() {
			require.Contains(t, []string{"ncn-w002", ""}, call.Host, "%s %s", call.Op, call.Name)
		}

		changes := len(c.Calls())
		c.k.Cordon("ncn-w004", "ops")
		require.NoError(t, c.jobs.Run(t.Context(), spec), "nothing to do, beside a cordoned node")
		require.Len(t, c.Calls(), changes)
		require.Less(t, time.Since(began), time.Hour)
	})
}

func TestConditionIsAskedAtTheNodesTurn(t *testing.T) {
	onPlainKubernetes(t, fakes.Layout{Masters: 1, Workers: 3}, func(t *testing.T, c plainCluster) {
		pass := func(context.Context, ncn.Task) error { return nil }
		c.site.Checks = []ncn.Check{{Name: "health", Run: pass}}
		c.site.Actions = []ncn.Action{{Name: "p", Phase: ncn.Drained, Applies: ncn.Always, Do: ncn.Func(pass)}}
		c.requestReboot("ncn-w001")
		time.AfterFunc(time.Hour, func() {
			c.requestReboot("ncn-w002")
			c.Machine("ncn-w001").Reboot()
		})
		require.NoError(t, c.jobs.Run(t.Context(), ncn.Spec{
			Op: ncn.OpReboot, Hosts: workersUpTo(3), If: ncn.RebootRequired,
			Policy: rollout.Policy{NotBefore: time.Now().Add(2 * time.Hour)},
		}))
		require.Equal(t, []string{"ncn-w002"}, c.listRebooted())
	})
}

func TestConditionWithoutAResponseRefusesTheNode(t *testing.T) {
	onPlainKubernetes(t, fakes.Layout{Masters: 1, Workers: 3}, func(t *testing.T, c plainCluster) {
		node := c.site.Host("ncn-w001")
		require.ErrorIs(t, ncn.Reboot(t.Context(), node, ncn.Spec{If: "kernel"}), lifecycle.Invalid)

		c.site.Conditions = []ncn.Condition{{Name: "kernel", Script: "needs-restarting"}}
		c.HandleCommand("condition.kernel", func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error {
			return &lifecycle.ExitError{Status: 127}
		})
		require.Equal(t, lifecycle.StateRefused,
			lifecycle.StateOf(ncn.Reboot(t.Context(), node, ncn.Spec{If: "kernel"})))
		require.Empty(t, c.Calls())

		id, err := c.jobs.Submit(t.Context(), ncn.Spec{Op: ncn.OpReboot, Hosts: workersUpTo(1), If: "kernel"})
		require.NoError(t, err)
		c.site.Conditions = nil
		require.ErrorIs(t, c.jobs.Execute(t.Context(), id), lifecycle.NotFound)
	})
}

func TestRebootWithAConditionNeverInstalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 3})
		node := cluster.Site().Host("ncn-w001")
		require.NoError(t, ncn.Drain(t.Context(), node))
		require.NoError(t, ncn.Wipe(t.Context(), node, ncn.Worker))
		cluster.AllowArmed("ncn-w001")
		require.NoError(t, cluster.Machine("ncn-w001").PutFile("/run/reboot-required", fakes.File{Mode: 0o644}))
		require.ErrorIs(t, ncn.Reboot(t.Context(), node, ncn.Spec{If: ncn.RebootRequired}), lifecycle.Precondition)
		require.Equal(t, 1, cluster.Machine("ncn-w001").Generation())
	})
}

func TestScriptWithNothingToDoSucceedsBesideACordonedNode(t *testing.T) {
	onPlainKubernetes(t, fakes.Layout{Masters: 1, Workers: 3}, func(t *testing.T, c plainCluster) {
		c.site.Actions = []ncn.Action{
			{Name: "p", Phase: ncn.Drained, Applies: ncn.Always, Do: ncn.Script{Run: "patch", Check: "true"}},
		}
		c.HandleCommand("action.p.check", func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error {
			return nil
		})
		c.k.Cordon("ncn-w002", "ops")
		require.NoError(t, c.jobs.Run(t.Context(), ncn.Spec{Op: ncn.OpMaintain, Hosts: workersUpTo(3)}))
		require.Empty(t, c.Calls())
	})
}

func TestSoakWithoutWavesIsNotIgnored(t *testing.T) {
	onPlainKubernetes(t, fakes.Layout{Masters: 1, Workers: 3}, func(t *testing.T, c plainCluster) {
		require.NoError(t, c.jobs.Run(t.Context(), ncn.Spec{
			Op:     ncn.OpReboot,
			Hosts:  workersUpTo(2),
			Policy: rollout.Policy{Waves: rollout.Waves{Soak: lifecycle.Duration(2 * time.Hour)}},
		}))
		hosts := c.lastJob().Hosts
		require.GreaterOrEqual(t, hosts[1].Started.Sub(hosts[0].Ended), 2*time.Hour)
	})
}

func TestNodesAreSelectedByLabelsAndLimitedByZone(t *testing.T) {
	onPlainKubernetes(t, fakes.Layout{Masters: 1, Workers: 5}, func(t *testing.T, c plainCluster) {
		const zone = "topology.kubernetes.io/zone"
		for i, name := range workersUpTo(3) {
			c.k.ChangeNode(name, func(n *kube.Node) { n.Labels[zone] = []string{"a", "a", "b"}[i] })
		}
		hosts, err := c.site.SelectHosts(t.Context(), zone+" in (a,b)")
		require.NoError(t, err)
		require.Equal(t, workersUpTo(3), hosts)
		for selector, kind := range map[string]lifecycle.Kind{
			" ": lifecycle.Invalid, "a in (": lifecycle.Invalid, "pool=none": lifecycle.NotFound,
		} {
			_, err := c.site.SelectHosts(t.Context(), selector)
			require.ErrorIs(t, err, kind, selector)
		}

		spec := ncn.Spec{Hosts: hosts, Policy: rollout.Policy{MaxConcurrent: 2, MaxPerGroup: 1}}
		require.NoError(t, c.maintainWith(func(string) {}, spec))
		ran := c.lastJob().Hosts
		require.False(t, ran[1].Started.Before(ran[0].Ended), "two nodes of one zone were out")
		require.True(t, ran[2].Started.Before(ran[0].Ended), "the other zone has waited")

		c.k.ChangeNode("ncn-w002", func(n *kube.Node) { delete(n.Labels, zone) })
		require.ErrorIs(t, c.maintainWith(func(string) {}, spec), lifecycle.Precondition)
	})
}

// k3s gives each member of etcd the role etcd. Two servers without it use an external database, and
// have no quorum.
func TestOneOfTwoServersWithAnExternalDatabaseMayGoDown(t *testing.T) {
	onPlainKubernetes(t, fakes.Layout{Masters: 2, Workers: 2}, func(t *testing.T, c plainCluster) {
		for _, name := range []string{"ncn-m001", "ncn-m002"} {
			c.k.ChangeNode(name, func(n *kube.Node) { n.Labels["node.kubernetes.io/instance-type"] = "k3s" })
		}
		server := c.site.Host("ncn-m001")
		require.ErrorIs(t, ncn.CheckSafeToDisrupt(t.Context(), server), lifecycle.Precondition)

		c.site.ExternalEtcd = true
		require.NoError(t, ncn.CheckSafeToDisrupt(t.Context(), server))

		c.k.Cordon("ncn-m002", "ops")
		require.ErrorIs(
			t,
			ncn.CheckSafeToDisrupt(t.Context(), server),
			lifecycle.Precondition,
			"the other server is out",
		)
		c.k.Uncordon("ncn-m002")

		c.k.ChangeNode("ncn-m001", func(n *kube.Node) { n.Labels["node-role.kubernetes.io/etcd"] = "true" })
		require.ErrorIs(t, ncn.CheckSafeToDisrupt(t.Context(), server), lifecycle.Precondition, "the site is wrong")
	})
}

// I1: k3s calls every etcd external that is not built into it, even one on its own servers.
func TestK3sServersThatRunEtcdKeepTheirQuorum(t *testing.T) {
	for _, masters := range []int{2, 3} {
		onPlainKubernetes(t, fakes.Layout{Masters: masters, Workers: 2}, func(t *testing.T, c plainCluster) {
			c.k.ChangeNode("ncn-m001", func(n *kube.Node) { n.Labels["node.kubernetes.io/instance-type"] = "k3s" })
			c.Machine("ncn-m001").SetServiceEnabled("etcd.service", true)
			c.site.ExternalEtcd = true
			server := c.site.Host("ncn-m001")
			if masters == 3 {
				require.NoError(t, ncn.CheckSafeToDisrupt(t.Context(), server))
				c.Machine("ncn-m002").SetServiceEnabled("etcd.service", false)
			}
			require.ErrorIs(t, ncn.CheckSafeToDisrupt(t.Context(), server), lifecycle.Precondition)
		})
	}
}

type withoutStaticPods struct {
	kube.API
	node string
}

func (wsp withoutStaticPods) Pods(ctx context.Context, q kube.PodQuery) (kube.PodList, error) {
	list, err := wsp.API.Pods(ctx, q)
	list.Pods = slices.DeleteFunc(slices.Clone(list.Pods), func(p kube.Pod) bool {
		return p.Node == wsp.node && p.IsMirror()
	})
	return list, err
}

// withoutEtcdUnit plays masters that have no etcd.service.
type withoutEtcdUnit struct{ lifecycle.Runner }

func (u withoutEtcdUnit) Run(ctx context.Context, n lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	out, err := u.Runner.Run(ctx, n, cmd)
	out.Stdout = []byte(strings.ReplaceAll(string(out.Stdout), "etcd running\n", ""))
	return out, err
}

func TestAbsentEvidenceIsNoHealthyControlPlane(t *testing.T) {
	for _, isExternal := range []bool{false, true} {
		onPlainKubernetes(t, fakes.Layout{Masters: 3, Workers: 2}, func(t *testing.T, c plainCluster) {
			c.site.ExternalEtcd = isExternal
			c.site.Kube = withoutStaticPods{c.Kube(), "ncn-m002"}
			require.ErrorIs(t, ncn.CheckHealthy(t.Context(), c.site.Host("ncn-m002")), lifecycle.Precondition)
			require.ErrorIs(t, ncn.CheckSafeToDisrupt(t.Context(), c.site.Host("ncn-m001")), lifecycle.Precondition)

			c.site.Kube = c.Kube()
			c.site.Exec = withoutEtcdUnit{c.Exec()}
			require.Equal(t, isExternal, ncn.Reboot(t.Context(), c.site.Host("ncn-m001")) == nil)
			require.Equal(t, isExternal, len(c.listRebooted()) > 0)
		})
	}
}

// etcdWithOwnNames has three members, of which the first ones are down.
type etcdWithOwnNames struct {
	etcd.Cluster
	down int
}

func (e etcdWithOwnNames) Members(context.Context) (members []etcd.Member, _ error) {
	for i := range 3 {
		name := fmt.Sprint("etcd", i)
		members = append(members, etcd.Member{ID: uint64(i + 1), Name: name, Peer: name, Healthy: i >= e.down})
	}
	return members, nil
}

func TestMembersOfEtcdNeedNotHaveTheNamesOfNodes(t *testing.T) {
	onPlainKubernetes(t, fakes.Layout{Masters: 3, Workers: 1}, func(t *testing.T, c plainCluster) {
		c.site.Exec = withoutEtcdUnit{c.Exec()}
		for _, tt := range []struct {
			isExternal bool
			down       int
			mayGoDown  bool
		}{{false, 0, true}, {false, 1, false}, {true, 1, true}, {true, 2, false}} {
			c.site.ExternalEtcd, c.site.Etcd = tt.isExternal, etcdWithOwnNames{down: tt.down}
			master := c.site.Host("ncn-m001")
			require.Equal(t, tt.mayGoDown, ncn.CheckSafeToDisrupt(t.Context(), master) == nil, "%+v", tt)
			require.Equal(t, tt.isExternal || tt.down == 0, ncn.CheckHealthy(t.Context(), master) == nil, "%+v", tt)
		}
	})
}

// etcdOnMasters has a member on each of three masters. The last member is down.
type etcdOnMasters struct{ etcd.Cluster }

func (etcdOnMasters) Members(context.Context) (members []etcd.Member, _ error) {
	for i, name := range []string{"ncn-m001", "ncn-m002", "ncn-m003"} {
		members = append(members, etcd.Member{ID: uint64(i + 1), Name: name, Peer: name, Healthy: i < 2})
	}
	return members, nil
}

// withStoppedEtcdUnit plays a master whose etcd.service has failed.
type withStoppedEtcdUnit struct {
	lifecycle.Runner
	node string
}

func (u withStoppedEtcdUnit) Run(
	ctx context.Context, n lifecycle.Node, cmd lifecycle.Command,
) (lifecycle.Result, error) {
	out, err := u.Runner.Run(ctx, n, cmd)
	if n.Name == u.node {
		out.Stdout = []byte(strings.ReplaceAll(string(out.Stdout), "etcd running\n", "etcd stopped\n"))
	}
	return out, err
}

// Kubespray runs etcd.service on the masters, and tells kubeadm that etcd is external.
func TestQuorumIsKeptAlthoughTheSiteSaysThatEtcdIsElsewhere(t *testing.T) {
	for name, tt := range map[string]struct {
		masters int
		change  func(plainCluster)
	}{
		"two units": {2, func(plainCluster) {}},
		"a stopped unit": {3, func(c plainCluster) {
			c.site.Exec = withStoppedEtcdUnit{c.Exec(), "ncn-m003"}
		}},
		"a unit, and a member that is down": {3, func(c plainCluster) { c.site.Etcd = etcdWithOwnNames{down: 1} }},
		"members with the names of masters": {3, func(c plainCluster) {
			c.site.Exec, c.site.Etcd = withoutEtcdUnit{c.Exec()}, etcdOnMasters{}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			onPlainKubernetes(t, fakes.Layout{Masters: tt.masters, Workers: 1}, func(t *testing.T, c plainCluster) {
				c.site.ExternalEtcd = true
				tt.change(c)
				require.ErrorIs(t, ncn.CheckSafeToDisrupt(t.Context(), c.site.Host("ncn-m001")), lifecycle.Precondition)
			})
		})
	}
}

// Otherwise a timer reboots the node at every call, and reports a success each time.
func TestRebootFailsIfItsConditionStillHolds(t *testing.T) {
	onPlainKubernetes(t, fakes.Layout{Masters: 1, Workers: 3}, func(t *testing.T, c plainCluster) {
		c.site.Conditions = []ncn.Condition{{Name: "kernel", Script: "test -e /var/lib/new-kernel"}}
		var isRepaired atomic.Bool
		c.HandleCommand("condition.kernel", func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error {
			if isRepaired.Load() {
				return &lifecycle.ExitError{Status: 1}
			}
			return nil
		})
		require.Error(t, c.jobs.Run(t.Context(), ncn.Spec{Op: ncn.OpReboot, Hosts: workersUpTo(2), If: "kernel"}))
		require.False(t, c.isCordoned("ncn-w001"))

		id := c.lastJob().ID
		require.NoError(t, c.jobs.Continue(t.Context(), id))
		require.Error(t, c.jobs.Execute(t.Context(), id))

		isRepaired.Store(true)
		require.NoError(t, c.jobs.Continue(t.Context(), id))
		require.NoError(t, c.jobs.Execute(t.Context(), id))
		require.Equal(t, workersUpTo(1), c.listRebooted())
	})
}

func TestContinuedRebootStillHasPendingItsWorkloads(t *testing.T) {
	onPlainKubernetes(t, fakes.Layout{Masters: 1, Workers: 3}, func(t *testing.T, c plainCluster) {
		c.k.AddWorkload(memkube.Workload{
			Kind: "Deployment", Namespace: "shop", Name: "web", Replicas: 1, On: []string{"ncn-w001"},
		})
		c.requestReboot("ncn-w001")
		time.AfterFunc(time.Minute, func() { c.setReady("shop", "", "False") })
		spec := ncn.Spec{Op: ncn.OpReboot, Hosts: workersUpTo(1), If: ncn.RebootRequired}
		require.ErrorContains(t, c.jobs.Run(t.Context(), spec), "shop/web")

		id := c.lastJob().ID
		require.NoError(t, c.jobs.Continue(t.Context(), id))
		require.ErrorContains(t, c.jobs.Execute(t.Context(), id), "shop/web")

		c.setReady("shop", "", "True")
		require.NoError(t, c.jobs.Continue(t.Context(), id))
		require.NoError(t, c.jobs.Execute(t.Context(), id))
		require.Equal(t, workersUpTo(1), c.listRebooted())
	})
}
