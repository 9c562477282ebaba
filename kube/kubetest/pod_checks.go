package kubetest

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

var errStopWatch = errors.New("enough")

// collectPodChanges collects changes after a version until enough returns true.
func (s *suite) collectPodChanges(
	q kube.PodQuery, version string, enough func([]kube.PodChange) bool,
) []kube.PodChange {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), s.Timeout)
	defer cancel()
	var seen []kube.PodChange
	for {
		err := s.API.WatchPods(ctx, q, version, func(c kube.PodChange) error {
			seen = append(seen, c)
			version = c.Pod.Version
			if enough(seen) {
				return errStopWatch
			}
			return nil
		})
		switch {
		case errors.Is(err, errStopWatch):
			return seen
		case err != nil:
			s.Fatalf("WatchPods: %v, after %d changes: %s", err, len(seen), formatChanges(seen))
		}
	}
}

func formatChanges(seen []kube.PodChange) string {
	text := ""
	for _, c := range seen {
		text += c.Pod.Name + " " + c.Pod.Version + " deleted " + strconv.FormatBool(c.Deleted) + "; "
	}
	return text
}

func lastChange(changes []kube.PodChange) kube.PodChange { return changes[len(changes)-1] }

func testWatchOrder(s *suite) {
	p := s.createPod("a")
	from := s.listPods(s.ownPodsQuery()).Version
	s.assertNoError("Evict", s.API.Evict(s.Context(), p.Ref(), nil))
	seen := s.collectPodChanges(s.ownPodsQuery(), from, func(c []kube.PodChange) bool { return lastChange(c).Deleted })
	for _, c := range seen {
		if c.Pod.UID != p.UID {
			s.Errorf("WatchPods reported a pod that does not match the query: %s", c.Pod.Name)
		}
	}
	// The API server first adds a condition to the pod, and the kubelet may change the pod too.
	if !slices.ContainsFunc(seen, func(c kube.PodChange) bool { return !c.Deleted && !c.Pod.Deleting.IsZero() }) {
		s.Errorf("WatchPods: want a terminating pod, then its deletion; got %s", formatChanges(seen))
	}
	if c := lastChange(seen); c.Pod.Name != p.Name || c.Pod.Node != s.Node {
		s.Errorf("WatchPods: want the last state of the deleted pod, got %+v", c.Pod)
	}
}

func testWatchFromOldVersion(s *suite) {
	from := s.listPods(s.ownPodsQuery()).Version
	a := s.createPod("a")
	b := s.createPod("b")
	seen := s.collectPodChanges(s.ownPodsQuery(), from, func(c []kube.PodChange) bool {
		return lastChange(c).Pod.UID == b.UID
	})
	if seen[0].Pod.UID != a.UID || seen[0].Deleted {
		s.Errorf("want a and then b, got %s", formatChanges(seen))
	}
	// A watch from the version of a change reports the later changes.
	again := s.collectPodChanges(s.ownPodsQuery(), seen[0].Pod.Version, func(c []kube.PodChange) bool {
		return lastChange(c).Pod.UID == b.UID
	})
	if len(again) != len(seen)-1 {
		s.Errorf("WatchPods from the first of %d changes reported %d changes: %s", len(seen), len(again),
			formatChanges(again))
	}
}

func testWatchSelector(s *suite) {
	from := s.listPods(s.ownPodsQuery()).Version
	s.createPod("other")
	b := s.createPod("b")
	q := s.ownPodsQuery()
	q.Labels += ",name=b"
	seen := s.collectPodChanges(q, from, func(c []kube.PodChange) bool { return lastChange(c).Pod.UID == b.UID })
	for _, c := range seen {
		if c.Pod.Name != b.Name {
			s.Errorf("WatchPods with a selector for b reported %s", c.Pod.Name)
		}
	}
	q = s.ownPodsQuery()
	q.Node = "absent"
	ctx, cancel := context.WithTimeout(s.Context(), 10*s.PollInterval)
	defer cancel()
	err := s.API.WatchPods(ctx, q, from, func(c kube.PodChange) error {
		s.Errorf("WatchPods for another node reported %s", c.Pod.Name)
		return nil
	})
	s.assertErrorKind("WatchPods after its deadline", err, lifecycle.Timeout)
}

func testWatchReturnsCallerError(s *suite) {
	from := s.listPods(s.ownPodsQuery()).Version
	s.createPod("a")
	mine := errors.New("mine")
	if err := s.API.WatchPods(s.Context(), s.ownPodsQuery(), from,
		func(kube.PodChange) error { return mine }); !errors.Is(err, mine) {
		s.Errorf("WatchPods: want the caller's error, got %v", err)
	}
	ctx, cancel := context.WithCancel(s.Context())
	var wg sync.WaitGroup
	wg.Go(func() { time.Sleep(5 * s.PollInterval); cancel() })
	err := s.API.WatchPods(ctx, kube.PodQuery{Namespace: "absent"}, from, func(kube.PodChange) error { return nil })
	s.assertErrorKind("WatchPods", err, lifecycle.Canceled)
	wg.Wait()
}

func testWatchExpiredVersion(s *suite) {
	if s.Compact == nil {
		return
	}
	from := s.listPods(s.ownPodsQuery()).Version
	s.createPod("a")
	s.Compact()
	err := s.API.WatchPods(s.Context(), s.ownPodsQuery(), from, func(kube.PodChange) error { return errStopWatch })
	var gone *kube.GoneError
	if !errors.As(err, &gone) {
		s.Errorf("WatchPods from an expired version: want a GoneError, got %v", err)
	}
	from = s.listPods(s.ownPodsQuery()).Version
	b := s.createPod("b")
	s.collectPodChanges(s.ownPodsQuery(), from, func(c []kube.PodChange) bool { return lastChange(c).Pod.UID == b.UID })
}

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
	seen := s.collectPodChanges(s.ownPodsQuery(), from, func(c []kube.PodChange) bool { return lastChange(c).Deleted })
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
	if b := s.assertEvictionBlocked(s.API.Evict(s.Context(), p.Ref(), nil)); b.Pod.Name != p.Name ||
		b.Pod.Namespace != p.Namespace {
		s.Errorf("the BlockedError names %v, want %v", b.Pod, p.Ref())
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
