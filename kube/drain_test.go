package kube_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/kube"
)

func TestDrainEmptiesTheNode(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI().addPods(newWebPods(140)...).addPods(
			newTestPod("shop/web-900", "ReplicaSet/web", moveToOtherNode))
		api.latency = 100 * time.Millisecond
		began := time.Now()

		require.NoError(t, kube.Drain(t.Context(), api, testNode))

		require.Equal(t, []string{"shop/web-900"}, api.remainingPodNames())
		assertCordoned(t, api)
		require.Equal(t, "lifecycle 0", api.getNode(testNode).Annotations[cordonMarkKey])
		require.Equal(t, 100, api.peakEvictions, "evictions at once")
		require.Equal(t, 1200*time.Millisecond, time.Since(began),
			"two rounds of evictions, and the end of the last pod")
		wantCalls := map[string]int{
			"pods": 2, "watch": 1, "node": 2, "patch": 1, "evict": 140, "delete": 0, "budgets": 0,
		}
		for verb, want := range wantCalls {
			require.Equal(t, want, api.countCalls(verb), verb)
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

	effects := map[kube.DrainBehavior]struct {
		err                 error
		evictions, podsLeft int
		isCordoned          bool
	}{
		evict:  {evictions: 1, isCordoned: true},
		skip:   {podsLeft: 1, isCordoned: true},
		wait:   {isCordoned: true},
		refuse: {err: lifecycle.Precondition, podsLeft: 1},
	}

	tests := map[string]struct {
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
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			runInSynctest(t, func(t *testing.T) {
				api := newStubAPI().addPods(tt.pod)
				opts := []kube.Option{kube.WithTimeout(time.Minute)}
				if tt.opt != nil {
					opts = append(opts, tt.opt)
				}

				prediction, err := kube.PredictDrain(t.Context(), api, testNode, opts...)
				require.NoError(t, err)
				require.Len(t, prediction.Pods, 1)
				require.Equal(t, tt.want, prediction.Pods[0].Action)

				if tt.want == wait {
					api.changeAfter(time.Second, func() {
						api.removePod(api.pods[tt.pod.Ref().String()])
					})
				}
				err = kube.Drain(t.Context(), api, testNode, opts...)

				want := effects[tt.want]
				require.ErrorIs(t, err, want.err)
				require.ErrorIs(t, prediction.RefusalError(), want.err)
				require.Equal(t, want.evictions, api.countCalls("evict"))
				require.Len(t, api.remainingPodNames(), want.podsLeft)
				require.Equal(t, want.isCordoned, api.getNode(testNode).Unschedulable)
				require.Zero(t, api.countCalls("delete"))
			})
		})
	}
}

func TestDrainRefusesBeforeAnyEffect(t *testing.T) {
	api := newStubAPI().addPods(newWebPods(3)...).addPods(newTestPod("shop/lone", ""),
		newTestPod("shop/cache", "ReplicaSet/cache", addEmptyDirs), newTestPod("shop/both", "", addEmptyDirs))

	err := kube.Drain(t.Context(), api, testNode)

	require.ErrorIs(t, err, lifecycle.Precondition)
	tests := []string{
		"ncn-w001", "nothing was changed", "shop/lone: it has no controller", "allow unmanaged pods in namespace shop",
		"shop/cache (ReplicaSet/cache): the data in its emptyDir volumes (cache, tmp) would be lost",
		"set emptyDir in the drain policy",
		"shop/both: the data in its emptyDir volumes (cache, tmp) would be lost: set emptyDir in the drain policy " +
			"to allow that; and it has no controller",
	}
	for _, want := range tests {
		require.ErrorContains(t, err, want)
	}
	assertNoWrites(t, api)
}

func TestInvalidBeforeAnyEffect(t *testing.T) {
	tests := map[string]kube.Policy{
		"delete without a reason":   {Namespaces: map[string]kube.Rule{"shop": {Action: kube.Delete}}},
		"default without a reason":  {Default: kube.Rule{Action: kube.Delete}},
		"unknown action":            {Namespaces: map[string]kube.Rule{"shop": {Action: "force"}}},
		"namespace after a space":   {Namespaces: map[string]kube.Rule{" shop": {Action: kube.Skip}}},
		"namespace in capitals":     {Namespaces: map[string]kube.Rule{"Shop": {Action: kube.Skip}}},
		"namespace pattern":         {Namespaces: map[string]kube.Rule{"shop-*": {Action: kube.Skip}}},
		"empty namespace":           {Namespaces: map[string]kube.Rule{"": {Action: kube.Skip}}},
		"long namespace":            {Namespaces: map[string]kube.Rule{strings.Repeat("a", 64): {Action: kube.Skip}}},
		"empty selector":            {MustFinish: []string{" "}},
		"invalid selector":          {MustFinish: []string{"a=b", "a:b"}},
		"negative grace":            {GracePeriod: new(lifecycle.Duration(-time.Second))},
		"grace that frees the name": {GracePeriod: new(lifecycle.Duration(0))},
		"grace below a second":      {GracePeriod: new(lifecycle.Duration(time.Millisecond))},
	}
	for name, p := range tests {
		t.Run(name, func(t *testing.T) {
			api := newStubAPI().addPods(newWebPods(1)...)

			require.ErrorIs(t, kube.Drain(t.Context(), api, testNode, kube.WithPolicy(p)), lifecycle.Invalid)
			_, err := kube.PredictDrain(t.Context(), api, testNode, kube.WithPolicy(p))
			require.ErrorIs(t, err, lifecycle.Invalid)
			require.Empty(t, api.calls)
		})
	}

	t.Run("no API", func(t *testing.T) {
		require.ErrorIs(t, kube.Drain(t.Context(), nil, testNode), lifecycle.Invalid)
	})
	for _, name := range []string{"", "a/b", "..", "-x", "UPPER"} {
		t.Run("node name "+name, func(t *testing.T) {
			require.ErrorIs(t, kube.Drain(t.Context(), newStubAPI(), name), lifecycle.Invalid, name)
		})
	}
	t.Run("a qualified name is valid", func(t *testing.T) {
		require.NoError(t, kube.Drain(t.Context(), newStubAPI("ip-10-0-0-1.example.net"), "ip-10-0-0-1.example.net"))
	})
	t.Run("unknown node", func(t *testing.T) {
		require.ErrorIs(t, kube.Drain(t.Context(), newStubAPI("other"), testNode), lifecycle.NotFound)
	})
}

// A blocker is named within one polling interval, and at the deadline, and the node is uncordoned
// (I11).
func TestBudgetThatNeverAllows(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI().addPods(newTestPod("shop/db-0", "StatefulSet/db"),
			newTestPod("shop/db-1", "StatefulSet/db", moveToOtherNode))
		api.budgets = []kube.PodDisruptionBudget{
			newTestBudget("db", "db", budgetCounts{healthy: 2, desired: 2, expected: 2}),
		}
		began := time.Now()
		var reportedAfter time.Duration

		err := kube.Drain(t.Context(), api, testNode, kube.WithTimeout(5*time.Minute),
			kube.WithProgress(func(p kube.Progress) {
				if reportedAfter == 0 && len(p.Blockers) == 1 && len(p.Blockers[0].Budgets) == 1 {
					reportedAfter = time.Since(began)
				}
			}))

		require.Equal(t, 2*time.Second, reportedAfter)
		stuck := assertStuckError(t, err, lifecycle.Timeout)
		want := []kube.Blocker{{
			Pod:   kube.PodRef{Namespace: "shop", Name: "db-0", UID: "uid-shop/db-0"},
			Owner: "StatefulSet/db", Since: began,
			Reason: "PodDisruptionBudget shop/db allows no disruptions: it requires 2 of 2 pods to be healthy " +
				"(ask its owner to relax it)",
			Budgets: []kube.BudgetStatus{
				{Namespace: "shop", Name: "db", Healthy: 2, Desired: 2, Expected: 2, NeverAllows: true},
			},
		}}
		require.Empty(t, cmp.Diff(want, stuck.Blockers))
		require.ErrorContains(t, err, "shop/db-0 (StatefulSet/db): PodDisruptionBudget shop/db allows no "+
			"disruptions: it requires 2 of 2 pods to be healthy")
		require.ErrorContains(t, err, "waited 5m0s")
		require.Equal(t, 5*time.Minute, time.Since(began))
		assertUncordoned(t, api)
		require.Len(t, api.remainingPodNames(), 2)
		require.LessOrEqual(t, api.countCalls("evict"), 34, "every 5 polls")
		require.Zero(t, api.countCalls("delete"))
	})
}

// When a budget allows one eviction, exactly one is sent.
func TestBudgetThatAllowsOneAtATime(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI()
		for i := range 6 {
			api.addPods(newTestPod(fmt.Sprintf("shop/db-%d", i), "StatefulSet/db"))
		}
		api.budgets = []kube.PodDisruptionBudget{
			newTestBudget("db", "db", budgetCounts{allowed: 1, healthy: 7, desired: 6, expected: 7}),
		}
		heal := time.NewTicker(7 * time.Second)
		defer heal.Stop()
		ctx, cancel := context.WithCancel(t.Context())
		go func() {
			for {
				select {
				case <-heal.C:
					api.withLock(func() { api.budgets[0].Allowed, api.budgets[0].Healthy = 1, 7 })
				case <-ctx.Done():
					return
				}
			}
		}()

		began := time.Now()
		require.NoError(t, kube.Drain(t.Context(), api, testNode))
		cancel()

		require.Empty(t, api.remainingPodNames())
		require.LessOrEqual(t, time.Since(began), 5*7*time.Second+4*time.Second, "within one poll after each turn")
		require.LessOrEqual(t, api.countCalls("evict"), 40)
	})
}

func TestTwoBudgetsOverOnePod(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI().addPods(newWebPods(2)...)
		api.budgets = []kube.PodDisruptionBudget{
			newTestBudget("one", "web", budgetCounts{allowed: 5, healthy: 9, desired: 4, expected: 9}),
			newTestBudget("two", "web", budgetCounts{allowed: 5, healthy: 9, desired: 4, expected: 9}),
		}

		err := kube.Drain(t.Context(), api, testNode, kube.WithTimeout(time.Minute))

		stuck := assertStuckError(t, err, lifecycle.Timeout)
		require.Len(t, stuck.Blockers, 2)
		require.Equal(t, "PodDisruptionBudgets shop/one and shop/two cover the same pod, so the API server refuses "+
			"to evict it: change their selectors", stuck.Blockers[0].Reason)
		require.Len(t, stuck.Blockers[0].Budgets, 2)
		assertUncordoned(t, api)
	})
}

func TestDeleteRule(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI().addPods(newWebPods(2)...).addPods(newTestPod("shop/db-0", "StatefulSet/db"),
			newTestPod("kept/db-0", "StatefulSet/db"))
		api.budgets = []kube.PodDisruptionBudget{
			newTestBudget("db", "db", budgetCounts{healthy: 1, desired: 1, expected: 1}),
		}

		require.NoError(t, kube.Drain(t.Context(), api, testNode, withNamespaceRules(map[string]kube.Rule{
			"shop": {Action: kube.Delete, Reason: "CHG-4711"}, "kept": {Action: kube.Skip},
		})))

		require.Equal(t, []string{"kept/db-0"}, api.remainingPodNames())
		require.Equal(t, 1, api.countCalls("delete"), "only what a budget blocks is deleted: %v", api.calls)
		require.Equal(t, 1, api.countCalls("delete shop/db-0"))
		require.Empty(t, api.forceDeleted)
	})
}

func TestDrainGracePeriod(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := &graceRecorder{stubAPI: newStubAPI().addPods(newWebPods(1)...)}
		grace := lifecycle.Duration(7 * time.Second)
		require.NoError(t, kube.Drain(t.Context(), api, testNode, kube.WithPolicy(kube.Policy{GracePeriod: &grace})))
		require.Equal(t, 7*time.Second, *api.grace)

		api = &graceRecorder{stubAPI: newStubAPI().addPods(newWebPods(1)...)}
		require.NoError(t, kube.Drain(t.Context(), api, testNode))
		require.Nil(t, api.grace)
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
		api := newStubAPI().addPods(newTestPod("shop/db-0", "StatefulSet/db"))
		api.before = func(verb, name string) error {
			if verb == "evict" {
				api.withLock(func() {
					p := api.pods[name]
					api.removePod(p)
					next := newTestPod(name, "StatefulSet/db", moveToOtherNode)
					next.UID = "later"
					api.storePod(next)
				})
			}
			return nil
		}

		require.NoError(t, kube.Drain(t.Context(), api, testNode, kube.WithTimeout(time.Minute)))

		require.Equal(t, []string{"shop/db-0"}, api.remainingPodNames())
		require.Zero(t, api.pods["shop/db-0"].Deleting)
		require.Equal(t, 1, api.countCalls("evict"))
	})
}

func TestFinalizer(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI().addPods(newTestPod("shop/db-0", "StatefulSet/db", addFinalizer))
		var why []string

		err := kube.Drain(t.Context(), api, testNode, kube.WithTimeout(3*time.Minute),
			kube.WithPowerOffCheck(alwaysPoweredOff), kube.WithProgress(func(p kube.Progress) {
				for _, b := range p.Blockers {
					why = append(why, b.Reason)
				}
			}))

		stuck := assertStuckError(t, err, lifecycle.Timeout)
		require.Equal(t, "the pod is waiting for its finalizers (example.com/volume): check the controllers that "+
			"handle them", stuck.Blockers[0].Reason)
		require.Contains(t, why, stuck.Blockers[0].Reason, "it is reported before the deadline too")
		require.Empty(t, api.forceDeleted, "the node is ready")
		assertUncordoned(t, api)
	})
}

// No pod object is removed while its containers may run, because a StatefulSet would start a
// duplicate.
func TestDrainStartsNoDuplicatePods(t *testing.T) {
	tests := map[string]struct {
		isOff         func(context.Context) (bool, error)
		ready         string // the status of the Node's Ready condition
		isNodeDeleted bool
		wantRemoved   bool
		wantReason    string
	}{
		"not confirmed":          {ready: "Unknown", wantReason: "the machine is not confirmed to be off"},
		"not off":                {isOff: neverPoweredOff, ready: "Unknown", wantReason: "the machine is not off"},
		"the check fails":        {isOff: failingPowerCheck, ready: "False", wantReason: "BMC is mute"},
		"ready":                  {isOff: alwaysPoweredOff, ready: "True", wantReason: "check its containers"},
		"confirmed, Unknown":     {isOff: alwaysPoweredOff, ready: "Unknown", wantRemoved: true},
		"confirmed, False":       {isOff: alwaysPoweredOff, ready: "False", wantRemoved: true},
		"confirmed, no Node":     {isOff: alwaysPoweredOff, isNodeDeleted: true, wantRemoved: true},
		"no Node, not confirmed": {isNodeDeleted: true, wantReason: "the Node was deleted"},
		"Node and not ready":     {ready: "False", wantReason: "Ready is False: Kubelet says so"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			runInSynctest(t, func(t *testing.T) {
				api := newStubAPI().addPods(newTestPod("shop/db-0", "StatefulSet/db"),
					newTestPod("shop/db-1", "StatefulSet/db", markDeleting))
				api.isKubeletDown = true
				api.changeAfter(time.Second, func() {
					api.nodes[testNode].Conditions = readyCondition(tt.ready)
					if tt.isNodeDeleted {
						delete(api.nodes, testNode)
					}
				})
				opts := []kube.Option{kube.WithTimeout(4 * time.Minute)}
				if tt.isOff != nil {
					opts = append(opts, kube.WithPowerOffCheck(tt.isOff))
				}
				began := time.Now()

				err := kube.Drain(t.Context(), api, testNode, opts...)

				if tt.wantRemoved {
					require.NoError(t, err)
					require.Len(t, api.forceDeleted, 2)
					require.LessOrEqual(t, time.Since(began), 10*time.Second)
					return
				}
				require.Empty(t, api.forceDeleted)
				require.Contains(t, assertStuckError(t, err, lifecycle.Timeout).Blockers[0].Reason, tt.wantReason)
			})
		})
	}
}

func TestPowerOffVerificationIsCheckedOncePerPoll(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI().addPods(newWebPods(20)...)
		api.isKubeletDown = true
		api.nodes[testNode].Conditions = readyCondition("Unknown")
		checks := 0

		err := kube.Drain(t.Context(), api, testNode, kube.WithTimeout(time.Minute),
			kube.WithPowerOffCheck(func(context.Context) (bool, error) {
				checks++
				return false, nil
			}))

		require.ErrorIs(t, err, lifecycle.Timeout)
		require.LessOrEqual(t, checks, 30)
		require.GreaterOrEqual(t, checks, 20)
	})
}

// An administrator's cordon is kept, whether the drain succeeds or fails (I8).
func TestAdministratorsCordonStays(t *testing.T) {
	tests := map[string]struct {
		mark          string
		isKubeletDown bool
		wantErr       error
	}{
		"no mark, drain succeeds":      {},
		"no mark, drain fails":         {isKubeletDown: true, wantErr: lifecycle.Timeout},
		"foreign mark, drain succeeds": {mark: "somebody 3"},
		"foreign mark, drain fails":    {mark: "somebody 3", isKubeletDown: true, wantErr: lifecycle.Timeout},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			runInSynctest(t, func(t *testing.T) {
				api := newStubAPI().addPods(newWebPods(2)...)
				api.nodes[testNode].Unschedulable = true
				if tt.mark != "" {
					api.nodes[testNode].Annotations = map[string]string{cordonMarkKey: tt.mark}
				}
				api.isKubeletDown = tt.isKubeletDown

				err := kube.Drain(t.Context(), api, testNode, kube.WithTimeout(time.Minute))
				require.ErrorIs(t, err, tt.wantErr)

				require.NoError(t, kube.Uncordon(t.Context(), api, testNode))
				require.True(t, api.getNode(testNode).Unschedulable)
				require.Equal(t, tt.mark, api.getNode(testNode).Annotations[cordonMarkKey])
				require.Zero(t, api.countCalls("patch"))
			})
		})
	}
}

// A cordon that the same owner made before the drain is kept too.
func TestEarlierCordonOfOursStays(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI().addPods(newWebPods(2)...)
		api.isKubeletDown = true
		require.NoError(t, kube.Cordon(t.Context(), api, testNode))

		require.ErrorIs(t, kube.Drain(t.Context(), api, testNode, kube.WithTimeout(time.Minute)), lifecycle.Timeout)

		assertCordoned(t, api)
	})
}

func TestCancelEndsPromptly(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI().addPods(newWebPods(50)...)
		api.latency = 10 * time.Second
		ctx, cancel := context.WithCancel(t.Context())
		began := time.Now()
		time.AfterFunc(3*time.Second, cancel)

		err := kube.Drain(ctx, api, testNode)

		require.Equal(t, 3*time.Second, time.Since(began))
		require.ErrorIs(t, err, context.Canceled)
		require.Len(t, assertStuckError(t, err, lifecycle.Canceled).Blockers, 50)
		assertUncordoned(t, api)
	})
}

// When uncordoning fails, the error reports that too.
func TestUndoThatFails(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI().addPods(newWebPods(1)...)
		api.isKubeletDown = true
		api.changeAfter(50*time.Second, func() { api.before = unavailableError })
		began := time.Now()

		err := kube.Drain(t.Context(), api, testNode, kube.WithTimeout(time.Minute))

		require.Equal(t, 90*time.Second, time.Since(began))
		assertStuckError(t, err, lifecycle.Timeout)
		require.ErrorContains(t, err, "the node is still cordoned and must be uncordoned manually")
	})
}

func TestNodeDeletedMeanwhile(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI().addPods(newWebPods(3)...)
		api.terminationTime = 100 * time.Second
		api.changeAfter(time.Second, func() { delete(api.nodes, testNode) })

		require.NoError(t, kube.Drain(t.Context(), api, testNode))

		require.Empty(t, api.remainingPodNames())
		require.ErrorIs(t, kube.Uncordon(t.Context(), api, testNode), lifecycle.NotFound)
	})
}

func TestFailedDrainOfADeletedNodeHasNoCordonToUndo(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI().addPods(newWebPods(3)...)
		api.terminationTime = time.Hour
		api.changeAfter(time.Second, func() { delete(api.nodes, testNode) })

		err := kube.Drain(t.Context(), api, testNode, kube.WithTimeout(time.Minute))

		require.ErrorIs(t, err, lifecycle.Timeout)
		require.NotErrorIs(t, err, lifecycle.NotFound)
	})
}

// A pod that was bound just before the cordon is drained too.
func TestLatePod(t *testing.T) {
	withLatePod := func(p kube.Pod) *stubAPI {
		api := newStubAPI().addPods(newWebPods(1)...)
		api.before = func(verb, _ string) error {
			if verb == "patch" && api.countCalls("patch") == 1 {
				api.withLock(func() { api.dropsEvents = true })
				api.addPods(p)
			}
			return nil
		}
		return api
	}

	t.Run("with a controller", func(t *testing.T) {
		runInSynctest(t, func(t *testing.T) {
			api := withLatePod(newTestPod("shop/late", "ReplicaSet/late"))

			require.NoError(t, kube.Drain(t.Context(), api, testNode))

			require.Empty(t, api.remainingPodNames())
		})
	})
	t.Run("without a controller", func(t *testing.T) {
		runInSynctest(t, func(t *testing.T) {
			api := withLatePod(newTestPod("shop/late", ""))

			err := kube.Drain(t.Context(), api, testNode)

			require.Contains(t, assertStuckError(t, err, lifecycle.Timeout).Blockers[0].Reason, "it has no controller")
			require.Equal(t, []string{"shop/late"}, api.remainingPodNames())
			assertUncordoned(t, api)
		})
	})
}

// A pod of kubectl debug on the node does not end the drain: it is reported as a blocker.
func TestDebugPodIsReportedAsBlocker(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI().addPods(newWebPods(2)...)
		api.terminationTime = 20 * time.Second
		debugger := newTestPod("default/node-debugger", "", func(p *kube.Pod) { p.ToleratesCordon = true })
		time.AfterFunc(5*time.Second, func() { api.addPods(debugger) })
		time.AfterFunc(2*time.Minute, func() {
			debugger.Phase = kube.Succeeded
			api.addPods(debugger)
		})
		began := time.Now()
		var reportedAfter time.Duration

		require.NoError(t, kube.Drain(t.Context(), api, testNode, kube.WithProgress(func(p kube.Progress) {
			if reportedAfter == 0 && strings.Contains(p.String(),
				"default/node-debugger, since 00:00:05 UTC: it has no controller") {
				reportedAfter = time.Since(began)
			}
		})))

		require.Equal(t, 6*time.Second, reportedAfter)
		require.Empty(t, api.remainingPodNames())
		require.Equal(t, 140*time.Second, time.Since(began))
		assertCordoned(t, api)
	})
}

// When a pod of a DaemonSet fails and is started again during the drain, the new pod is kept.
func TestDaemonThatFailsMeanwhile(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI().addPods(newWebPods(1)...)
		api.terminationTime = 10 * time.Second
		time.AfterFunc(time.Second, func() {
			api.addPods(newTestPod("kube-system/agent", "DaemonSet/agent", func(p *kube.Pod) { p.Phase = kube.Failed }))
		})

		require.NoError(t, kube.Drain(t.Context(), api, testNode))

		require.Equal(t, []string{"kube-system/agent"}, api.remainingPodNames())
		prediction, err := kube.PredictDrain(t.Context(), api, testNode)
		require.NoError(t, err)
		require.Empty(t, prediction.RemainingPods())
	})
}

// Pods that tolerate a cordon are evicted once. When their controller starts them again on the
// node, they are kept, and the node still counts as drained.
func TestPodThatToleratesTheCordon(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI()
		operator := func(i int) kube.Pod {
			return newTestPod(fmt.Sprintf("net/operator-%d", i), "ReplicaSet/operator", addEmptyDirs,
				func(p *kube.Pod) {
					p.ToleratesCordon = true
					p.Created = time.Now()
				})
		}
		api.addPods(newWebPods(3)...).addPods(operator(0))
		api.onEvict = func(p *kube.Pod) bool {
			if p.ToleratesCordon {
				api.storePod(operator(len(api.calls)))
			}
			return false
		}

		time.Sleep(time.Minute) // so that the existing pods are older than the drain
		began := time.Now()
		lossy := kube.WithPolicy(kube.Policy{EmptyDir: true})
		require.NoError(t, kube.Cordon(t.Context(), api, testNode)) // as a run does first

		require.NoError(t, kube.Drain(t.Context(), api, testNode, lossy))

		require.Equal(t, time.Second, time.Since(began))
		require.Equal(t, 1, api.countCalls("evict net/"))
		require.Len(t, api.remainingPodNames(), 1)

		prediction, err := kube.PredictDrain(t.Context(), api, testNode)
		require.NoError(t, err)
		require.Empty(t, prediction.RemainingPods())
		require.False(t, prediction.IsNodeDrained(), "the next drain evicts it once, too")
	})
}

func TestDrainProgress(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI().addPods(newWebPods(3)...).addPods(newTestPod("shop/agent", "DaemonSet/agent"))
		api.terminationTime = 3 * time.Second
		var seen []kube.Progress

		require.NoError(t, kube.Drain(t.Context(), api, testNode,
			kube.WithProgress(func(p kube.Progress) { seen = append(seen, p) })))

		require.Empty(t, cmp.Diff([]kube.Progress{
			{Node: testNode, Total: 3},
			{Node: testNode, Total: 3, Evicting: 3},
			{Node: testNode, Total: 3, Gone: 3},
		}, seen))
	})
}

// In a run, the run owns the cordon, and its observers receive the progress.
func TestDrainInRunOwnsCordon(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI().addPods(newWebPods(2)...)
		api.budgets = []kube.PodDisruptionBudget{
			newTestBudget("web", "web", budgetCounts{healthy: 2, desired: 1, expected: 2}),
		}
		api.changeAfter(20*time.Second, func() { api.budgets[0].Allowed = 2 })
		var details []string
		p := &lifecycle.Plan{ID: "r-1", Kind: "test", Target: testNode, Steps: []lifecycle.Step{{
			ID: "drain", Effect: lifecycle.Idempotent, Do: func(ctx context.Context) error {
				return kube.Drain(ctx, api, testNode)
			},
		}}}

		require.NoError(t, engine.Run(t.Context(), p, lifecycle.WithObserver(func(e lifecycle.Event) {
			if e.Type == lifecycle.EventWait {
				details = append(details, e.Detail)
			}
		})))

		require.Equal(t, "r-1 1", api.getNode(testNode).Annotations[cordonMarkKey])
		require.Contains(t, details, "pods to leave ncn-w001: 0 of 2 pods evicted, 0 terminating; "+
			"shop/web-000 (ReplicaSet/web), since 00:00:00 UTC: PodDisruptionBudget shop/web currently allows "+
			"0 disruptions: 2 of 2 pods healthy, 1 required; "+
			"shop/web-001 (ReplicaSet/web), since 00:00:00 UTC: PodDisruptionBudget shop/web currently allows "+
			"0 disruptions: 2 of 2 pods healthy, 1 required")
		require.LessOrEqual(t, len(details), 11, "at most one per poll")
	})
}

// The drain fails when someone uncordons the node.
func TestUncordonedDuringTheDrain(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI().addPods(newWebPods(3)...)
		api.latency = 10 * time.Second
		api.changeAfter(5*time.Second, func() {
			api.nodes[testNode].Unschedulable, api.nodes[testNode].CordonManager = false, ""
		})

		err := kube.Drain(t.Context(), api, testNode)

		require.ErrorIs(t, err, lifecycle.Precondition)
		require.ErrorContains(t, err, "uncordoned")
	})
}

// The drain fails when the Node was deleted and has registered again, because the new Node is not
// cordoned.
func TestRegisteredAgainDuringTheDrain(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI().addPods(newWebPods(3)...)
		api.latency = 10 * time.Second
		api.changeAfter(5*time.Second, func() {
			api.nodes[testNode] = &kube.Node{
				Meta: kube.Meta{Name: testNode, UID: "later", Version: "1"}, Conditions: readyCondition("True"),
			}
		})

		err := kube.Drain(t.Context(), api, testNode)

		require.ErrorIs(t, err, lifecycle.Precondition)
		require.ErrorContains(t, err, "registered again")
		require.Equal(t, "1", api.getNode(testNode).Version, "the new Node was left alone")
	})
}

// A stale power-off check is not trusted, because someone may have turned the machine on since.
func TestStalePowerOffVerificationIsRefused(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI().addPods(newTestPod("shop/db-0", "StatefulSet/db", markDeleting))
		api.isKubeletDown = true
		api.nodes[testNode].Conditions = readyCondition("Unknown")
		api.slots = make(chan struct{}, 1)
		api.slots <- struct{}{} // another drain's call hangs
		off := true
		api.changeAfter(15*time.Second, func() { off = false })
		time.AfterFunc(25*time.Second, func() { <-api.slots })

		err := kube.Drain(t.Context(), limitedAPI{api}, testNode, kube.WithTimeout(2*time.Minute),
			kube.WithPowerOffCheck(func(context.Context) (is bool, err error) {
				api.withLock(func() { is = off })
				return is, nil
			}))

		require.ErrorIs(t, err, lifecycle.Timeout)
		require.Empty(t, api.forceDeleted)
	})
}
