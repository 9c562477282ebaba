package fakes

import (
	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

// Release is the CSM release that a cluster simulates. The sources are repositories under
// github.com/Cray-HPE, in the branches release/1.2 to 1.6.
//
//	                     1.2                 1.4          1.6          source
//	images               ncn-images/k8s/V    ID in IMS    ID in IMS    docs-csm, prerequisites.sh
//	version of images    0.1.x               0.4.x        6.2.x        csm, assets.sh
//	Kubernetes           1.20.13             1.21.12      1.24.17      csm, docker/index.yaml
//	API of CFS           v2                  v2           v2, v3       docs-csm, api/cfs.md
//	adds the etcd member the caller          the caller   the node     docs-csm, pull 4053
//	EtcdCluster objects  yes                 yes          no           docs-csm, ncn-upgrade-master-nodes.sh
//	Hook objects         no                  yes          yes          docs-csm, workflows/ncn/hooks
//	containerd's disk    below an overlay    the same     mounted      dracut-metal-dmk8s
//
// In all releases, a reinstalled master is missing the package docs-csm (docs-csm, pull 2662).
//
// # CSM 1.7
//
// The cluster simulates a fresh installation. The sources are individual files in docs-csm, mainly
// the release notes. 1.7 differs from 1.6 as follows:
//
//   - The images have the versions 7.2.x, and Kubernetes is 1.32.5.
//   - Cilium replaces Weave, and the global meta-data in BSS have k8s-primary-cni=cilium. An
//     upgraded site keeps Weave until cilium_migration.sh has run.
//   - CPS is not installed, and the Hook cos-prechecks-for-worker-reboots is gone (USS-4483).
//
// No source shows the following for 1.7, so the cluster behaves like 1.6: the health check suites,
// the kernel parameters, the disks, the first boot (kubernetes-cloudinit.sh), the promotion of a
// master, the other Hook objects, and the scripts after an upgrade. It is also unknown whether
// workers still have the module dvs, and whether 7.2.x has a later Kubernetes patch release than
// CSM 1.7.0.
//
// The cluster does not simulate rack resiliency, Fabric Manager nodes, Kyverno's signature checks,
// or the intermediate Kubernetes versions during the upgrade from 1.6.
//
// # Kubernetes versions
//
// A kubelet has the version of its node's image. If neither the image's path nor its name in IMS
// identifies the release, the version is unchanged.
//
// A reinstalled master's API server has the version in the ConfigMap kubeadm-config, regardless of
// the image (kubeadm join). upgrade_control_plane.sh gives the ConfigMap and all API servers the
// version of the image on which the script runs. prerequisites.sh of CSM 1.6 sets the ConfigMap to
// 1.24.17 beforehand (its state PREPARE_KUBEADM), so each master changes with its rebuild. The
// cluster treats /etc/cray/upgrade/csm/csm-1.6.N/prereqs.done on a master as evidence that this
// script has run. It does not enforce the version skew policy.
type Release string

// The releases. A newer release compares as greater.
const (
	CSM12 Release = "1.2"
	CSM14 Release = "1.4"
	CSM16 Release = "1.6"
	CSM17 Release = "1.7"
)

// Images returns the images that the nodes of a new cluster run: one for masters and workers, and
// one for storage nodes.
func (r Release) Images() (kubernetes, storage ncn.ImageRef) { return r.imagesAtPatch(0) }

// NextImages returns newer images of the same release, which have already been uploaded.
func (r Release) NextImages() (kubernetes, storage ncn.ImageRef) { return r.imagesAtPatch(1) }

func (r Release) imagesAtPatch(patch int) (kubernetes, storage ncn.ImageRef) {
	if r == CSM12 {
		version := []string{"0.1.109", "0.1.110"}[patch]
		kubernetes = ncn.ImageRef{Path: "ncn-images/k8s", Version: version}
		storage = ncn.ImageRef{Path: "ncn-images/ceph", Version: version}
		return kubernetes, storage
	}

	id := []string{"0-0000-4000-8000-000000000001", "0-0000-4000-8000-000000000002"}[patch]
	kubernetes = ncn.ImageRef{Path: "boot-images", Version: "c0ffee0" + id}
	storage = ncn.ImageRef{Path: "boot-images", Version: "cef0000" + id}
	return kubernetes, storage
}

// initialImageForRole returns the image that a node of a new cluster runs.
func (r Release) initialImageForRole(role lifecycle.Role) ncn.ImageRef {
	kubernetes, storage := r.Images()
	if role == lifecycle.Storage {
		return storage
	}
	return kubernetes
}

// addReleaseImages registers the release's images in IMS, under the names that prerequisites.sh
// gives them.
func (c *Cluster) addReleaseImages() {
	versions := map[Release][]string{
		CSM14: {"0.4.41", "0.4.42"},
		CSM16: {"6.2.29", "6.2.30"},
		CSM17: {"7.2.12", "7.2.18"},
	}
	for patch, version := range versions[c.Release()] {
		kubernetes, storage := c.Release().imagesAtPatch(patch)
		c.bootImages["boot-images/"+kubernetes.Version] = "secure-kubernetes-" + version + "-x86_64.squashfs"
		c.bootImages["boot-images/"+storage.Version] = "secure-storage-ceph-" + version + "-x86_64.squashfs"
	}
}

// Release returns the release that the cluster simulates.
func (c *Cluster) Release() Release { return c.layout.Release }

// LockManagementNodes locks all nodes and their BMCs in HSM, as the last step of an installation
// does in all releases (docs-csm, Lock_and_Unlock_Management_Nodes.md).
func (c *Cluster) LockManagementNodes() {
	for _, m := range c.Machines() {
		c.LockBMC(m.Name(), "installer", "management node")
		c.LockBMC(m.XName(), "installer", "management node")
	}
}

// workflowHookLabels returns some of the Hook objects of CSM's own workflow for workers: name ->
// label.
func (r Release) workflowHookLabels() map[string]string {
	if r <= CSM12 {
		return nil
	}

	hooks := map[string]string{
		"move-critical-singleton-pods": "before-all",
		"ensure-pg-pods-are-healthy":   "before-each",
		"wait-for-cfs-after-rebuild":   "after-each",
	}
	switch r {
	case CSM14:
		hooks["check-dvs-services"] = "before-each"
	case CSM16:
		hooks["cos-prechecks-for-worker-reboots"] = "before-each"
	}
	return hooks
}
