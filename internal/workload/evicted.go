package workload

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// CheckEvicted runs [Check] on all workloads except DaemonSets.
func (b Baseline) CheckEvicted(ctx context.Context, api kube.API, node string, s *Stability) error {
	return Check(ctx, api, node, b.evictable(), s)
}

func (b Baseline) evictable() []Workload {
	return slices.DeleteFunc(slices.Clone(b.Workloads), Workload.IsDaemonSet)
}

// CheckDisrupted is like CheckEvicted, for an abandoned drain. It skips workloads that the drain
// did not touch: those whose pods on the node all predate the plan and are still ready.
func (b Baseline) CheckDisrupted(
	ctx context.Context, api kube.API, node string, planned time.Time, s *Stability,
) error {
	census := newPodCensus(api, node, s)
	pods, err := census.listLivePods(ctx, kube.PodQuery{Node: node})
	if err != nil {
		return err
	}
	wasUntouched := func(w Workload) bool {
		remaining := countPods(pods, func(p kube.Pod) bool {
			return w.includes(p) && !p.Created.After(planned) && census.isWorking(p)
		})
		return remaining >= w.countOn(node)
	}
	return Check(ctx, api, node, slices.DeleteFunc(b.evictable(), wasUntouched), s)
}

// countOn returns the number of pods that were ready on the node.
func (w Workload) countOn(node string) (count int) {
	for _, name := range w.On {
		if name == node {
			count++
		}
	}
	return count
}

// HasPinnedPod reports whether an evicted pod could not be scheduled on another node. Such a pod is
// probably waiting for the uncordon, for example because it has a local volume.
func (b Baseline) HasPinnedPod(ctx context.Context, api kube.API, node string, s *Stability) (bool, error) {
	census := newPodCensus(api, node, s)
	census.workloads = b.evictable()
	for _, w := range census.workloads {
		ready, unready, err := census.splitPods(ctx, w)
		if err != nil {
			return false, err
		}
		if len(ready) < w.Ready && slices.ContainsFunc(unready, func(p kube.Pod) bool { return p.Node == "" }) {
			return true, nil
		}
	}
	return false, nil
}

// ListUnrecovered returns the workloads that fail CheckEvicted.
func (b Baseline) ListUnrecovered(ctx context.Context, api kube.API, node string, s *Stability) ([]Workload, error) {
	census := newPodCensus(api, node, s)
	census.workloads = b.evictable()
	var unrecovered []Workload
	for _, w := range census.workloads {
		reason, err := census.explainMissingPods(ctx, w)
		if err != nil {
			return nil, err
		}
		if reason != "" {
			unrecovered = append(unrecovered, w)
		}
	}
	return unrecovered, nil
}

// startupTime is how long a new pod may take to start before it counts as failing.
const startupTime = 5 * time.Minute

// Placement describes where a workload's pods are running.
type Placement struct {
	// Ready lists the nodes of the pods that are ready and stable.
	Ready []string
	// Failing lists the nodes of the pods that are unhealthy even though they have had time to
	// start and their node is ready. Unscheduled pods are in neither list.
	Failing []string
}

// Locate returns the workload's current placement. It does not support DaemonSets.
func (w Workload) Locate(ctx context.Context, api kube.API, s *Stability) (p Placement, _ error) {
	census := newPodCensus(api, "", s)
	census.workloads = []Workload{w}
	ready, unready, err := census.splitPods(ctx, w)
	if err != nil {
		return p, err
	}
	for _, pod := range ready {
		p.Ready = append(p.Ready, pod.Node)
	}

	for _, pod := range unready {
		isStarting := time.Since(pod.Created) < startupTime
		hasCrashedOnce := isReady(pod) && pod.Restarts == 1
		if pod.Node == "" || isStarting || hasCrashedOnce {
			continue
		}
		census.node = pod.Node
		node, err := census.readNode(ctx)
		if err != nil && !errors.Is(err, lifecycle.NotFound) {
			return p, err
		}
		if isUp, _ := node.Ready(); isUp {
			p.Failing = append(p.Failing, pod.Node)
		}
	}
	return p, nil
}
