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

// endsWithDeletion stops collectPodChanges at the first deletion.
func endsWithDeletion(changes []kube.PodChange) bool { return lastChange(changes).Deleted }

// endsWithPod stops collectPodChanges at the first change of the pod.
func endsWithPod(pod kube.Pod) func([]kube.PodChange) bool {
	return func(changes []kube.PodChange) bool { return lastChange(changes).Pod.UID == pod.UID }
}

func testWatchOrder(s *suite) {
	p := s.createPod("a")
	from := s.listPods(s.ownPodsQuery()).Version

	s.assertNoError("Evict", s.API.Evict(s.Context(), p.Ref(), nil))

	seen := s.collectPodChanges(s.ownPodsQuery(), from, endsWithDeletion)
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

	seen := s.collectPodChanges(s.ownPodsQuery(), from, endsWithPod(b))
	if seen[0].Pod.UID != a.UID || seen[0].Deleted {
		s.Errorf("want a and then b, got %s", formatChanges(seen))
	}

	// A watch from the version of a change reports the later changes.
	again := s.collectPodChanges(s.ownPodsQuery(), seen[0].Pod.Version, endsWithPod(b))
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
	seen := s.collectPodChanges(q, from, endsWithPod(b))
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

	errFromCaller := errors.New("mine")
	err := s.API.WatchPods(s.Context(), s.ownPodsQuery(), from, func(kube.PodChange) error { return errFromCaller })
	if !errors.Is(err, errFromCaller) {
		s.Errorf("WatchPods: want the caller's error, got %v", err)
	}

	ctx, cancel := context.WithCancel(s.Context())
	var wg sync.WaitGroup
	wg.Go(func() { time.Sleep(5 * s.PollInterval); cancel() })
	err = s.API.WatchPods(ctx, kube.PodQuery{Namespace: "absent"}, from, func(kube.PodChange) error { return nil })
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
	s.collectPodChanges(s.ownPodsQuery(), from, endsWithPod(b))
}
