package kube

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/pathtree"
	"github.com/ncnkit/lifecycle/internal/runenv"
)

// hostPathsAnnotation stores the [EvictedHostPaths], one "NAMESPACE/POD PATH" line for each.
const hostPathsAnnotation = "lifecycle.ncnkit.io/evicted-host-paths"

const (
	maxHostPathsBytes = 64 << 10 // all annotations of an object share 256 KiB
	manyHostPaths     = 16       // fewer paths fit, even at PATH_MAX
)

// EvictedHostPaths returns the writable hostPath volumes that [Drain] has recorded in a Node's
// annotations. Each path maps to the first pod that used it, as NAMESPACE/NAME. Beyond 64 KiB,
// a directory that contains many of the paths is recorded in their place, and ",..." is appended
// to its pod.
//
// An evicted pod leaves its data behind, so check these paths before you erase the node. The
// annotation lifecycle.ncnkit.io/evicted-host-paths remains after the node is uncordoned, but is
// not restored to a replacement Node.
func EvictedHostPaths(annotations map[string]string) map[string]string {
	pods := map[string]string{}
	for line := range strings.SplitSeq(annotations[hostPathsAnnotation], "\n") {
		if pod, name, _ := strings.Cut(line, " "); strings.HasPrefix(name, "/") {
			pods[name] = pod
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
	for _, p := range pods {
		for _, name := range p.HostPaths {
			if recorded[name] == "" {
				recorded[name] = p.Namespace + "/" + p.Name
			}
		}
	}

	text := formatHostPaths(recorded)
	for _, dir := range listCrowdedDirs(recorded) {
		if len(text) > maxHostPathsBytes {
			mergeHostPaths(recorded, dir)
			text = formatHostPaths(recorded)
		}
	}
	if text == n.Annotations[hostPathsAnnotation] {
		return nil
	}
	return &NodePatch{Annotations: map[string]*string{hostPathsAnnotation: &text}}
}

func formatHostPaths(recorded map[string]string) string {
	var lines []string
	for _, name := range sortedKeys(recorded) {
		lines = append(lines, recorded[name]+" "+name)
	}
	return strings.Join(lines, "\n")
}

// listCrowdedDirs returns the directories that contain many recorded paths, the innermost first.
func listCrowdedDirs(recorded map[string]string) []string {
	counts := map[string]int{}
	for name := range recorded {
		for ; name != path.Dir(name); name = path.Dir(name) {
			counts[path.Dir(name)]++
		}
	}

	dirs := slices.DeleteFunc(sortedKeys(counts), func(dir string) bool { return counts[dir] < manyHostPaths })
	slices.SortStableFunc(dirs, func(a, b string) int { return len(b) - len(a) })
	return dirs
}

// mergeHostPaths records dir in place of the paths within it, so that their data is still found. It
// does nothing if the merging of subdirectories has left only a few paths.
func mergeHostPaths(recorded map[string]string, dir string) {
	names := slices.DeleteFunc(sortedKeys(recorded), func(name string) bool { return !pathtree.IsWithin(name, dir) })
	if len(names) < manyHostPaths {
		return
	}

	pod := recorded[names[0]]
	for _, name := range names {
		delete(recorded, name)
	}
	recorded[dir] = strings.TrimSuffix(pod, runenv.MergedPodsSuffix) + runenv.MergedPodsSuffix
}
