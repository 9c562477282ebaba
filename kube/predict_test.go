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
	c := newStubAPI().addPods(
		newTestPod("shop/db-0", "StatefulSet/db"), newTestPod("shop/db-1", "StatefulSet/db"),
		newTestPod("shop/db-2", "StatefulSet/db", moveToOtherNode),
		newTestPod("agents/agent", "DaemonSet/agent"), local, newTestPod("shop/lone", ""),
	)
	c.budgets = []kube.PodDisruptionBudget{
		newTestBudget("db", "db", 1, 3, 2, 3),
		newTestBudget("other", "x", 0, 1, 1, 1),
	}
	require.NoError(t, kube.Cordon(t.Context(), c, here, kube.WithOwner("r-9")))
	c.calls = nil
	got, err := kube.PredictDrain(t.Context(), c, here, kube.WithPolicy(kube.Policy{EmptyDir: true}))
	require.NoError(t, err)
	db := []kube.BudgetStatus{{Namespace: "shop", Name: "db", Allowed: 1, Healthy: 3, Desired: 2, Expected: 3}}
	ref := func(name string) kube.PodRef { return newTestPod(name, "").Ref() }
	why := "2 pods on this node share one budget: PodDisruptionBudget shop/db currently allows 1 disruption: " +
		"3 of 3 pods healthy, 2 required"
	require.Empty(t, cmp.Diff(&kube.Prediction{
		Node: here, Cordoned: true, CordonedBy: "r-9",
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
	require.Empty(t, cmp.Diff([]string{"node ncn-w001", "pods ncn-w001", "budgets shop"}, c.calls))
	require.Len(t, got.BlockedPods(), 2)
	require.Len(t, got.RefusedPods(), 1)
	require.ErrorIs(t, got.RefusalError(), lifecycle.Precondition)
	require.ErrorContains(t, got.RefusalError(), "shop/lone: it has no controller")
}

func TestPredictBudgets(t *testing.T) {
	pending := func(p *kube.Pod) { p.Phase = kube.Pending }
	one := func(b kube.PodDisruptionBudget) []kube.PodDisruptionBudget { return []kube.PodDisruptionBudget{b} }
	always := newTestBudget("db", "db", 0, 1, 2, 3)
	always.AlwaysEvictUnhealthy = true
	elsewhereNS := newTestBudget("db", "db", 0, 3, 3, 3)
	elsewhereNS.Namespace = "other"
	nothing := newTestBudget("db", "db", 0, 3, 3, 3)
	nothing.Selector = nil
	all := newTestBudget("db", "db", 0, 3, 2, 3)
	all.Selector = &kube.Selector{}
	rule := map[string]kube.Rule{"shop": {Action: kube.Delete, Reason: "CHG-1"}}
	for name, row := range map[string]struct {
		more    func(*kube.Pod)
		budgets []kube.PodDisruptionBudget
		rules   map[string]kube.Rule
		blocked bool
		action  kube.DrainBehavior
		never   bool
	}{
		"none": {nil, nil, nil, false, kube.BehaviorEvict, false},
		"allowed": {
			nil, one(newTestBudget("db", "db", 1, 3, 2, 3)), nil, false, kube.BehaviorEvict, false,
		},
		"not now": {
			nil, one(newTestBudget("db", "db", 0, 2, 2, 3)), nil, true, kube.BehaviorEvict, false,
		},
		"never": {
			nil, one(newTestBudget("db", "db", 0, 3, 3, 3)), nil, true, kube.BehaviorEvict, true,
		},
		"other pods": {
			nil, one(newTestBudget("db", "web", 0, 3, 3, 3)), nil, false, kube.BehaviorEvict, false,
		},
		"other namespace":    {nil, one(elsewhereNS), nil, false, kube.BehaviorEvict, false},
		"selects nothing":    {nil, one(nothing), nil, false, kube.BehaviorEvict, false},
		"selects everything": {nil, one(all), nil, true, kube.BehaviorEvict, false},
		"not begun": {
			pending, one(newTestBudget("db", "db", 0, 3, 3, 3)), nil, false, kube.BehaviorEvict, false,
		},
		"finished": {
			markSucceeded, one(newTestBudget("db", "db", 0, 3, 3, 3)), nil, false, kube.BehaviorEvict, false,
		},
		"sick, others are well": {
			markNotReady, one(newTestBudget("db", "db", 0, 2, 2, 3)), nil, false, kube.BehaviorEvict, false,
		},
		"sick, others are not": {
			markNotReady, one(newTestBudget("db", "db", 0, 1, 2, 3)), nil, true, kube.BehaviorEvict, false,
		},
		"sick, always allowed": {markNotReady, one(always), nil, false, kube.BehaviorEvict, false},
		"well, sick ones may":  {nil, one(always), nil, true, kube.BehaviorEvict, false},
		"two": {
			nil, []kube.PodDisruptionBudget{newTestBudget("db", "db", 9, 3, 1, 3), newTestBudget("d2", "db", 9, 3, 1, 3)}, nil, true,
			kube.BehaviorEvict, false,
		},
		"blocked, to be deleted": {
			nil, one(newTestBudget("db", "db", 0, 2, 2, 3)), rule, false, kube.BehaviorDelete, false,
		},
		"allowed, need not be": {
			nil, one(newTestBudget("db", "db", 1, 3, 2, 3)), rule, false, kube.BehaviorEvict, false,
		},
		"terminating already": {
			markDeleting, one(newTestBudget("db", "db", 0, 3, 3, 3)), nil, false, kube.BehaviorWait, false,
		},
		"two of which one matches": {
			nil, []kube.PodDisruptionBudget{newTestBudget("db", "db", 1, 3, 2, 3), newTestBudget("d2", "x", 0, 3, 3, 3)}, nil, false,
			kube.BehaviorEvict, false,
		},
	} {
		t.Run(name, func(t *testing.T) {
			p := newTestPod("shop/db-0", "StatefulSet/db")
			if row.more != nil {
				row.more(&p)
			}
			c := newStubAPI().addPods(p)
			c.budgets = row.budgets
			got, err := kube.PredictDrain(t.Context(), c, here, withNamespaceRules(row.rules))
			require.NoError(t, err)
			f := got.Pods[0]
			require.Equal(t, row.blocked, f.Blocked, f.Reason)
			require.Equal(t, row.action, f.Action)
			require.Equal(t, row.blocked, len(got.BlockedPods()) == 1)
			if row.blocked || row.action == kube.BehaviorDelete {
				require.NotEmpty(t, f.Reason)
				require.Equal(t, row.never, f.Budgets[0].NeverAllows)
			}
			require.NoError(t, got.RefusalError())
			assertNoWrites(t, c)
		})
	}
}

func TestPredictErrors(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		_, err := kube.PredictDrain(t.Context(), nil, here)
		require.ErrorIs(t, err, lifecycle.Invalid)
		_, err = kube.PredictDrain(t.Context(), newStubAPI(), "ncn-w009")
		require.ErrorIs(t, err, lifecycle.NotFound)
		c := newStubAPI().addPods(newWebPods(1)...)
		c.before = failOnVerb("budgets", unavailableError("budgets", "shop"))
		_, err = kube.PredictDrain(t.Context(), c, here, kube.WithTimeout(time.Minute))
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
