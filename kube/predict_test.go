package kube_test

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

func markNotReady(p *kube.Pod) { p.Conditions = readyCondition("False") }

func TestPredict(t *testing.T) {
	local := newTestPod("shop/cache-1", "ReplicaSet/cache", addEmptyDirs)
	api := newStubAPI().addPods(
		newTestPod("shop/db-0", "StatefulSet/db"), newTestPod("shop/db-1", "StatefulSet/db"),
		newTestPod("shop/db-2", "StatefulSet/db", moveToOtherNode),
		newTestPod("agents/agent", "DaemonSet/agent"), local, newTestPod("shop/lone", ""),
	)
	api.budgets = []kube.PodDisruptionBudget{
		newTestBudget("db", "db", budgetCounts{allowed: 1, healthy: 3, desired: 2, expected: 3}),
		newTestBudget("other", "x", budgetCounts{healthy: 1, desired: 1, expected: 1}),
	}
	require.NoError(t, kube.Cordon(t.Context(), api, testNode, kube.WithOwner("r-9")))
	api.calls = nil

	got, err := kube.PredictDrain(t.Context(), api, testNode, kube.WithPolicy(kube.Policy{EmptyDir: true}),
		kube.SkipInterruptions())

	require.NoError(t, err)
	db := []kube.BudgetStatus{{Namespace: "shop", Name: "db", Allowed: 1, Healthy: 3, Desired: 2, Expected: 3}}
	ref := func(name string) kube.PodRef { return newTestPod(name, "").Ref() }
	why := "2 pods on this node share one budget: PodDisruptionBudget shop/db currently allows 1 disruption: " +
		"3 of 3 pods healthy, 2 required"
	require.Empty(t, cmp.Diff(&kube.Prediction{
		Node: testNode, Cordoned: true, CordonedBy: "r-9",
		Pods: []kube.PodPrediction{
			{
				Pod: ref("agents/agent"), Owner: "DaemonSet/agent", Action: kube.BehaviorSkip,
				Reason: "DaemonSet pods keep running on a cordoned node",
			},
			{
				Pod: ref("shop/cache-1"), Owner: "ReplicaSet/cache", Action: kube.BehaviorEvict,
				LocalData: []string{"cache", "tmp"},
			},
			{
				Pod: ref("shop/db-0"), Owner: "StatefulSet/db", Action: kube.BehaviorEvict, Reason: why,
				Blocked: true, Budgets: db,
			},
			{
				Pod: ref("shop/db-1"), Owner: "StatefulSet/db", Action: kube.BehaviorEvict, Reason: why,
				Blocked: true, Budgets: db,
			},
			{
				Pod: ref("shop/lone"), Action: kube.BehaviorRefuse,
				Reason: "it has no controller to recreate it: delete it manually, or allow unmanaged pods in " +
					"namespace shop",
			},
		},
	}, got))
	require.Empty(t, cmp.Diff([]string{"node ncn-w001", "pods ncn-w001", "budgets shop"}, api.calls))
	require.Len(t, got.BlockedPods(), 2)
	require.Len(t, got.RefusedPods(), 1)
	require.ErrorIs(t, got.RefusalError(), lifecycle.Precondition)
	require.ErrorContains(t, got.RefusalError(), "shop/lone: it has no controller")
}

func TestPredictBudgets(t *testing.T) {
	const evict = kube.BehaviorEvict
	type budgets []kube.PodDisruptionBudget
	markPending := func(p *kube.Pod) { p.Phase = kube.Pending }
	deleteRule := map[string]kube.Rule{"shop": {Action: kube.Delete, Reason: "CHG-1"}}

	allowsOne := newTestBudget("db", "db", budgetCounts{allowed: 1, healthy: 3, desired: 2, expected: 3})
	exhausted := newTestBudget("db", "db", budgetCounts{healthy: 2, desired: 2, expected: 3})
	violated := newTestBudget("db", "db", budgetCounts{healthy: 1, desired: 2, expected: 3})
	neverAllows := newTestBudget("db", "db", budgetCounts{healthy: 3, desired: 3, expected: 3})
	evictsUnhealthy := violated
	evictsUnhealthy.AlwaysEvictUnhealthy = true
	otherNamespace := neverAllows
	otherNamespace.Namespace = "other"
	selectsNothing := neverAllows
	selectsNothing.Selector = nil
	selectsAll := newTestBudget("db", "db", budgetCounts{healthy: 3, desired: 2, expected: 3})
	selectsAll.Selector = &kube.Selector{}

	tests := map[string]struct {
		changePod func(*kube.Pod)
		budgets   budgets
		rules     map[string]kube.Rule

		action  kube.DrainBehavior
		blocked bool
		never   bool // the budget can never allow a disruption
	}{
		"none":    {action: evict},
		"allowed": {budgets: budgets{allowsOne}, action: evict},
		"not now": {budgets: budgets{exhausted}, action: evict, blocked: true},
		"never":   {budgets: budgets{neverAllows}, action: evict, blocked: true, never: true},

		"other pods": {
			budgets: budgets{newTestBudget("db", "web", budgetCounts{healthy: 3, desired: 3, expected: 3})},
			action:  evict,
		},
		"other namespace":    {budgets: budgets{otherNamespace}, action: evict},
		"selects nothing":    {budgets: budgets{selectsNothing}, action: evict},
		"selects everything": {budgets: budgets{selectsAll}, action: evict, blocked: true},

		"pending":     {changePod: markPending, budgets: budgets{neverAllows}, action: evict},
		"finished":    {changePod: markSucceeded, budgets: budgets{neverAllows}, action: evict},
		"terminating": {changePod: markDeleting, budgets: budgets{neverAllows}, action: kube.BehaviorWait},

		"unready, budget met":      {changePod: markNotReady, budgets: budgets{exhausted}, action: evict},
		"unready, budget violated": {changePod: markNotReady, budgets: budgets{violated}, action: evict, blocked: true},
		"unready, AlwaysAllow":     {changePod: markNotReady, budgets: budgets{evictsUnhealthy}, action: evict},
		"ready, AlwaysAllow":       {budgets: budgets{evictsUnhealthy}, action: evict, blocked: true},

		"delete rule, blocked": {budgets: budgets{exhausted}, rules: deleteRule, action: kube.BehaviorDelete},
		"delete rule, allowed": {budgets: budgets{allowsOne}, rules: deleteRule, action: evict},

		"two": {
			budgets: budgets{
				newTestBudget("db", "db", budgetCounts{allowed: 9, healthy: 3, desired: 1, expected: 3}),
				newTestBudget("d2", "db", budgetCounts{allowed: 9, healthy: 3, desired: 1, expected: 3}),
			},
			action: evict, blocked: true,
		},
		"two of which one matches": {
			budgets: budgets{allowsOne, newTestBudget("d2", "x", budgetCounts{healthy: 3, desired: 3, expected: 3})},
			action:  evict,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			p := newTestPod("shop/db-0", "StatefulSet/db")
			if tt.changePod != nil {
				tt.changePod(&p)
			}
			api := newStubAPI().addPods(p)
			api.budgets = tt.budgets

			got, err := kube.PredictDrain(t.Context(), api, testNode, withNamespaceRules(tt.rules))

			require.NoError(t, err)
			predicted := got.Pods[0]
			require.Equal(t, tt.blocked, predicted.Blocked, predicted.Reason)
			require.Equal(t, tt.action, predicted.Action)
			if tt.blocked {
				require.Len(t, got.BlockedPods(), 1)
			} else {
				require.Empty(t, got.BlockedPods())
			}
			if tt.blocked || tt.action == kube.BehaviorDelete {
				require.NotEmpty(t, predicted.Reason)
				require.Equal(t, tt.never, predicted.Budgets[0].NeverAllows)
			}
			require.NoError(t, got.RefusalError())
			assertNoWrites(t, api)
		})
	}
}

func TestPredictErrors(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		_, err := kube.PredictDrain(t.Context(), nil, testNode)
		require.ErrorIs(t, err, lifecycle.Invalid)

		_, err = kube.PredictDrain(t.Context(), newStubAPI(), "ncn-w009")
		require.ErrorIs(t, err, lifecycle.NotFound)

		api := newStubAPI().addPods(newWebPods(1)...)
		api.before = failOnVerb("budgets", unavailableError("budgets", "shop"))
		_, err = kube.PredictDrain(t.Context(), api, testNode, kube.WithTimeout(time.Minute))
		require.ErrorIs(t, err, lifecycle.Timeout)
	})
}

// A policy comes from a file or a request.
func TestPolicyIsJSON(t *testing.T) {
	var p kube.Policy
	text := `{"gracePeriod":"30s","emptyDir":true,"namespaces":{"ci":{"action":"delete","reason":"CHG-1"},"lab":{"action":"skip"}}}`

	require.NoError(t, json.Unmarshal([]byte(text), &p))
	require.NoError(t, p.Check())

	again, err := json.Marshal(p)
	require.NoError(t, err)
	require.JSONEq(t, text, string(again))
}
