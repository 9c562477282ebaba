package csm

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
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// The S3 buckets that hold images; see [bss.Image].
const (
	oldImages = "ncn-images"  // up to CSM 1.2
	newImages = "boot-images" // CSM 1.3 and later
)

func isOldImage(image ncn.ImageRef) bool { return strings.HasPrefix(image.String(), oldImages+"/") }

// imageVersion matches the version in CSM's image names, which SAT preserves in the names of
// customized images. Version 0.4.x belongs to CSM 1.4, 5.x to 1.5, 6.x to 1.6 and 7.x to 1.7.
// Security updates do not change the version.
var imageVersion = regexp.MustCompile(`(?:kubernetes|storage-ceph)-(?:0\.)?([1-9])\.\d`)

// releaseOf returns the minor version of the image's CSM release, such as 6 for CSM 1.6. It returns
// 1 for any release before 1.2, and 0 if neither the path nor the name reveals the release.
func (p *plugin) releaseOf(ctx context.Context, image ncn.ImageRef) (int, error) {
	switch {
	case isOldImage(image) && strings.HasPrefix(image.Version, "0.1."):
		return 1, nil
	case isOldImage(image):
		return 2, nil
	case strings.HasPrefix(image.Path, newImages+"/") && image.Version != "":
		return 3, nil
	}

	name, err := p.nameOf(ctx, image)
	if match := imageVersion.FindStringSubmatch(name); match != nil {
		return strconv.Atoi(match[1])
	}
	return 0, err
}

// nameOf returns the image's name in IMS, or "" if it is not in IMS.
func (p *plugin) nameOf(ctx context.Context, image ncn.ImageRef) (string, error) {
	if image.Path != newImages || p.IMS == nil {
		return "", nil
	}
	name, err := p.IMS.ImageName(ctx, image.Version)
	if errors.Is(err, lifecycle.NotFound) {
		return "", nil
	}
	return name, err
}

// releaseOfNewImage returns the release of the node's new image, or 0 if the image does not change.
func (p *plugin) releaseOfNewImage(ctx context.Context, t ncn.Task) (int, error) {
	if t.Outline.To == t.Outline.From {
		return 0, nil
	}
	return p.releaseOf(ctx, t.Outline.To)
}

// checkImageIsNotOlder rejects an image from an earlier release than the node's, because neither
// Kubernetes nor Ceph supports downgrades. A rollback is exempt, because it returns to an image
// that the node has run before.
func (p *plugin) checkImageIsNotOlder(ctx context.Context, t ncn.Task) error {
	next, err := p.releaseOfNewImage(ctx, t)
	if err != nil {
		return err
	}
	if next == 0 || t.Op == ncn.OpRollback {
		return nil
	}

	current, err := p.releaseOf(ctx, t.Outline.From)
	if err != nil {
		return err
	}
	if current == 0 {
		current, err = p.oldestReleaseOfPeers(ctx, machineOf(t), next)
		if err != nil {
			return err
		}
	}
	if next < current {
		return lifecycle.Precondition.Errorf(
			"the image %s is from an older release than CSM 1.%d, which is installed; specify a newer image, "+
				"or undo an upgrade with rollback",
			t.Outline.To, current)
	}
	return nil
}

// oldestReleaseOfPeers returns the oldest known release among the other nodes with m's role, or 0.
// It stops early at a release that is no newer than enough.
func (p *plugin) oldestReleaseOfPeers(ctx context.Context, m machine, enough int) (oldest int, err error) {
	peers, err := m.listPeers(ctx, m.Role)
	for _, peer := range peers {
		image, _ := peer.runningImage(ctx) // an unreachable node's release is unknown
		switch release, err := p.releaseOf(ctx, image); {
		case err != nil:
			return release, err
		case release > 0 && release <= enough:
			return release, nil
		case release > 0:
			oldest = min(cmp.Or(oldest, release), release)
		}
	}
	return oldest, cmp.Or(err, ctx.Err())
}

// checkImageRole rejects a new image that was customized for the other role. Only the worker image
// has the drivers that workers need (docs-csm 1.4 to 1.6, prepare_images.md).
func (p *plugin) checkImageRole(ctx context.Context, t ncn.Task) error {
	if t.Outline.To == t.Outline.From {
		return nil
	}

	role := t.Node.Role
	other := lifecycle.Master
	if role == lifecycle.Master {
		other = lifecycle.Worker
	}

	name, err := p.nameOf(ctx, t.Outline.To)
	if strings.HasPrefix(name, string(other)+"-") {
		return lifecycle.Precondition.Errorf("the image %.200s is for %ss; specify the image for %ss "+
			"(an upgrade takes both: image and workerImage)", name, other, role)
	}
	return err
}

// checkImageKeepsDVS rejects a CSM 1.7 image while any worker is projecting content with CPS and
// DVS, which that release removes (see its release notes). The check fails at the first worker,
// because otherwise the job would reach the last DVS servers only hours later.
func (p *plugin) checkImageKeepsDVS(ctx context.Context, t ncn.Task) error {
	next, err := p.releaseOfNewImage(ctx, t)
	if err != nil {
		return err
	}
	if next < 7 {
		return nil
	}

	workers, err := machineOf(t).listRole(ctx, lifecycle.Worker)
	for _, worker := range workers {
		image, _ := worker.runningImage(ctx) // an unreachable worker is not serving anything
		release, err := p.releaseOf(ctx, image)
		if err != nil {
			return err
		}
		if release >= 7 { // DVS may still project other file systems
			return nil
		}
		serves, err := p.servesComputeNodes(ctx, worker, featureDVS)
		if err != nil {
			return err
		}
		if serves {
			return lifecycle.Precondition.Errorf("the image is for CSM 1.7, whose workers project no root file system "+
				"by DVS, and %s does; boot all compute nodes by iSCSI first, then waive this check and dvs", worker.Name)
		}
	}
	return err
}

// checkPreparedForRelease blocks a node while CSM's release upgrade is unfinished or has yet to
// prepare the cluster.
func (p *plugin) checkPreparedForRelease(ctx context.Context, t ncn.Task) error {
	const marker = "touch /etc/cray/kubernetes/upgrade" // selects the interim Kubernetes of the upgrade to 1.7
	entry, err := p.BSS.Get(ctx, t.Node.XName)
	if err != nil {
		return err
	}
	if hasFirstBootCommand(entry, marker) {
		return lifecycle.Precondition.Errorf("runcmd in BSS has %q, so the node may install an old Kubernetes; "+
			"finish CSM's release upgrade, up to its cleanup.sh", marker)
	}
	return p.checkUpgradeScriptsHaveRun(ctx, t)
}

// checkUpgradeScriptsHaveRun rejects the first image of a newer release until CSM's scripts have
// prepared the cluster. The scripts record their progress since CSM 1.5. Since 1.6, the services
// must also be upgraded before the nodes. The scripts run on ncn-m001, so their records are lost
// when that node is wiped.
func (p *plugin) checkUpgradeScriptsHaveRun(ctx context.Context, t ncn.Task) error {
	m := machineOf(t)
	next, err := p.releaseOfNewImage(ctx, t)
	if err != nil {
		return err
	}
	mayHaveLostRecords := m.Name == m001 && !t.Outline.InService
	if next < 5 || mayHaveLostRecords {
		return nil
	}

	newest, err := p.newestRunningRelease(ctx, m, next)
	if err != nil {
		return err
	}
	if newest == 0 || newest >= next {
		return nil
	}

	scriptNames := "prerequisites.sh"
	if next >= 6 {
		scriptNames += " and csm-upgrade.sh"
	}
	prepared, err := m.findMaster(ctx, func(features []string) bool {
		has := func(mark string) bool {
			prefix := fmt.Sprintf("%s-1.%d.", mark, next)
			return slices.ContainsFunc(features, func(s string) bool { return strings.HasPrefix(s, prefix) })
		}
		areServicesReady := next < 6 || has("services")
		return has("prepared") && areServicesReady
	})
	if err != nil {
		return err
	}
	if prepared != nil {
		return nil
	}
	return lifecycle.Precondition.Errorf(
		"the image is for CSM 1.%d, but the cluster is not prepared for that release; "+
			"run %s of docs-csm first",
		next, scriptNames)
}

// newestRunningRelease returns the newest release that any node is running. It stops early at a
// release that is at least as new as enough.
func (p *plugin) newestRunningRelease(ctx context.Context, m machine, enough int) (newest int, err error) {
	nodes, err := m.site.Inventory.Nodes(ctx)
	if err != nil {
		return 0, err
	}
	for _, node := range nodes {
		image, _ := m.peer(node).runningImage(ctx) // an unreachable node's release is unknown
		release, err := p.releaseOf(ctx, image)
		if err != nil {
			return 0, err
		}
		newest = max(newest, release)
		if newest >= enough {
			return newest, nil
		}
	}
	return newest, ctx.Err()
}

// checkNoLegacyEtcdClusters rejects an image whose Kubernetes version cannot run the old etcd
// operator, while that operator still manages clusters.
func (p *plugin) checkNoLegacyEtcdClusters(ctx context.Context, t ncn.Task) error {
	next, err := p.releaseOfNewImage(ctx, t)
	if err != nil {
		return err
	}
	if next < 5 {
		return nil
	}

	clusters, err := listOptionalKubeObjects(ctx, t, kube.ObjectQuery{
		Group: "etcd.database.coreos.com", Version: "v1beta2", Resource: "etcdclusters",
	})
	if len(clusters) > 0 {
		return lifecycle.Precondition.Errorf("EtcdCluster objects, such as %s, would stop working with this image; "+
			"convert them to the Bitnami chart first", clusters[0].Name)
	}
	return err
}
