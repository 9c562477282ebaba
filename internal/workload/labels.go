package workload

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/kube"
)

const (
	revisionLabel = "pod-template-hash"
	// labelsTimeout limits the reads for all of a node's workloads together. By default, a
	// clientset makes only 5 calls per second.
	labelsTimeout = 10 * time.Second
)

// fillLabels sets the Labels of built-in workloads. A workload that cannot be read in time gets
// none, so its whole namespace is listed instead. DaemonSets need none, because their pods are
// listed by node.
func fillLabels(ctx context.Context, api kube.API, all []Workload) {
	ctx, cancel := context.WithTimeout(ctx, labelsTimeout)
	defer cancel()
	for i, w := range all {
		if w.isBuiltIn() && !w.IsDaemonSet() && ctx.Err() == nil {
			read := func(ctx context.Context) (matchLabels, error) { return readMatchLabels(ctx, api, w) }
			all[i].Labels, _ = jobscope.ReadOnceForKey(ctx, w.key(), read)
		}
	}
}

type matchLabels map[string]string

// readMatchLabels returns the labels of the workload's selector, which is immutable in apps/v1.
func readMatchLabels(ctx context.Context, api kube.API, w Workload) (matchLabels, error) {
	found, err := api.Objects(ctx, w.objectQuery())
	if err != nil {
		return nil, err
	}
	if isGone := len(found) == 0 || found[0].UID != w.UID; isGone {
		return nil, nil
	}

	var body struct {
		Spec struct {
			Selector struct{ MatchLabels map[string]string }
		}
	}
	if err := json.Unmarshal(found[0].JSON, &body); err != nil {
		return nil, err
	}
	labels := body.Spec.Selector.MatchLabels
	delete(labels, revisionLabel) // the other ReplicaSets of a Deployment count too
	return labels, nil
}

// findLabelsWithValue returns the labels that have the given value on every pod. A custom resource
// has no standard selector, but Kubernetes operators such as Strimzi and etcd-operator label its
// pods with its name.
func findLabelsWithValue(pods []kube.Pod, value string) map[string]string {
	if len(pods) == 0 {
		return nil
	}
	labels := maps.Clone(pods[0].Labels)
	maps.DeleteFunc(labels, func(key, _ string) bool {
		return slices.ContainsFunc(pods, func(p kube.Pod) bool { return p.Labels[key] != value })
	})
	return labels
}

// sharedSelector returns one selector that covers w and the other workloads in its namespace with
// the same label keys. Merging them saves work, because the API server scans the whole namespace
// for each list.
func sharedSelector(w Workload, all []Workload) string {
	hasSameKeys := func(other Workload) bool {
		return maps.EqualFunc(w.Labels, other.Labels, func(_, _ string) bool { return true })
	}
	var terms []string
	for _, key := range slices.Sorted(maps.Keys(w.Labels)) {
		values := map[string]bool{}
		for _, other := range all {
			if other.Namespace == w.Namespace && hasSameKeys(other) {
				values[other.Labels[key]] = true
			}
		}
		if !values[""] { // the set syntax cannot express an empty value clearly
			terms = append(terms, key+" in ("+strings.Join(slices.Sorted(maps.Keys(values)), ",")+")")
		}
	}
	return strings.Join(terms, ",")
}
