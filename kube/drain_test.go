package kube_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/kube"
)

// runInSynctest runs f with its own clock, and fails when goroutines are left.
func runInSynctest(t *testing.T, f func(*testing.T)) {
	t.Helper()
	defer goleak.VerifyNone(t, goleak.IgnoreCurrent())
	synctest.Test(t, f)
}

func markDeleting(p *kube.Pod)  { p.Deleting = time.Now() }
func markSucceeded(p *kube.Pod) { p.Phase = kube.Succeeded }
func markMirrorPod(p *kube.Pod) {
	p.Annotations = map[string]string{"kubernetes.io/config.mirror": "x"}
}
func addEmptyDirs(p *kube.Pod)    { p.EmptyDirs = []string{"cache", "tmp"} }
func moveToOtherNode(p *kube.Pod) { p.Node = "ncn-w002" }
func setKruiseOwner(p *kube.Pod)  { p.Owners[0].APIVersion = "apps.kruise.io/v1alpha1" }
func addFinalizer(p *kube.Pod)    { p.Finalizers = []string{"example.com/volume"} }

func withNamespaceRules(rules map[string]kube.Rule) kube.Option {
	return kube.WithPolicy(kube.Policy{Namespaces: rules})
}

func assertCordoned(t *testing.T, c *stubAPI, want bool) {
	t.Helper()
	n := c.getNode(here)
	require.Equal(t, want, n.Unschedulable)
	require.Equal(t, want, n.Annotations[markName] != "", "mark: %q", n.Annotations[markName])
}

func assertStuckError(t *testing.T, err error, kind lifecycle.Kind) *kube.StuckError {
	t.Helper()
	require.Equal(t, kind, lifecycle.KindOf(err), "%v", err)
	s := (*kube.StuckError)(nil)
	require.ErrorAs(t, err, &s)
	require.Equal(t, here, s.Node)
	return s
}

func TestDrainEmptiesTheNode(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI().addPods(newWebPods(140)...).addPods(
			newTestPod("shop/web-900", "ReplicaSet/web", moveToOtherNode))
		c.latency = 100 * time.Millisecond
		began := time.Now()
		require.NoError(t, kube.Drain(t.Context(), c, here))
		require.Equal(t, []string{"shop/web-900"}, c.remainingPodNames())
		assertCordoned(t, c, true)
		require.Equal(t, "lifecycle 0", c.getNode(here).Annotations[markName])
		require.Equal(t, 100, c.most, "evictions at once")
		require.Equal(t, 1200*time.Millisecond, time.Since(began),
			"two rounds of evictions, and the end of the last pod")
		for verb, want := range map[string]int{
			"pods": 2, "watch": 1, "node": 2, "patch": 1, "evict": 140, "delete": 0, "budgets": 0,
		} {
			require.Equal(t, want, c.countCalls(verb), verb)
		}
	})
}

// Drain treats every pod as kubectl drain does, except where documented.
func TestDrainClassifiesPodsLikeKubectl(t *testing.T) {
	const evict, skip, wait, refuse = kube.BehaviorEvict, kube.BehaviorSkip, kube.BehaviorWait, kube.BehaviorRefuse
	local := kube.WithPolicy(kube.Policy{EmptyDir: true})
	unmanaged := withNamespaceRules(map[string]kube.Rule{"shop": {Unmanaged: true}})
	rule := func(a kube.Action) kube.Option {
		return withNamespaceRules(map[string]kube.Rule{"shop": {Action: a, Reason: "ops says so"}})
	}
	for name, row := range map[string]struct {
		pod  kube.Pod
		opt  kube.Option
		want kube.DrainBehavior
	}{
		"replica":                    {newTestPod("shop/a", "ReplicaSet/a"), nil, evict},
		"replica of a stateful set":  {newTestPod("shop/a", "StatefulSet/a"), nil, evict},
		"daemon":                     {newTestPod("shop/a", "DaemonSet/a"), nil, skip},
		"daemon with local data":     {newTestPod("shop/a", "DaemonSet/a", addEmptyDirs), nil, skip},
		"finished daemon":            {newTestPod("shop/a", "DaemonSet/a", markSucceeded), nil, evict},
		"other group's daemon":       {newTestPod("shop/a", "DaemonSet/a", setKruiseOwner), nil, evict},
		"mirror":                     {newTestPod("shop/a", "", markMirrorPod), nil, skip},
		"mirror with local data":     {newTestPod("shop/a", "", markMirrorPod, addEmptyDirs), nil, skip},
		"local data":                 {newTestPod("shop/a", "ReplicaSet/a", addEmptyDirs), nil, refuse},
		"local data allowed":         {newTestPod("shop/a", "ReplicaSet/a", addEmptyDirs), local, evict},
		"local data, delete rule":    {newTestPod("shop/a", "ReplicaSet/a", addEmptyDirs), rule(kube.Delete), refuse},
		"local data finished":        {newTestPod("shop/a", "Job/a", addEmptyDirs, markSucceeded), nil, evict},
		"unmanaged":                  {newTestPod("shop/a", ""), nil, refuse},
		"unmanaged, local allowed":   {newTestPod("shop/a", "", addEmptyDirs), local, refuse},
		"unmanaged finished":         {newTestPod("shop/a", "", markSucceeded), nil, evict},
		"unmanaged, acknowledged":    {newTestPod("shop/a", ""), unmanaged, evict},
		"unmanaged, delete rule":     {newTestPod("shop/a", ""), rule(kube.Delete), refuse},
		"unmanaged, other namespace": {newTestPod("db/a", ""), unmanaged, refuse},
		"skipped namespace":          {newTestPod("shop/a", ""), rule(kube.Skip), skip},
		"other than the skipped":     {newTestPod("db/a", "ReplicaSet/a"), rule(kube.Skip), evict},
		"default rule": {
			newTestPod("db/a", ""), kube.WithPolicy(kube.Policy{Default: kube.Rule{Action: kube.Skip}}), skip,
		},
		"deleted already":            {newTestPod("shop/a", "ReplicaSet/a", markDeleting), nil, wait},
		"deleted already, unmanaged": {newTestPod("shop/a", "", markDeleting, addEmptyDirs), nil, wait},
		"owner that does not control": {
			newTestPod("shop/a", "ReplicaSet/a", func(p *kube.Pod) { p.Owners[0].Controller = false }), nil, refuse,
		},
	} {
		t.Run(name, func(t *testing.T) {
			runInSynctest(t, func(t *testing.T) {
				c := newStubAPI().addPods(row.pod)
				opts := []kube.Option{kube.WithTimeout(time.Minute)}
				if row.opt != nil {
					opts = append(opts, row.opt)
				}
				p, err := kube.PredictDrain(t.Context(), c, here, opts...)
				require.NoError(t, err)
				require.Len(t, p.Pods, 1)
				require.Equal(t, row.want, p.Pods[0].Action)
				if row.want == wait {
					time.AfterFunc(time.Second, func() {
						c.withLock(func() { c.removePod(c.pods[row.pod.Ref().String()]) })
					})
				}
				err = kube.Drain(t.Context(), c, here, opts...)
				require.Equal(t, row.want == refuse, errors.Is(err, lifecycle.Precondition), "%v", err)
				require.Equal(t, row.want == refuse, p.RefusalError() != nil)
				require.Equal(t, row.want == evict, c.countCalls("evict") == 1)
				require.Equal(t, row.want == evict || row.want == wait, len(c.remainingPodNames()) == 0)
				require.Equal(t, row.want != refuse, c.getNode(here).Unschedulable)
				require.Zero(t, c.countCalls("delete"))
			})
		})
	}
}

func TestDrainRefusesBeforeAnyEffect(t *testing.T) {
	c := newStubAPI().addPods(newWebPods(3)...).addPods(newTestPod("shop/lone", ""),
		newTestPod("shop/cache", "ReplicaSet/cache", addEmptyDirs), newTestPod("shop/both", "", addEmptyDirs))
	err := kube.Drain(t.Context(), c, here)
	require.ErrorIs(t, err, lifecycle.Precondition)
	for _, want := range []string{
		"ncn-w001", "nothing was changed", "shop/lone: it has no controller", "allow unmanaged pods in namespace shop",
		"shop/cache (ReplicaSet/cache): the data in its emptyDir volumes (cache, tmp) would be lost",
		"set emptyDir in the drain policy",
		"shop/both: the data in its emptyDir volumes (cache, tmp) would be lost: set emptyDir in the drain policy " +
			"to allow that; and it has no controller",
	} {
		require.ErrorContains(t, err, want)
	}
	assertNoWrites(t, c)
}

func TestInvalidBeforeAnyEffect(t *testing.T) {
	for name, p := range map[string]kube.Policy{
		"delete without a reason":   {Namespaces: map[string]kube.Rule{"shop": {Action: kube.Delete}}},
		"default without a reason":  {Default: kube.Rule{Action: kube.Delete}},
		"unknown action":            {Namespaces: map[string]kube.Rule{"shop": {Action: "force"}}},
		"empty selector":            {MustFinish: []string{" "}},
		"invalid selector":          {MustFinish: []string{"a=b", "a:b"}},
		"negative grace":            {GracePeriod: new(lifecycle.Duration(-time.Second))},
		"grace that frees the name": {GracePeriod: new(lifecycle.Duration(0))},
		"grace below a second":      {GracePeriod: new(lifecycle.Duration(time.Millisecond))},
	} {
		t.Run(name, func(t *testing.T) {
			c := newStubAPI().addPods(newWebPods(1)...)
			require.ErrorIs(t, kube.Drain(t.Context(), c, here, kube.WithPolicy(p)), lifecycle.Invalid)
			_, err := kube.PredictDrain(t.Context(), c, here, kube.WithPolicy(p))
			require.ErrorIs(t, err, lifecycle.Invalid)
			require.Empty(t, c.calls)
		})
	}
	require.ErrorIs(t, kube.Drain(t.Context(), nil, here), lifecycle.Invalid)
	for _, name := range []string{"", "a/b", "..", "-x", "UPPER"} {
		require.ErrorIs(t, kube.Drain(t.Context(), newStubAPI(), name), lifecycle.Invalid, name)
	}
	require.NoError(t, kube.Drain(t.Context(), newStubAPI("ip-10-0-0-1.example.net"), "ip-10-0-0-1.example.net"))
	require.ErrorIs(t, kube.Drain(t.Context(), newStubAPI("other"), here), lifecycle.NotFound)
}

// A blocker is named within one polling interval, and at the deadline, and the node is uncordoned
// (I11).
func TestBudgetThatNeverAllows(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI().addPods(newTestPod("shop/db-0", "StatefulSet/db"),
			newTestPod("shop/db-1", "StatefulSet/db", moveToOtherNode))
		c.budgets = []kube.PodDisruptionBudget{newTestBudget("db", "db", 0, 2, 2, 2)}
		began := time.Now()
		var named time.Duration
		err := kube.Drain(t.Context(), c, here, kube.WithTimeout(5*time.Minute),
			kube.WithProgress(func(p kube.Progress) {
				if named == 0 && len(p.Blockers) == 1 && len(p.Blockers[0].Budgets) == 1 {
					named = time.Since(began)
				}
			}))
		require.Equal(t, 2*time.Second, named)
		s := assertStuckError(t, err, lifecycle.Timeout)
		want := []kube.Blocker{{
			Pod:   kube.PodRef{Namespace: "shop", Name: "db-0", UID: "uid-shop/db-0"},
			Owner: "StatefulSet/db", Since: began,
			Reason: "PodDisruptionBudget shop/db allows no disruptions: it requires 2 of 2 pods to be healthy " +
				"(ask its owner to relax it)",
			Budgets: []kube.BudgetStatus{
				{Namespace: "shop", Name: "db", Healthy: 2, Desired: 2, Expected: 2, NeverAllows: true},
			},
		}}
		require.Empty(t, cmp.Diff(want, s.Blockers))
		require.ErrorContains(t, err, "shop/db-0 (StatefulSet/db): PodDisruptionBudget shop/db allows no "+
			"disruptions: it requires 2 of 2 pods to be healthy")
		require.ErrorContains(t, err, "waited 5m0s")
		require.Equal(t, 5*time.Minute, time.Since(began))
		assertCordoned(t, c, false)
		require.Len(t, c.remainingPodNames(), 2)
		require.LessOrEqual(t, c.countCalls("evict"), 34, "every 5 polls")
		require.Zero(t, c.countCalls("delete"))
	})
}

// When a budget allows one eviction, exactly one is sent.
func TestBudgetThatAllowsOneAtATime(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI()
		for i := range 6 {
			c.addPods(newTestPod(fmt.Sprintf("shop/db-%d", i), "StatefulSet/db"))
		}
		c.budgets = []kube.PodDisruptionBudget{newTestBudget("db", "db", 1, 7, 6, 7)}
		heal := time.NewTicker(7 * time.Second)
		defer heal.Stop()
		ctx, cancel := context.WithCancel(t.Context())
		go func() {
			for {
				select {
				case <-heal.C:
					c.withLock(func() { c.budgets[0].Allowed, c.budgets[0].Healthy = 1, 7 })
				case <-ctx.Done():
					return
				}
			}
		}()
		began := time.Now()
		require.NoError(t, kube.Drain(t.Context(), c, here))
		cancel()
		require.Empty(t, c.remainingPodNames())
		require.LessOrEqual(t, time.Since(began), 5*7*time.Second+4*time.Second, "within one poll after each turn")
		require.LessOrEqual(t, c.countCalls("evict"), 40)
	})
}

func TestTwoBudgetsOverOnePod(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI().addPods(newWebPods(2)...)
		c.budgets = []kube.PodDisruptionBudget{
			newTestBudget("one", "web", 5, 9, 4, 9),
			newTestBudget("two", "web", 5, 9, 4, 9),
		}
		s := assertStuckError(t, kube.Drain(t.Context(), c, here, kube.WithTimeout(time.Minute)), lifecycle.Timeout)
		require.Len(t, s.Blockers, 2)
		require.Equal(t, "PodDisruptionBudgets shop/one and shop/two cover the same pod, so the API server refuses "+
			"to evict it: change their selectors", s.Blockers[0].Reason)
		require.Len(t, s.Blockers[0].Budgets, 2)
		assertCordoned(t, c, false)
	})
}

func TestDeleteRule(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI().addPods(newWebPods(2)...).addPods(newTestPod("shop/db-0", "StatefulSet/db"),
			newTestPod("kept/db-0", "StatefulSet/db"))
		c.budgets = []kube.PodDisruptionBudget{newTestBudget("db", "db", 0, 1, 1, 1)}
		require.NoError(t, kube.Drain(t.Context(), c, here, withNamespaceRules(map[string]kube.Rule{
			"shop": {Action: kube.Delete, Reason: "CHG-4711"}, "kept": {Action: kube.Skip},
		})))
		require.Equal(t, []string{"kept/db-0"}, c.remainingPodNames())
		require.Equal(t, 1, c.countCalls("delete"), "only what a budget blocks is deleted: %v", c.calls)
		require.Equal(t, 1, c.countCalls("delete shop/db-0"))
		require.Empty(t, c.zero)
	})
}

func TestDrainGracePeriod(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := &graceRecorder{stubAPI: newStubAPI().addPods(newWebPods(1)...)}
		grace := lifecycle.Duration(7 * time.Second)
		require.NoError(t, kube.Drain(t.Context(), c, here, kube.WithPolicy(kube.Policy{GracePeriod: &grace})))
		require.Equal(t, 7*time.Second, *c.grace)
		c = &graceRecorder{stubAPI: newStubAPI().addPods(newWebPods(1)...)}
		require.NoError(t, kube.Drain(t.Context(), c, here))
		require.Nil(t, c.grace)
	})
}

type graceRecorder struct {
	*stubAPI
	grace *time.Duration
}

func (g *graceRecorder) Evict(ctx context.Context, p kube.PodRef, grace *time.Duration) error {
	g.grace = grace
	return g.stubAPI.Evict(ctx, p, grace)
}

// A pod that was replaced by another of the same name counts as gone, and the new pod is kept.
func TestReplacedUnderItsName(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI().addPods(newTestPod("shop/db-0", "StatefulSet/db"))
		c.before = func(verb, name string) error {
			if verb == "evict" {
				c.withLock(func() {
					p := c.pods[name]
					c.removePod(p)
					next := newTestPod(name, "StatefulSet/db", moveToOtherNode)
					next.UID = "later"
					c.storePod(next)
				})
			}
			return nil
		}
		require.NoError(t, kube.Drain(t.Context(), c, here, kube.WithTimeout(time.Minute)))
		require.Equal(t, []string{"shop/db-0"}, c.remainingPodNames())
		require.Zero(t, c.pods["shop/db-0"].Deleting)
		require.Equal(t, 1, c.countCalls("evict"))
	})
}

// A response that a pod is gone is ignored while a live list contains the pod.
func TestGonePodIsConfirmedByLiveList(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI().addPods(newWebPods(1)...)
		c.before = func(verb, name string) error {
			if verb == "evict" && c.countCalls("evict") == 1 {
				return notFoundError(name) // a stale response
			}
			return nil
		}
		require.NoError(t, kube.Drain(t.Context(), c, here))
		require.Empty(t, c.remainingPodNames())
		require.Equal(t, 2, c.countCalls("evict"))
	})
}

// An owner whose access to the API is revoked stops, and does not count the pods as gone.
func TestFencedOwnerStops(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI().addPods(newWebPods(2)...)
		c.before = func(verb, _ string) error {
			if verb == "evict" {
				return lifecycle.Wrap(lifecycle.Conflict.Errorf("another owner has taken run r over"), here)
			}
			return nil
		}
		began := time.Now()
		require.ErrorIs(t, kube.Drain(t.Context(), c, here), lifecycle.Conflict)
		require.Less(t, time.Since(began), time.Minute)
		require.Len(t, c.remainingPodNames(), 2)
	})
}

func unavailableError(verb, name string) error {
	return lifecycle.Unavailable.Errorf("%s %s: connection refused", verb, name)
}

func TestServerUnavailableDuringDrain(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI().addPods(newWebPods(300)...)
		c.latency = 100 * time.Millisecond
		time.AfterFunc(150*time.Millisecond, func() {
			c.withLock(func() { c.before = unavailableError })
			c.closeWatches()
		})
		time.AfterFunc(2*time.Minute, func() { c.withLock(func() { c.before = nil }) })
		began := time.Now()
		var texts []string
		require.NoError(t, kube.Drain(t.Context(), c, here,
			kube.WithProgress(func(p kube.Progress) { texts = append(texts, p.String()) })))
		require.Empty(t, c.remainingPodNames())
		require.Less(t, time.Since(began), 2*time.Minute+20*time.Second)
		require.True(t, slices.ContainsFunc(texts, func(s string) bool {
			return strings.Contains(s, "connection refused")
		}), "%q", texts)
		assertCordoned(t, c, true)
	})
}

// The drain copes with a server that was restored from a backup: gone pods reappear, and versions
// repeat.
func TestServerWithAnOlderState(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI().addPods(newWebPods(20)...)
		c.latency = 100 * time.Millisecond
		then, version := map[string]*kube.Pod{}, 0
		time.AfterFunc(50*time.Millisecond, func() {
			c.withLock(func() { then, version = maps.Clone(c.pods), c.version })
		})
		time.AfterFunc(1150*time.Millisecond, func() {
			c.withLock(func() { c.pods, c.version, c.history = then, version, nil })
			c.closeWatches()
		})
		c.slots = make(chan struct{}, 10)
		require.NoError(t, kube.Drain(t.Context(), limitedAPI{c}, here))
		require.Empty(t, c.remainingPodNames())
		require.Greater(t, c.countCalls("evict"), 20)
		assertCordoned(t, c, true)
	})
}

// Drain also waits for a server that is unavailable at the beginning.
func TestServerUnavailableAtStart(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI().addPods(newWebPods(2)...)
		c.before = unavailableError
		time.AfterFunc(time.Minute, func() { c.withLock(func() { c.before = nil }) })
		require.NoError(t, kube.Drain(t.Context(), c, here))
		c.before = unavailableError
		err := kube.Drain(t.Context(), c, here, kube.WithTimeout(time.Minute))
		require.ErrorIs(t, err, lifecycle.Timeout)
		require.ErrorContains(t, err, "connection refused")
	})
}

func TestDrainSurvivesBrokenWatch(t *testing.T) {
	for name, spoil := range map[string]func(*stubAPI){
		"gone":    func(c *stubAPI) { c.oldest = c.version + 5 },
		"deaf":    func(c *stubAPI) { c.deaf = true },
		"refused": func(c *stubAPI) { c.before = failOnVerb("watch", unavailableError("watch", "")) },
		"odd":     func(c *stubAPI) { c.before = failOnVerb("watch", errors.New("unexpected EOF")) },
	} {
		t.Run(name, func(t *testing.T) {
			runInSynctest(t, func(t *testing.T) {
				c := newStubAPI().addPods(newWebPods(3)...)
				c.ends = 20 * time.Second
				spoil(c)
				began := time.Now()
				require.NoError(t, kube.Drain(t.Context(), c, here))
				require.Empty(t, c.remainingPodNames())
				require.LessOrEqual(t, time.Since(began), 70*time.Second)
				require.LessOrEqual(t, c.countCalls("pods"), 12)
				require.Equal(t, 3, c.countCalls("evict"))
			})
		})
	}
}

func failOnVerb(verb string, err error) func(string, string) error {
	return func(v, _ string) error {
		if v == verb {
			return err
		}
		return nil
	}
}

// Drain pauses between watches that end at once.
func TestWatchThatEndsAtOnce(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := &shortWatchAPI{newStubAPI().addPods(newWebPods(3)...)}
		c.ends = time.Minute
		require.NoError(t, kube.Drain(t.Context(), c, here))
		require.LessOrEqual(t, c.countCalls("pods"), 15)
	})
}

type shortWatchAPI struct{ *stubAPI }

func (shortWatchAPI) WatchPods(context.Context, kube.PodQuery, string, func(kube.PodChange) error) error {
	return nil
}

// After a lost response to an eviction, the pod is checked, and not evicted again (I9).
func TestLostResponses(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI().addPods(newWebPods(5)...)
		c.ends = 20 * time.Second
		c.after = func(verb, name string) error {
			return lifecycle.Unknown.Errorf("%s %s: the connection broke", verb, name)
		}
		require.NoError(t, kube.Drain(t.Context(), c, here))
		require.Empty(t, c.remainingPodNames())
		require.Equal(t, 5, c.countCalls("evict"))
		require.Equal(t, 1, c.countCalls("patch"))
		assertCordoned(t, c, true)
	})
}

// An eviction without effect is repeated after a live list has shown that.
func TestAcceptedWithoutEffect(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI().addPods(newWebPods(1)...)
		c.onEvict = func(*kube.Pod) bool { c.onEvict = nil; return true }
		require.NoError(t, kube.Drain(t.Context(), c, here, kube.WithTimeout(5*time.Minute)))
		require.Empty(t, c.remainingPodNames())
		require.Equal(t, 2, c.countCalls("evict"))
	})
}

func TestRefusedByTheServer(t *testing.T) {
	for _, kind := range []lifecycle.Kind{lifecycle.Denied, lifecycle.Unauthenticated, lifecycle.Invalid} {
		for _, verb := range []string{"evict", "watch", "pods", "patch"} {
			t.Run(string(kind)+" "+verb, func(t *testing.T) {
				runInSynctest(t, func(t *testing.T) {
					c := newStubAPI().addPods(newWebPods(3)...)
					c.ends = time.Hour
					c.before = func(v, name string) error {
						if v == verb && c.countCalls("patch") < 2 {
							return kind.Errorf("no %s for you", verb)
						}
						return nil
					}
					began := time.Now()
					require.ErrorIs(t, kube.Drain(t.Context(), c, here), kind)
					require.Zero(t, time.Since(began))
					assertCordoned(t, c, false)
				})
			})
		}
	}
}

func TestFinalizer(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI().addPods(newTestPod("shop/db-0", "StatefulSet/db", addFinalizer))
		var why []string
		err := kube.Drain(t.Context(), c, here, kube.WithTimeout(3*time.Minute),
			kube.WithPowerOffCheck(alwaysPoweredOff), kube.WithProgress(func(p kube.Progress) {
				for _, b := range p.Blockers {
					why = append(why, b.Reason)
				}
			}))
		s := assertStuckError(t, err, lifecycle.Timeout)
		require.Equal(t, "the pod is waiting for its finalizers (example.com/volume): check the controllers that "+
			"handle them", s.Blockers[0].Reason)
		require.Contains(t, why, s.Blockers[0].Reason, "it is told before the deadline too")
		require.Empty(t, c.zero, "the node is ready")
		assertCordoned(t, c, false)
	})
}

func alwaysPoweredOff(context.Context) (bool, error) { return true, nil }

// No pod object is removed while its containers may run, because a StatefulSet would start a
// duplicate.
func TestDrainStartsNoDuplicatePods(t *testing.T) {
	for name, row := range map[string]struct {
		isOff   func(context.Context) (bool, error)
		status  string
		gone    bool
		removed bool
		why     string
	}{
		"not confirmed": {nil, "Unknown", false, false, "the machine is not confirmed to be off"},
		"not off": {
			func(context.Context) (bool, error) { return false, nil }, "Unknown", false, false,
			"the machine is not off",
		},
		"proof fails": {
			func(context.Context) (bool, error) { return true, errors.New("BMC is mute") }, "False", false, false,
			"BMC is mute",
		},
		"ready":                  {alwaysPoweredOff, "True", false, false, "check its containers"},
		"confirmed, Unknown":     {alwaysPoweredOff, "Unknown", false, true, ""},
		"confirmed, False":       {alwaysPoweredOff, "False", false, true, ""},
		"confirmed, no Node":     {alwaysPoweredOff, "", true, true, ""},
		"no Node, not confirmed": {nil, "", true, false, "the Node was deleted"},
		"Node and not ready":     {nil, "False", false, false, "Ready is False: Kubelet says so"},
	} {
		t.Run(name, func(t *testing.T) {
			runInSynctest(t, func(t *testing.T) {
				c := newStubAPI().addPods(newTestPod("shop/db-0", "StatefulSet/db"),
					newTestPod("shop/db-1", "StatefulSet/db", markDeleting))
				c.dead = true
				time.AfterFunc(time.Second, func() {
					c.withLock(func() {
						c.nodes[here].Conditions = readyCondition(row.status)
						if row.gone {
							delete(c.nodes, here)
						}
					})
				})
				opts := []kube.Option{kube.WithTimeout(4 * time.Minute)}
				if row.isOff != nil {
					opts = append(opts, kube.WithPowerOffCheck(row.isOff))
				}
				began := time.Now()
				err := kube.Drain(t.Context(), c, here, opts...)
				if row.removed {
					require.NoError(t, err)
					require.Len(t, c.zero, 2)
					require.LessOrEqual(t, time.Since(began), 10*time.Second)
					return
				}
				require.Empty(t, c.zero)
				require.Contains(t, assertStuckError(t, err, lifecycle.Timeout).Blockers[0].Reason, row.why)
			})
		})
	}
}

func TestPowerOffVerificationIsCheckedOncePerPoll(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI().addPods(newWebPods(20)...)
		c.dead = true
		c.nodes[here].Conditions = readyCondition("Unknown")
		asked := 0
		err := kube.Drain(t.Context(), c, here, kube.WithTimeout(time.Minute),
			kube.WithPowerOffCheck(func(context.Context) (bool, error) {
				asked++
				return false, nil
			}))
		require.ErrorIs(t, err, lifecycle.Timeout)
		require.LessOrEqual(t, asked, 30)
		require.GreaterOrEqual(t, asked, 20)
	})
}

// An administrator's cordon is kept, whether the drain succeeds or fails (I8).
func TestAdministratorsCordonStays(t *testing.T) {
	for _, mark := range []string{"", "somebody 3"} {
		for _, fails := range []bool{false, true} {
			runInSynctest(t, func(t *testing.T) {
				c := newStubAPI().addPods(newWebPods(2)...)
				c.nodes[here].Unschedulable = true
				if mark != "" {
					c.nodes[here].Annotations = map[string]string{markName: mark}
				}
				c.dead = fails
				err := kube.Drain(t.Context(), c, here, kube.WithTimeout(time.Minute))
				require.Equal(t, fails, err != nil, "%v", err)
				require.NoError(t, kube.Uncordon(t.Context(), c, here))
				require.True(t, c.getNode(here).Unschedulable)
				require.Equal(t, mark, c.getNode(here).Annotations[markName])
				require.Zero(t, c.countCalls("patch"))
			})
		}
	}
}

// A cordon that the same owner made before the drain is kept too.
func TestEarlierCordonOfOursStays(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI().addPods(newWebPods(2)...)
		c.dead = true
		require.NoError(t, kube.Cordon(t.Context(), c, here))
		require.Error(t, kube.Drain(t.Context(), c, here, kube.WithTimeout(time.Minute)))
		assertCordoned(t, c, true)
	})
}

func TestCancelEndsPromptly(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI().addPods(newWebPods(50)...)
		c.latency = 10 * time.Second
		ctx, cancel := context.WithCancel(t.Context())
		began := time.Now()
		time.AfterFunc(3*time.Second, cancel)
		err := kube.Drain(ctx, c, here)
		require.Equal(t, 3*time.Second, time.Since(began))
		require.ErrorIs(t, err, context.Canceled)
		require.Len(t, assertStuckError(t, err, lifecycle.Canceled).Blockers, 50)
		assertCordoned(t, c, false)
	})
}

// When uncordoning fails, the error tells that too.
func TestUndoThatFails(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI().addPods(newWebPods(1)...)
		c.dead = true
		time.AfterFunc(50*time.Second, func() { c.withLock(func() { c.before = unavailableError }) })
		began := time.Now()
		err := kube.Drain(t.Context(), c, here, kube.WithTimeout(time.Minute))
		require.Equal(t, 90*time.Second, time.Since(began))
		assertStuckError(t, err, lifecycle.Timeout)
		require.ErrorContains(t, err, "the node is still cordoned and must be uncordoned manually")
	})
}

func TestNodeDeletedMeanwhile(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI().addPods(newWebPods(3)...)
		c.ends = 100 * time.Second
		time.AfterFunc(time.Second, func() { c.withLock(func() { delete(c.nodes, here) }) })
		require.NoError(t, kube.Drain(t.Context(), c, here))
		require.Empty(t, c.remainingPodNames())
		require.ErrorIs(t, kube.Uncordon(t.Context(), c, here), lifecycle.NotFound)
	})
}

func TestFailedDrainOfADeletedNodeHasNoCordonToUndo(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI().addPods(newWebPods(3)...)
		c.ends = time.Hour
		time.AfterFunc(time.Second, func() { c.withLock(func() { delete(c.nodes, here) }) })

		err := kube.Drain(t.Context(), c, here, kube.WithTimeout(time.Minute))

		require.ErrorIs(t, err, lifecycle.Timeout)
		require.NotErrorIs(t, err, lifecycle.NotFound)
	})
}

// A pod that was bound just before the cordon is drained too.
func TestLatePod(t *testing.T) {
	late := func(p kube.Pod) *stubAPI {
		c := newStubAPI().addPods(newWebPods(1)...)
		c.before = func(verb, _ string) error {
			if verb == "patch" && c.countCalls("patch") == 1 {
				c.withLock(func() { c.deaf = true })
				c.addPods(p)
			}
			return nil
		}
		return c
	}
	runInSynctest(t, func(t *testing.T) {
		c := late(newTestPod("shop/late", "ReplicaSet/late"))
		require.NoError(t, kube.Drain(t.Context(), c, here))
		require.Empty(t, c.remainingPodNames())
	})
	runInSynctest(t, func(t *testing.T) {
		c := late(newTestPod("shop/late", ""))
		err := kube.Drain(t.Context(), c, here)
		require.Contains(t, assertStuckError(t, err, lifecycle.Timeout).Blockers[0].Reason, "it has no controller")
		require.Equal(t, []string{"shop/late"}, c.remainingPodNames())
		assertCordoned(t, c, false)
	})
}

// A pod of kubectl debug on the node does not end the drain: it is reported as a blocker.
func TestDebugPodIsReportedAsBlocker(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI().addPods(newWebPods(2)...)
		c.ends = 20 * time.Second
		debugger := newTestPod("default/node-debugger", "", func(p *kube.Pod) { p.ToleratesCordon = true })
		time.AfterFunc(5*time.Second, func() { c.addPods(debugger) })
		time.AfterFunc(2*time.Minute, func() {
			debugger.Phase = kube.Succeeded
			c.addPods(debugger)
		})
		began := time.Now()
		var named time.Duration
		require.NoError(t, kube.Drain(t.Context(), c, here, kube.WithProgress(func(p kube.Progress) {
			if named == 0 && strings.Contains(p.String(),
				"default/node-debugger, since 00:00:05 UTC: it has no controller") {
				named = time.Since(began)
			}
		})))
		require.Equal(t, 6*time.Second, named)
		require.Empty(t, c.remainingPodNames())
		require.Equal(t, 140*time.Second, time.Since(began))
		assertCordoned(t, c, true)
	})
}

// When a pod of a DaemonSet fails and is started again during the drain, the new pod is kept.
func TestDaemonThatFailsMeanwhile(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI().addPods(newWebPods(1)...)
		c.ends = 10 * time.Second
		time.AfterFunc(time.Second, func() {
			c.addPods(newTestPod("kube-system/agent", "DaemonSet/agent", func(p *kube.Pod) { p.Phase = kube.Failed }))
		})
		require.NoError(t, kube.Drain(t.Context(), c, here))
		require.Equal(t, []string{"kube-system/agent"}, c.remainingPodNames())
		p, err := kube.PredictDrain(t.Context(), c, here)
		require.NoError(t, err)
		require.Empty(t, p.RemainingPods())
	})
}

// Pods that tolerate a cordon are evicted once. When their controller starts them again on the
// node, they are kept, and the node still counts as drained.
func TestPodThatToleratesTheCordon(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI()
		operator := func(i int) kube.Pod {
			return newTestPod(fmt.Sprintf("net/operator-%d", i), "ReplicaSet/operator", addEmptyDirs,
				func(p *kube.Pod) {
					p.ToleratesCordon, p.Created = true, time.Now()
				})
		}
		c.addPods(newWebPods(3)...).addPods(operator(0))
		c.onEvict = func(p *kube.Pod) bool {
			if p.ToleratesCordon {
				c.storePod(operator(len(c.calls)))
			}
			return false
		}
		time.Sleep(time.Minute)
		began := time.Now()
		lossy := kube.WithPolicy(kube.Policy{EmptyDir: true})
		require.NoError(t, kube.Cordon(t.Context(), c, here)) // as a run does first
		require.NoError(t, kube.Drain(t.Context(), c, here, lossy))
		require.Equal(t, time.Second, time.Since(began))
		require.Equal(t, 1, c.countCalls("evict net/"))
		require.Len(t, c.remainingPodNames(), 1)
		p, err := kube.PredictDrain(t.Context(), c, here)
		require.NoError(t, err)
		require.Empty(t, p.RemainingPods())
		require.False(t, p.IsNodeDrained(), "the next drain evicts it once, too")
	})
}

func TestFiveHundredPods(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI().addPods(newWebPods(500)...)
		c.latency = 100 * time.Millisecond
		began := time.Now()
		require.NoError(t, kube.Drain(t.Context(), c, here))
		require.Empty(t, c.remainingPodNames())
		require.Equal(t, 100, c.most)
		require.Equal(t, 1500*time.Millisecond, time.Since(began))
		require.Equal(t, 500, c.countCalls("evict"))
		require.Equal(t, 2, c.countCalls("pods"))
	})
}

// A thousand drains in one process use a limited number of goroutines.
func TestThousandNodes(t *testing.T) {
	const nodes, perNode, slots = 1000, 5, 100
	runInSynctest(t, func(t *testing.T) {
		before := runtime.NumGoroutine()
		fleet := make([]limitedAPI, nodes)
		shared := make(chan struct{}, slots)
		for i := range fleet {
			c := newStubAPI().addPods(newWebPods(perNode)...)
			c.slots, c.latency = shared, 100*time.Millisecond
			fleet[i] = limitedAPI{c}
		}
		peak := 0
		var counter sync.WaitGroup
		done := make(chan struct{})
		counter.Go(func() {
			every := time.NewTicker(10 * time.Millisecond)
			defer every.Stop()
			for {
				select {
				case <-every.C:
					peak = max(peak, runtime.NumGoroutine())
				case <-done:
					return
				}
			}
		})
		var wg sync.WaitGroup
		errs := make([]error, nodes)
		for i := range fleet {
			wg.Go(func() { errs[i] = kube.Drain(t.Context(), fleet[i], here) })
		}
		wg.Wait()
		close(done)
		counter.Wait()
		require.NoError(t, errors.Join(errs...))
		for _, c := range fleet {
			require.Empty(t, c.remainingPodNames())
		}
		t.Logf("at most %d goroutines for %d drains", peak-before, nodes)
		require.LessOrEqual(t, peak-before, 2*nodes+3*slots,
			"one for the drain, one for its watch, the slots, and the toy's timers")
		require.GreaterOrEqual(t, peak-before, 2*nodes)
		require.Empty(t, shared, "slots that were not given back")
	})
}

// The zero EvictionLimiter means no limit.
func TestLimiterWithoutSlots(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := limitedAPI{newStubAPI().addPods(newWebPods(3)...)}
		require.NoError(t, kube.Drain(t.Context(), c, here))
	})
}

// The drain handles changes of its pods while no slot is free.
func TestNoSlotIsFree(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := limitedAPI{newStubAPI().addPods(newWebPods(3)...)}
		c.slots = make(chan struct{}, 1)
		c.slots <- struct{}{}
		time.AfterFunc(time.Minute, func() {
			for _, p := range newWebPods(3) {
				c.withLock(func() { c.removePod(c.pods[p.Ref().String()]) })
			}
		})
		require.NoError(t, kube.Drain(t.Context(), c, here))
		require.Zero(t, c.countCalls("evict"))
	})
}

func TestDrainProgress(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI().addPods(newWebPods(3)...).addPods(newTestPod("shop/agent", "DaemonSet/agent"))
		c.ends = 3 * time.Second
		var seen []kube.Progress
		require.NoError(t, kube.Drain(t.Context(), c, here,
			kube.WithProgress(func(p kube.Progress) { seen = append(seen, p) })))
		require.Empty(t, cmp.Diff([]kube.Progress{
			{Node: here, Total: 3},
			{Node: here, Total: 3, Evicting: 3},
			{Node: here, Total: 3, Gone: 3},
		}, seen))
	})
}

// In a run, the run owns the cordon, and its observers receive the progress.
func TestDrainInRunOwnsCordon(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI().addPods(newWebPods(2)...)
		c.budgets = []kube.PodDisruptionBudget{newTestBudget("web", "web", 0, 2, 1, 2)}
		time.AfterFunc(20*time.Second, func() { c.withLock(func() { c.budgets[0].Allowed = 2 }) })
		var details []string
		p := &lifecycle.Plan{ID: "r-1", Kind: "test", Target: here, Steps: []lifecycle.Step{{
			ID: "drain", Effect: lifecycle.Idempotent, Do: func(ctx context.Context) error {
				return kube.Drain(ctx, c, here)
			},
		}}}
		require.NoError(t, engine.Run(t.Context(), p, lifecycle.WithObserver(func(e lifecycle.Event) {
			if e.Type == lifecycle.EventWait {
				details = append(details, e.Detail)
			}
		})))
		require.Equal(t, "r-1 1", c.getNode(here).Annotations[markName])
		require.Contains(t, details, "pods to leave ncn-w001: 0 of 2 pods evicted, 0 terminating; "+
			"shop/web-000 (ReplicaSet/web), since 00:00:00 UTC: PodDisruptionBudget shop/web currently allows "+
			"0 disruptions: 2 of 2 pods healthy, 1 required; "+
			"shop/web-001 (ReplicaSet/web), since 00:00:00 UTC: PodDisruptionBudget shop/web currently allows "+
			"0 disruptions: 2 of 2 pods healthy, 1 required")
		require.LessOrEqual(t, len(details), 11, "at most one per poll")
	})
}

// The drain fails when somebody uncordons the node.
func TestUncordonedDuringTheDrain(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI().addPods(newWebPods(3)...)
		c.latency = 10 * time.Second
		time.AfterFunc(5*time.Second, func() {
			c.withLock(func() { c.nodes[here].Unschedulable, c.nodes[here].CordonManager = false, "" })
		})
		err := kube.Drain(t.Context(), c, here)
		require.ErrorIs(t, err, lifecycle.Precondition)
		require.ErrorContains(t, err, "uncordoned")
	})
}

// The drain fails when the Node was deleted and has registered again, because the new Node is not
// cordoned.
func TestRegisteredAgainDuringTheDrain(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI().addPods(newWebPods(3)...)
		c.latency = 10 * time.Second
		time.AfterFunc(5*time.Second, func() {
			c.withLock(func() {
				c.nodes[here] = &kube.Node{
					Meta: kube.Meta{Name: here, UID: "later", Version: "1"}, Conditions: readyCondition("True"),
				}
			})
		})
		err := kube.Drain(t.Context(), c, here)
		require.ErrorIs(t, err, lifecycle.Precondition)
		require.ErrorContains(t, err, "registered again")
		require.Equal(t, "1", c.getNode(here).Version, "the new Node was left alone")
	})
}

// An old proof that the machine is off is refused, because somebody may have turned the machine on
// since.
func TestStalePowerOffVerificationIsRefused(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI().addPods(newTestPod("shop/db-0", "StatefulSet/db", markDeleting))
		c.dead = true
		c.nodes[here].Conditions = readyCondition("Unknown")
		c.slots = make(chan struct{}, 1)
		c.slots <- struct{}{} // another drain's call hangs
		off := true
		time.AfterFunc(15*time.Second, func() { c.withLock(func() { off = false }) })
		time.AfterFunc(25*time.Second, func() { <-c.slots })
		err := kube.Drain(t.Context(), limitedAPI{c}, here, kube.WithTimeout(2*time.Minute),
			kube.WithPowerOffCheck(func(context.Context) (is bool, err error) {
				c.withLock(func() { is = off })
				return is, nil
			}))
		require.ErrorIs(t, err, lifecycle.Timeout)
		require.Empty(t, c.zero)
	})
}
