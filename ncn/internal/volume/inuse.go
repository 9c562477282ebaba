package volume

import (
	"cmp"
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/pathtree"
	"github.com/ncnkit/lifecycle/kube"
)

// CheckUnused returns a Precondition error if a pod on the node uses a volume that overlaps one of
// the absolute paths. With needsCordon, any bound volume counts, because its pod may start at any
// moment.
func CheckUnused(ctx context.Context, q Query, paths []string, needsCordon bool) error {
	overlaps := func(dir string) bool {
		isNested := func(name string) bool { return pathtree.IsWithin(name, dir) || pathtree.IsWithin(dir, name) }
		return dir != "" && slices.ContainsFunc(paths, isNested)
	}
	volumes, err := Find(ctx, q)
	if err != nil {
		return err
	}
	volumes = slices.DeleteFunc(volumes, func(v Volume) bool {
		isAffected := overlaps(v.path) || slices.ContainsFunc(v.links, overlaps)
		return !v.isBound || !isAffected
	})
	if needsCordon && len(volumes) > 0 {
		return lifecycle.Precondition.Errorf("volume %s is in service; drain the node first",
			cmp.Or(volumes[0].Claim, volumes[0].Name))
	}

	list, err := q.API.Pods(ctx, kube.PodQuery{Node: q.Machine.Node.Name})
	if err != nil {
		return err
	}
	for _, p := range slices.DeleteFunc(list.Pods, kube.Pod.IsFinished) {
		isAgent := p.IsMirror() || isNodeAgent(p)
		if isAgent && q.IgnoresAgents {
			continue
		}
		if name := findMounted(p, volumes, overlaps); name != "" {
			return lifecycle.Precondition.Errorf("pod %s is using volume %s; drain the node or stop that pod first",
				p.Ref(), name)
		}
	}
	return nil
}

// ListMounted returns the directories of the volumes that pods on the node can write to, including
// those of DaemonSet and static pods.
func ListMounted(ctx context.Context, q Query) (dirs []string, err error) {
	volumes, err := Find(ctx, q)
	if err != nil {
		return nil, err
	}
	list, err := q.API.Pods(ctx, kube.PodQuery{Node: q.Machine.Node.Name})
	if err != nil {
		return nil, err
	}

	for _, p := range slices.DeleteFunc(list.Pods, kube.Pod.IsFinished) {
		for _, v := range volumes {
			if v.path != "" && findMounted(p, []Volume{v}, func(string) bool { return false }) != "" {
				dirs = append(dirs, v.path)
			}
		}
		for _, dir := range p.HostPaths { // Find omits those of DaemonSet pods
			if !holdsNoData(dir) && !isStaticPodConfiguration(p, dir) {
				dirs = append(dirs, dir)
			}
		}
	}
	return dirs, nil
}

// findMounted returns the pod's first claim or hostPath that is one of the volumes, or "". It
// also tests each hostPath with overlaps, because volumes omits the directories of DaemonSet pods.
func findMounted(p kube.Pod, volumes []Volume, overlaps func(dir string) bool) string {
	for _, claim := range p.Claims {
		if slices.ContainsFunc(volumes, func(v Volume) bool { return v.Claim == p.Namespace+"/"+claim }) {
			return claim
		}
	}
	for _, dir := range p.HostPaths {
		if holdsNoData(dir) || isStaticPodConfiguration(p, dir) {
			continue
		}
		if overlaps(dir) || slices.ContainsFunc(volumes, func(v Volume) bool { return v.Name == dir }) {
			return dir
		}
	}
	return ""
}

// findUsers returns those of the pods that belong in [Volume.Users].
func (v Volume) findUsers(pods []kube.Pod) (users []kube.Pod) {
	isInVolume := func(dir string) bool { return v.path != "" && pathtree.IsWithin(dir, v.path) }
	for _, p := range pods {
		if p.Node == "" || p.IsFinished() || p.IsMirror() || isNodeAgent(p) {
			continue
		}
		if findMounted(p, []Volume{v}, isInVolume) != "" {
			users = append(users, p)
		}
	}
	return users
}
