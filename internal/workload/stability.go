package workload

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/kube"
)

// Stability tracks how long one node's DaemonSet pods and static pods have stayed ready without a
// restart. Readiness alone is not enough, because a crash-looping pod without a readiness probe is
// ready between crashes.
//
// A Stability lives in memory and is safe for concurrent use.
type Stability struct {
	// MinReady is how long a pod must stay ready. With 0, every ready pod is stable.
	MinReady time.Duration

	mu   sync.Mutex
	seen map[kube.PodRef]observation
}

// observation is one period in which a pod is ready. The kubelet changes restarts or readySince at
// each crash, so a crash between two polls is noticed too.
type observation struct {
	restarts   int
	readySince time.Time // by the node's clock
	firstSeen  time.Time // by our clock
}

// Observe records the current state of the node's pods. Call it early, so that the MinReady period
// overlaps with other waits.
func (s *Stability) Observe(ctx context.Context, api kube.API, node string) error {
	_, err := newPodCensus(api, node, s).listLivePods(ctx, kube.PodQuery{Node: node})
	return err
}

// DiscardBefore makes the MinReady period of every pod begin at start or later. Call it with the
// time of the node's last change, because what was observed earlier says nothing about that change.
func (s *Stability) DiscardBefore(start time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for pod, o := range s.seen {
		if o.firstSeen.Before(start) {
			o.firstSeen = start
			s.seen[pod] = o
		}
	}
}

// CatchUp prepares for a single check by a caller that has not been observing the pods. It trusts
// their timestamps, and waits until those that have just become ready have had time to become
// stable. That takes at most MinReady, and usually no time at all.
func (s *Stability) CatchUp(ctx context.Context, api kube.API, node string) error {
	if err := s.Observe(ctx, api, node); err != nil {
		return err
	}
	if remaining := s.trustTimestamps(); remaining > 0 {
		return clock.Sleep(ctx, remaining)
	}
	return nil
}

// trustTimestamps backdates the observations and returns the time until all pods can be stable.
func (s *Stability) trustTimestamps() (remaining time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for pod, o := range s.seen {
		if o.readySince.Before(o.firstSeen) {
			o.firstSeen = o.readySince
			s.seen[pod] = o
		}
		remaining = max(remaining, s.MinReady-time.Since(o.firstSeen))
	}
	return remaining
}

// record updates the observations from a complete list of the node's pods.
func (s *Stability) record(pods []kube.Pod) {
	s.mu.Lock()
	defer s.mu.Unlock()
	seen := map[kube.PodRef]observation{}
	for _, pod := range pods {
		if !isResident(pod) || !isReady(pod) || isTerminating(pod) {
			continue
		}
		o, isKnown := s.seen[pod.Ref()]
		if !isKnown || o.restarts != pod.Restarts || !o.readySince.Equal(readySince(pod.Conditions)) {
			o = observation{restarts: pod.Restarts, readySince: readySince(pod.Conditions), firstSeen: time.Now()}
		}
		seen[pod.Ref()] = o
	}
	s.seen = seen
}

func (s *Stability) isStable(pod kube.Pod) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	o, isKnown := s.seen[pod.Ref()]
	return isKnown && time.Since(o.firstSeen) >= s.MinReady
}

// becameReadyRecently reports whether a pod that we do not observe became ready within MinReady. It
// has to compare our clock with that of the pod's node, so clock skew can affect the result, but
// for no longer than twice MinReady.
func (s *Stability) becameReadyRecently(pod kube.Pod) bool {
	return time.Since(readySince(pod.Conditions)).Abs() < s.MinReady
}

// whyNotWorking returns a phrase such as "is not ready", or "" if the pod is ready and stable. A
// replacement on another node has been running for the whole disruption, so it counts as stable
// unless it has just restarted.
func (c podCensus) whyNotWorking(pod kube.Pod) string {
	if !isReady(pod) {
		return "is not ready"
	}

	var isStable bool
	switch {
	case isResident(pod) && pod.Node == c.node:
		isStable = c.stability.isStable(pod)
	case c.isAfterDisruption && pod.Node == c.node: // a pinned pod has started only after the uncordon
		isStable = !c.stability.becameReadyRecently(pod)
	default:
		isStable = !c.hasJustRestarted(pod)
	}
	if !isStable {
		return fmt.Sprintf("must stay ready for %v without a restart", c.stability.MinReady)
	}
	return ""
}

func (c podCensus) hasJustRestarted(pod kube.Pod) bool {
	return isReady(pod) && pod.Restarts > 0 && c.stability.becameReadyRecently(pod)
}

// hasSeenRestartOfEvictable reports whether any evictable pod in the cached lists has just
// restarted.
func (c podCensus) hasSeenRestartOfEvictable() bool {
	for _, pods := range c.lists {
		if slices.ContainsFunc(pods, func(p kube.Pod) bool { return !isResident(p) && c.hasJustRestarted(p) }) {
			return true
		}
	}
	return false
}

func (c podCensus) isWorking(pod kube.Pod) bool { return c.whyNotWorking(pod) == "" }

// isResident reports whether the pod stays on its node during a drain.
func isResident(pod kube.Pod) bool { return pod.IsMirror() || ownerOf(pod).IsDaemonSet() }

func isReady(pod kube.Pod) bool {
	ready, _ := pod.Ready()
	return ready
}

// readySince returns the last transition of the Ready condition of a pod or a Node.
func readySince(conditions []kube.Condition) time.Time { return lastTransition(conditions, "Ready") }

// sandboxCondition is true while a pod has a sandbox. Kubelets report it since Kubernetes 1.29.
const sandboxCondition = "PodReadyToStartContainers"

func lastTransition(conditions []kube.Condition, conditionType string) time.Time {
	for _, c := range conditions {
		if c.Type == conditionType {
			return c.Since
		}
	}
	return time.Time{}
}
