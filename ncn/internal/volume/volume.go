// Package volume finds the data that Kubernetes keeps on one node: PersistentVolumes, and the
// directories of pods and storage systems. A plan may lose such data only with explicit consent
// (I24).
package volume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/internal/pathtree"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/disk"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// readTimeout limits the wait for the API server, and for a file system that hangs.
const readTimeout = 2 * time.Minute

// Volume is a PersistentVolume or a directory with data on the node.
type Volume struct {
	Name  string // for a directory, its path
	UID   string
	Claim string // NAMESPACE/NAME; empty if the volume has none

	location
	driver, handle string     // set for a CSI volume
	finalizers     []string   // the Node's finalizers that may delete this CSI volume
	disks          []string   // all IDs of the underlying disks, if the node lists the device
	owner          string     // set for a directory that is not a PersistentVolume
	isReplica      bool       // a storage system may have copies on other nodes
	users          []kube.Pod // the pods that can write to it
	isBound        bool
	isInUse        bool // a pod on the node mounts it
	isPinned       bool // the volume belongs to this node alone
}

// Path returns the volume's path on the node, or "" for a CSI volume. Symbolic links are resolved
// if the node is reachable.
func (v Volume) Path() string { return v.path }

// Users returns the unfinished pods on the node that can write to the volume, except DaemonSet and
// static pods.
func (v Volume) Users() []kube.Pod { return v.users }

// Query names the node whose volumes Find returns.
type Query struct {
	API     kube.API
	Machine machine.Machine   // BootID is empty if the node is unreachable
	Labels  map[string]string // the Node's last known labels
	Devices []disk.Device     // from disk.ListDevicesWithMounts; nil if they were not listed
	// WasExamined is true if an unreachable node has not been in service since a plan listed its
	// volumes.
	WasExamined bool
	// RecordedAnnotations are the Node's annotations in the last backup. They are used if the Node
	// is missing.
	RecordedAnnotations map[string]string
	// IgnoresAgents makes CheckUnused skip DaemonSet and static pods, which outlast a drain.
	IgnoresAgents bool
}

// persistentVolume is a subset of PersistentVolume in k8s.io/api/core/v1.
type persistentVolume struct {
	Spec struct {
		Local, HostPath               struct{ Path string }
		CSI                           struct{ Driver, VolumeHandle string }
		ClaimRef                      struct{ Namespace, Name string }
		NodeAffinity                  struct{ Required selector }
		VolumeMode                    string
		PersistentVolumeReclaimPolicy string
	}
	Status struct{ Phase string }
}

// Find returns the volumes that may have data on the node, sorted by name. It contacts the node
// only if there are candidates.
func Find(ctx context.Context, q Query) ([]Volume, error) {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	volumes, err := q.listCandidates(ctx)
	if err != nil {
		return nil, err
	}
	if q.Machine.WasReachable() {
		if err := locate(ctx, q.Machine, volumes); err != nil {
			return nil, err
		}
	}

	for i, v := range volumes {
		volumes[i].disks = disk.IDsBeneath(q.Devices, v.isDevice)
	}
	return slices.DeleteFunc(volumes, func(v Volume) bool { return !q.mayHaveData(v) }), nil
}

// FindUnrestored returns the bound volumes and the old installation's file systems that are missing
// or empty on a new installation, although the backup covered their paths. Their state is reset to
// unknown, as for an unreachable node.
func FindUnrestored(
	ctx context.Context, q Query, data []disk.Content, wasCovered func(path string) bool,
) (missing []Volume, err error) {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	volumes, err := q.listCandidates(ctx)
	if err != nil {
		return nil, err
	}
	for _, c := range data {
		volumes = addDirectories(volumes, []Volume{newDirectory(c.Path, "a file system")})
	}

	volumes = slices.DeleteFunc(volumes, func(v Volume) bool { return !v.isBound || !wasCovered(v.path) })
	if err := locate(ctx, q.Machine, volumes); err != nil {
		return nil, err
	}
	for _, v := range volumes {
		if v.state == stateAbsent || v.state == stateEmpty {
			v.location = location{path: v.path, state: stateUnknown}
			missing = append(missing, v)
		}
	}
	return missing, nil
}

// OfThisNode narrows the result of FindUnrestored to the volumes that belong to the node, or whose
// data is in its backup.
func OfThisNode(missing []Volume, saved []string) (own []Volume) {
	for _, v := range missing {
		if v.isPinned || slices.Contains(saved, v.path) {
			v.isPinned = true
			own = append(own, v)
		}
	}
	return own
}

func (q Query) listCandidates(ctx context.Context) (volumes []Volume, err error) {
	all, err := jobscope.ReadOnceInPreview(ctx, q.readCatalog)
	if err != nil {
		return nil, err
	}
	nodeMeta, err := q.readNodeMeta(ctx)
	if err != nil {
		return nil, err
	}

	n := node{q.Machine.Node.Name, q.Labels}
	for _, pv := range all.listCandidates(n) {
		if pv.mayBeOn(n) && !pv.isDiscarded() {
			v := newVolume(pv.meta, pv.persistentVolume, n)
			if v.driver != "" {
				v.finalizers = slices.DeleteFunc(slices.Clone(nodeMeta.Finalizers), isBuiltInFinalizer)
			}
			volumes = append(volumes, v)
		}
	}

	storeDirs, err := q.listStoreDirectories(ctx, all.drivers)
	if err != nil {
		return nil, err
	}
	pods, err := q.listPods(ctx)
	if err != nil {
		return nil, fmt.Errorf("cannot list the node's pods: %w; check the API server", err)
	}
	podDirs := listPodDirectories(slices.Concat(pods, listEvictedPods(nodeMeta.Annotations)))
	volumes = addDirectories(volumes, slices.Concat(storeDirs, podDirs))

	for i, v := range volumes {
		volumes[i].users = v.findUsers(pods)
	}
	slices.SortFunc(volumes, func(a, b Volume) int { return strings.Compare(a.Name, b.Name) })
	return volumes, nil
}

func (q Query) readNodeMeta(ctx context.Context) (kube.Meta, error) {
	n, err := q.API.Node(ctx, q.Machine.Node.Name)
	if errors.Is(err, lifecycle.NotFound) {
		return kube.Meta{Annotations: q.RecordedAnnotations}, nil
	}
	if err != nil {
		return kube.Meta{}, fmt.Errorf("cannot read the Node: %w; check the API server", err)
	}
	return n.Meta, nil
}

// isBuiltInFinalizer reports whether a Node finalizer belongs to the Kubernetes garbage collector
// or to k3s.
func isBuiltInFinalizer(name string) bool {
	return name == "orphan" || name == "foregroundDeletion" || name == "wrangler.cattle.io/node"
}

// isDiscarded reports whether the claim was deleted and the reclaim policy deletes the data.
func (pv persistentVolume) isDiscarded() bool {
	policy := pv.Spec.PersistentVolumeReclaimPolicy
	deletesData := policy == "Delete" || policy == "Recycle"
	return pv.isReleased() && deletesData
}

func (pv persistentVolume) isReleased() bool {
	return pv.Status.Phase == "Released" || pv.Status.Phase == "Failed"
}

func (pv persistentVolume) mayBeOn(n node) bool {
	spec := pv.Spec
	affinity := pv.Spec.NodeAffinity.Required
	switch {
	case spec.Local.Path != "":
		return affinity.matches(n)
	case spec.HostPath.Path != "":
		if affinity.namesOnly(n) {
			return true
		}
		return affinity.matches(n) && !isSystemPath(path.Clean(spec.HostPath.Path))
	}
	return spec.CSI.Driver != "" && affinity.namesOnly(n) && !isNetworkDriver(spec.CSI.Driver)
}

// isSystemPath reports whether a hostPath exposes the node's own system to a pod, such as a log
// agent.
func isSystemPath(name string) bool {
	trees := []string{
		"/boot", "/dev", "/etc", "/lib", "/proc", "/run", "/sys", "/usr/bin", "/usr/lib", "/usr/share/zoneinfo",
		"/usr/src", "/var/log", "/var/run", "/var/lib/containerd", "/var/lib/docker/containers",
		"/var/lib/kubelet/pods", "/var/lib/kubelet/plugins",
	}
	dirs := []string{"/", "/usr", "/var", "/var/lib", "/var/lib/docker", "/var/lib/kubelet"}
	return slices.Contains(dirs, name) || findInnermost(trees, name) != ""
}

// isNetworkDriver reports whether a CSI driver stores its data off the node. Ceph drivers are
// matched by suffix, because Rook adds a prefix to their names.
func isNetworkDriver(name string) bool {
	return strings.HasSuffix(name, ".csi.ceph.com") || name == "nfs.csi.k8s.io" || name == "smb.csi.k8s.io"
}

func newVolume(meta kube.Meta, pv persistentVolume, n node) Volume {
	spec := pv.Spec
	hasLiveClaim := spec.ClaimRef.Name != "" && !pv.isReleased()
	v := Volume{
		Name: meta.Name, UID: meta.UID, driver: spec.CSI.Driver, handle: spec.CSI.VolumeHandle,
		isPinned: spec.Local.Path != "" || spec.NodeAffinity.Required.namesOnly(n),
		isBound:  pv.Status.Phase == "Bound" || hasLiveClaim,
	}
	if spec.ClaimRef.Name != "" {
		v.Claim = spec.ClaimRef.Namespace + "/" + spec.ClaimRef.Name
	}
	if v.driver == "" {
		v.path = path.Join("/", cmp.Or(spec.Local.Path, spec.HostPath.Path))
	}
	if v.driver != "" || spec.VolumeMode == "Block" || pathtree.IsWithin(v.path, "/dev") {
		v.state = stateDevice
	}
	return v
}

func (q Query) mayHaveData(v Volume) bool {
	wasRuledOut := v.state == stateUnknown && q.WasExamined
	isElsewhere := v.mount.isRemote() || wasRuledOut
	switch {
	case v.state == stateAbsent, v.state == stateSpecial, v.mount.isVolatile():
		return false
	case !v.isPinned && isElsewhere:
		return false
	case v.state == stateEmpty:
		// An empty volume still counts, because a pod can write to it until the drain, and needs
		// the directory to exist.
		isBoundHere := v.isBound && v.isPinned
		return isBoundHere || v.isInUse
	}
	return v.state == stateData || v.isBound || v.Claim != ""
}

// isDevice reports whether the device holds the volume. TopoLVM and OpenEBS name a logical volume
// by its handle, and the device mapper doubles the hyphens of that name.
func (v Volume) isDevice(d *disk.Device) bool {
	if v.driver == "" {
		return d.Name == v.path
	}
	group, found := strings.CutSuffix(d.Name, "-"+strings.ReplaceAll(v.handle, "-", "--"))
	return d.Type == "lvm" && found && !strings.HasSuffix(group, "-")
}

// findInnermost returns the longest of the directories that contain name, or "".
func findInnermost(dirs []string, name string) (found string) {
	for _, dir := range dirs {
		if pathtree.IsWithin(name, dir) && len(dir) > len(found) {
			found = dir
		}
	}
	return found
}
