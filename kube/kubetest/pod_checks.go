package kubetest

import (
	"errors"
	"strconv"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

func testWrongUIDConflicts(s *suite) {
	p := s.createPod("a")
	ref := p.Ref()
	ref.UID = "00000000-0000-0000-0000-000000000000"
	zero := time.Duration(0)

	s.assertErrorKind("Evict", s.API.Evict(s.Context(), ref, nil), lifecycle.Conflict)
	s.assertErrorKind("DeletePod", s.API.DeletePod(s.Context(), ref, &zero), lifecycle.Conflict)
	s.assertErrorKind("CreateNode", s.API.CreateNode(s.Context(), s.getNode()), lifecycle.Conflict)
	s.assertErrorKind("DeleteNode", s.API.DeleteNode(s.Context(), s.Node, ref.UID), lifecycle.Conflict)

	if list := s.listPods(s.ownPodsQuery()); len(list.Pods) != 1 || !list.Pods[0].Deleting.IsZero() {
		s.Errorf("a refused deletion had an effect: %+v", list.Pods)
	}
	s.getNode() // the node must still exist
}

func testEvictPod(s *suite) {
	p := s.createPod("a")
	from := s.listPods(s.ownPodsQuery()).Version
	grace := 5 * time.Second

	s.assertNoError("Evict", s.API.Evict(s.Context(), p.Ref(), &grace))

	seen := s.collectPodChanges(s.ownPodsQuery(), from, endsWithDeletion)
	if lastChange(seen).Pod.UID != p.UID {
		s.Errorf("the wrong pod was deleted: %s", formatChanges(seen))
	}
	s.assertErrorKind("Evict of a pod that is gone", s.API.Evict(s.Context(), p.Ref(), nil), lifecycle.NotFound)
}

func testEvictionIsIdempotent(s *suite) {
	p := s.createPod("a")
	s.createBudget("none", kube.PodDisruptionBudget{MinAvailable: "0"})
	s.waitUntil("the budget has counted its pod", func() bool {
		b, _ := s.findBudget(s.uniqueName("none"))
		return b.Allowed == 1
	})

	s.assertNoError("Evict", s.API.Evict(s.Context(), p.Ref(), nil))
	err := s.API.Evict(s.Context(), p.Ref(), nil)

	blocked := errors.As(err, new(*kube.BlockedError)) // Kubernetes 1.20 checks budgets for terminating pods too
	if err != nil && !blocked && lifecycle.KindOf(err) != lifecycle.NotFound {
		s.Errorf("Evict again: %v", err)
	}
	s.waitUntil("the pod is gone", func() bool { return len(s.listPods(s.ownPodsQuery()).Pods) == 0 })
}

func testBudgetBlocksEviction(s *suite) {
	p := s.createPod("a")
	s.createBudget("all", kube.PodDisruptionBudget{MinAvailable: "1"})
	s.waitUntil("the budget has counted its pod", func() bool {
		b, _ := s.findBudget(s.uniqueName("all"))
		return b.Expected == 1 && b.Healthy == 1 && b.Desired == 1 && b.Allowed == 0 && b.MinAvailable == "1" &&
			b.Selector != nil
	})

	err := s.API.Evict(s.Context(), p.Ref(), nil)

	blocked := s.assertEvictionBlocked(err)
	if blocked.Pod.Name != p.Name || blocked.Pod.Namespace != p.Namespace {
		s.Errorf("the BlockedError names %v, want %v", blocked.Pod, p.Ref())
	}
	if list := s.listPods(s.ownPodsQuery()); len(list.Pods) != 1 || !list.Pods[0].Deleting.IsZero() {
		s.Errorf("a refused eviction had an effect")
	}
}

func testOverlappingBudgetsBlock(s *suite) {
	p := s.createPod("a")
	s.createBudget("one", kube.PodDisruptionBudget{MinAvailable: "0"})
	s.createBudget("two", kube.PodDisruptionBudget{MinAvailable: "0"})

	_ = s.assertEvictionBlocked(s.API.Evict(s.Context(), p.Ref(), nil))
}

func testConcurrentEvictionsRespectBudget(s *suite) {
	const pods, keep = 6, 4
	refs := make([]kube.PodRef, pods)
	for i := range refs {
		refs[i] = s.createPod(strconv.Itoa(i)).Ref()
	}
	s.createBudget("four", kube.PodDisruptionBudget{MinAvailable: strconv.Itoa(keep)})
	s.waitUntil("the budget allows two", func() bool {
		b, _ := s.findBudget(s.uniqueName("four"))
		return b.Allowed == pods-keep
	})

	var wg sync.WaitGroup
	errs := make([]error, pods)
	for i := range refs {
		wg.Go(func() { errs[i] = s.API.Evict(s.Context(), refs[i], nil) })
	}
	wg.Wait()

	accepted := 0
	for _, err := range errs {
		var blocked *kube.BlockedError
		switch {
		case err == nil:
			accepted++
		case !errors.As(err, &blocked):
			s.Errorf("Evict: %v", err)
		}
	}
	if accepted > pods-keep || accepted == 0 {
		s.Errorf("%d of %d pods were evicted, and %d must stay", accepted, pods, keep)
	}
}

func testFinishedPodIgnoresBudget(s *suite) {
	p := s.createPod("a", func(p *kube.Pod) { p.Phase = kube.Succeeded })
	if !p.IsFinished() {
		s.Fatalf("AddPod: the pod's phase is %s", p.Phase)
	}
	s.createBudget("all", kube.PodDisruptionBudget{MinAvailable: "1"})

	s.assertNoError("Evict", s.API.Evict(s.Context(), p.Ref(), nil))
	s.waitUntil("the pod is gone", func() bool { return len(s.listPods(s.ownPodsQuery()).Pods) == 0 })
}

func testDeleteWithZeroGrace(s *suite) {
	a, b := s.createPod("a"), s.createPod("b")
	zero := time.Duration(0)

	s.assertNoError("DeletePod", s.API.DeletePod(s.Context(), a.Ref(), &zero))
	if list := s.listPods(s.ownPodsQuery()); len(list.Pods) != 1 {
		s.Errorf("after a deletion with a grace of 0 there are %d of 2 pods", len(list.Pods))
	}

	s.assertNoError("DeletePod", s.API.DeletePod(s.Context(), b.Ref(), nil))
	s.waitUntil("the other pod is gone", func() bool { return len(s.listPods(s.ownPodsQuery()).Pods) == 0 })
}
