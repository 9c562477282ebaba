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

var errEnough = errors.New("enough")

// watch collects changes after a version until enough returns true.
func (s *suite) watch(q kube.PodQuery, version string, enough func([]kube.PodChange) bool) []kube.PodChange {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), s.Wait)
	defer cancel()
	var seen []kube.PodChange
	for {
		err := s.API.WatchPods(ctx, q, version, func(c kube.PodChange) error {
			seen = append(seen, c)
			version = c.Pod.Version
			if enough(seen) {
				return errEnough
			}
			return nil
		})
		switch {
		case errors.Is(err, errEnough):
			return seen
		case err != nil:
			s.Fatalf("WatchPods: %v, after %d changes: %s", err, len(seen), story(seen))
		}
	}
}

func story(seen []kube.PodChange) string {
	text := ""
	for _, c := range seen {
		text += c.Pod.Name + " " + c.Pod.Version + " deleted " + strconv.FormatBool(c.Deleted) + "; "
	}
	return text
}

func last(changes []kube.PodChange) kube.PodChange { return changes[len(changes)-1] }

func watchOrder(s *suite) {
	p := s.pod("a")
	from := s.pods(s.mine()).Version
	s.ok("Evict", s.API.Evict(s.Context(), p.Ref(), nil))
	seen := s.watch(s.mine(), from, func(c []kube.PodChange) bool { return last(c).Deleted })
	for _, c := range seen {
		if c.Pod.UID != p.UID {
			s.Errorf("a change of a pod that was not asked for: %s", c.Pod.Name)
		}
	}
	// The API server first adds a condition to the pod, and the kubelet may change the pod too.
	if !slices.ContainsFunc(seen, func(c kube.PodChange) bool { return !c.Deleted && !c.Pod.Deleting.IsZero() }) {
		s.Errorf("want that the pod is being deleted, then that it is gone; got %s", story(seen))
	}
	if c := last(seen); c.Pod.Name != p.Name || c.Pod.Node != s.Node {
		s.Errorf("a deleted pod is told as it last was; got %+v", c.Pod)
	}
}

func watchOld(s *suite) {
	from := s.pods(s.mine()).Version
	a := s.pod("a")
	b := s.pod("b")
	seen := s.watch(s.mine(), from, func(c []kube.PodChange) bool { return last(c).Pod.UID == b.UID })
	if seen[0].Pod.UID != a.UID || seen[0].Deleted {
		s.Errorf("want a and then b, got %s", story(seen))
	}
	// A watch from the version of a change reports the later changes.
	again := s.watch(s.mine(), seen[0].Pod.Version, func(c []kube.PodChange) bool { return last(c).Pod.UID == b.UID })
	if len(again) != len(seen)-1 {
		s.Errorf("from the first of %d changes on there are %d: %s", len(seen), len(again), story(again))
	}
}

func watchSelector(s *suite) {
	from := s.pods(s.mine()).Version
	s.pod("other")
	b := s.pod("b")
	q := s.mine()
	q.Labels += ",name=b"
	seen := s.watch(q, from, func(c []kube.PodChange) bool { return last(c).Pod.UID == b.UID })
	for _, c := range seen {
		if c.Pod.Name != b.Name {
			s.Errorf("the watch for b tells of %s", c.Pod.Name)
		}
	}
	q = s.mine()
	q.Node = "absent"
	ctx, cancel := context.WithTimeout(s.Context(), 10*s.Poll)
	defer cancel()
	err := s.API.WatchPods(ctx, q, from, func(c kube.PodChange) error { s.Errorf("a change of %s elsewhere", c.Pod.Name); return nil })
	s.kind("WatchPods when its time is over", err, lifecycle.Timeout)
}

func watchCaller(s *suite) {
	from := s.pods(s.mine()).Version
	s.pod("a")
	mine := errors.New("mine")
	if err := s.API.WatchPods(s.Context(), s.mine(), from, func(kube.PodChange) error { return mine }); !errors.Is(err, mine) {
		s.Errorf("WatchPods: want the caller's error, got %v", err)
	}
	ctx, cancel := context.WithCancel(s.Context())
	var wg sync.WaitGroup
	wg.Go(func() { time.Sleep(5 * s.Poll); cancel() })
	err := s.API.WatchPods(ctx, kube.PodQuery{Namespace: "absent"}, from, func(kube.PodChange) error { return nil })
	s.kind("WatchPods", err, lifecycle.Canceled)
	wg.Wait()
}

func watchGone(s *suite) {
	if s.Forget == nil {
		return
	}
	from := s.pods(s.mine()).Version
	s.pod("a")
	s.Forget()
	err := s.API.WatchPods(s.Context(), s.mine(), from, func(kube.PodChange) error { return errEnough })
	var gone *kube.GoneError
	if !errors.As(err, &gone) {
		s.Errorf("WatchPods from a forgotten version: want a GoneError, got %v", err)
	}
	from = s.pods(s.mine()).Version
	b := s.pod("b")
	s.watch(s.mine(), from, func(c []kube.PodChange) bool { return last(c).Pod.UID == b.UID })
}

func otherUID(s *suite) {
	p := s.pod("a")
	ref := p.Ref()
	ref.UID = "00000000-0000-0000-0000-000000000000"
	zero := time.Duration(0)
	s.kind("Evict", s.API.Evict(s.Context(), ref, nil), lifecycle.Conflict)
	s.kind("DeletePod", s.API.DeletePod(s.Context(), ref, &zero), lifecycle.Conflict)
	s.kind("DeleteNode", s.API.DeleteNode(s.Context(), s.Node, ref.UID), lifecycle.Conflict)
	if list := s.pods(s.mine()); len(list.Pods) != 1 || !list.Pods[0].Deleting.IsZero() {
		s.Errorf("a refused deletion had an effect: %+v", list.Pods)
	}
	s.node() // it is still there
}

func evict(s *suite) {
	p := s.pod("a")
	from := s.pods(s.mine()).Version
	grace := 5 * time.Second
	s.ok("Evict", s.API.Evict(s.Context(), p.Ref(), &grace))
	seen := s.watch(s.mine(), from, func(c []kube.PodChange) bool { return last(c).Deleted })
	if last(seen).Pod.UID != p.UID {
		s.Errorf("another pod went: %s", story(seen))
	}
	s.kind("Evict of a pod that is gone", s.API.Evict(s.Context(), p.Ref(), nil), lifecycle.NotFound)
}

func evictTwice(s *suite) {
	p := s.pod("a")
	s.budget("none", kube.Budget{MinAvailable: "0"})
	s.until("the budget has counted its pod", func() bool { b, _ := s.findBudget(s.name("none")); return b.Allowed == 1 })
	s.ok("Evict", s.API.Evict(s.Context(), p.Ref(), nil))
	err := s.API.Evict(s.Context(), p.Ref(), nil)
	blocked := errors.As(err, new(*kube.BlockedError)) // Kubernetes 1.20 counts a pod that is ending against its budget
	if err != nil && !blocked && lifecycle.KindOf(err) != lifecycle.NotFound {
		s.Errorf("Evict again: %v", err)
	}
	s.until("the pod is gone", func() bool { return len(s.pods(s.mine()).Pods) == 0 })
}

func budgetBlocks(s *suite) {
	p := s.pod("a")
	s.budget("all", kube.Budget{MinAvailable: "1"})
	s.until("the budget has counted its pod", func() bool {
		b, _ := s.findBudget(s.name("all"))
		return b.Expected == 1 && b.Healthy == 1 && b.Desired == 1 && b.Allowed == 0 && b.MinAvailable == "1" && b.Selector != nil
	})
	if b := s.isBlocked(s.API.Evict(s.Context(), p.Ref(), nil)); b.Pod.Name != p.Name || b.Pod.Namespace != p.Namespace {
		s.Errorf("the refusal is about %v, and not %v", b.Pod, p.Ref())
	}
	if list := s.pods(s.mine()); len(list.Pods) != 1 || !list.Pods[0].Deleting.IsZero() {
		s.Errorf("a refused eviction had an effect")
	}
}

func budgetsOverlap(s *suite) {
	p := s.pod("a")
	s.budget("one", kube.Budget{MinAvailable: "0"})
	s.budget("two", kube.Budget{MinAvailable: "0"})
	_ = s.isBlocked(s.API.Evict(s.Context(), p.Ref(), nil))
}

func budgetHolds(s *suite) {
	const pods, keep = 6, 4
	refs := make([]kube.PodRef, pods)
	for i := range refs {
		refs[i] = s.pod(strconv.Itoa(i)).Ref()
	}
	s.budget("four", kube.Budget{MinAvailable: strconv.Itoa(keep)})
	s.until("the budget allows two", func() bool { b, _ := s.findBudget(s.name("four")); return b.Allowed == pods-keep })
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

func finished(s *suite) {
	p := s.pod("a", func(p *kube.Pod) { p.Phase = kube.Succeeded })
	if !p.Finished() {
		s.Fatalf("AddPod: the pod's phase is %s", p.Phase)
	}
	s.budget("all", kube.Budget{MinAvailable: "1"})
	s.ok("Evict", s.API.Evict(s.Context(), p.Ref(), nil))
	s.until("the pod is gone", func() bool { return len(s.pods(s.mine()).Pods) == 0 })
}

func deleteNow(s *suite) {
	a, b := s.pod("a"), s.pod("b")
	zero := time.Duration(0)
	s.ok("DeletePod", s.API.DeletePod(s.Context(), a.Ref(), &zero))
	if list := s.pods(s.mine()); len(list.Pods) != 1 {
		s.Errorf("after a deletion with a grace of 0 there are %d of 2 pods", len(list.Pods))
	}
	s.ok("DeletePod", s.API.DeletePod(s.Context(), b.Ref(), nil))
	s.until("the other pod is gone", func() bool { return len(s.pods(s.mine()).Pods) == 0 })
}
