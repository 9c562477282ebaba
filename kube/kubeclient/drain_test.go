package kubeclient_test

import (
	"errors"
	"fmt"
	"net/http"
	"runtime"
	"runtime/metrics"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakekube"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/kube"
)

const shortInterval = 50 * time.Millisecond

// testPodsPolicy is a policy that skips all pods but the test's own.
var testPodsPolicy = kube.WithPolicy(kube.Policy{
	Default: kube.Rule{Action: kube.Skip}, Namespaces: map[string]kube.Rule{"default": {Action: kube.Wait}},
})

// newWorkload returns a workload whose first pods are on the given nodes.
func newWorkload(name string, replicas int, on ...string) memkube.Workload {
	return memkube.Workload{
		Kind: "Deployment", Namespace: "default", Name: name, Replicas: replicas, StopTime: shortInterval, On: on,
	}
}

// newWebOnFirstWorker returns a workload whose pods are all on ncn-w001.
func newWebOnFirstWorker(replicas int) memkube.Workload {
	return newWorkload("web", replicas, slices.Repeat([]string{"ncn-w001"}, replicas)...)
}

// podsToEvict returns the pods that a drain has to move.
func podsToEvict(cluster *fakes.Cluster, node, namespace string) (pods []kube.Pod) {
	for _, p := range cluster.Kubernetes().Pods() {
		if p.Node == node && p.Namespace == namespace {
			pods = append(pods, p)
		}
	}
	return pods
}

func TestDrainStartsTheReplacementFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, _, api := newTestCluster(t, fakes.Layout{Masters: 1, Workers: 3})
		web := newWebOnFirstWorker(1)
		web.ReadinessProbe = true
		cluster.Kubernetes().AddWorkload(web)
		policy := kube.Policy{
			Default: kube.Rule{Action: kube.Skip}, Namespaces: map[string]kube.Rule{"default": {}},
			StartFirst: lifecycle.Duration(time.Minute),
		}

		require.NoError(t, kube.Drain(t.Context(), api, "ncn-w001", kube.WithPolicy(policy)))

		calls := cluster.Calls()
		require.Len(t, calls, 3, "the cordon, one update and the eviction")
		require.Equal(t, fakes.KubeUpdateObject, calls[1].Op)
		require.Equal(t, 12*time.Second, calls[2].Time.Sub(calls[1].Time), "10 s to start, and one poll")
	})
}

func TestDrain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, _, api := newTestCluster(t, fakes.Layout{Masters: 1, Workers: 3})
		cluster.Kubernetes().AddWorkload(newWebOnFirstWorker(30))
		require.Len(t, podsToEvict(cluster, "ncn-w001", "default"), 30)

		p, err := kube.PredictDrain(t.Context(), api, "ncn-w001", testPodsPolicy)
		require.NoError(t, err)
		require.Empty(t, p.BlockedPods())

		require.NoError(t, kube.Drain(t.Context(), api, "ncn-w001", kube.WithTimeout(time.Minute), testPodsPolicy))
		require.Empty(t, podsToEvict(cluster, "ncn-w001", "default"))
		n, _ := cluster.Kubernetes().Node("ncn-w001")
		require.True(t, n.Unschedulable)

		require.NoError(t, kube.Uncordon(t.Context(), api, "ncn-w001"))
		n, _ = cluster.Kubernetes().Node("ncn-w001")
		require.False(t, n.Unschedulable)
	})
}

// progressRecorder records when an eviction was first refused, and when a blocker was first
// reported.
type progressRecorder struct {
	mu             sync.Mutex
	refused, named time.Time
}

func (p *progressRecorder) recordRequest(e fakekube.Event) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if e.Resource == "pods/eviction" && e.Status >= 400 && p.refused.IsZero() {
		p.refused = time.Now()
	}
}

func (p *progressRecorder) recordProgress(now kube.Progress) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(now.Blockers) > 0 && p.named.IsZero() {
		p.named = time.Now()
	}
}

// A budget that never allows a disruption is named within one polling interval and at the deadline,
// and the node is uncordoned.
func TestDrainBlocked(t *testing.T) {
	tests := map[string][]kube.PodDisruptionBudget{
		"one budget": {{Meta: kube.Meta{Name: "keep"}, MinAvailable: "2"}},
		"two budgets": {
			{Meta: kube.Meta{Name: "keep"}, MinAvailable: "0"}, {Meta: kube.Meta{Name: "too"}, MinAvailable: "0"},
		},
	}
	for name, budgets := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var recorder progressRecorder
				cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 2})
				server := startAPIServer(t, fakekube.Config{Cluster: cluster, OnEvent: recorder.recordRequest})
				api := server.newClient(t)
				kubernetes := cluster.Kubernetes()
				kubernetes.AddWorkload(newWorkload("web", 2, "ncn-w001", "ncn-w002"))
				for _, b := range budgets {
					b.Selector = &kube.Selector{MatchLabels: map[string]string{"app": "web"}}
					kubernetes.AddBudget(b)
				}
				before := kubernetes.Pods()
				node, _ := kubernetes.Node("ncn-w001")
				const poll, deadline = 4 * time.Second, 10 * time.Second
				began := time.Now()

				err := kube.Drain(t.Context(), api, "ncn-w001", kube.WithTimeout(deadline), testPodsPolicy,
					kube.WithPollInterval(poll), kube.WithProgress(recorder.recordProgress))

				require.ErrorIs(t, err, lifecycle.Timeout)
				require.Equal(t, deadline, time.Since(began))
				pod := podsToEvict(cluster, "ncn-w001", "default")[0]
				require.ErrorContains(t, err, pod.Name)
				for _, b := range budgets {
					require.ErrorContains(t, err, b.Name)
				}
				require.False(t, recorder.named.IsZero(), "the blocker was named")
				require.Equal(t, poll, recorder.named.Sub(recorder.refused))

				require.Empty(t, cmp.Diff(before, kubernetes.Pods()), "nothing else was changed")
				n, _ := kubernetes.Node("ncn-w001")
				require.False(t, n.Unschedulable)
				require.Empty(t, cmp.Diff(node.Taints, n.Taints))
				require.Empty(t, cmp.Diff(node.Annotations, n.Annotations, cmpopts.EquateEmpty()))
			})
		})
	}
}

// The drain continues after a restart of the API server.
func TestDrainOverARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const pods, middle = 40, 10
		var seen requestCounter
		var once sync.Once
		kill := make(chan struct{})
		cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 3, EvictTime: 50 * time.Millisecond})
		server := startAPIServer(t, fakekube.Config{Cluster: cluster, OnEvent: func(e fakekube.Event) {
			seen.countRequest(e)
			if e.Resource == "pods/eviction" && seen.evictions.Load() >= middle {
				once.Do(func() { close(kill) })
			}
		}})
		api := twoAtATime{server.newClient(t), kube.NewEvictionLimiter(2)}
		cluster.Kubernetes().AddWorkload(newWebOnFirstWorker(pods))

		drained := make(chan error, 1)
		go func() {
			drained <- kube.Drain(t.Context(), api, "ncn-w001", kube.WithTimeout(time.Minute), testPodsPolicy,
				kube.WithPollInterval(100*time.Millisecond))
		}()
		<-kill
		server.killConnections()
		require.NotEmpty(t, podsToEvict(cluster, "ncn-w001", "default"), "it was killed in the middle")
		time.Sleep(300 * time.Millisecond) // it is down for a while
		server.startListening()

		require.NoError(t, <-drained)
		require.Empty(t, podsToEvict(cluster, "ncn-w001", "default"))
		require.GreaterOrEqual(t, seen.watches.Load(), int32(2), "the watch continued with the new server")
	})
}

// A watch that a restart has cut is Unavailable, and a new watch continues at the same version.
func TestWatchOverARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, server, api := newTestCluster(t, fakes.Layout{Masters: 1, Workers: 1})
		q := kube.PodQuery{Namespace: "default"}
		list, err := api.Pods(t.Context(), q)
		require.NoError(t, err)

		var seen []string
		last := list.Version
		on := func(change kube.PodChange) error {
			last = change.Pod.Version
			if len(seen) == 1 && change.Pod.Name == seen[0] {
				return nil
			}
			seen = append(seen, change.Pod.Name)
			if len(seen) == 1 {
				server.killConnections()
				return nil
			}
			return errors.New("enough")
		}

		cluster.Kubernetes().AddPod(kube.Pod{Meta: kube.Meta{Name: "a"}, Node: "ncn-w001"})
		require.ErrorIs(t, api.WatchPods(t.Context(), q, last, on), lifecycle.Unavailable)
		require.ErrorIs(t, api.WatchPods(t.Context(), q, last, on), lifecycle.Unavailable)

		server.startListening()
		cluster.Kubernetes().AddPod(kube.Pod{Meta: kube.Meta{Name: "b"}, Node: "ncn-w001"})
		require.EqualError(t, api.WatchPods(t.Context(), q, last, on), "enough")
		require.Equal(t, []string{"a", "b"}, seen)
	})
}

// When the Node is deleted, the drain continues until its pods are gone.
func TestDrainOfADeletedNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, _, api := newTestCluster(t, fakes.Layout{Masters: 1, Workers: 2})
		kubernetes := cluster.Kubernetes()
		web := newWebOnFirstWorker(5)
		web.StopTime = time.Second
		kubernetes.AddWorkload(web)
		var once sync.Once

		err := kube.Drain(t.Context(), api, "ncn-w001", kube.WithTimeout(time.Minute), testPodsPolicy,
			kube.WithPollInterval(100*time.Millisecond),
			kube.WithProgress(func(p kube.Progress) {
				if p.Evicting > 0 {
					once.Do(func() { kubernetes.RemoveNode("ncn-w001") })
				}
			}))

		require.NoError(t, err)
		require.Empty(t, podsToEvict(cluster, "ncn-w001", "default"))
	})
}

// A pod with a finalizer is named as a blocker; the other pods are gone.
func TestDrainHeldByAFinalizer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, _, api := newTestCluster(t, fakes.Layout{Masters: 1, Workers: 2})
		kubernetes := cluster.Kubernetes()
		web := newWebOnFirstWorker(3)
		web.Grace = time.Second
		kubernetes.AddWorkload(web)
		stuck := podsToEvict(cluster, "ncn-w001", "default")[0]
		kubernetes.SetFinalizers(stuck.Ref(), "example.com/hold")

		err := kube.Drain(t.Context(), api, "ncn-w001", kube.WithTimeout(10*time.Second), testPodsPolicy,
			kube.WithPollInterval(100*time.Millisecond))

		require.ErrorIs(t, err, lifecycle.Timeout)
		require.ErrorContains(t, err, stuck.Name)
		require.ErrorContains(t, err, "the pod is terminating")
		left := podsToEvict(cluster, "ncn-w001", "default")
		require.Len(t, left, 1)
		require.Equal(t, stuck.UID, left[0].UID)

		kubernetes.SetFinalizers(stuck.Ref())
		require.NoError(t, kube.Drain(t.Context(), api, "ncn-w001", kube.WithTimeout(30*time.Second), testPodsPolicy,
			kube.WithPollInterval(100*time.Millisecond)))
	})
}

// requestCounter counts the requests.
type requestCounter struct{ evictions, lists, watches, others atomic.Int32 }

func (c *requestCounter) countRequest(e fakekube.Event) {
	switch e.Verb + " " + e.Resource {
	case "create pods/eviction":
		c.evictions.Add(1)
	case "list pods":
		c.lists.Add(1)
	case "watch pods":
		c.watches.Add(1)
	default:
		c.others.Add(1)
	}
}

// A drain of 500 pods needs one eviction for each pod, and few other calls.
func TestDrainOf500Pods(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var seen requestCounter
		cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 3, EvictTime: 20 * time.Millisecond})
		server := startAPIServer(t, fakekube.Config{Cluster: cluster, OnEvent: seen.countRequest})
		cluster.Kubernetes().AddWorkload(newWebOnFirstWorker(500))

		require.NoError(t, kube.Drain(t.Context(), server.newClient(t), "ncn-w001", kube.WithTimeout(time.Minute),
			testPodsPolicy))

		t.Logf("500 pods: %d evictions, %d lists, %d watches, %d other calls",
			seen.evictions.Load(), seen.lists.Load(), seen.watches.Load(), seen.others.Load())
		require.Empty(t, podsToEvict(cluster, "ncn-w001", "default"))
		require.EqualValues(t, 500, seen.evictions.Load())
		require.LessOrEqual(t, seen.lists.Load()+seen.watches.Load()+seen.others.Load(), int32(10))
	})
}

// One process drains 1,000 nodes with three pods each at once (100 with the race detector), with a
// limited number of goroutines. Client and server run in the same process, and are counted
// together.
func TestDrainOfManyNodesAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := level.Size(50, 100, 1000)
		var peak peakUsage
		cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: nodes})
		api := startAPIServer(t, fakekube.Config{Cluster: cluster, OnEvent: peak.measure}).newClient(t)
		var names []string
		for i := range nodes {
			names = append(names, fmt.Sprintf("ncn-w%03d", i+1))
			for j := range 3 {
				cluster.Kubernetes().AddPod(kube.Pod{Node: names[i], Meta: kube.Meta{
					Name: fmt.Sprintf("web-%d-%d", i, j),
					Owners: []kube.Owner{
						{APIVersion: "apps/v1", Kind: "ReplicaSet", Name: "web", UID: "r", Controller: true},
					},
				}})
			}
		}

		var drains sync.WaitGroup
		var failed atomic.Int32
		for _, name := range names {
			drains.Go(func() {
				err := kube.Drain(t.Context(), api, name, kube.WithTimeout(2*time.Minute), testPodsPolicy)
				if err != nil && failed.Add(1) == 1 {
					t.Error(err)
				}
			})
		}
		drains.Wait()

		peak.mu.Lock()
		defer peak.mu.Unlock()
		t.Logf("%d nodes: at most %d goroutines, %d MiB of heap (client and server)", nodes,
			peak.goroutines, peak.heap>>20)
		require.Zero(t, failed.Load())
		const perEviction = 3 // the caller, its HTTP/2 stream, and the server's handler
		require.Less(t, peak.goroutines, 8*nodes+perEviction*api.EvictionLimiter().Limit()+200)
		require.Less(t, peak.heap>>20, uint64(1024))
	})
}

// peakUsage is the most that this process has used.
type peakUsage struct {
	mu         sync.Mutex
	goroutines int
	heap       uint64
}

// measure takes a sample at a request.
func (p *peakUsage) measure(fakekube.Event) {
	heap := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}}
	metrics.Read(heap)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.heap = max(p.heap, heap[0].Value.Uint64())
	p.goroutines = max(p.goroutines, runtime.NumGoroutine())
}

// Operators such as KubeVirt's and Strimzi's deny evictions, each with a status of its own, while
// they move a pod. The drain waits, names the webhook, and deletes nothing.
func TestWebhookRefusesEviction(t *testing.T) {
	const denied = `admission webhook "guard.example" denied the request: the operator moves this pod`
	tests := map[string]struct {
		code    int
		message string
	}{
		"denied, 400": {400, denied},
		"denied, 403": {403, denied},
		"denied, 409": {409, denied},
		"denied, 429": {429, denied},
		"denied, 500": {500, denied},
		"unreachable": {500, `Internal error occurred: failed calling webhook "guard.example": EOF`},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Workers: 3})
				cluster.Kubernetes().AddWorkload(newWorkload("db", 1, "ncn-w001"))
				api := fakekube.New(fakekube.Config{Cluster: cluster, Token: lifecycle.NewSecret("t0k3n")})
				defer api.Close()

				var tries atomic.Int32
				var named atomic.Bool
				refusesEviction := func() bool { return tries.Add(1) <= 5 || !named.Load() }
				server := startMemoryServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					assert.NotEqual(t, http.MethodDelete, r.Method)
					if strings.HasSuffix(r.URL.Path, "/eviction") && refusesEviction() {
						statusHandler(tt.code, "", tt.message, nil)(w, r)
						return
					}
					api.ServeHTTP(w, r)
				}), overHTTP2)
				defer server.Close()
				var s apiServer
				s.server.Store(server)
				policy := kube.Policy{
					Default:    kube.Rule{Action: kube.Skip},
					Namespaces: map[string]kube.Rule{"default": {Action: kube.Delete, Reason: "test"}},
				}

				require.NoError(t, kube.Drain(t.Context(), s.newClient(t), "ncn-w001", kube.WithPolicy(policy),
					kube.WithPollInterval(10*time.Millisecond), kube.WithTimeout(time.Minute),
					kube.WithProgress(func(p kube.Progress) {
						if strings.Contains(p.String(), "guard.example") {
							named.Store(true)
						}
					})))

				require.Greater(t, tries.Load(), int32(5))
				require.Empty(t, podsToEvict(cluster, "ncn-w001", "default"))
			})
		})
	}
}

// twoAtATime limits the evictions of a drain, so that a test can act in the middle of it.
type twoAtATime struct {
	kube.API
	limiter kube.EvictionLimiter
}

func (a twoAtATime) EvictionLimiter() kube.EvictionLimiter { return a.limiter }
