package kube

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// hostPathsAnnotation stores the [EvictedHostPaths], one "NAMESPACE/POD PATH" line for each.
const hostPathsAnnotation = "lifecycle.ncnkit.io/evicted-host-paths"

// EvictedHostPaths returns the writable hostPath volumes that [Drain] has recorded in a Node's
// annotations. Each path maps to the first pod that used it, as NAMESPACE/NAME.
//
// An evicted pod leaves its data behind, so check these paths before you erase the node. The
// annotation lifecycle.ncnkit.io/evicted-host-paths remains after the node is uncordoned, but is
// not restored to a replacement Node.
func EvictedHostPaths(annotations map[string]string) map[string]string {
	pods := map[string]string{}
	for line := range strings.SplitSeq(annotations[hostPathsAnnotation], "\n") {
		if pod, path, _ := strings.Cut(line, " "); strings.HasPrefix(path, "/") {
			pods[path] = pod
		}
	}
	return pods
}

// leavesHostPathsBehind reports whether evicting the pod may strand hostPath data. DaemonSet pods
// of any API group do not count, because they return to their node.
func leavesHostPathsBehind(p Pod) bool {
	owner := p.ControlledBy()
	isNodeAgent := owner != nil && owner.Kind == "DaemonSet"
	return len(p.HostPaths) > 0 && !isNodeAgent
}

// recordHostPaths adds the paths of newly seen pods to the Node's annotation. It runs before the
// pods are evicted, so that no path is lost if the drain is interrupted.
func (d *drainer) recordHostPaths(ctx context.Context) error {
	if len(d.unrecorded) == 0 {
		return nil
	}
	_, err := patchNodeWithRetry(ctx, d.api, d.node, d.options, func(n Node) (*NodePatch, error) {
		return newHostPathsPatch(n, d.unrecorded), nil
	})
	if err != nil && !errors.Is(err, lifecycle.NotFound) {
		return fmt.Errorf("cannot write the Node annotation %s: %w", hostPathsAnnotation, err)
	}
	d.unrecorded = nil
	return nil
}

// newHostPathsPatch returns nil if the Node already lists all paths of the pods.
func newHostPathsPatch(n Node, pods []Pod) *NodePatch {
	recorded := EvictedHostPaths(n.Annotations)
	before := len(recorded)
	for _, p := range pods {
		for _, path := range p.HostPaths {
			if recorded[path] == "" {
				recorded[path] = p.Namespace + "/" + p.Name
			}
		}
	}
	if len(recorded) == before {
		return nil
	}

	var lines []string
	for _, path := range sortedKeys(recorded) {
		lines = append(lines, recorded[path]+" "+path)
	}
	return &NodePatch{Annotations: map[string]*string{hostPathsAnnotation: new(strings.Join(lines, "\n"))}}
}
