package ncn

import (
	"cmp"
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn/internal/boot"
)

// The hosts of an [Upgrade] that are not nodes. Each runs [PostUpgrade] for one class of nodes.
const (
	PostStorage    = "post-storage"
	PostKubernetes = "post-kubernetes"
)

// Upgrade rebuilds the hosts with new images, as a job that this process drives, in this order:
//
//   - the storage nodes, then [PostStorage];
//   - the masters except ncn-m001;
//   - the workers;
//   - ncn-m001, then [PostKubernetes].
//
// Nodes of one role keep the order of hosts. [Image] names the image of masters and workers,
// [WorkerImage] another one for workers, and [StorageImage] that of storage nodes. Default: the
// image that each node is set to boot. A node that this package has installed with its image, and
// that has no [Problem], is only validated.
//
// A post-upgrade waits while a node of its class is held or out. If a node of its class still runs
// another image at that time, or does not answer, the post-upgrade is left out: the other hosts go
// on, and the job ends failed. Continue the job once that node is upgraded. An upgrade of only some
// nodes has no post-upgrade while others run another image; the upgrade of the last node has it.
// The images of masters and workers count as one if their names in IMS show the same base image.
//
// Upgrade is a rollout of images with checked prerequisites ([CheckPrerequisites]), and not CSM's
// release upgrade: it upgrades no charts, no Ceph, and no minor version of Kubernetes beyond the
// image's.
//
// Upgrade takes one node at a time. To take several workers at once, submit a [Spec] with OpUpgrade
// and a Policy: see [Kind]. Called again after an interruption, Upgrade continues the open job.
//
// Errors: Invalid (no host, one image of two, an unused image), NotFound, Precondition with a
// [SelfTargetError] (this program runs on the last host, and the job stays open), Conflict (another
// job claims a host), Unavailable, and those of [Rebuild].
func Upgrade(ctx context.Context, site *Site, hosts []string, opts ...Option) error {
	if err := site.requireTransports(viaInventory); err != nil {
		return wrapRefusal(err, "ncn.Upgrade", "")
	}
	o := newOptions(opts)
	o.setRequest(OpUpgrade, hosts...)
	o.spec.Role = cmp.Or(o.spec.Role, AnyRole)
	return lifecycle.WrapOp(site.newJobService(o.report).Run(ctx, o.spec), "ncn.Upgrade")
}

// Groups of an upgrade. ncn-m001 and each post-upgrade have a group of their own name.
const (
	storageGroup = "storage"
	masterGroup  = "masters"
	workerGroup  = "workers"
)

// policyWithUpgradeOrder adds the order of an upgrade to the caller's policy. The caller's
// concurrency limit applies to the workers.
func policyWithUpgradeOrder(p rollout.Policy) rollout.Policy {
	p.Serial, p.MaxPerGroup, p.MaxByGroup = true, 1, map[string]int{workerGroup: max(1, p.MaxConcurrent)}
	p.After = map[string][]string{PostStorage: {storageGroup}, PostKubernetes: {masterGroup, workerGroup, m001}}
	return p
}

// orderUpgradeHosts returns the hosts of an upgrade in their order.
func orderUpgradeHosts(ctx context.Context, site *Site, spec Spec, nodes []lifecycle.Node) ([]batchMember, error) {
	groupOf := map[lifecycle.Role]string{
		lifecycle.Storage: storageGroup, lifecycle.Master: masterGroup, lifecycle.Worker: workerGroup,
	}
	groups := map[string][]batchMember{}
	for _, n := range nodes {
		group := groupOf[n.Role]
		if n.Name == m001 {
			group = m001
		}
		groups[group] = append(groups[group], batchMember{Host: n.Name, Role: n.Role, Group: group})
	}
	if err := spec.checkImagesCoverRoles(nodes); err != nil {
		return nil, err
	}
	for _, post := range []batchMember{
		{Host: PostStorage, Role: lifecycle.Storage, Group: PostStorage, Post: true},
		{Host: PostKubernetes, Role: lifecycle.Master, Group: PostKubernetes, Post: true},
	} {
		completes, err := leavesClassOnOneImage(ctx, site, spec, post.Role)
		if err != nil {
			return nil, err
		}
		if completes {
			groups[post.Group] = []batchMember{post}
		}
	}
	return slices.Concat(groups[storageGroup], groups[PostStorage], groups[masterGroup], groups[workerGroup],
		groups[m001], groups[PostKubernetes]), nil
}

// checkImagesCoverRoles refuses an upgrade that has images for only some of its nodes, or an unused
// image.
func (s Spec) checkImagesCoverRoles(nodes []lifecycle.Node) error {
	has := map[lifecycle.Role]bool{}
	for _, n := range nodes {
		has[n.Role] = true
	}
	usesImage := has[lifecycle.Master] || has[lifecycle.Worker] && s.WorkerImage == nil
	switch {
	case cmp.Or(s.Image, s.WorkerImage, s.StorageImage) == nil:
	case usesImage && s.Image == nil:
		return lifecycle.Invalid.Errorf("masters or workers would keep their image: give an image for them too (image)")
	case has[lifecycle.Storage] && s.StorageImage == nil:
		return lifecycle.Invalid.Errorf(
			"storage nodes would keep their image: give an image for them too (storageImage)")
	case !usesImage && s.Image != nil:
		return lifecycle.Invalid.Errorf("no node gets the image of masters and workers: leave it out (image)")
	case !has[lifecycle.Worker] && s.WorkerImage != nil:
		return lifecycle.Invalid.Errorf("no worker is upgraded, so their image is unused: leave it out (workerImage)")
	case !has[lifecycle.Storage] && s.StorageImage != nil:
		return lifecycle.Invalid.Errorf(
			"no storage node is upgraded, so their image is unused: leave it out (storageImage)")
	}
	return nil
}

// orderByRole sorts the members of a rebuild of several roles as an upgrade does.
func orderByRole(members []batchMember) {
	if !slices.ContainsFunc(members, func(m batchMember) bool { return m.Role != members[0].Role }) {
		return
	}
	order := []lifecycle.Role{lifecycle.Storage, lifecycle.Master, lifecycle.Worker}
	rank := func(m batchMember) int {
		if m.Host == m001 {
			return len(order)
		}
		return slices.Index(order, m.Role)
	}
	slices.SortStableFunc(members, func(a, b batchMember) int { return rank(a) - rank(b) })
}

// isSameImageClass reports whether nodes of two roles boot the same kind of image.
func isSameImageClass(a, b lifecycle.Role) bool {
	return (a == lifecycle.Storage) == (b == lifecycle.Storage)
}

// leavesClassOnOneImage reports whether all nodes of the role's class may run one image after the
// upgrade.
func leavesClassOnOneImage(ctx context.Context, site *Site, spec Spec, role lifecycle.Role) (bool, error) {
	all, err := site.Inventory.Nodes(ctx)
	if err != nil {
		return false, err
	}
	images, upgraded, isWhole := nodesByImage{}, false, true
	for _, n := range all {
		if !isSameImageClass(n.Role, role) {
			continue
		}
		var image string
		switch wanted := spec.narrowToNode(n).Image; {
		case !slices.Contains(spec.Hosts, n.Name):
			isWhole = false
			if image, err = boot.RunningImage(ctx, site.newMachine(n)); err != nil {
				continue // the post-upgrade asks again
			}
		case wanted != nil:
			image, upgraded = boot.ImagePathFromURL(wanted.MetalServerURL("")), true
		default:
			e, err := site.BSS.Get(ctx, n.XName)
			if err != nil {
				return false, err
			}
			image, upgraded = boot.ImageFromCmdline(e.Params), true
		}
		images[roleImage{n.Role, image}] = nil
	}
	// If the caller gave two images on purpose, keep the post-upgrade, so that its run reports the
	// mismatch.
	if !upgraded || isWhole && spec.WorkerImage != nil {
		return upgraded, nil
	}
	return images.shareBaseImage(ctx, site)
}

// planPostUpgrade plans a post-upgrade on the first node of its role.
func (b batch) planPostUpgrade(ctx context.Context, post batchMember, id string) (*lifecycle.Plan, error) {
	nodes, err := b.site.Inventory.Nodes(ctx)
	if err != nil {
		return nil, err
	}
	first := slices.IndexFunc(nodes, func(n lifecycle.Node) bool { return n.Role == post.Role })
	if first < 0 {
		return nil, lifecycle.Precondition.Errorf("the inventory has no %s node; add it", post.Role)
	}
	p, err := newPlanner(b.site, Spec{Op: OpPostUpgrade}).buildPlan(ctx, nodes[first].Name, id)
	if err == nil {
		p.Target = post.Host
	}
	return p, err
}
