package kube_test

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/runenv"
	"github.com/ncnkit/lifecycle/kube"
)

type (
	deployment = memkube.Workload
	budget     = kube.PodDisruptionBudget
)

func TestStartFirstChoosesItsPods(t *testing.T) {
	annotate := func(value string, hasProbe bool) func(*deployment) {
		return func(w *deployment) {
			w.Annotations, w.ReadinessProbe = map[string]string{"lifecycle.ncnkit.io/start-first": value}, hasProbe
		}
	}
	unchanged, optIn := func(*deployment) {}, annotate("true", true)
	withHostPath := func(value string) func(*deployment) {
		return func(w *deployment) { annotate(value, true)(w); w.HostPaths = []string{"/mnt/wiki"} }
	}
	addNFS := func(s shop) {
		s.k8s.ChangePod(s.pods("web")[0].Ref(), func(p *kube.Pod) { p.SharedVolumes = []string{"wiki"} })
	}
	tests := map[string]struct {
		change  func(*deployment)
		prepare func(shop)
		isMoved bool
	}{
		"single replica":          {change: unchanged, isMoved: true},
		"anti-affinity":           {change: func(w *deployment) { w.AntiAffinity = true }, isMoved: true},
		"maxSurge 1":              {change: func(w *deployment) { w.MaxSurge = "1" }, isMoved: true},
		"maxSurge 100%":           {change: func(w *deployment) { w.MaxSurge = "100%" }, isMoved: true},
		"all replicas here":       {change: replicasOn("worker1", "worker1", "worker1"), isMoved: true},
		"no probe, but opted in":  {change: annotate("true", false), isMoved: true},
		"replica on another node": {change: replicasOn("worker1", "worker2")},
		"Recreate":                {change: func(w *deployment) { w.Recreate = true }},
		"Recreate, opted in":      {change: func(w *deployment) { annotate("true", true)(w); w.Recreate = true }},
		"maxSurge 0":              {change: func(w *deployment) { w.MaxSurge = "0" }},
		"maxSurge 0%":             {change: func(w *deployment) { w.MaxSurge = "0%" }},
		"claim":                   {change: func(w *deployment) { w.Claims = []string{"data"} }},
		"claim, opted in":         {change: func(w *deployment) { optIn(w); w.Claims = []string{"data"} }},
		"network volume":          {change: unchanged, prepare: addNFS},
		"NFS, opted in":           {change: optIn, prepare: addNFS},
		"hostPath":                {change: withHostPath("")},
		"hostPath, opted in":      {change: withHostPath("true"), isMoved: true},
		"no probe":                {change: func(w *deployment) { w.ReadinessProbe = false }},
		"opted out":               {change: annotate("false", true)},
		"tolerates the cordon":    {change: func(w *deployment) { w.ToleratesCordon = true }},
		"StatefulSet":             {change: func(w *deployment) { w.Kind = "StatefulSet" }},
		"not ready": {change: unchanged, prepare: func(s shop) {
			s.k8s.ChangePod(s.pods("web")[0].Ref(), func(p *kube.Pod) { p.Conditions = nil })
		}},
		"replica on a cordoned node": {
			change: replicasOn("worker1", "worker2"), isMoved: true,
			prepare: func(s shop) { s.k8s.Cordon("worker2", "an operator") },
		},
		"same labels as another Deployment": {change: unchanged, isMoved: true, prepare: func(s shop) {
			canary := server("canary")
			canary.Labels, canary.On = map[string]string{"app": "web"}, []string{"worker2"}
			s.k8s.AddWorkload(canary)
		}},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			runShop(t, func(t *testing.T, s shop) {
				s.addWeb(tt.change)
				if tt.prepare != nil {
					tt.prepare(s)
				}
				replicas := len(s.pods("web"))

				hasOutage := s.hasOutage(func() { require.NoError(t, s.drain(startFirst)) })

				updates := slices.DeleteFunc(s.writes(), func(w string) bool { return w != "update" })
				if tt.isMoved {
					require.Len(t, updates, 1, "only one pod of a Deployment is lent")
					require.False(t, hasOutage)
				} else {
					require.Empty(t, updates)
				}
				require.Len(t, s.pods("web"), replicas)
			})
		})
	}
}

func TestStartFirstBehindABudget(t *testing.T) {
	operator := kube.Meta{Owners: []kube.Owner{{APIVersion: "ceph.rook.io/v1", Kind: "CephCluster"}}}
	tests := map[string]struct {
		budgets []budget
		isMoved bool
	}{
		"minAvailable 1":    {[]budget{{MinAvailable: "1"}}, true},
		"minAvailable 50%":  {[]budget{{MinAvailable: "50%"}}, true},
		"maxUnavailable 1":  {[]budget{{MaxUnavailable: "1"}}, true},
		"maxUnavailable 0":  {[]budget{{MaxUnavailable: "0"}}, false},
		"maxUnavailable 0%": {[]budget{{MaxUnavailable: "0%"}}, false},
		"minAvailable 100%": {[]budget{{MinAvailable: "100%"}}, false},
		"of an operator":    {[]budget{{Meta: operator, MinAvailable: "1"}}, false},
		"two budgets": {
			[]budget{{MaxUnavailable: "1"}, {Meta: kube.Meta{Name: "2"}, MaxUnavailable: "1"}},
			false,
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			runShop(t, func(t *testing.T, s shop) {
				// HoldWhileBlocked waits only 2 minutes for a budget that never allows an eviction.
				s.addWeb(func(w *deployment) { w.StartTime = 3 * time.Minute })
				for _, b := range tt.budgets {
					s.addWebBudget(b)
				}

				prediction, err := kube.PredictDrain(t.Context(), s.Kube(), "worker1", startFirst)
				require.NoError(t, err)
				hasOutage := s.hasOutage(func() {
					err = s.drain(startFirst, kube.HoldWhileBlocked(), kube.WithTimeout(6*time.Minute))
				})

				require.False(t, hasOutage)
				require.Equal(t, tt.isMoved, len(prediction.BlockedPods()) == 0)
				require.Equal(t, tt.isMoved, err == nil, "%v", err)
				require.Equal(t, tt.isMoved, len(s.writes()) > 0)
			})
		})
	}
}

func TestEachPodWaitsOnlyForItsOwnReplacement(t *testing.T) {
	runShop(t, func(t *testing.T, s shop) {
		slow, settling, worker := server("slow"), server("settling"), server("worker")
		slow.StartTime, settling.MinReady, worker.ReadinessProbe = 99*time.Second, 30*time.Second, false
		s.addWeb(func(w *deployment) { w.StartTime = 9 * time.Second })
		old := map[string]kube.Pod{"web": s.pods("web")[0]}
		for _, w := range []deployment{slow, settling, worker} {
			s.k8s.AddWorkload(w)
			old[w.Name] = s.pods(w.Name)[0]
		}
		var progress []string
		began := time.Now()

		err := s.drain(startFirst, kube.WithProgress(func(p kube.Progress) { progress = append(progress, p.String()) }))

		require.NoError(t, err)
		require.Zero(t, s.evictedAfter(began, old["worker"]))
		require.Equal(t, 12*time.Second, s.evictedAfter(began, old["web"]), "seen at 10 s, and one more poll")
		require.Equal(t, 40*time.Second, s.evictedAfter(began, old["settling"]))
		require.Equal(t, 102*time.Second, s.evictedAfter(began, old["slow"]))
		require.Contains(
			t,
			fmt.Sprint(progress),
			"waiting for its replacement: "+s.pods("slow")[0].Name+" is not ready",
		)
	})
}

func TestMovedPodDoesNotWaitForTheBudgetOfAnother(t *testing.T) {
	runShop(t, func(t *testing.T, s shop) {
		s.addWeb(func(w *deployment) { w.StartTime = time.Minute })
		s.addWebBudget(budget{MinAvailable: "1"})
		s.k8s.AddWorkload(server("quick"))
		quick, began := s.pods("quick")[0], time.Now()

		require.NoError(t, s.drain(startFirst, kube.HoldWhileBlocked()))

		require.Equal(t, 12*time.Second, s.evictedAfter(began, quick))
	})
}

func TestConcurrentDrainsDoNotRelyOnEachOther(t *testing.T) {
	runShop(t, func(t *testing.T, s shop) {
		s.addWeb(replicasOn("worker1", "worker2"))
		s.Slow(fakes.KubePatchNode.On("worker1"), time.Second) // both check the pods before either cordons
		s.Slow(fakes.KubePatchNode.On("worker2"), 2*time.Second)

		hasOutage := s.hasOutage(func() {
			var drains sync.WaitGroup
			for _, node := range []string{"worker1", "worker2"} {
				drains.Go(func() {
					if err := kube.Drain(t.Context(), s.Kube(), node, startFirst); err != nil {
						t.Error(err)
					}
				})
			}
			drains.Wait()
		})

		require.False(t, hasOutage)
		require.Len(t, s.pods("web"), 2)
	})
}

func TestFailedMoveFallsBackToAnEviction(t *testing.T) {
	tests := map[string]struct {
		change        func(*deployment)
		timeout, want time.Duration
	}{
		"never ready":   {change: neverReady, want: 5 * time.Minute},
		"unschedulable": {change: func(w *deployment) { w.Pinned = true }, want: 5 * time.Minute},
		"quota":         {change: func(w *deployment) { w.Quota = 1 }, want: 2 * time.Second},
		// The grace period and 30 s remain for the eviction, or else half of the time.
		"timeout of 3m": {change: neverReady, timeout: 3 * time.Minute, want: 2 * time.Minute},
		"timeout of 1m": {change: neverReady, timeout: time.Minute, want: 30 * time.Second},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			runShop(t, func(t *testing.T, s shop) {
				old, began := s.addWeb(tt.change), time.Now()

				require.NoError(t, s.drain(startFirst, kube.WithTimeout(tt.timeout)))

				require.Equal(t, []string{"update", "update", "evict"}, s.writes(), "it is given back first")
				require.Equal(t, tt.want, s.evictedAfter(began, old))
				require.Len(t, s.pods("web"), 1)
			})
		})
	}
}

func TestReadyReplacementIsKeptIfMinReadySecondsIsTooLong(t *testing.T) {
	runShop(t, func(t *testing.T, s shop) {
		s.addWeb(func(w *deployment) { w.MinReady = time.Hour })

		require.False(t, s.hasOutage(func() { require.NoError(t, s.drain(startFirst)) }))
	})
}

func TestFailedMoveBehindABudgetBlamesTheNewPod(t *testing.T) {
	tests := map[string]func(*deployment){
		"the new pod did not become ready within 5m0s (web-": neverReady,
		"the new pod could not be created (exceeded quota":   func(w *deployment) { w.Quota = 1 },
	}

	for want, change := range tests {
		t.Run(want, func(t *testing.T) {
			runShop(t, func(t *testing.T, s shop) {
				old := s.addWeb(change)
				s.addWebBudget(budget{MinAvailable: "1"})
				bystander := server("bystander")
				bystander.Recreate = true
				s.k8s.AddWorkload(bystander)

				err := s.drain(startFirst, kube.HoldWhileBlocked())

				require.ErrorIs(t, err, lifecycle.Precondition)
				require.ErrorContains(t, err, want)
				require.NotContains(t, err.Error(), "relax")
				require.NotContains(t, s.writes(), "evict")
				s.requireOnlyPod(old)
				s.AssertInService(t)
			})
		})
	}
}

func TestPodIsGivenBackIfItsDeploymentIsScaledToZero(t *testing.T) {
	runShop(t, func(t *testing.T, s shop) {
		s.addWeb(neverReady)
		s.addWebBudget(budget{MinAvailable: "1"})
		time.AfterFunc(21*time.Second, func() { s.k8s.ScaleDeployment("shop", "web", 0) })
		began := time.Now()

		require.NoError(t, s.drain(startFirst))

		require.Equal(t, 24*time.Second, time.Since(began), "the next poll, and 2 s to stop")
		require.Empty(t, s.pods("web"))
	})
}

func TestEveryEndOfADrainGivesThePodBack(t *testing.T) {
	tests := map[string]func(shop) context.Context{
		"canceled": func(s shop) context.Context { return s.cancelAfter(time.Minute) },
		"canceled, under an operator's cordon": func(s shop) context.Context {
			s.k8s.Cordon("worker1", "an operator")
			return s.cancelAfter(time.Minute)
		},
		"uncordoned": func(s shop) context.Context {
			time.AfterFunc(time.Minute, func() { s.k8s.Uncordon("worker1") })
			return s.t.Context()
		},
		"another eviction is denied": func(s shop) context.Context {
			s.Fail(fakes.KubeEvict.On("worker1"), lifecycle.Denied)
			return s.t.Context()
		},
	}

	for name, interrupt := range tests {
		t.Run(name, func(t *testing.T) {
			runShop(t, func(t *testing.T, s shop) {
				old := s.addWeb(neverReady)

				require.Error(t, kube.Drain(interrupt(s), s.Kube(), "worker1", startFirst))

				s.requireOnlyPod(old)
			})
		})
	}
}

// replacedExecutor is the executor of a run that another process has taken over.
type replacedExecutor struct{ runenv.Executor }

func (replacedExecutor) CheckLease(context.Context) error { return lifecycle.Conflict }

func TestReplacedOwnerGivesNothingBack(t *testing.T) {
	runShop(t, func(t *testing.T, s shop) {
		s.addWeb(neverReady)
		s.killDrainAfterLending()
		ctx := context.WithValue(t.Context(), runenv.ExecutorKey{}, replacedExecutor{})

		require.ErrorIs(t, kube.AbandonMoves(ctx, s.Kube(), "worker1"), lifecycle.Conflict)

		require.Len(t, s.pods("web"), 2)
	})
}

func TestKilledDrainIsGivenBack(t *testing.T) {
	uncordon := func(s shop) error { return kube.Uncordon(s.t.Context(), s.Kube(), "worker1") }
	tests := map[string]func(shop) error{
		"AbandonMoves":           func(s shop) error { return kube.AbandonMoves(s.t.Context(), s.Kube(), "worker1") },
		"Uncordon":               uncordon,
		"Uncordon after kubectl": func(s shop) error { s.k8s.Uncordon("worker1"); return uncordon(s) },
		"drain that skips the pod": func(s shop) error {
			return s.drain(withNamespaceRules(map[string]kube.Rule{"shop": {Action: kube.Skip}}))
		},
	}

	for name, settle := range tests {
		t.Run(name, func(t *testing.T) {
			runShop(t, func(t *testing.T, s shop) {
				old := s.addWeb(neverReady)
				s.killDrainAfterLending()

				require.NoError(t, settle(s))

				s.requireOnlyPod(old)
			})
		})
	}
}

func TestUncordonLeavesTheMovesOfAnotherOwner(t *testing.T) {
	runShop(t, func(t *testing.T, s shop) {
		s.addWeb(neverReady)
		s.killDrainAfterLending()

		require.NoError(t, kube.Uncordon(t.Context(), s.Kube(), "worker1", kube.WithOwner("another")))

		require.Len(t, s.pods("web"), 2)
	})
}

func TestUncordonWithoutPermissionsForPods(t *testing.T) {
	runShop(t, func(t *testing.T, s shop) {
		old := s.addWeb(neverReady)
		s.killDrainAfterLending()

		s.Fail(fakes.Match{Op: fakes.KubeRead, Name: "pods"}, lifecycle.Denied)
		require.NoError(t, kube.Uncordon(t.Context(), s.Kube(), "worker1"))

		s.Fail(fakes.KubeUpdateObject.On("worker1"), lifecycle.Denied)
		require.ErrorContains(t, kube.Uncordon(t.Context(), s.Kube(), "worker1"), old.Name+" is still lent")
	})
}

func TestNextDrainFinishesAKilledMove(t *testing.T) {
	for name, policy := range map[string]kube.Option{"with start-first": startFirst, "without": nil} {
		t.Run(name, func(t *testing.T) {
			runShop(t, func(t *testing.T, s shop) {
				s.addWeb()
				s.addWebBudget(budget{MinAvailable: "1"})
				s.killDrainAfterLending()
				s.k8s.Uncordon("worker1")
				time.Sleep(time.Hour)
				replacement := slices.DeleteFunc(s.pods("web"), kube.Pod.IsLent)

				require.NoError(t, s.drain(policy))

				require.Equal(t, []string{"update", "evict"}, s.writes())
				require.Equal(t, replacement, s.pods("web"))
			})
		})
	}
}

func TestDrainWithoutStartFirstDoesNotWaitForAKilledMove(t *testing.T) {
	runShop(t, func(t *testing.T, s shop) {
		old := s.addWeb(neverReady)
		s.killDrainAfterLending()
		began := time.Now()

		require.NoError(t, s.drain())

		require.Equal(t, []string{"update", "update", "evict"}, s.writes())
		require.Equal(t, 2*time.Second, s.evictedAfter(began, old))
	})
}

func TestStartFirstWithoutPermissionIsRefused(t *testing.T) {
	tests := map[string]fakes.Match{
		"get deployments": {Op: fakes.KubeRead, Name: "deployments", Count: 2},
		"update pods":     {Op: fakes.KubeUpdateObject, Name: "pods", Count: 2},
	}

	for name, denied := range tests {
		t.Run(name, func(t *testing.T) {
			runShop(t, func(t *testing.T, s shop) {
				s.addWeb()
				s.Fail(denied, lifecycle.Denied)

				_, predicted := kube.PredictDrain(t.Context(), s.Kube(), "worker1", startFirst)
				err := s.drain(startFirst)

				require.ErrorIs(t, err, lifecycle.Denied)
				require.ErrorContains(t, err, "bind the ClusterRole lifecycle-start-first")
				require.EqualError(t, predicted, err.Error())
				require.Empty(t, s.Calls())
			})
		})
	}
}

func TestPermissionIsNeededWhereverAPodMoves(t *testing.T) {
	skipsStore := kube.Policy{
		StartFirst: lifecycle.Duration(time.Minute), Namespaces: map[string]kube.Rule{"store": {Action: kube.Skip}},
	}
	tests := map[string]struct {
		policy    kube.Option
		isRefused bool
	}{
		"second namespace":    {startFirst, true},
		"skipped namespace":   {kube.WithPolicy(skipsStore), false},
		"without start-first": {nil, false},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			runShop(t, func(t *testing.T, s shop) {
				s.addWeb()
				s.addWeb(func(w *deployment) { w.Namespace = "store" })
				s.OnCall(func(c fakes.Call) error {
					if c.Op == fakes.KubeUpdateObject && strings.HasPrefix(c.Detail, "store/") {
						return lifecycle.Denied
					}
					return nil
				}, nil)

				err := s.drain(tt.policy)

				require.Equal(t, tt.isRefused, err != nil, "%v", err)
				require.Equal(t, tt.isRefused, len(s.Calls()) == 0)
			})
		})
	}
}

// changingAPI changes the objects of one resource that it reads.
type changingAPI struct {
	kube.API
	resource string
	change   func(*kube.Object)
}

func (a changingAPI) Objects(ctx context.Context, q kube.ObjectQuery) ([]kube.Object, error) {
	found, err := a.API.Objects(ctx, q)
	if err == nil && q.Resource == a.resource {
		a.change(&found[0])
	}
	return found, err
}

func TestPodIsNotLentIfItsObjectsHaveChanged(t *testing.T) {
	recreate := func(o *kube.Object) { o.UID = "new" }
	tests := map[string]changingAPI{
		"Deployment was created again": {resource: "deployments", change: recreate},
		"pod was created again":        {resource: "pods", change: recreate},
		"pod was adopted": {resource: "pods", change: func(o *kube.Object) {
			o.Owners = []kube.Owner{{APIVersion: "apps/v1", Kind: "ReplicaSet", UID: "new", Controller: true}}
		}},
	}

	for name, api := range tests {
		t.Run(name, func(t *testing.T) {
			runShop(t, func(t *testing.T, s shop) {
				s.addWeb()
				api.API = s.Kube()

				require.NoError(t, kube.Drain(t.Context(), api, "worker1", startFirst))

				require.Equal(t, []string{"evict"}, s.writes())
			})
		})
	}
}

func TestTerminatingPodIsNoLongerLent(t *testing.T) {
	pod := kube.Pod{Meta: kube.Meta{
		Annotations: map[string]string{"lifecycle.ncnkit.io/lent-by": "web-1 uid"},
		Owners:      []kube.Owner{{APIVersion: "apps/v1", Kind: "Deployment", Name: "web", Controller: true}},
	}}
	require.True(t, pod.IsLent())

	markDeleting(&pod)

	require.False(t, pod.IsLent())
}

func TestNegativeStartFirstIsInvalid(t *testing.T) {
	require.ErrorIs(t, kube.Policy{StartFirst: -1}.Check(), lifecycle.Invalid)
}

// rawPodAPI serves the pod with fields that the fakes do not have, and records the updates.
type rawPodAPI struct {
	kube.API
	read, written *[]string
}

func (a rawPodAPI) Objects(ctx context.Context, q kube.ObjectQuery) ([]kube.Object, error) {
	found, err := a.API.Objects(ctx, q)
	if err == nil && q.Resource == "pods" {
		found[0].JSON = append([]byte(`{"future":{"id":9007199254740993},`), found[0].JSON[1:]...)
		*a.read = append(*a.read, string(found[0].JSON))
	}
	return found, err
}

func (a rawPodAPI) UpdateObject(ctx context.Context, q kube.ObjectQuery, manifest json.RawMessage) error {
	*a.written = append(*a.written, string(manifest))
	return a.API.UpdateObject(ctx, q, manifest)
}

// The shipped admission policy allows no other change.
func TestLendingChangesOnlyTheControllerAndOneAnnotation(t *testing.T) {
	runShop(t, func(t *testing.T, s shop) {
		old := s.addWeb(func(w *deployment) { w.Annotations = map[string]string{"team": "shop"} })
		other := kube.Owner{APIVersion: "v1", Kind: "ConfigMap", Name: "other", UID: "1"}
		s.k8s.ChangePod(old.Ref(), func(p *kube.Pod) { p.Owners = append([]kube.Owner{other}, p.Owners...) })
		var read, written []string

		require.NoError(t, kube.Drain(t.Context(), rawPodAPI{s.Kube(), &read, &written}, "worker1", startFirst))

		var want map[string]any
		require.NoError(t, json.Unmarshal([]byte(read[0]), &want))
		meta, set := want["metadata"].(map[string]any), old.ControlledBy()
		meta["annotations"].(map[string]any)["lifecycle.ncnkit.io/lent-by"] = set.Name + " " + set.UID
		q := kube.ObjectQuery{Group: "apps", Resource: "deployments", Namespace: "shop", Name: "web"}
		web, err := s.Kube().Objects(t.Context(), q)
		require.NoError(t, err)
		meta["ownerReferences"].([]any)[1] = map[string]any{ // without blockOwnerDeletion
			"apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "uid": web[0].UID, "controller": true,
		}
		text, _ := json.Marshal(want)
		require.JSONEq(t, string(text), written[0])
		require.Contains(t, written[0], "9007199254740993", "a float64 would round the number")
	})
}

func TestSlowReadsOfMovesDoNotStarveEvictions(t *testing.T) {
	runShop(t, func(t *testing.T, s shop) {
		s.addWeb(neverReady)
		s.k8s.AddWorkload(server("quick"))
		quick, began := s.pods("quick")[0], time.Now()
		s.Slow(fakes.Match{Op: fakes.KubeRead, Name: "pods", Count: 1000}, 3*time.Second)

		require.NoError(t, s.drain(startFirst))

		require.Less(t, s.evictedAfter(began, quick), time.Minute)
	})
}

func TestAPICallsOfADrainOf110Pods(t *testing.T) {
	tests := map[string]struct {
		singles int
		policy  kube.Option
		atMost  int
	}{
		"without start-first": {singles: 110, atMost: 120},
		"no single replica":   {singles: 0, policy: startFirst, atMost: 350},
		"10 single replicas":  {singles: 10, policy: startFirst, atMost: 450},
		"110 single replicas": {singles: 110, policy: startFirst, atMost: 1400},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			runShop(t, func(t *testing.T, s shop) {
				for i := range 109 { // the cluster has one more pod there
					w := server(fmt.Sprint("app", i))
					if i >= tt.singles {
						replicasOn("worker1", "worker2")(&w)
					}
					s.k8s.AddWorkload(w)
				}

				total, byKind := s.countCalls(func() { require.NoError(t, s.drain(tt.policy)) })

				t.Log(total, byKind)
				require.LessOrEqual(t, total, tt.atMost)
			})
		})
	}
}

func TestJobThatUsesUpItsRetriesDuringAMoveIsNotEvicted(t *testing.T) {
	runShop(t, func(t *testing.T, s shop) {
		s.addWeb(func(w *deployment) { w.StartTime = 3 * time.Minute })
		s.addWebBudget(budget{MinAvailable: "1"})
		s.k8s.AddJob(memkube.Job{
			Namespace: "lab", Name: "report", On: []string{"worker1", "worker2"}, BackoffLimit: new(1),
			Takes: 10 * time.Minute,
		})
		pods := s.k8s.Pods()
		isOther := func(p kube.Pod) bool { return p.Namespace == "lab" && p.Node == "worker2" }
		other := pods[slices.IndexFunc(pods, isOther)]
		time.AfterFunc(time.Minute, func() {
			if err := s.Kube().DeletePod(t.Context(), other.Ref(), nil); err != nil {
				t.Error(err)
			}
		})

		require.NoError(t, s.drain(startFirst, kube.HoldWhileBlocked()))

		require.False(t, s.k8s.JobStatus("lab", "report").HasFailed)
	})
}

func TestWaitForAJobDoesNotCutAMoveShort(t *testing.T) {
	tests := map[string]struct {
		jobTakes time.Duration // of the drain's 15 minutes
	}{
		"the move still fits":         {jobTakes: 13*time.Minute + 20*time.Second},
		"the move needs the new time": {jobTakes: 14*time.Minute + 30*time.Second},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			runShop(t, func(t *testing.T, s shop) {
				s.addWeb(func(w *deployment) { w.StartTime = time.Minute })
				s.k8s.AddJob(memkube.Job{
					Namespace: "lab", Name: "report", On: []string{"worker1"}, BackoffLimit: new(0), Takes: tt.jobTakes,
				})

				hasOutage := s.hasOutage(func() { require.NoError(t, s.drain(startFirst)) })

				require.False(t, hasOutage)
				require.Len(t, s.pods("web"), 1)
			})
		})
	}
}
