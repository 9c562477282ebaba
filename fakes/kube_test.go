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

func TestKubeConforms(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.New(fakes.Layout{Masters: 1, Workers: 2, EvictTime: 100 * time.Millisecond})
		d := w.Kubernetes()
		kubetest.Run(t, kubetest.Harness{
			API:       w.Kube(),
			Node:      "ncn-w001",
			AddPod:    func(_ context.Context, p kube.Pod) error { d.AddPod(p); return nil },
			AddBudget: func(_ context.Context, b kube.PodDisruptionBudget) error { d.AddBudget(b); return nil },
			Object: kube.ObjectQuery{
				Version: "v1", Resource: "configmaps", Namespace: "nexus", Name: "cray-precache-images",
			},
			Compact: d.CompactWatchHistory,
		})
		require.Empty(t, w.Check())
	})
}

// runInBubble runs a test in a bubble, with a cluster that is checked at its end.
func runInBubble(t *testing.T, layout fakes.Layout, test func(t *testing.T, w *fakes.Cluster, d memkube.Admin)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := fakes.NewCluster(t, layout)
		test(t, w, w.Kubernetes())
	})
}

func findPod(w *fakes.Cluster, namespace, name string) (kube.Pod, bool) {
	for _, p := range w.Kubernetes().Pods() {
		if p.Namespace == namespace && p.Name == name {
			return p, true
		}
	}
	return kube.Pod{}, false
}

// podPlacements tells on which nodes a workload's pods are, by the beginning of their names, and
// whether they are ready.
func podPlacements(w *fakes.Cluster, prefix string) []string {
	var all []string
	for _, p := range w.Kubernetes().Pods() {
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

func setPower(t *testing.T, w *fakes.Cluster, node string, a power.Action) {
	t.Helper()
	require.NoError(t, w.Power().Do(fakes.AllowUnsafe(t.Context()), power.BMC{Host: w.Machine(node).BMC()}, a))
}

func getNode(t *testing.T, w *fakes.Cluster, name string) kube.Node {
	t.Helper()
	n, err := w.Kube().Node(t.Context(), name)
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
	runInBubble(t, fakes.Layout{Masters: 1, Workers: 2, Storage: 1},
		func(t *testing.T, w *fakes.Cluster, _ memkube.Admin) {
			nodes, err := w.Kube().Nodes(t.Context())
			require.NoError(t, err)
			got := map[string][]string{}
			for _, n := range nodes {
				ok, _ := n.Ready()
				require.True(t, ok, n.Name)
				require.Equal(t, w.Machine(n.Name).BootID(), n.BootID)
				got[n.Name] = taintsOf(n)
			}
			require.Empty(t, cmp.Diff(map[string][]string{
				"ncn-m001": {"node-role.kubernetes.io/control-plane:NoSchedule"},
				"ncn-w001": {"cps-pm-node:PreferNoSchedule"}, "ncn-w002": nil,
			}, got), "storage nodes are not in Kubernetes")
			require.Contains(t, nodes[0].Labels, "node-role.kubernetes.io/control-plane")
			require.Equal(t, "True", nodes[1].Labels["cps-pm-node"])
			p, ok := findPod(w, "kube-system", "kube-apiserver-ncn-m001")
			require.True(t, ok)
			require.True(t, p.IsMirror())
		})
}

func TestKubeNodeWhoseMachineEnds(t *testing.T) {
	runInBubble(t, fakes.Layout{Workers: 2}, func(t *testing.T, w *fakes.Cluster, _ memkube.Admin) {
		before := getNode(t, w, "ncn-w001")
		setPower(t, w, "ncn-w001", power.ActionOff)
		time.Sleep(3*time.Second + 39*time.Second)
		ok, _ := getNode(t, w, "ncn-w001").Ready()
		require.True(t, ok, "nobody has missed it yet")
		time.Sleep(2 * time.Second)
		n := getNode(t, w, "ncn-w001")
		_, why := n.Ready()
		require.Contains(t, why, "Unknown: NodeStatusUnknown Kubelet stopped posting node status.")
		require.Contains(t, taintsOf(n), "node.kubernetes.io/unreachable:NoExecute")
		require.Equal(t, before.BootID, n.BootID, "the Node keeps the kubelet's last report")
		lostAt := n.Conditions[0].Since
		require.WithinDuration(t, time.Now(), lostAt, 2*time.Second)
		p, _ := findPod(w, "services", "cray-bos-etcd-0")
		ok, _ = p.Ready()
		require.False(t, ok, "the pods of a node that is lost are not ready")
		require.True(t, p.Deleting.IsZero())

		time.Sleep(5*time.Minute + 10*time.Second)
		p, _ = findPod(w, "services", "cray-bos-etcd-0")
		require.False(t, p.Deleting.IsZero(), "they are deleted when nobody tolerates that any more")
		require.Equal(t, []string{"ncn-w001 ending", "ncn-w002 ready", "ncn-w002 ready"},
			sortedCopy(podPlacements(w, "cray-bss")), "a ReplicaSet replaces at once")
		require.Equal(t, []string{"ncn-w001 ending", "ncn-w002 ready"}, podPlacements(w, "cray-bos-etcd"),
			"a StatefulSet does not, while the object is there")
		require.Equal(t, lostAt, getNode(t, w, "ncn-w001").Conditions[0].Since)

		setPower(t, w, "ncn-w001", power.ActionOn)
		time.Sleep(3*time.Second + 90*time.Second + 4*time.Minute + 11*time.Second)
		n = getNode(t, w, "ncn-w001")
		ok, _ = n.Ready()
		require.True(t, ok)
		require.Equal(t, before.UID, n.UID, "the Node was there: it is the same")
		require.NotEqual(t, before.BootID, n.BootID)
		require.WithinRange(t, n.Conditions[0].Since, lostAt.Add(5*time.Minute), time.Now())
		require.Equal(t, before.Labels, n.Labels)
		require.Equal(t, taintsOf(before), taintsOf(n))
		time.Sleep(15 * time.Second)
		require.Equal(t, []string{"ready", "ready"}, podStates(podPlacements(w, "cray-bos-etcd")),
			"the kubelet has ended the old one, and its successor runs")
		require.Equal(t, []string{"ncn-w001 ready", "ncn-w002 ready"}, sortedCopy(podPlacements(w, "weave-net")))
	})
}

func sortedCopy(s []string) []string {
	out := append([]string(nil), s...)
	for i := range out {
		for j := i + 1; j < len(out); j++ {
			if out[j] < out[i] {
				out[i], out[j] = out[j], out[i]
			}
		}
	}
	return out
}

func podStates(s []string) []string {
	var all []string
	for _, at := range s {
		all = append(all, at[strings.LastIndexByte(at, ' ')+1:])
	}
	return all
}

func TestKubeRebootRestartsPods(t *testing.T) {
	runInBubble(t, fakes.Layout{Workers: 2, POST: 5 * time.Second, Boot: 10 * time.Second, Pace: 1},
		func(t *testing.T, w *fakes.Cluster, d memkube.Admin) {
			d.AddPod(kube.Pod{Meta: kube.Meta{Name: "bare"}, Node: "ncn-w001"})
			setPower(t, w, "ncn-w001", power.ActionCycle)
			time.Sleep(3*time.Second + 3*time.Second + 5*time.Second + 11*time.Second)
			require.Equal(t, []string{"ncn-w001 Running"}, podPlacements(w, "bare"), "the kubelet is up, and starts it")
			time.Sleep(10 * time.Second)
			require.Equal(t, []string{"ncn-w001 ready"}, podPlacements(w, "bare"))
		})
}

func TestKubeNodeThatJoinsAgain(t *testing.T) {
	runInBubble(t, fakes.Layout{Masters: 1, Workers: 2}, func(t *testing.T, w *fakes.Cluster, d memkube.Admin) {
		before := getNode(t, w, "ncn-w001")
		setPower(t, w, "ncn-w001", power.ActionOff)
		time.Sleep(time.Minute)
		require.NoError(t, w.Kube().DeleteNode(t.Context(), "ncn-w001", before.UID))
		_, err := w.Kube().Node(t.Context(), "ncn-w001")
		require.ErrorIs(t, err, lifecycle.NotFound)
		require.Equal(t, []string{"ncn-w001 Running", "ncn-w002 ready"}, podPlacements(w, "cray-bos-etcd"))
		time.Sleep(21 * time.Second)
		require.Equal(t, []string{"ncn-w002 Pending", "ncn-w002 ready"}, podPlacements(w, "cray-bos-etcd"),
			"now its successor comes to life")

		setPower(t, w, "ncn-w001", power.ActionOn)
		booted := 3*time.Second + 90*time.Second // from its disk
		time.Sleep(booted + 6*time.Second)
		n := getNode(t, w, "ncn-w001")
		ok, why := n.Ready()
		require.False(t, ok, "it is registered before it is ready")
		require.Contains(t, why, "KubeletNotReady")
		time.Sleep(5 * time.Second)
		n = getNode(t, w, "ncn-w001")
		ok, _ = n.Ready()
		require.True(t, ok)
		require.NotEqual(t, before.UID, n.UID)
		require.NotContains(t, n.Labels, "cps-pm-node", "the kubelet does not know what an administrator has set")
		require.NotContains(t, n.Labels, "topology.kubernetes.io/zone")
		require.Empty(t, n.Taints)
		time.Sleep(10 * time.Second)
		require.Equal(t, []string{"ncn-m001 ready", "ncn-w001 ready", "ncn-w002 ready"},
			sortedCopy(podPlacements(w, "weave-net")))
		_ = d
	})
}

// With any number of workers, each can be drained in turn, and all pods are ready again afterwards.
func TestKubeContentCanBeDrained(t *testing.T) {
	for _, workers := range []int{1, 2, 3, 20} {
		t.Run(fmt.Sprint(workers), func(t *testing.T) {
			runInBubble(t, fakes.Layout{Workers: workers}, func(t *testing.T, w *fakes.Cluster, d memkube.Admin) {
				for i := range min(workers, 4) {
					name := fmt.Sprintf("ncn-w%03d", i+1)
					d.Cordon(name, "ops")
					drainNode(t, w, name)
					d.Uncordon(name)
					time.Sleep(time.Minute)
					for _, p := range d.Pods() {
						ok, why := p.Ready()
						require.True(t, ok, "%s: %s", p.Ref(), why)
					}
				}
			})
		})
	}
}

// drainNode evicts what can be evicted until only the pods of DaemonSets are left.
func drainNode(t *testing.T, w *fakes.Cluster, name string) {
	t.Helper()
	for range 60 {
		left := 0
		list, err := w.Kube().Pods(t.Context(), kube.PodQuery{Node: name})
		require.NoError(t, err)
		for _, p := range list.Pods {
			if p.ControlledBy().Kind == "DaemonSet" {
				continue
			}
			left++
			var blocked *kube.BlockedError
			if err := w.Kube().Evict(t.Context(), p.Ref(), nil); err != nil && !errors.As(err, &blocked) {
				require.ErrorIs(t, err, lifecycle.NotFound)
			}
		}
		if left == 0 {
			return
		}
		time.Sleep(5 * time.Second)
	}
	t.Fatalf("%s cannot be drained: %v", name, w.Kubernetes().Pods())
}

func TestKubeEviction(t *testing.T) {
	const many, budget = "This pod has more than one PodDisruptionBudget, which the eviction subresource does " +
		"not support.",
		"Cannot evict pod as it would violate the pod's disruption budget. The disruption budget p needs 8 healthy " +
			"pods and has 8 currently"
	app := &kube.Selector{MatchLabels: map[string]string{"app": "web"}}
	b := func(change func(*kube.PodDisruptionBudget)) kube.PodDisruptionBudget {
		b := kube.PodDisruptionBudget{Meta: kube.Meta{Name: "p"}, Selector: app}
		change(&b)
		return b
	}
	notReady := []kube.Condition{{Type: "Ready", Status: "False"}}
	for name, tt := range map[string]struct {
		budgets []kube.PodDisruptionBudget
		change  func(*kube.Pod) // of the pod that is evicted
		blocked string
	}{
		"no budget": {},
		"allowed":   {budgets: []kube.PodDisruptionBudget{b(func(b *kube.PodDisruptionBudget) { b.MinAvailable = "7" })}},
		"not allowed": {
			budgets: []kube.PodDisruptionBudget{b(func(b *kube.PodDisruptionBudget) { b.MinAvailable = "8" })}, blocked: budget,
		},
		"at most none away": {
			budgets: []kube.PodDisruptionBudget{b(func(b *kube.PodDisruptionBudget) { b.MaxUnavailable = "0" })}, blocked: budget,
		},
		"at most 10%, rounded up":  {budgets: []kube.PodDisruptionBudget{b(func(b *kube.PodDisruptionBudget) { b.MaxUnavailable = "10%" })}},
		"at least 87%, which is 7": {budgets: []kube.PodDisruptionBudget{b(func(b *kube.PodDisruptionBudget) { b.MinAvailable = "87%" })}},
		"at least 88%, which is 8": {
			budgets: []kube.PodDisruptionBudget{b(func(b *kube.PodDisruptionBudget) { b.MinAvailable = "88%" })}, blocked: budget,
		},
		"of other pods": {budgets: []kube.PodDisruptionBudget{b(func(b *kube.PodDisruptionBudget) {
			b.MinAvailable, b.Selector = "8", &kube.Selector{MatchLabels: map[string]string{"app": "db"}}
		})}},
		"without selector": {budgets: []kube.PodDisruptionBudget{b(func(b *kube.PodDisruptionBudget) { b.MinAvailable, b.Selector = "8", nil })}},
		"of all pods": {
			budgets: []kube.PodDisruptionBudget{b(func(b *kube.PodDisruptionBudget) { b.MinAvailable, b.Selector = "8", &kube.Selector{} })},
			blocked: budget,
		},
		"by expression": {budgets: []kube.PodDisruptionBudget{b(func(b *kube.PodDisruptionBudget) {
			b.MinAvailable, b.Selector = "8", &kube.Selector{
				MatchExpressions: []kube.Requirement{{Key: "app", Operator: "In", Values: []string{"web"}}},
			}
		})}, blocked: budget},
		"two": {
			budgets: []kube.PodDisruptionBudget{
				b(func(b *kube.PodDisruptionBudget) { b.MinAvailable = "0" }),
				b(func(b *kube.PodDisruptionBudget) { b.MinAvailable, b.Name = "0", "q" }),
			}, blocked: many,
		},
		"finished": {
			budgets: []kube.PodDisruptionBudget{b(func(b *kube.PodDisruptionBudget) { b.MinAvailable = "8" })}, change: func(p *kube.Pod) {
				p.Phase, p.Conditions = kube.Succeeded, notReady
			},
		},
		"pending": {
			budgets: []kube.PodDisruptionBudget{b(func(b *kube.PodDisruptionBudget) { b.MinAvailable = "8" })}, change: func(p *kube.Pod) {
				p.Phase, p.Conditions = kube.Pending, notReady
			},
		},
		"not ready, and the budget is met": {
			budgets: []kube.PodDisruptionBudget{b(func(b *kube.PodDisruptionBudget) { b.MinAvailable = "7" })},
			change:  func(p *kube.Pod) { p.Conditions = notReady },
		},
		"not ready, the budget is not met": {
			budgets: []kube.PodDisruptionBudget{b(func(b *kube.PodDisruptionBudget) { b.MinAvailable = "8" })},
			change:  func(p *kube.Pod) { p.Conditions = notReady },
			blocked: strings.Replace(budget, "has 8", "has 7", 1),
		},
		"not ready, and always let go then": {
			budgets: []kube.PodDisruptionBudget{b(func(b *kube.PodDisruptionBudget) { b.MinAvailable, b.AlwaysEvictUnhealthy = "8", true })},
			change:  func(p *kube.Pod) { p.Conditions = notReady },
		},
	} {
		t.Run(name, func(t *testing.T) {
			runInBubble(t, fakes.Layout{Workers: 2}, func(t *testing.T, w *fakes.Cluster, d memkube.Admin) {
				d.AddWorkload(memkube.Workload{Kind: "StatefulSet", Namespace: "default", Name: "web", Replicas: 8})
				for _, b := range tt.budgets {
					d.AddBudget(b)
				}
				if tt.change != nil {
					d.ChangePod(podRef("default", "web-3"), tt.change)
				}
				p, _ := findPod(w, "default", "web-3")
				err := w.Kube().Evict(t.Context(), p.Ref(), nil)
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
	runInBubble(t, fakes.Layout{Workers: 2}, func(t *testing.T, w *fakes.Cluster, d memkube.Admin) {
		ctx, api := t.Context(), w.Kube()
		long := d.AddPod(kube.Pod{Meta: kube.Meta{Name: "long"}, Node: "ncn-w001", GracePeriod: 20 * time.Second})
		d.SetPodStopTime(long.Ref(), time.Hour)
		stuck := d.AddPod(kube.Pod{Meta: kube.Meta{Name: "stuck"}, Node: "ncn-w001"})
		d.SetFinalizers(stuck.Ref(), "example.com/hold")
		require.NoError(t, api.Evict(ctx, long.Ref(), nil))
		require.NoError(t, api.Evict(ctx, stuck.Ref(), nil))
		require.NoError(t, api.Evict(ctx, stuck.Ref(), nil), "it is being deleted already")
		time.Sleep(19 * time.Second)
		require.Equal(t, []string{"ncn-w001 ending"}, podPlacements(w, "long"))
		time.Sleep(2 * time.Second)
		require.Empty(t, podPlacements(w, "long"), "its grace period is over")
		zero := time.Duration(0)
		require.NoError(t, api.DeletePod(ctx, stuck.Ref(), &zero))
		require.Equal(t, []string{"ncn-w001 ending"}, podPlacements(w, "stuck"),
			"a finalizer holds it whatever the grace")
		d.SetFinalizers(stuck.Ref())
		require.Empty(t, podPlacements(w, "stuck"))

		off := d.AddPod(kube.Pod{Meta: kube.Meta{Name: "off"}, Node: "ncn-w002"})
		setPower(t, w, "ncn-w002", power.ActionOff)
		time.Sleep(4 * time.Second)
		require.NoError(t, api.Evict(ctx, off.Ref(), nil))
		time.Sleep(time.Hour)
		require.Equal(t, []string{"ncn-w002 ending"}, podPlacements(w, "off"), "no kubelet ends it")
		require.NoError(t, api.DeletePod(ctx, off.Ref(), &zero))
		require.Empty(t, podPlacements(w, "off"))
	})
}

func TestKubeScheduling(t *testing.T) {
	runInBubble(t, fakes.Layout{Masters: 1, Workers: 1}, func(t *testing.T, w *fakes.Cluster, d memkube.Admin) {
		require.NoError(t, w.Kube().Evict(t.Context(), podRef("services", "cray-bos-etcd-0"), nil))
		d.Cordon("ncn-w001", "ops")
		n := getNode(t, w, "ncn-w001")
		require.Contains(t, taintsOf(n), "node.kubernetes.io/unschedulable:NoSchedule")
		time.Sleep(time.Minute)
		require.Equal(t, []string{"Pending"}, podPlacements(w, "cray-bos-etcd"), "masters take no such pods")
		d.Uncordon("ncn-w001")
		require.Equal(t, []string{"ncn-w001 Pending"}, podPlacements(w, "cray-bos-etcd"))
		time.Sleep(10 * time.Second)
		require.Equal(t, []string{"ncn-w001 ready"}, podPlacements(w, "cray-bos-etcd"))
	})
}

func TestKubePostgres(t *testing.T) {
	runInBubble(t, fakes.Layout{Workers: 3}, func(t *testing.T, w *fakes.Cluster, d memkube.Admin) {
		record := func() map[string]string {
			o, err := w.Kube().Objects(t.Context(), kube.ObjectQuery{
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
			for _, p := range d.Pods() {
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
		time.Sleep(time.Hour)
		require.Equal(t, "cray-smd-postgres-0", record()["leader"])
		renewed, err := time.Parse(time.RFC3339, record()["renewTime"])
		require.NoError(t, err)
		require.Less(t, time.Since(renewed), 10*time.Second, "a leader renews its record")
		require.Equal(t, []string{"0 running master", "1 running replica", "2 running replica"}, roles())

		require.NoError(t, w.Kube().Evict(t.Context(), podRef("services", "cray-smd-postgres-0"), nil))
		time.Sleep(3 * time.Second)
		require.Equal(t, "cray-smd-postgres-0", record()["leader"], "nobody has taken over yet")
		require.Equal(t, []string{"0", "1 running replica", "2 running replica"}, roles())
		time.Sleep(10 * time.Second)
		require.Equal(t, "cray-smd-postgres-1", record()["leader"])
		require.Equal(t, []string{"0", "1 running master", "2 running replica"}, roles())
		time.Sleep(10 * time.Second)
		require.Equal(t, []string{"0 running replica", "1 running master", "2 running replica"}, roles())
	})
}

// An API server of Kubernetes 1.36 first notes on the pod that it evicts it, and then deletes it.
func TestKubeEvictionIsNoted(t *testing.T) {
	runInBubble(t, fakes.Layout{Workers: 2}, func(t *testing.T, w *fakes.Cluster, _ memkube.Admin) {
		list, err := w.Kube().Pods(t.Context(), kube.PodQuery{Namespace: "services"})
		require.NoError(t, err)
		p := list.Pods[0]
		require.NoError(t, w.Kube().Evict(t.Context(), p.Ref(), nil))
		done := errors.New("done")
		var first kube.Pod
		err = w.Kube().WatchPods(t.Context(), kube.PodQuery{Namespace: "services"}, list.Version,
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

func TestKubeWatchWakesWithTheWorld(t *testing.T) {
	runInBubble(t, fakes.Layout{Workers: 2}, func(t *testing.T, w *fakes.Cluster, d memkube.Admin) {
		list, err := w.Kube().Pods(t.Context(), kube.PodQuery{})
		require.NoError(t, err)
		began := time.Now()
		setPower(t, w, "ncn-w001", power.ActionOff) // nobody looks at the cluster but the watch
		done := errors.New("done")
		err = w.Kube().WatchPods(t.Context(), kube.PodQuery{Node: "ncn-w001"}, list.Version,
			func(c kube.PodChange) error {
				if !c.Pod.Deleting.IsZero() {
					return done
				}
				return nil
			})
		require.ErrorIs(t, err, done)
		require.Equal(t, 3*time.Second+40*time.Second+5*time.Minute, time.Since(began))
		_ = d
	})
}

func TestKubeAPIServerGoes(t *testing.T) {
	runInBubble(t, fakes.Layout{Masters: 1, Workers: 2}, func(t *testing.T, w *fakes.Cluster, d memkube.Admin) {
		watch := func() chan error {
			list, err := w.Kube().Pods(t.Context(), kube.PodQuery{})
			require.NoError(t, err)
			ended := make(chan error, 1)
			go func() {
				ended <- w.Kube().WatchPods(t.Context(), kube.PodQuery{}, list.Version,
					func(kube.PodChange) error { return nil })
			}()
			synctest.Wait()
			return ended
		}
		ended := watch()
		d.StopAPIServer(time.Minute)
		require.ErrorIs(t, <-ended, lifecycle.Unavailable)
		_, err := w.Kube().Nodes(t.Context())
		require.ErrorIs(t, err, lifecycle.Unavailable)
		require.ErrorIs(t, w.Kube().Evict(t.Context(), podRef("services", "cray-bos-etcd-0"), nil),
			lifecycle.Unavailable)
		time.Sleep(time.Minute)
		ended = watch()
		d.EndWatches()
		require.NoError(t, <-ended)
		ended = watch()
		setPower(t, w, "ncn-m001", power.ActionOff)
		require.ErrorIs(t, <-ended, lifecycle.Unavailable, "the API server runs on the masters")
		_, err = w.Kube().Nodes(t.Context())
		require.ErrorIs(t, err, lifecycle.Unavailable)
	})
}

func TestKubeStaleReads(t *testing.T) {
	runInBubble(t, fakes.Layout{Workers: 2}, func(t *testing.T, w *fakes.Cluster, d memkube.Admin) {
		d.AddPod(kube.Pod{Meta: kube.Meta{Name: "a"}, Node: "ncn-w001"})
		d.RemovePod(podRef("default", "a"))
		w.ServeStale(fakes.KubeRead.Command("pods"))
		list, err := w.Kube().Pods(t.Context(), kube.PodQuery{Namespace: "default"})
		require.NoError(t, err)
		require.Len(t, list.Pods, 1, "the response is from before the removal")
		list, err = w.Kube().Pods(t.Context(), kube.PodQuery{Namespace: "default"})
		require.NoError(t, err)
		require.Empty(t, list.Pods)
		d.Cordon("ncn-w002", "ops")
		d.Uncordon("ncn-w002")
		w.ServeStale(fakes.KubeRead.On("ncn-w002"))
		require.NotEmpty(t, getNode(t, w, "ncn-w002").Taints, "the taint went last")
	})
}

func TestKubeFaults(t *testing.T) {
	runInBubble(t, fakes.Layout{Workers: 2}, func(t *testing.T, w *fakes.Cluster, d memkube.Admin) {
		p := d.AddPod(kube.Pod{Meta: kube.Meta{Name: "a"}, Node: "ncn-w001"})
		w.LoseReply(fakes.KubeEvict.On("ncn-w001"))
		require.ErrorIs(t, w.Kube().Evict(t.Context(), p.Ref(), nil), lifecycle.Unknown)
		require.Equal(t, []string{"ncn-w001 ending"}, podPlacements(w, "a"))
		w.Fail(fakes.KubePatchNode.On("ncn-w001"), lifecycle.Unavailable)
		yes := true
		_, err := w.Kube().PatchNode(t.Context(), "ncn-w001", kube.NodePatch{Unschedulable: &yes})
		require.ErrorIs(t, err, lifecycle.Unavailable)
		require.False(t, getNode(t, w, "ncn-w001").Unschedulable)
		w.Fail(fakes.KubeWatch.On(""), lifecycle.Unavailable)
		require.ErrorIs(t, w.Kube().WatchPods(t.Context(), kube.PodQuery{}, "1", nil), lifecycle.Unavailable)
	})
}

// Each of these breaks an invariant.
func TestKubeJudges(t *testing.T) {
	zero, no := time.Duration(0), false
	for name, tt := range map[string]struct {
		do   func(ctx context.Context, t *testing.T, w *fakes.Cluster, d memkube.Admin)
		want string
	}{
		"an administrator's cordon undone": {func(
			ctx context.Context, t *testing.T, w *fakes.Cluster, d memkube.Admin,
		) {
			d.Cordon("ncn-w001", "ops")
			_, err := w.Kube().PatchNode(ctx, "ncn-w001", kube.NodePatch{Unschedulable: &no})
			require.NoError(t, err)
		}, "I8"},
		"another run's cordon undone": {func(ctx context.Context, t *testing.T, w *fakes.Cluster, d memkube.Admin) {
			d.ChangeNode("ncn-w001", func(n *kube.Node) {
				n.Unschedulable, n.Annotations["lifecycle.ncnkit.io/cordoned-by"] = true, "another 1"
			})
			_, err := w.Kube().PatchNode(ctx, "ncn-w001", kube.NodePatch{Unschedulable: &no})
			require.NoError(t, err)
		}, "I8"},
		"its own cordon undone": {func(ctx context.Context, t *testing.T, w *fakes.Cluster, d memkube.Admin) {
			e, _ := lifecycle.ExecutionFrom(ctx)
			d.ChangeNode("ncn-w001", func(n *kube.Node) {
				n.Unschedulable, n.Annotations["lifecycle.ncnkit.io/cordoned-by"] = true, e.Run+" 1"
			})
			_, err := w.Kube().PatchNode(ctx, "ncn-w001", kube.NodePatch{Unschedulable: &no})
			require.NoError(t, err)
		}, ""},
		"a cordon lost with the Node": {func(ctx context.Context, t *testing.T, w *fakes.Cluster, d memkube.Admin) {
			d.Cordon("ncn-w001", "ops")
			drainNode(t, w, "ncn-w001")
			setPower(t, w, "ncn-w001", power.ActionCycle)
			require.NoError(t, w.Kube().DeleteNode(ctx, "ncn-w001", ""))
			time.Sleep(10 * time.Minute)
			getNode(t, w, "ncn-w001")
		}, "I8"},
		"deleted past a budget": {func(ctx context.Context, t *testing.T, w *fakes.Cluster, d memkube.Admin) {
			p := d.AddPod(kube.Pod{Meta: kube.Meta{Name: "a", Labels: map[string]string{"app": "a"}}, Node: "ncn-w001"})
			d.AddBudget(kube.PodDisruptionBudget{Meta: kube.Meta{Name: "a"}, Selector: &kube.Selector{}, MinAvailable: "1"})
			require.NoError(t, w.Kube().DeletePod(ctx, p.Ref(), nil))
		}, "I8"},
		"deleted past a budget, by a rule": {func(
			ctx context.Context, t *testing.T, w *fakes.Cluster, d memkube.Admin,
		) {
			p := d.AddPod(kube.Pod{Meta: kube.Meta{Name: "a", Labels: map[string]string{"app": "a"}}, Node: "ncn-w001"})
			d.AddBudget(kube.PodDisruptionBudget{Meta: kube.Meta{Name: "a"}, Selector: &kube.Selector{}, MinAvailable: "1"})
			d.AllowBudgetOverride("default")
			require.NoError(t, w.Kube().DeletePod(ctx, p.Ref(), nil))
		}, ""},
		"a twin": {func(ctx context.Context, t *testing.T, w *fakes.Cluster, d memkube.Admin) {
			d.AddWorkload(memkube.Workload{
				Kind: "StatefulSet", Namespace: "default", Name: "db", Replicas: 1, On: []string{"ncn-w001"},
			})
			require.NoError(t, w.Kube().DeletePod(ctx, podRef("default", "db-0"), &zero))
		}, "I9"},
		"no twin: the machine is off": {func(ctx context.Context, t *testing.T, w *fakes.Cluster, d memkube.Admin) {
			d.AddWorkload(memkube.Workload{
				Kind: "StatefulSet", Namespace: "default", Name: "db", Replicas: 1, On: []string{"ncn-w001"},
			})
			setPower(t, w, "ncn-w001", power.ActionOff)
			time.Sleep(time.Minute)
			require.NoError(t, w.Kube().DeletePod(ctx, podRef("default", "db-0"), &zero))
		}, ""},
		"a twin by a deleted Node": {func(ctx context.Context, t *testing.T, w *fakes.Cluster, d memkube.Admin) {
			require.NoError(t, w.Kube().DeleteNode(ctx, "ncn-w001", ""))
			time.Sleep(time.Minute)
		}, "I9"},
		"a pod of another node evicted": {func(ctx context.Context, t *testing.T, w *fakes.Cluster, d memkube.Admin) {
			p := d.AddPod(kube.Pod{Meta: kube.Meta{Name: "a"}, Node: "ncn-w002"})
			require.NoError(t, w.Kube().Evict(ctx, p.Ref(), nil))
		}, "I2"},
		"another node patched": {func(ctx context.Context, t *testing.T, w *fakes.Cluster, d memkube.Admin) {
			_, err := w.Kube().PatchNode(ctx, "ncn-w002", kube.NodePatch{Unschedulable: &no})
			require.NoError(t, err)
		}, "I2"},
		"a node that nobody named": {func(ctx context.Context, t *testing.T, w *fakes.Cluster, d memkube.Admin) {
			w.RestrictWritesTo("ncn-w002")
			_, err := w.Kube().PatchNode(ctx, "ncn-w001", kube.NodePatch{Unschedulable: &no})
			require.NoError(t, err)
		}, "I10"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := fakes.New(fakes.Layout{Workers: 2})
				plan := &lifecycle.Plan{ID: "r1", Kind: "test", Target: "ncn-w001", Steps: []lifecycle.Step{{
					ID: "do", Effect: lifecycle.Idempotent, Timeout: time.Hour,
					Done: func(context.Context) (bool, error) { return false, nil },
					Do:   func(ctx context.Context) error { tt.do(ctx, t, w, w.Kubernetes()); return nil },
				}}}
				require.NoError(t, engine.Run(t.Context(), plan, engine.WithJournal(w.Journal())))
				got := ""
				for _, b := range w.Check() {
					if !strings.HasPrefix(got, b.Invariant) {
						got += b.Invariant
					}
				}
				require.Equal(t, tt.want, got, "%v", w.Check())
			})
		})
	}
}

func TestKubeOut(t *testing.T) {
	runInBubble(t, fakes.Layout{Workers: 5}, func(t *testing.T, w *fakes.Cluster, d memkube.Admin) {
		w.TakeOutOfService("ops", "a broken switch", "ncn-w001")
		d.Cordon("ncn-w002", "noc")
		d.ChangeNode("ncn-w003", func(n *kube.Node) {
			n.Unschedulable, n.Annotations["lifecycle.ncnkit.io/cordoned-by"] = true, "run 1"
		})
		d.ChangeNode("ncn-w004", func(n *kube.Node) { n.Conditions[0].Status = "False" })
		setPower(t, w, "ncn-w005", power.ActionOff)
		time.Sleep(5 * time.Second)
		out, err := fakeaccess.ClusterOf(w).UnavailableNodes(t.Context())
		require.NoError(t, err)
		require.Empty(t, cmp.Diff([]lifecycle.Disruption{
			{Host: "ncn-w001", By: "ops", Reason: "a broken switch"}, {Host: "ncn-w002", By: "noc", Reason: "cordoned"},
			{Host: "ncn-w004", Reason: "NotReady"}, {Host: "ncn-w005", Reason: "it is unreachable"},
		}, out))
		require.True(t, getNode(t, w, "ncn-w001").Unschedulable)
		w.ReturnToService("ncn-w001")
		require.False(t, getNode(t, w, "ncn-w001").Unschedulable)
	})
}

func TestKubeSetObject(t *testing.T) {
	runInBubble(t, fakes.Layout{Workers: 1}, func(t *testing.T, w *fakes.Cluster, d memkube.Admin) {
		require.NoError(t, d.SetObject(kube.Object{
			JSON: []byte(
				`{"apiVersion":"acid.zalan.do/v1","kind":"postgresql","metadata":{"name":"x","namespace":"y","labels":{"a":"b"}},"status":{"PostgresClusterStatus":"Running"}}`,
			),
		}))
		got, err := w.Kube().Objects(t.Context(), kube.ObjectQuery{
			Group: "acid.zalan.do", Version: "v1", Resource: "postgresqls", Labels: "a=b",
		})
		require.NoError(t, err)
		require.Len(t, got, 1)
		require.Contains(t, string(got[0].JSON), `"PostgresClusterStatus":"Running"`)
		d.RemoveObjects(kube.ObjectQuery{Group: "acid.zalan.do", Resource: "postgresqls", Namespace: "y"})
		_, err = w.Kube().Objects(t.Context(), kube.ObjectQuery{
			Group: "acid.zalan.do", Version: "v1", Resource: "postgresqls", Namespace: "y", Name: "x",
		})
		require.ErrorIs(t, err, lifecycle.NotFound)
		require.ErrorIs(t, d.SetObject(kube.Object{JSON: []byte(`{}`)}), lifecycle.Invalid)
	})
}

// The same calls give equal clusters, including UIDs and versions, even with concurrent evictions.
func TestKubeIsDeterministic(t *testing.T) {
	run := func() (text string) {
		synctest.Test(t, func(t *testing.T) {
			w := fakes.New(fakes.Layout{Masters: 3, Workers: 5})
			for i := range 5 {
				d := w.Kubernetes()
				var wg sync.WaitGroup
				for _, p := range d.Pods() {
					if p.Node == fmt.Sprintf("ncn-w%03d", i+1) {
						wg.Go(func() { _ = w.Kube().Evict(t.Context(), p.Ref(), nil) })
						synctest.Wait() // as the simulator does: one after the other
					}
				}
				wg.Wait()
				time.Sleep(time.Minute)
			}
			text = fmt.Sprint(w.Kubernetes().Pods())
		})
		return text
	}
	first := run()
	require.Equal(t, first, run())
}

func FuzzKubeSelector(f *testing.F) {
	for _, s := range []string{
		"", "a=b", "a==b,c!=d", "a in (b,c),d notin (e)", "a,!b", "a in (", ",", "=", "a b", "()",
	} {
		f.Add(s)
	}
	w := fakes.New(fakes.Layout{Workers: 1})
	f.Fuzz(func(t *testing.T, s string) {
		list, err := w.Kube().Pods(t.Context(), kube.PodQuery{Labels: s})
		if err != nil {
			require.ErrorIs(t, err, lifecycle.Invalid)
			require.Empty(t, list.Pods)
		}
	})
}

// Every change of an object, also the renewal of a Postgres leader, has its own version and a watch
// event.
func TestKubeVersionsMoveWithTheContent(t *testing.T) {
	runInBubble(t, fakes.Layout{Workers: 3}, func(t *testing.T, w *fakes.Cluster, _ memkube.Admin) {
		query := kubemodel.Query{Resource: "endpoints", Namespace: "services", Name: "cray-smd-postgres"}
		seen := map[string]string{} // by version
		var first int64
		for range 20 {
			list, version, err := fakeaccess.ClusterOf(w).KubeStore().List(t.Context(), query, "")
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
		told, enough := 0, errors.New("enough")
		require.ErrorIs(
			t,
			fakeaccess.ClusterOf(w).KubeStore().Watch(t.Context(), query, first, "", func(kubemodel.Change) error {
				if told++; told == len(seen)-1 {
					return enough
				}
				return nil
			}),
			enough,
		)
	})
}

func TestLostReplySkipsADryRun(t *testing.T) {
	w := fakes.New(fakes.Layout{Masters: 1, Workers: 1})
	node, _ := w.Kubernetes().Node("ncn-w001")
	w.LoseReply(fakes.KubeDeleteNode.On(node.Name))
	require.NoError(t, w.Kube().DryRun().DeleteNode(t.Context(), node.Name, node.UID))
	require.ErrorIs(t, w.Kube().DeleteNode(t.Context(), node.Name, node.UID), lifecycle.Unknown)
}
