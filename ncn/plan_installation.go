package ncn

import (
	"slices"

	"github.com/ncnkit/lifecycle"
)

// checkHasWayToJoin refuses to erase a master or worker whose new system would stay outside
// Kubernetes.
func (p *planner) checkHasWayToJoin() error {
	f := p.facts
	if !p.spec.Op.Erases() || !p.outline().Erases || f.Node.Role == lifecycle.Storage || f.hasJoinAction() {
		return nil
	}
	op, joinsLater := f.JobOp, p.spec.Op == OpWipe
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
		case a.Name == selfJoinName: // its Do may be wrapped
			return nil
		default:
			advice = "the action " + a.Name + " says that it is not needed; correct it, or declare that the system " +
				"joins by itself"
		}
	}
	return lifecycle.Invalid.Errorf("no action joins the new system of this %s to Kubernetes; %s", f.Node.Role, advice)
}

// checkUpgradeHasImage refuses to erase an intact node in an upgrade that names no image, unless
// the node's boot parameters have a new one.
func (p *planner) checkUpgradeHasImage() error {
	f, o, id := p.facts, p.outline(), p.reader.inspected
	if f.JobOp != OpUpgrade || p.spec.Image != nil || !o.Erases || f.isBroken() || p.earlier.hasChangedNode() {
		return nil
	}
	runsNewKernelOnOldSystem := id.Mark.Image != "" && id.Mark.Image != id.Booted.Image.String()
	if o.To.Path != "" && o.From.Path != "" && (o.To != o.From || runsNewKernelOnOldSystem) {
		return nil
	}
	return lifecycle.Precondition.Errorf("the upgrade has no image, and the boot parameters show no new one; " +
		"give an image, or use the operation rebuild")
}
