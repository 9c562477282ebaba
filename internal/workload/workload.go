// Package workload checks whether the workloads that ran on a Kubernetes node have recovered after
// a disruption.
package workload

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/kube"
)

// Workload is a controller that had ready pods on a node; see [Read]. It is stored as JSON so that
// its pods can be checked after the node's disruption.
type Workload struct {
	Namespace  string `json:"namespace"`
	APIVersion string `json:"apiVersion"`
	Kind       string `json:"kind"`
	Name       string `json:"name"`
	UID        string `json:"uid"`
	// Deployment is the name of the Deployment that owns a ReplicaSet. Pods in any of its
	// ReplicaSets count, because a rolling update moves them from one to another.
	Deployment string `json:"deployment,omitempty"`
	// Labels are shared by all its pods, and avoid listing the whole namespace. May be empty.
	Labels map[string]string `json:"labels,omitempty"`
	// Pods is the number of pods that a custom resource had, ready or not. If fewer pods match
	// Labels later, the rest may just have been relabeled.
	Pods int `json:"pods,omitempty"`
	// Ready is the number of its ready pods in the cluster; for a DaemonSet, on the node.
	Ready int `json:"ready"`
	// On lists the node of each ready pod, starting with the node being disrupted. It includes at
	// most 20 pods on other nodes.
	On []string `json:"on,omitempty"`
}

const (
	maxPodsElsewhere = 20
	callTimeout      = 30 * time.Second // keeps a hung server from using up the overall timeout
)

// IsDaemonSet reports whether the workload is a DaemonSet, whose pods stay on a cordoned node.
func (w Workload) IsDaemonSet() bool { return w.Kind == "DaemonSet" && w.APIVersion == "apps/v1" }

// isBuiltIn reports whether the workload is of a standard kind whose selector and size can be read.
func (w Workload) isBuiltIn() bool {
	return w.APIVersion == "apps/v1" && slices.Contains([]string{"ReplicaSet", "StatefulSet", "DaemonSet"}, w.Kind)
}

func (w Workload) isVirtualMachine() bool {
	return w.Kind == "VirtualMachineInstance" && strings.HasPrefix(w.APIVersion, "kubevirt.io/")
}

func (w Workload) objectQuery() kube.ObjectQuery {
	return kube.ObjectQuery{
		Group: "apps", Version: "v1", Resource: strings.ToLower(w.Kind) + "s", Namespace: w.Namespace, Name: w.Name,
	}
}

func (w Workload) String() string { return w.Kind + " " + w.Namespace + "/" + w.Name }

// includes reports whether the pod belongs to the workload or to the same Deployment.
func (w Workload) includes(pod kube.Pod) bool {
	if w.owns(pod) {
		return true
	}
	return w.Deployment != "" && pod.Namespace == w.Namespace && deploymentOf(pod) == w.Deployment
}

// deploymentOf returns the name of the pod's Deployment, or "". A Deployment names its ReplicaSets
// NAME-HASH and gives their pods the hash as a label (Kubernetes, "Deployments").
func deploymentOf(pod kube.Pod) string {
	owner := pod.ControlledBy()
	if owner == nil || owner.Kind != "ReplicaSet" {
		return ""
	}
	if name, hasHash := strings.CutSuffix(owner.Name, "-"+pod.Labels[revisionLabel]); hasHash {
		return name
	}
	return ""
}

// owns reports whether the workload controls the pod. It ignores a custom resource's UID, because
// KubeVirt restarts a virtual machine as a new VirtualMachineInstance with the same name.
func (w Workload) owns(pod kube.Pod) bool {
	o := pod.ControlledBy()
	if o == nil || pod.Namespace != w.Namespace || o.Kind != w.Kind || o.Name != w.Name {
		return false
	}
	return o.UID == w.UID || !w.isBuiltIn()
}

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

// podCensus caches pod lists for one check, so that each query is sent only once.
type podCensus struct {
	api       kube.API
	node      string
	stability *Stability
	workloads []Workload                   // workloads whose selectors are merged into shared queries
	lists     map[kube.PodQuery][]kube.Pod // excluding finished pods

	isAfterDisruption bool // false while reading a baseline
}

func newPodCensus(api kube.API, node string, s *Stability) podCensus {
	return podCensus{api: api, node: node, stability: s, lists: map[kube.PodQuery][]kube.Pod{}}
}

// listPods returns the matching pods that have not finished.
func (c podCensus) listPods(ctx context.Context, q kube.PodQuery) ([]kube.Pod, error) {
	if pods, ok := c.lists[q]; ok {
		return pods, nil
	}

	call, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	list, err := c.api.Pods(call, q)
	if err != nil {
		return nil, err
	}

	c.lists[q] = slices.DeleteFunc(slices.Clone(list.Pods), kube.Pod.IsFinished)
	if q == (kube.PodQuery{Node: c.node}) {
		c.stability.record(c.lists[q])
	}
	return c.lists[q], nil
}

// listLivePods returns the matching pods that are neither finished nor terminating.
func (c podCensus) listLivePods(ctx context.Context, q kube.PodQuery) ([]kube.Pod, error) {
	pods, err := c.listPods(ctx, q)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(slices.Clone(pods), isTerminating), nil
}

func isTerminating(p kube.Pod) bool { return !p.Deleting.IsZero() }

// splitPods returns the workload's pods that are ready and stable and its other pods.
func (c podCensus) splitPods(ctx context.Context, w Workload) (ready, unready []kube.Pod, err error) {
	q := kube.PodQuery{Namespace: w.Namespace, Labels: sharedSelector(w, c.workloads)}
	if w.IsDaemonSet() {
		q = kube.PodQuery{Node: c.node}
	}
	pods, err := c.listLivePods(ctx, q)
	if err != nil {
		return nil, nil, err
	}

	for _, pod := range pods {
		switch {
		case !w.includes(pod):
		case c.isWorking(pod):
			ready = append(ready, pod)
		default:
			unready = append(unready, pod)
		}
	}
	return ready, unready, nil
}

func (c podCensus) readWorkloads(ctx context.Context) ([]Workload, error) {
	pods, err := c.listLivePods(ctx, kube.PodQuery{Node: c.node})
	if err != nil {
		return nil, err
	}
	all := c.listOwnersOfWorkingPods(pods)

	counts := new(workloadCounts)
	if jobscope.IsPreview(ctx) {
		counts = jobscope.SharedValue[workloadCounts](ctx)
	}
	c.workloads = slices.DeleteFunc(slices.Clone(all), func(w Workload) bool {
		_, isCounted := counts.Load(w.key())
		return isCounted || w.IsDaemonSet()
	})
	fillLabels(ctx, c.api, c.workloads)
	for _, w := range c.workloads {
		counted, err := c.countWorkload(ctx, w)
		if err != nil {
			return nil, err
		}
		counts.Store(w.key(), counted)
	}

	for i, w := range all {
		if w.IsDaemonSet() {
			all[i].Ready = 1 // a rolling update with maxSurge briefly has two pods
			continue
		}
		counted, _ := counts.Load(w.key())
		all[i] = counted.(workloadCount).forNode(c.node)
	}
	return all, nil
}

// workloadCounts maps each Workload.key to its workloadCount. All nodes in a preview share one.
type workloadCounts struct{ sync.Map }

func (w Workload) key() string { return w.String() + " " + w.UID }

// workloadCount is a Workload whose On lists the nodes of all its ready pods, without a limit.
type workloadCount struct {
	workload Workload
	readyOn  map[string]int
}

func (c podCensus) countWorkload(ctx context.Context, w Workload) (workloadCount, error) {
	ready, unready, err := c.splitPods(ctx, w)
	if err != nil {
		return workloadCount{}, err
	}

	w.Ready = len(ready)
	if !w.isBuiltIn() {
		w.Labels = findLabelsWithValue(slices.Concat(ready, unready), w.Name)
		w.Pods = len(ready) + len(unready)
	}
	readyOn := map[string]int{}
	for _, pod := range ready {
		w.On = append(w.On, pod.Node)
		readyOn[pod.Node]++
	}
	return workloadCount{w, readyOn}, nil
}

func (c workloadCount) forNode(node string) Workload {
	here := c.readyOn[node]
	w := c.workload
	w.On = nil
	for range here {
		w.On = append(w.On, node)
	}
	for _, other := range c.workload.On {
		if len(w.On) == here+maxPodsElsewhere {
			break
		}
		if other != node {
			w.On = append(w.On, other)
		}
	}
	return w
}

func (c podCensus) listOwnersOfWorkingPods(pods []kube.Pod) (all []Workload) {
	for _, pod := range pods {
		owner := ownerOf(pod)
		if !c.isWorking(pod) || owner.Kind == "" || owner.Kind == "Job" || pod.IsMirror() {
			continue
		}
		if !slices.ContainsFunc(all, func(w Workload) bool { return w.owns(pod) }) {
			all = append(all, owner)
		}
	}
	return all
}

// ownerOf returns the zero Workload for a pod without a controller.
func ownerOf(pod kube.Pod) Workload {
	owner := pod.ControlledBy()
	if owner == nil {
		return Workload{}
	}
	return Workload{
		Namespace: pod.Namespace, APIVersion: owner.APIVersion, Kind: owner.Kind, Name: owner.Name, UID: owner.UID,
		Deployment: deploymentOf(pod),
	}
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
