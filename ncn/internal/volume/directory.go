package volume

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/internal/pathtree"
	"github.com/ncnkit/lifecycle/internal/runenv"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/staticpod"
)

// This file finds data that no PersistentVolume points to.

// Longhorn's default-data-path, and Rook's default dataDirHostPath.
const (
	longhornDir = "/var/lib/longhorn"
	rookDir     = "/var/lib/rook"
)

func newDirectory(name, owner string) Volume {
	return Volume{Name: name, owner: owner, isBound: true, location: location{path: name}}
}

func newStoreDirectory(name, system string) Volume {
	v := newDirectory(name, system)
	v.isReplica = true
	return v
}

// addDirectories appends dirs to volumes, skipping paths that a bound volume already has.
func addDirectories(volumes, dirs []Volume) []Volume {
	for _, dir := range dirs {
		if !slices.ContainsFunc(volumes, func(v Volume) bool { return v.isBound && v.path == dir.path }) {
			volumes = append(volumes, dir)
		}
	}
	return volumes
}

// listStoreDirectories returns the data directories of Rook and Longhorn, given the CSI drivers in
// use. Rook's other directories are found through its pods.
func (q Query) listStoreDirectories(ctx context.Context, drivers []string) (dirs []Volume, err error) {
	if q.Machine.WasReachable() && slices.ContainsFunc(drivers, isRookDriver) {
		dirs = append(dirs, newStoreDirectory(rookDir, "Rook"))
	}
	if !slices.Contains(drivers, "driver.longhorn.io") {
		return dirs, nil
	}

	disks, err := q.listLonghornDisks(ctx)
	if err != nil {
		return nil, err
	}
	if q.Machine.WasReachable() {
		disks = append(disks, longhornDir)
	}
	for _, diskPath := range disks {
		dirs = append(dirs, newStoreDirectory(path.Join("/", diskPath, "replicas"), "Longhorn"))
	}
	return dirs, nil
}

func isRookDriver(name string) bool {
	return strings.HasSuffix(name, ".rbd.csi.ceph.com") || strings.HasSuffix(name, ".cephfs.csi.ceph.com")
}

// listLonghornDisks returns the disk of each replica on the node (longhorn-manager,
// k8s/pkg/apis/longhorn/v1beta2/replica.go).
func (q Query) listLonghornDisks(ctx context.Context) (paths []string, err error) {
	objects, err := q.API.Objects(ctx, kube.ObjectQuery{
		Group: "longhorn.io", Version: "v1beta2", Resource: "replicas", Labels: "longhornnode=" + q.Machine.Node.Name,
	})
	if errors.Is(err, lifecycle.NotFound) { // before Longhorn 1.3
		return []string{longhornDir}, nil
	}
	if err != nil {
		return nil, fmt.Errorf("cannot list the node's Longhorn replicas: %w; "+
			"check the RBAC permission to list replicas.longhorn.io", err)
	}

	for _, o := range objects {
		var replica struct{ Spec struct{ DiskPath string } }
		if err := json.Unmarshal(o.JSON, &replica); err != nil {
			return nil, lifecycle.Precondition.Errorf("cannot decode Longhorn's replica %s: %w", o.Name, err)
		}
		paths = append(paths, cmp.Or(replica.Spec.DiskPath, longhornDir))
	}
	return paths, nil
}

// listPodDirectories returns the hostPath volumes in which the pods may keep data.
func listPodDirectories(pods []kube.Pod) (dirs []Volume) {
	for _, p := range pods {
		if isNodeAgent(p) {
			continue
		}
		for _, name := range p.HostPaths {
			if pathtree.IsWithin(name, rookDir) {
				dirs = append(dirs, newStoreDirectory(rookDir, "Rook"))
				continue
			}
			mounted := name
			if strings.HasSuffix(p.Name, runenv.MergedPodsSuffix) {
				mounted = path.Join(name, "*") // only agents mount /var/lib itself, but its children hold data
			}
			if holdsNoData(mounted) || isStaticPodConfiguration(p, name) {
				continue
			}
			dir := newDirectory(name, "the pod "+p.Namespace+"/"+p.Name)
			dir.isInUse = p.Node != "" && !p.IsFinished()
			dir.isPinned = p.IsMirror()
			dirs = append(dirs, dir)
		}
	}
	return dirs
}

// isStaticPodConfiguration reports whether the backup saves a hostPath along with the static pod
// that mounts it.
func isStaticPodConfiguration(p kube.Pod, hostPath string) bool {
	return p.IsMirror() && staticpod.IsConfiguration(hostPath)
}

// listPods returns the node's pods, and all unscheduled pods that have a hostPath. After a drain, a
// pod that depends on this node stays unscheduled.
func (q Query) listPods(ctx context.Context) ([]kube.Pod, error) {
	bound, err := q.API.Pods(ctx, kube.PodQuery{Node: q.Machine.Node.Name})
	if err != nil {
		return nil, err
	}
	unbound, err := jobscope.ReadOnceInPreview(ctx, q.listUnboundPods)
	if err != nil {
		return nil, err
	}
	return slices.Concat(bound.Pods, []kube.Pod(unbound)), nil
}

// listEvictedPods returns a placeholder pod, without a node, for each hostPath that a drain
// recorded.
func listEvictedPods(annotations map[string]string) (pods []kube.Pod) {
	evicted := kube.EvictedHostPaths(annotations)
	for _, dir := range slices.Sorted(maps.Keys(evicted)) {
		namespace, name, _ := strings.Cut(evicted[dir], "/")
		pods = append(pods, kube.Pod{Meta: kube.Meta{Namespace: namespace, Name: name}, HostPaths: []string{dir}})
	}
	return pods
}

// unboundPods are unscheduled pods that have a hostPath. They need their own type because a preview
// caches reads by result type.
type unboundPods []kube.Pod

func (q Query) listUnboundPods(ctx context.Context) (unboundPods, error) {
	pending, err := q.API.Pods(ctx, kube.PodQuery{Phase: kube.Pending})
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(pending.Pods, func(p kube.Pod) bool { return p.Node != "" || len(p.HostPaths) == 0 }), nil
}

// isNodeAgent reports whether a pod is a DaemonSet pod or part of kubeadm's control plane. Such
// pods start from scratch on a new node.
func isNodeAgent(p kube.Pod) bool {
	if p.IsMirror() {
		return staticpod.IsControlPlanePod(strings.TrimSuffix(p.Name, "-"+p.Node))
	}
	owner := p.ControlledBy()
	return owner != nil && owner.Kind == "DaemonSet"
}

// holdsNoData reports whether a hostPath is a system path, scratch space, or one of the programs,
// sockets and settings that pods use from the node or its agents. CSM's workflows mount /root/.ssh.
func holdsNoData(name string) bool {
	trees := []string{
		"/tmp", "/var/tmp", "/var/cache", "/opt/cni", "/usr/libexec", "/usr/sbin", "/usr/local/bin", "/root/.ssh",
		"/var/lib/kubelet", longhornDir, "/etc/kubernetes", "/etc/ssl", "/etc/pki", "/etc/ceph",
		"/etc/iscsi", "/etc/selinux", "/etc/containers", "/etc/docker",
	}
	if findInnermost(trees, name) != "" || name == "/var/lib/etcd" || name == "/var/lib/spire" {
		return true
	}
	if pathtree.IsWithin(name, "/etc") {
		return staticpod.IsCreatedByInstallation(name)
	}
	return isSystemPath(name)
}
