package workload

import (
	"context"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// RestartCounts holds the restart counts of a node's DaemonSet pods and static pods, by pod UID.
type RestartCounts map[string]int

// ReadRestartCounts returns the current restart counts of a node's pods.
func ReadRestartCounts(ctx context.Context, api kube.API, node string) (RestartCounts, error) {
	pods, err := newPodCensus(api, node, new(Stability)).listLivePods(ctx, kube.PodQuery{Node: node})
	if err != nil {
		return nil, err
	}

	counts := RestartCounts{}
	for _, pod := range pods {
		if isResident(pod) {
			counts[pod.UID] = pod.Restarts
		}
	}
	return counts, nil
}

// Soak is the period since a node passed its checks.
type Soak struct {
	Length time.Duration
	Before RestartCounts // read at its beginning

	IgnoresDaemonSets, IgnoresStaticPods bool
}

// CheckRestarts returns Precondition if a DaemonSet pod or a static pod has restarted repeatedly
// during the soak. It ignores pods that were created during the soak, and crash loops that are
// older than the disruption.
func (b Baseline) CheckRestarts(ctx context.Context, api kube.API, node string, soak Soak) error {
	pods, err := newPodCensus(api, node, new(Stability)).listLivePods(ctx, kube.PodQuery{Node: node})
	if err != nil {
		return err
	}

	var faults []string
	for _, pod := range pods {
		before, isKnown := soak.Before[pod.UID]
		restarts := pod.Restarts - before
		if !isKnown || soak.ignores(pod) || !isRepeated(pod, restarts) {
			continue
		}
		if !b.wasCrashLooping(pod, soak.Length/time.Duration(restarts-1)) {
			faults = append(faults, nameOf(pod))
		}
	}
	if len(faults) > 0 {
		return lifecycle.Precondition.Errorf("%s restarted repeatedly", strings.Join(faults, ", "))
	}
	return nil
}

func (s Soak) ignores(pod kube.Pod) bool {
	if pod.IsMirror() {
		return s.IgnoresStaticPods
	}
	return s.IgnoresDaemonSets
}

// isRepeated reports whether the restarts exceed the number of the pod's containers. A single
// event, such as the recreation of the pod's sandbox, restarts each of them once.
func isRepeated(pod kube.Pod, restarts int) bool { return restarts > max(len(pod.Containers), 1) }

// wasCrashLooping reports whether a pod that now restarts at the given interval was already doing
// so before the disruption. Crashes are irregular, so the interval is taken to be at least an hour.
func (b Baseline) wasCrashLooping(pod kube.Pod, interval time.Duration) bool {
	uptime, wasUnstable := b.UnstablePods[stableNameOf(pod)]
	return wasUnstable && time.Duration(uptime) < max(interval, time.Hour)
}

// findUnstablePods returns [Baseline.UnstablePods] for a node that is ready.
func (c podCensus) findUnstablePods(pods []kube.Pod, node kube.Node) map[string]lifecycle.Duration {
	unstable := map[string]lifecycle.Duration{}
	for _, pod := range pods {
		switch {
		case !isResident(pod):
		case !c.isWorking(pod):
			unstable[stableNameOf(pod)] = 0
		case isRepeated(pod, pod.Restarts) && hasCrashedSinceBoot(pod, node):
			unstable[stableNameOf(pod)] = lifecycle.Duration(time.Since(pod.Restarted).Truncate(time.Second))
		}
	}
	if len(unstable) == 0 {
		return nil
	}
	return unstable
}

// hasCrashedSinceBoot reports whether the pod's last restart was a crash rather than a reboot of
// its node. The Node stays ready throughout a quick reboot, but the pod always gets a new sandbox.
func hasCrashedSinceBoot(pod kube.Pod, node kube.Node) bool {
	const maxStartTime = 3 * time.Minute

	withNode := pod.Restarted.Sub(readySince(node.Conditions)).Abs() < maxStartTime
	withSandbox := pod.Restarted.Sub(lastTransition(pod.Conditions, sandboxCondition)).Abs() < maxStartTime
	return !pod.Restarted.IsZero() && !withNode && !withSandbox
}

// stableNameOf returns a name for a DaemonSet pod or a static pod that is the same after a rebuild
// of its node.
func stableNameOf(pod kube.Pod) string {
	if pod.IsMirror() {
		return nameOf(pod)
	}
	return ownerOf(pod).String()
}
