package workload

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// Check returns nil if each workload that [Read] found on the node has as many ready pods as
// before. It does not require:
//
//   - pods of a workload that was deleted or scaled down, or no longer selects the node;
//   - unscheduled replacements for pods that left a node which is now cordoned, because a local
//     volume may tie them to that node;
//   - missing or unscheduled replacements for pods on another node that has since failed.
//
// The desired size is known only for ReplicaSets, StatefulSets and DaemonSets. Any other workload,
// such as a custom resource, also passes if all its existing pods are ready and none is terminating
// on the node. A KubeVirt virtual machine must have a ready pod again.
//
// Errors: Precondition (names the workloads), and any error from the API; reads are not retried.
func Check(ctx context.Context, api kube.API, node string, before []Workload, s *Stability) error {
	census := newPodCensus(api, node, s)
	census.workloads = before
	census.isAfterDisruption = true

	var problems []string
	for _, w := range before {
		reason, err := census.explainMissingPods(ctx, w)
		if err != nil {
			return lifecycle.Wrap(err, node)
		}
		if reason != "" {
			problems = append(problems, w.String()+" "+reason)
		}
	}

	if len(problems) == 0 {
		return nil
	}
	return lifecycle.Precondition.Errorf("%s", strings.Join(problems, "; "))
}

// explainMissingPods describes which pods the workload is missing, or returns "" if it has
// recovered.
func (c podCensus) explainMissingPods(ctx context.Context, w Workload) (string, error) {
	ready, unready, err := c.splitPods(ctx, w)
	if err != nil {
		return "", err
	}
	if len(ready) >= w.Ready {
		return "", nil
	}
	if len(w.Labels) > 0 && len(ready)+len(unready) < w.Pods {
		w.Labels = nil // the missing pods may have been relabeled, so search the whole namespace
		return c.explainMissingPods(ctx, w)
	}

	pods := slices.Concat(ready, unready)
	inOtherRevisions := countPods(pods, func(p kube.Pod) bool { return !w.owns(p) })
	size, err := c.readDesiredPods(ctx, w, len(pods)-inOtherRevisions)
	if err != nil {
		return "", fmt.Errorf("%s has %d of %d pods ready, but its desired size cannot be read: %w",
			w, len(ready), w.Ready, err)
	}
	wanted := min(w.Ready, size+inOtherRevisions)

	tied, err := c.countTiedToCordons(ctx, w, pods)
	if err != nil {
		return "", err
	}
	if len(ready)+tied >= wanted {
		return "", nil
	}

	hasScheduledUnreadyPod := slices.ContainsFunc(unready, func(p kube.Pod) bool { return p.Node != "" })
	if !hasScheduledUnreadyPod {
		lost, err := c.countLostToDeadNodes(ctx, w, pods)
		if err != nil {
			return "", err
		}
		if len(ready)+tied+lost >= wanted {
			return "", nil
		}
	}
	return c.describeShortfall(len(ready), wanted, unready), nil
}

// describeShortfall says how many pods are ready, and what is wrong with the first unready one.
func (c podCensus) describeShortfall(ready, wanted int, unready []kube.Pod) string {
	reason := fmt.Sprintf("has %d of %d pods ready", ready, wanted)
	if len(unready) == 0 {
		return reason + ", and has created no replacement"
	}

	pod := unready[0]
	if pod.Node == "" {
		return reason + ", and " + pod.Name + " is not scheduled"
	}
	fault := pod.Name + " on " + pod.Node + " " + c.whyNotWorking(pod)
	if isReady(pod) {
		return "is not stable yet: " + fault
	}
	return reason + ", and " + fault
}

// readDesiredPods returns the number of pods that the workload should have now. existing is the
// number that it currently has.
func (c podCensus) readDesiredPods(ctx context.Context, w Workload, existing int) (int, error) {
	if w.isVirtualMachine() { // an evicted VM that neither migrates nor restarts has not recovered
		return w.Ready, nil
	}
	if !w.isBuiltIn() { // a Kubernetes operator replaces an evicted pod only after it has terminated
		onNode, err := c.listPods(ctx, kube.PodQuery{Node: c.node})
		if err != nil {
			return 0, err
		}
		return existing + countPods(onNode, func(p kube.Pod) bool { return w.owns(p) && isTerminating(p) }), nil
	}

	call, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	found, err := c.api.Objects(call, w.objectQuery())
	if errors.Is(err, lifecycle.NotFound) {
		return 0, nil
	}
	if err != nil {
		return w.Ready, err
	}
	if len(found) == 0 {
		return w.Ready, nil
	}
	if found[0].UID != w.UID || !found[0].Deleting.IsZero() {
		return 0, nil
	}

	if w.IsDaemonSet() {
		isSelected, err := c.isSelectedBy(ctx, found[0])
		if err != nil {
			return w.Ready, err
		}
		if isSelected {
			return w.Ready, nil
		}
		return existing, nil
	}

	var body struct{ Spec struct{ Replicas *int } }
	if err := json.Unmarshal(found[0].JSON, &body); err != nil {
		return 0, lifecycle.Internal.Errorf("%w", err)
	}
	if body.Spec.Replicas == nil {
		return w.Ready, nil
	}
	return *body.Spec.Replicas, nil
}

func countPods(pods []kube.Pod, matches func(kube.Pod) bool) (count int) {
	for _, pod := range pods {
		if matches(pod) {
			count++
		}
	}
	return count
}

// countTiedToCordons returns the number of unscheduled pods that may be waiting for a cordoned
// node. Each such node accounts for at most the number of pods that have left it.
func (c podCensus) countTiedToCordons(ctx context.Context, w Workload, pods []kube.Pod) (int, error) {
	podsOn := map[string]int{}
	for _, pod := range pods {
		podsOn[pod.Node]++
	}

	unscheduled := podsOn[""]
	tied := 0
	for _, name := range w.On {
		if tied == unscheduled {
			break
		}
		if podsOn[name] > 0 {
			podsOn[name]--
			continue
		}

		call, cancel := context.WithTimeout(ctx, callTimeout)
		n, err := c.api.Node(call, name)
		cancel()
		if err != nil && lifecycle.KindOf(err) != lifecycle.NotFound {
			return 0, err
		}
		if n.Unschedulable {
			tied++
		}
	}
	return tied, nil
}

// countLostToDeadNodes returns the number of pods that were ready on other nodes that have since
// failed without being cordoned. A StatefulSet does not replace such pods (Kubernetes, "Force
// Delete StatefulSet Pods").
func (c podCensus) countLostToDeadNodes(ctx context.Context, w Workload, pods []kube.Pod) (lost int, _ error) {
	isDead := func(c kube.Condition) bool { return c.Type == "Ready" && c.Status != "True" }
	for _, name := range w.On {
		if name == c.node || slices.ContainsFunc(pods, func(p kube.Pod) bool { return p.Node == name }) {
			continue
		}

		call, cancel := context.WithTimeout(ctx, callTimeout)
		n, err := c.api.Node(call, name)
		cancel()
		if err != nil && lifecycle.KindOf(err) != lifecycle.NotFound {
			return 0, err
		}
		if !n.Unschedulable && slices.ContainsFunc(n.Conditions, isDead) {
			lost++
		}
	}
	return lost, nil
}
