package platform

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/boot"
	"github.com/ncnkit/lifecycle/ncn/internal/docs"
	"github.com/ncnkit/lifecycle/ncn/internal/files"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// imageVersion finds the version in the names that CSM gives its images, and that SAT keeps in
// those of customized images. 0.4.x is of CSM 1.4, 5.x of 1.5, 6.x of 1.6.
var imageVersion = regexp.MustCompile(`(?:kubernetes|storage-ceph)-(?:0\.)?([1-9])\.\d`)

// csmReleaseOfImage returns 6 for an image of CSM 1.6, and 0 if the image's path and name do not
// tell.
func (n Node) csmReleaseOfImage(ctx context.Context, image string) (int, error) {
	switch parts := strings.Split(image, "/"); {
	case strings.HasPrefix(image, boot.OldImages):
		return 2, nil
	case len(parts) > 3 && strings.HasPrefix(image, boot.NewImages):
		return 3, nil
	}
	name, err := readImageName(ctx, n.ImageName, image)
	if match := imageVersion.FindStringSubmatch(name); match != nil {
		return strconv.Atoi(match[1])
	}
	return 0, err
}

// MayPartitionUnarmed reports whether the next image may partition the two smallest disks when it
// finds no system, although the node is not armed. Images before CSM 1.5 do
// (dracut-metal-mdsquash), and an image that does not tell its release may.
func (n Node) MayPartitionUnarmed(ctx context.Context) (bool, error) {
	release, err := n.csmReleaseOfImage(ctx, n.NextImage)
	return release < 5, err
}

// NameLookup returns the name of an image in IMS, or NotFound.
type NameLookup func(ctx context.Context, id string) (string, error)

// readImageName returns "" for the path of an image that is not in IMS.
func readImageName(ctx context.Context, lookUp NameLookup, image string) (string, error) {
	parts := strings.Split(image, "/")
	if len(parts) != 3 || !strings.HasPrefix(image, boot.NewImages) || lookUp == nil {
		return "", nil
	}
	name, err := lookUp(ctx, parts[1])
	if errors.Is(err, lifecycle.NotFound) {
		return "", nil
	}
	return name, err
}

var baseImage = regexp.MustCompile(`kubernetes-\d+\.\d+\.\d+`)

// BaseImage returns "kubernetes-6.1.94" for the path of an image that IMS has under a name such as
// worker-secure-kubernetes-6.1.94-x86_64.squashfs. If the name does not tell, the result is the
// path.
func BaseImage(ctx context.Context, lookUp NameLookup, image string) (string, error) {
	name, err := readImageName(ctx, lookUp, image)
	return cmp.Or(baseImage.FindString(name), image), err
}

// checkImageRole refuses a new image that was customized for the other role. Only the image of
// workers has their drivers (docs-csm 1.4 to 1.6, prepare_images.md).
func (n Node) checkImageRole(ctx context.Context) error {
	if n.NextImage == n.RunningImage {
		return nil
	}
	role, other := n.Machine.Node.Role, lifecycle.Master
	if role == lifecycle.Master {
		other = lifecycle.Worker
	}
	name, err := readImageName(ctx, n.ImageName, n.NextImage)
	if strings.HasPrefix(name, string(other)+"-") {
		return lifecycle.Precondition.Errorf("the image %.200s is for %ss; give the image for %ss "+
			"(an upgrade takes both: image and workerImage)", name, other, role)
	}
	return err
}

// checkClusterPreparedForRelease refuses the first image of a newer release, until CSM's scripts
// have prepared the cluster. They record that since CSM 1.5. Since 1.6, the services come before
// the nodes.
// The scripts run on ncn-m001, and their records are lost with its system.
func (n Node) checkClusterPreparedForRelease(ctx context.Context) error {
	if n.NextImage == n.RunningImage || n.Facts.IsOutOfService && n.Machine.Node.Name == files.M001 {
		return nil
	}
	next, err := n.csmReleaseOfImage(ctx, n.NextImage)
	if err != nil || next < 5 {
		return err
	}
	if newest, err := n.newestRunningCSMRelease(ctx, next); err != nil || newest == 0 || newest >= next {
		return err
	}
	scripts := "prerequisites.sh"
	if next >= 6 {
		scripts += " and csm-upgrade.sh"
	}
	prepared, err := n.Machine.FindMasterByFeatures(ctx, n.Inventory, func(f machine.Features) bool {
		has := func(mark string) bool {
			prefix := fmt.Sprintf("%s-1.%d.", mark, next)
			return slices.ContainsFunc(f, func(s string) bool { return strings.HasPrefix(s, prefix) })
		}
		return has("prepared") && (next < 6 || has("services"))
	})
	if prepared != nil || err != nil {
		return err
	}
	return lifecycle.Precondition.Errorf("the image is of CSM 1.%d, and the cluster is not prepared for that release; "+
		"run %s of docs-csm first", next, scripts)
}

// newestRunningCSMRelease returns the newest release that any node runs. The search stops at the
// release enough.
func (n Node) newestRunningCSMRelease(ctx context.Context, enough int) (newest int, err error) {
	nodes, err := n.Inventory.Nodes(ctx)
	if err != nil {
		return 0, err
	}
	for _, node := range nodes {
		image, _ := boot.RunningImage(ctx, n.Machine.Peer(node)) // a node that does not answer tells nothing
		release, err := n.csmReleaseOfImage(ctx, image)
		if newest = max(newest, release); err != nil || newest >= enough {
			return newest, err
		}
	}
	return newest, ctx.Err()
}

// checkNoUpgradeMarker refuses a node that would install the interim Kubernetes of the upgrade to
// CSM 1.7.
func (n Node) checkNoUpgradeMarker(ctx context.Context) error {
	const marker = "touch /etc/cray/kubernetes/upgrade"
	e, err := n.BSS.Get(ctx, n.Machine.Node.XName)
	if commands, _ := bss.GetUserData(e, "runcmd"); strings.Contains(fmt.Sprint(commands), marker) {
		return lifecycle.Precondition.Errorf("runcmd in BSS has %q, so the node may install an old Kubernetes; "+
			"finish CSM's release upgrade, up to its cleanup.sh", marker)
	}
	return err
}

// checkNoLegacyEtcdClusters refuses an image whose Kubernetes cannot run the old operator of etcd.
func (n Node) checkNoLegacyEtcdClusters(ctx context.Context) error {
	if n.NextImage == n.RunningImage {
		return nil
	}
	if next, err := n.csmReleaseOfImage(ctx, n.NextImage); err != nil || next < 5 {
		return err
	}
	clusters, err := n.listOptionalKubeObjects(ctx, kube.ObjectQuery{
		Group: "etcd.database.coreos.com", Version: "v1beta2", Resource: "etcdclusters",
	})
	if len(clusters) > 0 {
		return lifecycle.Precondition.Errorf("%d EtcdCluster objects, such as %s, would stop working with this image; "+
			"convert them to the chart of Bitnami first", len(clusters), clusters[0].Name)
	}
	return err
}

// checkDocsPackageAvailable refuses a master if a promotion or a post-upgrade would lack its
// script.
func (n Node) checkDocsPackageAvailable(ctx context.Context) error {
	if n.HasDocsPackage || n.Facts.DocsOnMaster {
		return nil
	}
	if n.InUpgrade {
		source, err := n.Machine.FindMasterByFeatures(ctx, n.Inventory, docs.HasDocsRPM)
		if source != nil {
			return nil
		}
		return cmp.Or(err, lifecycle.Precondition.Errorf("rebuilt masters need the scripts of docs-csm, and %s",
			docs.Missing))
	}
	global, err := n.BSS.Get(ctx, bss.Global)
	if first, _ := bss.GetMetaData(global, "first-master-hostname"); err != nil || first != n.Machine.Node.Name {
		return err
	}
	nodes, err := n.Inventory.Nodes(ctx)
	for _, peer := range nodes {
		if peer.Role != lifecycle.Master || peer.Name == n.Machine.Node.Name {
			continue
		}
		if features, _ := n.Machine.Peer(peer).Features(ctx); features.Has(machine.Docs) {
			return nil
		}
	}
	return cmp.Or(err, ctx.Err(),
		lifecycle.Precondition.Errorf("the promotion of another master needs docs-csm, and %s", docs.Missing))
}

// checkMasterHasSpireScript refuses a storage node that could not join Spire again.
func (n Node) checkMasterHasSpireScript(ctx context.Context) error {
	hasMasters := false
	master, err := n.Machine.FindMasterByFeatures(ctx, n.Inventory, func(f machine.Features) bool {
		hasMasters = true
		return f.Has(machine.SpireScript)
	})
	if master != nil || !hasMasters {
		return err
	}
	return lifecycle.Precondition.Errorf("no master has /opt/cray/platform-utils/spire/fix-spire-on-storage.sh, " +
		"which joins the node to Spire; install the package platform-utils")
}

// checkCephImagesNotLocal refuses an image of CSM 1.4 or later while Ceph's images are only in the
// registries of the storage nodes (docs-csm 1.4, Stage_0_Prerequisites.md).
func (n Node) checkCephImagesNotLocal(ctx context.Context) error {
	if !strings.HasPrefix(n.NextImage, boot.NewImages) || strings.HasPrefix(n.NextImage, boot.NewImages+"ceph/") {
		return nil
	}
	images, err := n.Ceph.ListContainerImages(ctx, n.Machine.Node.Name)
	if at := slices.IndexFunc(images, func(image string) bool {
		return strings.HasPrefix(image, "localhost")
	}); at >= 0 {
		return lifecycle.Precondition.Errorf(
			"Ceph uses the local image %.200s, which the rebuilt node would lack; move the "+
				"images to Nexus with ceph-upgrade-tool.py and redeploy_monitoring_stack_to_nexus.sh of docs-csm",
			images[at])
	}
	return err
}
