package ncn

import (
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
)

// checkHasWayToJoin returns an error if nothing would join a master or worker to Kubernetes after
// it is reinstalled.
func (p *planner) checkHasWayToJoin() error {
	f := p.facts
	if !p.spec.Op.Erases() || !p.outline().Erases || f.Node.Role == lifecycle.Storage || f.hasJoinAction() {
		return nil
	}

	op := f.JobOp
	joinsLater := p.spec.Op == OpWipe
	if joinsLater {
		op = OpPostRebuildKube
	}

	advice := "add an action of the phase join for this role and operation, or declare that the system joins by itself"
	for _, a := range p.site.allActions() {
		if a.Phase != Join || !a.scope().fitsOp(op) || !a.scope().selected().fitsRole(f.Node.Role) {
			continue
		}
		isPlanned := slices.ContainsFunc(f.Actions, func(planned plannedAction) bool { return planned.isAction(a) })
		switch {
		case p.spec.Waive.hasWaiver(a.Name):
			advice = "do not waive the action " + a.Name
		case joinsLater:
			return nil
		case a.Applies == OnRequest && !isPlanned:
			advice = "request the action " + a.Name
		case a.Name == selfJoinName: // Match by name, because its Do may be wrapped.
			return nil
		default:
			advice = "the action " + a.Name + " says that it is not needed; correct it, or declare that the system " +
				"joins by itself"
		}
	}
	return lifecycle.Invalid.Errorf("no action joins the new system of this %s to Kubernetes; %s", f.Node.Role, advice)
}

// checkUpgradeHasImage returns an error if an upgrade that names no image would erase an intact
// node, unless the node's boot parameters have a new one.
func (p *planner) checkUpgradeHasImage() error {
	f := p.facts
	outline := p.outline()
	id := p.inspected
	upgradesWithoutImage := f.JobOp == OpUpgrade && p.spec.Image == nil
	if !upgradesWithoutImage || !outline.Erases || f.State.isBroken() || p.earlier.hasChangedNode() {
		return nil
	}

	runsNewKernelOnOldSystem := id.Mark.Image != "" && id.Mark.Image != id.Booted.Image.String()
	changesImage := outline.To != outline.From || runsNewKernelOnOldSystem
	if outline.To.Path != "" && outline.From.Path != "" && changesImage {
		return nil
	}
	return lifecycle.Precondition.Errorf("the upgrade has no image, and the boot parameters show no new one; " +
		"specify an image, or use the operation rebuild")
}

// checkInstallerFitsNode returns an error if the site cannot erase the node in the way that the
// spec requires. It does no I/O.
func (p *planner) checkInstallerFitsNode() error {
	f := p.facts
	s := p.site
	refuse := lifecycle.Invalid.Errorf
	requiresAdmission := s.requiresAdmission()
	isMissingEtcdPeers := p.spec.Op == OpPrepareEtcd && f.Node.Role == lifecycle.Master && s.Platform.EtcdPeers == nil

	switch {
	case isMissingEtcdPeers && s.bootMethodOf(OpRebuild, f.Node).InstallerErases:
		return refuse("at this site, only the installer erases nodes, and etcd cannot be prepared separately; " +
			"use the operation rebuild, which replaces the etcd member")
	case !p.spec.Op.Erases() || f.NotNeeded:
		return nil
	case f.Node.Transient:
		return errTransientNode()
	case f.RequiresAdmission != requiresAdmission:
		return refuse("the run was planned for another kind of installer; use the site that started it")
	case len(p.spec.consent().Disks) > 0 && !requiresAdmission:
		return refuse("the site's installer cannot be told which disks to erase; omit disks")
	case !f.InstallerErases:
		return nil
	case len(s.diskLayoutOf(f.Node).SystemMounts) > 0:
		return refuse("this installer erases the disks itself; remove Disks from the layout")
	case p.spec.Op == OpWipe:
		return refuse("at this site, only the installer erases nodes; use the operation rebuild, " +
			"which also returns a drained node to service")
	case f.Node.Role == lifecycle.Storage:
		return refuse("a storage node is rebuilt only with Disks in its layout; use the platform of its cluster")
	case f.Node.BMC == "" && !f.NoBMC && requiresAdmission:
		err := refuse("the node has no BMC; add its address to the inventory, or, if the nodes try the network " +
			"first, set Site.NetworkFirst")
		return lifecycle.WrapOption(err, "Site.NetworkFirst")
	case f.Node.BMC == "" && !f.NoBMC:
		return refuse("the node has no BMC, which this installer needs; add its address to the inventory")
	}
	return nil
}

func errTransientNode() error {
	return lifecycle.Invalid.Errorf("a rebuild removes the Node, and the inventory would forget the node; " +
		"list the nodes yourself, instead of reading them from Kubernetes")
}

// hasBecomeTransient reports whether the inventory now marks a resumed run's node as Transient. It
// ignores errors, because an inventory outage must not leave an erased node unfinished.
func (p *planner) hasBecomeTransient(ctx context.Context) bool {
	node, err := readWithTimeout(ctx, func(ctx context.Context) (lifecycle.Node, error) {
		return p.site.findNode(ctx, p.facts.Node.Name)
	})
	return err == nil && node.Transient
}
