package kube_test

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/kube"
)

var startFirst = kube.WithPolicy(kube.Policy{StartFirst: lifecycle.Duration(5 * time.Minute)})

// shop is a cluster whose workloads under test are in the namespace shop.
type shop struct {
	*fakes.Cluster
	t   *testing.T
	k8s memkube.Admin
}

func runShop(t *testing.T, test func(*testing.T, shop)) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 3})
		test(t, shop{cluster, t, cluster.Kubernetes()})
	})
}

// server returns a Deployment with a readiness probe, and with one replica on worker1.
func server(name string) memkube.Workload {
	return memkube.Workload{
		Kind: "Deployment", Namespace: "shop", Name: name, Replicas: 1, On: []string{"worker1"}, ReadinessProbe: true,
	}
}

// addWeb adds server("web") after the changes, and returns its first pod.
func (s shop) addWeb(changes ...func(*memkube.Workload)) kube.Pod {
	w := server("web")
	for _, change := range changes {
		change(&w)
	}
	s.k8s.AddWorkload(w)
	return s.pods("web")[0]
}

func neverReady(w *memkube.Workload) { w.NeverReady = true }

func replicasOn(nodes ...string) func(*memkube.Workload) {
	return func(w *memkube.Workload) { w.Replicas, w.On = len(nodes), nodes }
}

func (s shop) addWebBudget(b kube.PodDisruptionBudget) {
	b.Namespace, b.Name = "shop", "web"+b.Name
	b.Selector = &kube.Selector{MatchLabels: map[string]string{"app": "web"}}
	s.k8s.AddBudget(b)
}

func (s shop) drain(opts ...kube.Option) error {
	return kube.Drain(s.t.Context(), s.Kube(), "worker1", opts...)
}

// killDrainAfterLending leaves the cluster as a process would that dies after its first pod update.
func (s shop) killDrainAfterLending() {
	var isDead atomic.Bool
	s.OnCall(func(fakes.Call) error {
		if isDead.Load() {
			return lifecycle.Internal.Errorf("killed")
		}
		return nil
	}, func(c fakes.Call) error {
		isDead.CompareAndSwap(false, c.Op == fakes.KubeUpdateObject && c.Writes)
		return nil
	})
	require.Error(s.t, s.drain(startFirst, kube.WithTimeout(time.Minute)))
	s.OnCall(nil, nil)
	require.True(s.t, slices.ContainsFunc(s.k8s.Pods(), kube.Pod.IsLent))
}

// pods returns the pods of a workload that are not terminating.
func (s shop) pods(app string) []kube.Pod {
	return slices.DeleteFunc(s.k8s.Pods(), func(p kube.Pod) bool {
		return p.Namespace != "shop" || p.Labels["app"] != app || !p.Deleting.IsZero()
	})
}

// writes returns the updates and evictions of pods in the namespace shop.
func (s shop) writes() (list []string) {
	for _, c := range s.Calls() {
		switch {
		case c.Op == fakes.KubeUpdateObject:
			list = append(list, "update")
		case c.Op == fakes.KubeEvict && c.Name[:5] == "shop/":
			list = append(list, "evict")
		}
	}
	return list
}

// evictedAfter returns the time from began to the pod's eviction.
func (s shop) evictedAfter(began time.Time, pod kube.Pod) time.Duration {
	calls := s.Calls()
	i := slices.IndexFunc(
		calls,
		func(c fakes.Call) bool { return c.Op == fakes.KubeEvict && c.Name == pod.Ref().String() },
	)
	require.GreaterOrEqual(s.t, i, 0, "%s was not evicted", pod.Name)
	return calls[i].Time.Sub(began)
}

// hasOutage reports whether the workload web has no ready pod after any call that f makes.
func (s shop) hasOutage(f func()) bool {
	var outage atomic.Bool
	s.OnCall(nil, func(fakes.Call) error {
		if !slices.ContainsFunc(s.pods("web"), func(p kube.Pod) bool { ok, _ := p.Ready(); return ok }) {
			outage.Store(true)
		}
		return nil
	})
	defer s.OnCall(nil, nil)
	f()
	return outage.Load()
}

// countCalls counts the calls that f makes, by operation and resource.
func (s shop) countCalls(f func()) (total int, byKind map[string]int) {
	var mu sync.Mutex
	byKind = map[string]int{}
	s.OnCall(func(c fakes.Call) error {
		mu.Lock()
		defer mu.Unlock()
		total++
		if c.Op == fakes.KubeRead {
			byKind[c.Name]++
		} else {
			byKind[string(c.Op)]++
		}
		return nil
	}, nil)
	defer s.OnCall(nil, nil)
	f()
	return total, byKind
}

func (s shop) requireOnlyPod(want kube.Pod) {
	s.t.Helper()
	pods := s.pods("web")
	require.Len(s.t, pods, 1)
	require.Equal(s.t, want.UID, pods[0].UID)
	require.Equal(s.t, want.Owners, pods[0].Owners)
	require.Empty(s.t, pods[0].Annotations)
}

func (s shop) cancelAfter(d time.Duration) context.Context {
	ctx, cancel := context.WithCancel(s.t.Context())
	time.AfterFunc(d, cancel)
	return ctx
}
