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

// The buckets of images: see [bss.Image].
const (
	oldImages = "ncn-images"  // up to CSM 1.2
	newImages = "boot-images" // CSM 1.3 and later
)

func isOldImage(image ncn.ImageRef) bool { return strings.HasPrefix(image.String(), oldImages+"/") }

// imageVersion finds the version in the names that CSM gives its images, and that SAT keeps in
// those of customized images. 0.4.x is of CSM 1.4, 5.x of 1.5, 6.x of 1.6, 7.x of 1.7. Security
// updates keep the version.
var imageVersion = regexp.MustCompile(`(?:kubernetes|storage-ceph)-(?:0\.)?([1-9])\.\d`)

// releaseOf returns 6 for an image of CSM 1.6, 1 for one before 1.2, and 0 if the image's path and
// name do not tell.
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

// nameOf returns "" for an image that is not in IMS.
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

// releaseOfNewImage returns 0 for a node that keeps its image.
func (p *plugin) releaseOfNewImage(ctx context.Context, t ncn.Task) (int, error) {
	if t.Outline.To == t.Outline.From {
		return 0, nil
	}
	return p.releaseOf(ctx, t.Outline.To)
}

// checkImageIsNotOlder refuses an image of an earlier release than the node's, because neither
// Kubernetes nor Ceph supports a downgrade. A rollback returns to an image that the node has run.
func (p *plugin) checkImageIsNotOlder(ctx context.Context, t ncn.Task) error {
	next, err := p.releaseOfNewImage(ctx, t)
	if err != nil {
		return err
	}
	if next == 0 || t.Op == ncn.OpRollback {
		return nil
	}

	now, err := p.releaseOf(ctx, t.Outline.From)
	if err != nil {
		return err
	}
	if now == 0 {
		now, err = p.oldestReleaseOfPeers(ctx, machineOf(t), next)
		if err != nil {
			return err
		}
	}
	if next < now {
		return lifecycle.Precondition.Errorf("the image %s is of an older release than CSM 1.%d, which is installed; "+
			"give a newer image, or undo an upgrade with rollback", t.Outline.To, now)
	}
	return nil
}

// oldestReleaseOfPeers returns the oldest known release that the other nodes of the role run, or 0.
// The search stops at the release enough.
func (p *plugin) oldestReleaseOfPeers(ctx context.Context, m machine, enough int) (oldest int, err error) {
	peers, err := m.listPeers(ctx, m.Role)
	for _, peer := range peers {
		image, _ := peer.runningImage(ctx) // an unreachable node tells nothing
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

// checkImageRole refuses a new image that was customized for the other role. Only the image of
// workers has their drivers (docs-csm 1.4 to 1.6, prepare_images.md).
func (p *plugin) checkImageRole(ctx context.Context, t ncn.Task) error {
	if t.Outline.To == t.Outline.From {
		return nil
	}
	role, other := t.Node.Role, lifecycle.Master
	if role == lifecycle.Master {
		other = lifecycle.Worker
	}
	name, err := p.nameOf(ctx, t.Outline.To)
	if strings.HasPrefix(name, string(other)+"-") {
		return lifecycle.Precondition.Errorf("the image %.200s is for %ss; give the image for %ss "+
			"(an upgrade takes both: image and workerImage)", name, other, role)
	}
	return err
}

// checkImageKeepsDVS refuses an image of CSM 1.7 while a worker projects by CPS and DVS, which that
// release has removed (its release notes). The first worker is refused for all others, because the
// job would take the last servers away only hours later.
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
		image, _ := worker.runningImage(ctx) // a worker that is unreachable serves nobody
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
			return lifecycle.Precondition.Errorf("the image is of CSM 1.7, whose workers project no root file system "+
				"by DVS, and %s does; boot all compute nodes by iSCSI first, then waive this check and dvs", worker.Name)
		}
	}
	return err
}

// checkPreparedForRelease refuses a node in the middle of CSM's release upgrade, or before it.
func (p *plugin) checkPreparedForRelease(ctx context.Context, t ncn.Task) error {
	const marker = "touch /etc/cray/kubernetes/upgrade" // selects the interim Kubernetes of the upgrade to 1.7
	e, err := p.BSS.Get(ctx, t.Node.XName)
	if err != nil {
		return err
	}
	if hasFirstBootCommand(e, marker) {
		return lifecycle.Precondition.Errorf("runcmd in BSS has %q, so the node may install an old Kubernetes; "+
			"finish CSM's release upgrade, up to its cleanup.sh", marker)
	}
	return p.checkUpgradeScriptsHaveRun(ctx, t)
}

// checkUpgradeScriptsHaveRun refuses the first image of a newer release, until CSM's scripts have
// prepared the cluster. They record that since CSM 1.5. Since 1.6, the services come before the
// nodes. The scripts run on ncn-m001, and their records are lost with its system.
func (p *plugin) checkUpgradeScriptsHaveRun(ctx context.Context, t ncn.Task) error {
	m := machineOf(t)
	next, err := p.releaseOfNewImage(ctx, t)
	if err != nil {
		return err
	}
	mayHaveLostRecords := m.Name == m001 && !t.Outline.Serves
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

	scripts := "prerequisites.sh"
	if next >= 6 {
		scripts += " and csm-upgrade.sh"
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
	return lifecycle.Precondition.Errorf("the image is of CSM 1.%d, and the cluster is not prepared for that release; "+
		"run %s of docs-csm first", next, scripts)
}

// newestRunningRelease returns the newest release that any node runs. The search stops at the
// release enough.
func (p *plugin) newestRunningRelease(ctx context.Context, m machine, enough int) (newest int, err error) {
	nodes, err := m.site.Inventory.Nodes(ctx)
	if err != nil {
		return 0, err
	}
	for _, node := range nodes {
		image, _ := m.peer(node).runningImage(ctx) // an unreachable node tells nothing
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

// checkNoLegacyEtcdClusters refuses an image whose Kubernetes cannot run the old operator of etcd.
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
		return lifecycle.Precondition.Errorf("%d EtcdCluster objects, such as %s, would stop working with this image; "+
			"convert them to the chart of Bitnami first", len(clusters), clusters[0].Name)
	}
	return err
}
