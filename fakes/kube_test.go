package fakes_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/fakemodel/kubemodel"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/kube/kubetest"
	"github.com/ncnkit/lifecycle/power"
)

// The defaults of fakes.Layout.
const (
	powerDelay = 3 * time.Second
	postTime   = 90 * time.Second
)

const cordonedByKey = "lifecycle.ncnkit.io/cordoned-by"

func TestKubeConforms(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.New(fakes.Layout{Masters: 1, Workers: 2, EvictTime: 100 * time.Millisecond})
		admin := cluster.Kubernetes()

		kubetest.Run(t, kubetest.Harness{
			API:       cluster.Kube(),
			Node:      "ncn-w001",
			AddPod:    func(_ context.Context, p kube.Pod) error { admin.AddPod(p); return nil },
			AddBudget: func(_ context.Context, b kube.PodDisruptionBudget) error { admin.AddBudget(b); return nil },
			Object: kube.ObjectQuery{
				Version: "v1", Resource: "configmaps", Namespace: "nexus", Name: "cray-precache-images",
			},
			Compact: fakeaccess.ClusterOf(cluster).KubeAdmin().CompactWatchHistory,
		})

		require.Empty(t, cluster.Check())
	})
}

func findPod(cluster *fakes.Cluster, namespace, name string) (kube.Pod, bool) {
	for _, p := range cluster.Kubernetes().Pods() {
		if p.Namespace == namespace && p.Name == name {
			return p, true
		}
	}
	return kube.Pod{}, false
}

// podPlacements returns "NODE STATE" for each pod whose name has the prefix.
func podPlacements(cluster *fakes.Cluster, prefix string) []string {
	var all []string
	for _, p := range cluster.Kubernetes().Pods() {
		if !strings.HasPrefix(p.Name, prefix) {
			continue
		}

		state := string(p.Phase)
		if ok, _ := p.Ready(); ok {
			state = "ready"
		}
		if !p.Deleting.IsZero() {
			state = "ending"
		}
		all = append(all, strings.TrimSpace(p.Node+" "+state))
	}
	return all
}

func podRef(namespace, name string) kube.PodRef { return kube.PodRef{Namespace: namespace, Name: name} }

func getNode(t *testing.T, cluster *fakes.Cluster, name string) kube.Node {
	t.Helper()
	n, err := cluster.Kube().Node(t.Context(), name)
	require.NoError(t, err)
	return n
}

func taintsOf(n kube.Node) []string {
	var all []string
	for _, t := range n.Taints {
		all = append(all, t.Key+":"+t.Effect)
	}
	return all
}

func TestKubeNodes(t *testing.T) {
	runInBubble(t, fakes.Layout{Masters: 1, Workers: 2, Storage: 1}, func(t *testing.T, cluster *fakes.Cluster) {
		nodes, err := cluster.Kube().Nodes(t.Context())
		require.NoError(t, err)

		got := map[string][]string{}
		for _, n := range nodes {
			ok, _ := n.Ready()
			require.True(t, ok, n.Name)
			require.Equal(t, cluster.Machine(n.Name).BootID(), n.BootID)
			got[n.Name] = taintsOf(n)
		}
		require.Empty(t, cmp.Diff(map[string][]string{
			"ncn-m001": {"node-role.kubernetes.io/control-plane:NoSchedule"},
			"ncn-w001": {"cps-pm-node:PreferNoSchedule"}, "ncn-w002": nil,
		}, got), "storage nodes are not in Kubernetes")
		require.Contains(t, nodes[0].Labels, "node-role.kubernetes.io/control-plane")
		require.Equal(t, "True", nodes[1].Labels["cps-pm-node"])

		p, ok := findPod(cluster, "kube-system", "kube-apiserver-ncn-m001")
		require.True(t, ok)
		require.True(t, p.IsMirror())
	})
}

// A node whose machine goes down is NotReady after 40 s, and loses its pods after 5 more minutes.
func TestKubeNodeWhoseMachineStops(t *testing.T) {
	runInBubble(t, fakes.Layout{Workers: 2}, func(t *testing.T, cluster *fakes.Cluster) {
		before := getNode(t, cluster, "ncn-w001")

		setPower(t, cluster, "ncn-w001", power.ActionOff)
		time.Sleep(powerDelay + 39*time.Second)
		ok, _ := getNode(t, cluster, "ncn-w001").Ready()
		require.True(t, ok, "the node's grace period has not ended")

		time.Sleep(2 * time.Second)
		n := getNode(t, cluster, "ncn-w001")
		_, why := n.Ready()
		require.Contains(t, why, "Unknown: NodeStatusUnknown Kubelet stopped posting node status.")
		require.Contains(t, taintsOf(n), "node.kubernetes.io/unreachable:NoExecute")
		require.Equal(t, before.BootID, n.BootID, "the Node keeps the kubelet's last report")
		lostAt := n.Conditions[0].Since
		require.WithinDuration(t, time.Now(), lostAt, 2*time.Second)

		p, _ := findPod(cluster, "services", "cray-bos-etcd-0")
		ok, _ = p.Ready()
		require.False(t, ok, "the pods of a node that is lost are not ready")
		require.True(t, p.Deleting.IsZero())

		time.Sleep(5*time.Minute + 10*time.Second)
		p, _ = findPod(cluster, "services", "cray-bos-etcd-0")
		require.False(t, p.Deleting.IsZero(), "the pods are deleted when their toleration expires")
		require.Equal(t, []string{"ncn-w001 ending", "ncn-w002 ready", "ncn-w002 ready"},
			sortedCopy(podPlacements(cluster, "cray-bss")), "a ReplicaSet replaces at once")
		require.Equal(t, []string{"ncn-w001 ending", "ncn-w002 ready"}, podPlacements(cluster, "cray-bos-etcd"),
			"a StatefulSet waits until the old pod is gone")
		require.Equal(t, lostAt, getNode(t, cluster, "ncn-w001").Conditions[0].Since)

		setPower(t, cluster, "ncn-w001", power.ActionOn)
		time.Sleep(powerDelay + postTime + 4*time.Minute + 11*time.Second) // until the node and its pods are back
		n = getNode(t, cluster, "ncn-w001")
		ok, _ = n.Ready()
		require.True(t, ok)
		require.Equal(t, before.UID, n.UID, "the kubelet reuses the existing Node")
		require.NotEqual(t, before.BootID, n.BootID)
		require.WithinRange(t, n.Conditions[0].Since, lostAt.Add(5*time.Minute), time.Now())
		require.Equal(t, before.Labels, n.Labels)
		require.Equal(t, taintsOf(before), taintsOf(n))

		time.Sleep(15 * time.Second)
		require.Equal(t, []string{"ready", "ready"}, podStates(podPlacements(cluster, "cray-bos-etcd")),
			"the kubelet has ended the old one, and its successor runs")
		require.Equal(t, []string{"ncn-w001 ready", "ncn-w002 ready"}, sortedCopy(podPlacements(cluster, "weave-net")))
	})
}

func sortedCopy(s []string) []string { return slices.Sorted(slices.Values(s)) }

func podStates(s []string) []string {
	var all []string
	for _, at := range s {
		all = append(all, at[strings.LastIndexByte(at, ' ')+1:])
	}
	return all
}

func TestKubeRebootRestartsPods(t *testing.T) {
	layout := fakes.Layout{Workers: 2, POST: 5 * time.Second, Boot: 10 * time.Second, Pace: 1}
	runInBubble(t, layout, func(t *testing.T, cluster *fakes.Cluster) {
		admin := cluster.Kubernetes()
		admin.AddPod(kube.Pod{Meta: kube.Meta{Name: "bare"}, Node: "ncn-w001"})

		setPower(t, cluster, "ncn-w001", power.ActionCycle)
		const offTime, joinTime = 3 * time.Second, 11 * time.Second
		time.Sleep(powerDelay + offTime + layout.POST + joinTime)
		require.Equal(t, []string{"ncn-w001 Running"}, podPlacements(cluster, "bare"), "the pod is starting")

		time.Sleep(10 * time.Second)
		require.Equal(t, []string{"ncn-w001 ready"}, podPlacements(cluster, "bare"))
	})
}

func TestKubeNodeThatJoinsAgain(t *testing.T) {
	runInBubble(t, fakes.Layout{Masters: 1, Workers: 2}, func(t *testing.T, cluster *fakes.Cluster) {
		before := getNode(t, cluster, "ncn-w001")
		setPower(t, cluster, "ncn-w001", power.ActionOff)
		time.Sleep(time.Minute) // until the machine is off

		require.NoError(t, cluster.Kube().DeleteNode(t.Context(), "ncn-w001", before.UID))
		_, err := cluster.Kube().Node(t.Context(), "ncn-w001")
		require.ErrorIs(t, err, lifecycle.NotFound)
		require.Equal(t, []string{"ncn-w001 Running", "ncn-w002 ready"}, podPlacements(cluster, "cray-bos-etcd"))

		time.Sleep(21 * time.Second)
		require.Equal(t, []string{"ncn-w002 Pending", "ncn-w002 ready"}, podPlacements(cluster, "cray-bos-etcd"),
			"the orphaned pod is removed and replaced")

		setPower(t, cluster, "ncn-w001", power.ActionOn)
		time.Sleep(powerDelay + postTime + 6*time.Second)
		n := getNode(t, cluster, "ncn-w001")
		ok, why := n.Ready()
		require.False(t, ok, "it is registered before it is ready")
		require.Contains(t, why, "KubeletNotReady")

		time.Sleep(5 * time.Second)
		n = getNode(t, cluster, "ncn-w001")
		ok, _ = n.Ready()
		require.True(t, ok)
		require.NotEqual(t, before.UID, n.UID)
		require.NotContains(t, n.Labels, "cps-pm-node", "the kubelet does not know what an administrator has set")
		require.NotContains(t, n.Labels, "topology.kubernetes.io/zone")
		require.Empty(t, n.Taints)

		time.Sleep(10 * time.Second)
		require.Equal(t, []string{"ncn-m001 ready", "ncn-w001 ready", "ncn-w002 ready"},
			sortedCopy(podPlacements(cluster, "weave-net")))
	})
}

// With any number of workers, each can be drained in turn, and all pods are ready again afterwards.
func TestKubeContentCanBeDrained(t *testing.T) {
	for _, workers := range []int{1, 2, 3, 20} {
		t.Run(fmt.Sprint(workers, " workers"), func(t *testing.T) {
			runInBubble(t, fakes.Layout{Workers: workers}, func(t *testing.T, cluster *fakes.Cluster) {
				admin := cluster.Kubernetes()
				for i := range min(workers, 4) {
					name := fmt.Sprintf("ncn-w%03d", i+1)
					admin.Cordon(name, "ops")
					drainNode(t, cluster, name)
					admin.Uncordon(name)
					time.Sleep(time.Minute) // let the evicted pods start again

					for _, p := range admin.Pods() {
						ok, why := p.Ready()
						require.True(t, ok, "%s: %s", p.Ref(), why)
					}
				}
			})
		})
	}
}

// drainNode evicts what can be evicted until only the pods of DaemonSets are left.
func drainNode(t *testing.T, cluster *fakes.Cluster, name string) {
	t.Helper()
	for range 60 {
		left := 0
		list, err := cluster.Kube().Pods(t.Context(), kube.PodQuery{Node: name})
		require.NoError(t, err)
		for _, p := range list.Pods {
			if p.ControlledBy().Kind == "DaemonSet" {
				continue
			}
			left++
			var blocked *kube.BlockedError
			if err := cluster.Kube().Evict(t.Context(), p.Ref(), nil); err != nil && !errors.As(err, &blocked) {
				require.ErrorIs(t, err, lifecycle.NotFound)
			}
		}

		if left == 0 {
			return
		}
		time.Sleep(5 * time.Second)
	}
	t.Fatalf("%s cannot be drained: %v", name, cluster.Kubernetes().Pods())
}

// Each case evicts one of eight healthy pods.
func TestKubeEviction(t *testing.T) {
	const (
		severalBudgets = "This pod has more than one PodDisruptionBudget, which the eviction subresource does " +
			"not support."
		needsAll = "Cannot evict pod as it would violate the pod's disruption budget. " +
			"The disruption budget p needs 8 healthy pods and has 8 currently"
	)
	web := &kube.Selector{MatchLabels: map[string]string{"app": "web"}}
	db := &kube.Selector{MatchLabels: map[string]string{"app": "db"}}
	webByExpression := &kube.Selector{
		MatchExpressions: []kube.Requirement{{Key: "app", Operator: "In", Values: []string{"web"}}},
	}
	notReady := []kube.Condition{{Type: "Ready", Status: "False"}}

	type budgets = []kube.PodDisruptionBudget
	tests := map[string]struct {
		budgets budgets         // named p and q
		change  func(*kube.Pod) // of the pod that is evicted
		blocked string          // the expected message; empty if the eviction succeeds
	}{
		"no budget":                {},
		"allowed":                  {budgets: budgets{{Selector: web, MinAvailable: "7"}}},
		"not allowed":              {budgets: budgets{{Selector: web, MinAvailable: "8"}}, blocked: needsAll},
		"none may be unavailable":  {budgets: budgets{{Selector: web, MaxUnavailable: "0"}}, blocked: needsAll},
		"at most 10%, rounded up":  {budgets: budgets{{Selector: web, MaxUnavailable: "10%"}}},
		"at least 87%, which is 7": {budgets: budgets{{Selector: web, MinAvailable: "87%"}}},
		"at least 88%, which is 8": {budgets: budgets{{Selector: web, MinAvailable: "88%"}}, blocked: needsAll},

		"of other pods":    {budgets: budgets{{Selector: db, MinAvailable: "8"}}},
		"without selector": {budgets: budgets{{MinAvailable: "8"}}},
		"of all pods":      {budgets: budgets{{Selector: &kube.Selector{}, MinAvailable: "8"}}, blocked: needsAll},
		"by expression":    {budgets: budgets{{Selector: webByExpression, MinAvailable: "8"}}, blocked: needsAll},
		"two budgets": {
			budgets: budgets{{Selector: web, MinAvailable: "0"}, {Selector: web, MinAvailable: "0"}},
			blocked: severalBudgets,
		},

		"finished": {
			budgets: budgets{{Selector: web, MinAvailable: "8"}},
			change:  func(p *kube.Pod) { p.Phase, p.Conditions = kube.Succeeded, notReady },
		},
		"pending": {
			budgets: budgets{{Selector: web, MinAvailable: "8"}},
			change:  func(p *kube.Pod) { p.Phase, p.Conditions = kube.Pending, notReady },
		},
		"not ready, and the budget is met": {
			budgets: budgets{{Selector: web, MinAvailable: "7"}},
			change:  func(p *kube.Pod) { p.Conditions = notReady },
		},
		"not ready, and the budget is not met": {
			budgets: budgets{{Selector: web, MinAvailable: "8"}},
			change:  func(p *kube.Pod) { p.Conditions = notReady },
			blocked: strings.Replace(needsAll, "has 8", "has 7", 1),
		},
		"not ready, and unhealthy pods may always be evicted": {
			budgets: budgets{{Selector: web, MinAvailable: "8", AlwaysEvictUnhealthy: true}},
			change:  func(p *kube.Pod) { p.Conditions = notReady },
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			runInBubble(t, fakes.Layout{Workers: 2}, func(t *testing.T, cluster *fakes.Cluster) {
				admin := cluster.Kubernetes()
				admin.AddWorkload(memkube.Workload{Kind: "StatefulSet", Namespace: "default", Name: "web", Replicas: 8})
				for i, budget := range tt.budgets {
					budget.Name = []string{"p", "q"}[i]
					admin.AddBudget(budget)
				}
				if tt.change != nil {
					admin.ChangePod(podRef("default", "web-3"), tt.change)
				}
				p, _ := findPod(cluster, "default", "web-3")

				err := cluster.Kube().Evict(t.Context(), p.Ref(), nil)

				if tt.blocked == "" {
					require.NoError(t, err)
					return
				}
				var blocked *kube.BlockedError
				require.ErrorAs(t, err, &blocked)
				require.ErrorIs(t, err, lifecycle.Precondition)
				require.Equal(t, tt.blocked, blocked.Message)
				require.Equal(t, p.Ref(), blocked.Pod)
			})
		})
	}
}

func TestKubeDeletion(t *testing.T) {
	runInBubble(t, fakes.Layout{Workers: 2}, func(t *testing.T, cluster *fakes.Cluster) {
		admin := cluster.Kubernetes()
		ctx := t.Context()
		api := cluster.Kube()
		long := admin.AddPod(kube.Pod{Meta: kube.Meta{Name: "long"}, Node: "ncn-w001", GracePeriod: 20 * time.Second})
		admin.SetPodStopTime(long.Ref(), time.Hour)
		stuck := admin.AddPod(kube.Pod{Meta: kube.Meta{Name: "stuck"}, Node: "ncn-w001"})
		admin.SetFinalizers(stuck.Ref(), "example.com/hold")

		require.NoError(t, api.Evict(ctx, long.Ref(), nil))
		require.NoError(t, api.Evict(ctx, stuck.Ref(), nil))
		require.NoError(t, api.Evict(ctx, stuck.Ref(), nil), "it is being deleted already")
		time.Sleep(19 * time.Second)
		require.Equal(t, []string{"ncn-w001 ending"}, podPlacements(cluster, "long"))
		time.Sleep(2 * time.Second)
		require.Empty(t, podPlacements(cluster, "long"), "its grace period is over")

		zero := time.Duration(0)
		require.NoError(t, api.DeletePod(ctx, stuck.Ref(), &zero))
		require.Equal(t, []string{"ncn-w001 ending"}, podPlacements(cluster, "stuck"),
			"a finalizer holds it whatever the grace")
		admin.SetFinalizers(stuck.Ref())
		require.Empty(t, podPlacements(cluster, "stuck"))

		off := admin.AddPod(kube.Pod{Meta: kube.Meta{Name: "off"}, Node: "ncn-w002"})
		setPower(t, cluster, "ncn-w002", power.ActionOff)
		time.Sleep(4 * time.Second)
		require.NoError(t, api.Evict(ctx, off.Ref(), nil))
		time.Sleep(time.Hour) // far beyond the grace period
		require.Equal(t, []string{"ncn-w002 ending"}, podPlacements(cluster, "off"), "no kubelet ends it")
		require.NoError(t, api.DeletePod(ctx, off.Ref(), &zero))
		require.Empty(t, podPlacements(cluster, "off"))
	})
}

func TestKubeScheduling(t *testing.T) {
	runInBubble(t, fakes.Layout{Masters: 1, Workers: 1}, func(t *testing.T, cluster *fakes.Cluster) {
		admin := cluster.Kubernetes()
		require.NoError(t, cluster.Kube().Evict(t.Context(), podRef("services", "cray-bos-etcd-0"), nil))
		admin.Cordon("ncn-w001", "ops")
		n := getNode(t, cluster, "ncn-w001")
		require.Contains(t, taintsOf(n), "node.kubernetes.io/unschedulable:NoSchedule")

		time.Sleep(time.Minute) // until the evicted pod is replaced
		require.Equal(t, []string{"Pending"}, podPlacements(cluster, "cray-bos-etcd"), "masters take no such pods")

		admin.Uncordon("ncn-w001")
		require.Equal(t, []string{"ncn-w001 Pending"}, podPlacements(cluster, "cray-bos-etcd"))
		time.Sleep(10 * time.Second)
		require.Equal(t, []string{"ncn-w001 ready"}, podPlacements(cluster, "cray-bos-etcd"))
	})
}

func TestKubePostgres(t *testing.T) {
	runInBubble(t, fakes.Layout{Workers: 3}, func(t *testing.T, cluster *fakes.Cluster) {
		admin := cluster.Kubernetes()
		record := func() map[string]string {
			o, err := cluster.Kube().Objects(t.Context(), kube.ObjectQuery{
				Version: "v1", Resource: "endpoints", Namespace: "services", Name: "cray-smd-postgres",
			})
			require.NoError(t, err)
			var doc struct {
				Metadata struct{ Annotations map[string]string }
			}
			require.NoError(t, json.Unmarshal(o[0].JSON, &doc))
			require.Equal(t, o[0].Annotations, doc.Metadata.Annotations)
			return o[0].Annotations
		}
		roles := func() []string {
			var all []string
			for _, p := range admin.Pods() {
				if p.Labels["cluster-name"] == "cray-smd-postgres" {
					var s struct{ State, Role string }
					if text := p.Annotations["status"]; text != "" {
						require.NoError(t, json.Unmarshal([]byte(text), &s))
					}
					require.Equal(t, s.Role, p.Labels["spilo-role"])
					all = append(all, strings.TrimSpace(p.Name[len("cray-smd-postgres-"):]+" "+s.State+" "+s.Role))
				}
			}
			return all
		}

		time.Sleep(time.Hour) // far beyond the lifetime of a leader's record
		require.Equal(t, "cray-smd-postgres-0", record()["leader"])
		renewed, err := time.Parse(time.RFC3339, record()["renewTime"])
		require.NoError(t, err)
		require.Less(t, time.Since(renewed), 10*time.Second, "a leader renews its record")
		require.Equal(t, []string{"0 running master", "1 running replica", "2 running replica"}, roles())

		require.NoError(t, cluster.Kube().Evict(t.Context(), podRef("services", "cray-smd-postgres-0"), nil))
		time.Sleep(3 * time.Second)
		require.Equal(t, "cray-smd-postgres-0", record()["leader"], "no replica has taken over yet")
		require.Equal(t, []string{"0", "1 running replica", "2 running replica"}, roles())

		time.Sleep(10 * time.Second)
		require.Equal(t, "cray-smd-postgres-1", record()["leader"])
		require.Equal(t, []string{"0", "1 running master", "2 running replica"}, roles())

		time.Sleep(10 * time.Second)
		require.Equal(t, []string{"0 running replica", "1 running master", "2 running replica"}, roles())
	})
}

// The API server of Kubernetes 1.36 sets the condition DisruptionTarget before it deletes the pod.
func TestKubeEvictionIsNoted(t *testing.T) {
	runInBubble(t, fakes.Layout{Workers: 2}, func(t *testing.T, cluster *fakes.Cluster) {
		list, err := cluster.Kube().Pods(t.Context(), kube.PodQuery{Namespace: "services"})
		require.NoError(t, err)
		p := list.Pods[0]

		require.NoError(t, cluster.Kube().Evict(t.Context(), p.Ref(), nil))

		done := errors.New("done")
		var first kube.Pod
		err = cluster.Kube().WatchPods(t.Context(), kube.PodQuery{Namespace: "services"}, list.Version,
			func(c kube.PodChange) error {
				first = c.Pod
				return done
			})

		require.ErrorIs(t, err, done)
		require.Equal(t, p.UID, first.UID)
		require.True(t, first.Deleting.IsZero())
		require.True(t, slices.ContainsFunc(first.Conditions, func(c kube.Condition) bool {
			return c.Type == "DisruptionTarget" && c.Reason == "EvictionByEvictionAPI"
		}), "%+v", first.Conditions)
	})
}

// The cluster's timers fire on time even if a watch is its only client.
func TestKubeWatchReportsSimulatedChanges(t *testing.T) {
	runInBubble(t, fakes.Layout{Workers: 2}, func(t *testing.T, cluster *fakes.Cluster) {
		list, err := cluster.Kube().Pods(t.Context(), kube.PodQuery{})
		require.NoError(t, err)

		began := time.Now()
		setPower(t, cluster, "ncn-w001", power.ActionOff)
		done := errors.New("done")
		err = cluster.Kube().WatchPods(t.Context(), kube.PodQuery{Node: "ncn-w001"}, list.Version,
			func(c kube.PodChange) error {
				if !c.Pod.Deleting.IsZero() {
					return done
				}
				return nil
			})

		require.ErrorIs(t, err, done)
		const untilNotReady, toleration = 40 * time.Second, 5 * time.Minute
		require.Equal(t, powerDelay+untilNotReady+toleration, time.Since(began))
	})
}

// Watches end and requests fail while the API server is down.
func TestKubeAPIServerOutage(t *testing.T) {
	runInBubble(t, fakes.Layout{Masters: 1, Workers: 2}, func(t *testing.T, cluster *fakes.Cluster) {
		admin := cluster.Kubernetes()
		watch := func() chan error {
			list, err := cluster.Kube().Pods(t.Context(), kube.PodQuery{})
			require.NoError(t, err)
			ended := make(chan error, 1)
			go func() {
				ended <- cluster.Kube().WatchPods(t.Context(), kube.PodQuery{}, list.Version,
					func(kube.PodChange) error { return nil })
			}()
			synctest.Wait()
			return ended
		}

		ended := watch()
		admin.StopAPIServer(time.Minute)
		require.ErrorIs(t, <-ended, lifecycle.Unavailable)
		_, err := cluster.Kube().Nodes(t.Context())
		require.ErrorIs(t, err, lifecycle.Unavailable)
		require.ErrorIs(t, cluster.Kube().Evict(t.Context(), podRef("services", "cray-bos-etcd-0"), nil),
			lifecycle.Unavailable)

		time.Sleep(time.Minute) // the API server is back
		ended = watch()
		fakeaccess.ClusterOf(cluster).KubeAdmin().EndWatches()
		require.NoError(t, <-ended)

		ended = watch()
		setPower(t, cluster, "ncn-m001", power.ActionOff)
		require.ErrorIs(t, <-ended, lifecycle.Unavailable, "the API server runs on the masters")
		_, err = cluster.Kube().Nodes(t.Context())
		require.ErrorIs(t, err, lifecycle.Unavailable)
	})
}

func TestKubeStaleReads(t *testing.T) {
	runInBubble(t, fakes.Layout{Workers: 2}, func(t *testing.T, cluster *fakes.Cluster) {
		admin := cluster.Kubernetes()
		admin.AddPod(kube.Pod{Meta: kube.Meta{Name: "a"}, Node: "ncn-w001"})
		admin.RemovePod(podRef("default", "a"))

		cluster.ServeStale(fakes.KubeRead.Command("pods"))
		list, err := cluster.Kube().Pods(t.Context(), kube.PodQuery{Namespace: "default"})
		require.NoError(t, err)
		require.Len(t, list.Pods, 1, "the response is from before the removal")

		list, err = cluster.Kube().Pods(t.Context(), kube.PodQuery{Namespace: "default"})
		require.NoError(t, err)
		require.Empty(t, list.Pods)

		admin.Cordon("ncn-w002", "ops")
		admin.Uncordon("ncn-w002")
		cluster.ServeStale(fakes.KubeRead.On("ncn-w002"))
		require.NotEmpty(t, getNode(t, cluster, "ncn-w002").Taints, "the last write removed the taint")
	})
}

func TestKubeFaults(t *testing.T) {
	runInBubble(t, fakes.Layout{Workers: 2}, func(t *testing.T, cluster *fakes.Cluster) {
		admin := cluster.Kubernetes()
		p := admin.AddPod(kube.Pod{Meta: kube.Meta{Name: "a"}, Node: "ncn-w001"})

		cluster.LoseReply(fakes.KubeEvict.On("ncn-w001"))
		require.ErrorIs(t, cluster.Kube().Evict(t.Context(), p.Ref(), nil), lifecycle.Unknown)
		require.Equal(t, []string{"ncn-w001 ending"}, podPlacements(cluster, "a"))

		cluster.Fail(fakes.KubePatchNode.On("ncn-w001"), lifecycle.Unavailable)
		_, err := cluster.Kube().PatchNode(t.Context(), "ncn-w001", kube.NodePatch{Unschedulable: new(true)})
		require.ErrorIs(t, err, lifecycle.Unavailable)
		require.False(t, getNode(t, cluster, "ncn-w001").Unschedulable)

		cluster.Fail(fakes.KubeWatch.On(""), lifecycle.Unavailable)
		require.ErrorIs(t, cluster.Kube().WatchPods(t.Context(), kube.PodQuery{}, "1", nil), lifecycle.Unavailable)
	})
}

// The checks report the Kubernetes calls with which a run for ncn-w001 violates an invariant.
func TestKubeInvariants(t *testing.T) {
	uncordon := func(ctx context.Context, t *testing.T, cluster *fakes.Cluster, node string) {
		_, err := cluster.Kube().PatchNode(ctx, node, kube.NodePatch{Unschedulable: new(false)})
		require.NoError(t, err)
	}
	addProtectedPod := func(admin memkube.Admin) kube.PodRef {
		p := admin.AddPod(kube.Pod{Meta: kube.Meta{Name: "a", Labels: map[string]string{"app": "a"}}, Node: "ncn-w001"})
		admin.AddBudget(kube.PodDisruptionBudget{
			Meta: kube.Meta{Name: "a"}, Selector: &kube.Selector{}, MinAvailable: "1",
		})
		return p.Ref()
	}
	db := memkube.Workload{Kind: "StatefulSet", Namespace: "default", Name: "db", Replicas: 1, On: []string{"ncn-w001"}}
	noGrace := new(time.Duration(0))

	tests := map[string]struct {
		do   func(context.Context, *testing.T, *fakes.Cluster)
		want string // the violated invariant, if any
	}{
		"an administrator's cordon undone": {
			do: func(ctx context.Context, t *testing.T, cluster *fakes.Cluster) {
				cluster.Kubernetes().Cordon("ncn-w001", "ops")
				uncordon(ctx, t, cluster, "ncn-w001")
			},
			want: "I8",
		},
		"another run's cordon undone": {
			do: func(ctx context.Context, t *testing.T, cluster *fakes.Cluster) {
				cordonAsRun(cluster, "ncn-w001", "another")
				uncordon(ctx, t, cluster, "ncn-w001")
			},
			want: "I8",
		},
		"its own cordon undone": {
			do: func(ctx context.Context, t *testing.T, cluster *fakes.Cluster) {
				execution, _ := lifecycle.ExecutionFrom(ctx)
				cordonAsRun(cluster, "ncn-w001", execution.Run)
				uncordon(ctx, t, cluster, "ncn-w001")
			},
		},
		"a cordon lost with the Node": {
			do: func(ctx context.Context, t *testing.T, cluster *fakes.Cluster) {
				cluster.Kubernetes().Cordon("ncn-w001", "ops")
				drainNode(t, cluster, "ncn-w001")
				setPower(t, cluster, "ncn-w001", power.ActionCycle)
				require.NoError(t, cluster.Kube().DeleteNode(ctx, "ncn-w001", ""))
				time.Sleep(10 * time.Minute) // until the kubelet has registered again
				getNode(t, cluster, "ncn-w001")
			},
			want: "I8",
		},
		"a pod deleted despite its budget": {
			do: func(ctx context.Context, t *testing.T, cluster *fakes.Cluster) {
				pod := addProtectedPod(cluster.Kubernetes())
				require.NoError(t, cluster.Kube().DeletePod(ctx, pod, nil))
			},
			want: "I8",
		},
		"a pod deleted despite its budget, with permission": {
			do: func(ctx context.Context, t *testing.T, cluster *fakes.Cluster) {
				pod := addProtectedPod(cluster.Kubernetes())
				cluster.Kubernetes().AllowBudgetOverride("default")
				require.NoError(t, cluster.Kube().DeletePod(ctx, pod, nil))
			},
		},
		"a running StatefulSet pod force-deleted": {
			do: func(ctx context.Context, t *testing.T, cluster *fakes.Cluster) {
				cluster.Kubernetes().AddWorkload(db)
				require.NoError(t, cluster.Kube().DeletePod(ctx, podRef("default", "db-0"), noGrace))
			},
			want: "I9",
		},
		"a StatefulSet pod force-deleted while its machine is off": {
			do: func(ctx context.Context, t *testing.T, cluster *fakes.Cluster) {
				cluster.Kubernetes().AddWorkload(db)
				setPower(t, cluster, "ncn-w001", power.ActionOff)
				time.Sleep(time.Minute) // until the machine is off
				require.NoError(t, cluster.Kube().DeletePod(ctx, podRef("default", "db-0"), noGrace))
			},
		},
		"a Node deleted while it runs a StatefulSet pod": {
			do: func(ctx context.Context, t *testing.T, cluster *fakes.Cluster) {
				require.NoError(t, cluster.Kube().DeleteNode(ctx, "ncn-w001", ""))
				time.Sleep(time.Minute) // until the Node's pods are garbage-collected
			},
			want: "I9",
		},
		"a pod of another node evicted": {
			do: func(ctx context.Context, t *testing.T, cluster *fakes.Cluster) {
				pod := cluster.Kubernetes().AddPod(kube.Pod{Meta: kube.Meta{Name: "a"}, Node: "ncn-w002"})
				require.NoError(t, cluster.Kube().Evict(ctx, pod.Ref(), nil))
			},
			want: "I2",
		},
		"another node patched": {
			do: func(ctx context.Context, t *testing.T, cluster *fakes.Cluster) {
				uncordon(ctx, t, cluster, "ncn-w002")
			},
			want: "I2",
		},
		"an unselected node patched": {
			do: func(ctx context.Context, t *testing.T, cluster *fakes.Cluster) {
				cluster.RestrictWritesTo("ncn-w002")
				uncordon(ctx, t, cluster, "ncn-w001")
			},
			want: "I10",
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.New(fakes.Layout{Workers: 2})
				plan := &lifecycle.Plan{ID: "r1", Kind: "test", Target: "ncn-w001", Steps: []lifecycle.Step{{
					ID: "do", Effect: lifecycle.Idempotent, Timeout: time.Hour,
					Done: func(context.Context) (bool, error) { return false, nil },
					Do:   func(ctx context.Context) error { tt.do(ctx, t, cluster); return nil },
				}}}

				require.NoError(t, engine.Run(t.Context(), plan, engine.WithJournal(cluster.Journal())))

				got := strings.Join(slices.Compact(violatedInvariants(cluster)), " ")
				require.Equal(t, tt.want, got, "%v", cluster.Check())
			})
		})
	}
}

// cordonAsRun cordons a node in the name of a run's first owner.
func cordonAsRun(cluster *fakes.Cluster, node, run string) {
	cluster.Kubernetes().ChangeNode(node, func(n *kube.Node) {
		n.Unschedulable = true
		n.Annotations[cordonedByKey] = run + " 1"
	})
}

// UnavailableNodes lists the nodes that are out of service, except those that a run has cordoned.
func TestKubeUnavailableNodes(t *testing.T) {
	runInBubble(t, fakes.Layout{Workers: 5}, func(t *testing.T, cluster *fakes.Cluster) {
		admin := cluster.Kubernetes()
		cluster.TakeOutOfService("ops", "a broken switch", "ncn-w001")
		admin.Cordon("ncn-w002", "noc")
		cordonAsRun(cluster, "ncn-w003", "run")
		admin.ChangeNode("ncn-w004", func(n *kube.Node) { n.Conditions[0].Status = "False" })
		setPower(t, cluster, "ncn-w005", power.ActionOff)
		time.Sleep(5 * time.Second)

		out, err := fakeaccess.ClusterOf(cluster).UnavailableNodes(t.Context())

		require.NoError(t, err)
		require.Empty(t, cmp.Diff([]lifecycle.Disruption{
			{Host: "ncn-w001", By: "ops", Reason: "a broken switch"},
			{Host: "ncn-w002", By: "noc", Reason: "cordoned"},
			{Host: "ncn-w004", Reason: "NotReady"},
			{Host: "ncn-w005", Reason: "it is unreachable"},
		}, out))
		require.True(t, getNode(t, cluster, "ncn-w001").Unschedulable)

		cluster.ReturnToService("ncn-w001")
		require.False(t, getNode(t, cluster, "ncn-w001").Unschedulable)
	})
}

func TestKubeSetObject(t *testing.T) {
	runInBubble(t, fakes.Layout{Workers: 1}, func(t *testing.T, cluster *fakes.Cluster) {
		admin := cluster.Kubernetes()
		const manifest = `{"apiVersion":"acid.zalan.do/v1","kind":"postgresql",` +
			`"metadata":{"name":"x","namespace":"y","labels":{"a":"b"}},"status":{"PostgresClusterStatus":"Running"}}`
		require.NoError(t, admin.SetObject(kube.Object{JSON: []byte(manifest)}))

		got, err := cluster.Kube().Objects(t.Context(), kube.ObjectQuery{
			Group: "acid.zalan.do", Version: "v1", Resource: "postgresqls", Labels: "a=b",
		})
		require.NoError(t, err)
		require.Len(t, got, 1)
		require.Contains(t, string(got[0].JSON), `"PostgresClusterStatus":"Running"`)

		admin.RemoveObjects(kube.ObjectQuery{Group: "acid.zalan.do", Resource: "postgresqls", Namespace: "y"})
		_, err = cluster.Kube().Objects(t.Context(), kube.ObjectQuery{
			Group: "acid.zalan.do", Version: "v1", Resource: "postgresqls", Namespace: "y", Name: "x",
		})
		require.ErrorIs(t, err, lifecycle.NotFound)

		require.ErrorIs(t, admin.SetObject(kube.Object{JSON: []byte(`{}`)}), lifecycle.Invalid)
	})
}

// The same calls give equal clusters, including UIDs and versions, even with concurrent evictions.
func TestKubeIsDeterministic(t *testing.T) {
	run := func() (text string) {
		synctest.Test(t, func(t *testing.T) {
			cluster := fakes.New(fakes.Layout{Masters: 3, Workers: 5})
			for i := range 5 {
				admin := cluster.Kubernetes()
				var wg sync.WaitGroup
				for _, p := range admin.Pods() {
					if p.Node == fmt.Sprintf("ncn-w%03d", i+1) {
						wg.Go(func() { _ = cluster.Kube().Evict(t.Context(), p.Ref(), nil) })
						synctest.Wait() // as the simulator does: one after the other
					}
				}
				wg.Wait()
				time.Sleep(time.Minute) // let the evicted pods start again
			}
			text = fmt.Sprint(cluster.Kubernetes().Pods())
		})
		return text
	}

	first := run()
	require.Equal(t, first, run())
}

func FuzzKubeSelector(f *testing.F) {
	seeds := []string{"", "a=b", "a==b,c!=d", "a in (b,c),d notin (e)", "a,!b", "a in (", ",", "=", "a b", "()"}
	for _, s := range seeds {
		f.Add(s)
	}

	cluster := fakes.New(fakes.Layout{Workers: 1})
	f.Fuzz(func(t *testing.T, s string) {
		list, err := cluster.Kube().Pods(t.Context(), kube.PodQuery{Labels: s})
		if err != nil {
			require.ErrorIs(t, err, lifecycle.Invalid)
			require.Empty(t, list.Pods)
		}
	})
}

// Every change of an object, also the renewal of a Postgres leader, has its own version and a watch
// event.
func TestKubeVersionsMoveWithTheContent(t *testing.T) {
	runInBubble(t, fakes.Layout{Workers: 3}, func(t *testing.T, cluster *fakes.Cluster) {
		query := kubemodel.Query{Resource: "endpoints", Namespace: "services", Name: "cray-smd-postgres"}
		seen := map[string]string{} // by version
		var first int64

		for range 20 {
			list, version, err := fakeaccess.ClusterOf(cluster).KubeStore().List(t.Context(), query, "")
			require.NoError(t, err)
			require.Len(t, list, 1)
			o := list[0].Object
			if before, ok := seen[o.Version]; ok {
				require.Equal(t, before, string(o.JSON), "version %s has two contents", o.Version)
			}
			seen[o.Version] = string(o.JSON)
			if first == 0 {
				first = version
			}
			time.Sleep(5 * time.Second)
		}
		require.GreaterOrEqual(t, len(seen), 10, "a leader renews its record every 10 s")

		events := 0
		sawAll := errors.New("saw all changes")
		store := fakeaccess.ClusterOf(cluster).KubeStore()
		err := store.Watch(t.Context(), query, first, "", func(kubemodel.Change) error {
			events++
			if events == len(seen)-1 {
				return sawAll
			}
			return nil
		})
		require.ErrorIs(t, err, sawAll)
	})
}

func TestLostReplySkipsADryRun(t *testing.T) {
	cluster := fakes.New(fakes.Layout{Masters: 1, Workers: 1})
	node, _ := cluster.Kubernetes().Node("ncn-w001")
	cluster.LoseReply(fakes.KubeDeleteNode.On(node.Name))

	require.NoError(t, cluster.Kube().DryRun().DeleteNode(t.Context(), node.Name, node.UID))
	require.ErrorIs(t, cluster.Kube().DeleteNode(t.Context(), node.Name, node.UID), lifecycle.Unknown)
}
