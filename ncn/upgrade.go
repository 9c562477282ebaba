package ncn

import (
	"cmp"
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// The hosts of an [Upgrade] that are not nodes. Each runs [PostUpgrade] for one class of nodes.
const (
	PostStorage    = "post-storage"
	PostKubernetes = "post-kubernetes"
)

// Upgrade rebuilds the hosts with new images, as a job that this process drives, in this order:
//
//   - the storage nodes, then [PostStorage];
//   - the masters;
//   - the workers;
//   - the nodes whose [Layout] says so, such as ncn-m001 of CSM, then [PostKubernetes].
//
// Nodes of one role keep the order of hosts. [Image] names the image of masters and workers,
// [Spec.WorkerImage] another one for workers, and [StorageImage] that of storage nodes. Default:
// the image that each node is set to boot. A node that this package has installed with its image,
// and that has no [Problem], is only validated.
//
// A post-upgrade runs the actions of the phase [Upgraded], which decide whether they are needed. It
// waits while a node of its class is held or out. If an action refuses, the other hosts go on, and
// the job ends failed.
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
		return wrapRefusal(err, "")
	}
	o, err := newRequest(OpUpgrade, hosts, opts)
	if err != nil {
		return wrapRefusal(err, "")
	}
	o.spec.Role = cmp.Or(o.spec.Role, AnyRole)
	return lifecycle.Wrap(site.newJobService(o.report).Run(ctx, o.spec), "")
}

// Groups of an upgrade. Each post-upgrade has a group of its own name.
const (
	storageGroup = "storage"
	masterGroup  = "masters"
	workerGroup  = "workers"
	lastGroup    = "last"
)

// policyWithUpgradeOrder adds the order of an upgrade to the caller's policy. The caller's
// concurrency limit applies to the workers.
func policyWithUpgradeOrder(p rollout.Policy) rollout.Policy {
	p.Serial, p.MaxPerGroup, p.MaxByGroup = true, 1, map[string]int{workerGroup: max(1, p.MaxConcurrent)}
	p.After = map[string][]string{PostStorage: {storageGroup}, PostKubernetes: {masterGroup, workerGroup, lastGroup}}
	return p
}

// orderUpgradeHosts returns the hosts of an upgrade in their order.
func orderUpgradeHosts(site *Site, spec Spec, nodes []lifecycle.Node) ([]batchMember, error) {
	if err := spec.checkImagesCoverRoles(nodes); err != nil {
		return nil, err
	}
	groups := map[string][]batchMember{}
	for _, n := range nodes {
		group := site.upgradeGroupOf(n)
		groups[group] = append(groups[group], batchMember{Host: n.Name, Role: n.Role, Group: group})
	}
	for name, role := range map[string]lifecycle.Role{PostStorage: lifecycle.Storage, PostKubernetes: lifecycle.Master} {
		if site.hasPostUpgrade(role, nodes) {
			groups[name] = []batchMember{{Host: name, Role: role, Group: name, Post: true}}
		}
	}
	var members []batchMember
	for _, group := range upgradeOrder() {
		members = append(members, groups[group]...)
	}
	return members, nil
}

func upgradeOrder() []string {
	return []string{storageGroup, PostStorage, masterGroup, workerGroup, lastGroup, PostKubernetes}
}

func (s *Site) upgradeGroupOf(node lifecycle.Node) string {
	switch {
	case node.Role == lifecycle.Storage:
		return storageGroup
	case s.layoutOf(node).GoesLast:
		return lastGroup
	case node.Role == lifecycle.Master:
		return masterGroup
	}
	return workerGroup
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
func (b batch) orderByRole(nodes []lifecycle.Node) {
	if !slices.ContainsFunc(nodes, func(n lifecycle.Node) bool { return n.Role != nodes[0].Role }) {
		return
	}
	rank := map[string]int{}
	for _, n := range nodes {
		rank[n.Name] = slices.Index(upgradeOrder(), b.site.upgradeGroupOf(n))
	}
	slices.SortStableFunc(b.members, func(x, y batchMember) int { return rank[x.Host] - rank[y.Host] })
}
