package ncn

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/boot"
	"github.com/ncnkit/lifecycle/ncn/internal/docs"
	"github.com/ncnkit/lifecycle/ncn/internal/platform"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// CheckPrerequisites returns nil if the CSM site meets the prerequisites for an upgrade of the
// node, apart from the gates, and changes nothing. The error names each missing prerequisite and
// its remedy. Plans make the same checks; docs/csm.md lists them. Options: those of [Rebuild] that
// set a field of [Spec].
//
// Errors: Precondition, Invalid (also for a site without BSS), NotFound, Unavailable.
func CheckPrerequisites(ctx context.Context, h Host, opts ...Option) error {
	ctx, cancel := context.WithTimeout(ctx, planTimeout)
	defer cancel()
	o := newOptions(opts)
	o.setRequest(OpRebuild, h.Name)
	o.spec.Role = cmp.Or(o.spec.Role, AnyRole)
	err := cmp.Or(h.checkSiteHasInventory(), h.site.requireTransports(viaExec, viaBSS, viaKube), o.spec.Check())
	if len(o.report) > 0 {
		err = lifecycle.Invalid.Errorf("this call starts no run; leave out WithReport")
	}
	if err == nil {
		p := newPlanner(h.site, o.spec)
		if err = p.checkUpgradePrerequisites(ctx, h.Name); err == nil {
			err = p.newPlatformNode().CheckNoExclusionLabel(ctx)
		}
	}
	return lifecycle.Wrap(err, "ncn.CheckPrerequisites", h.Name)
}

// checkUpgradePrerequisites reads only the facts that the prerequisites depend on.
func (p *planner) checkUpgradePrerequisites(ctx context.Context, host string) error {
	if err := p.findAndSetNode(ctx, host); err != nil {
		return err
	}
	p.facts.InUpgrade = true
	own, err := p.site.selectForSpec(Spec{Op: p.facts.JobOp, Actions: p.spec.Actions}, allRoles())
	if err != nil {
		return err
	}
	for _, a := range own.Actions {
		p.facts.Actions = append(p.facts.Actions, plannedAction{selected: a})
	}
	r := p.reader
	silent := r.readIdentity(ctx)
	if silent != nil && !lifecycle.KindOf(silent).Temporary() {
		return silent
	}
	p.facts.HalfBuilt, r.isServingUnreachable = silent != nil ||
		r.inspected.Wiped != "", silent != nil && r.isNodeInService(ctx)
	return step.ChainChecks(r.readDocsPackage, r.readBootParams, p.detectPlatformFeatures,
		p.checkPlatformPrerequisites, p.checkCFSConfigurationExists)(ctx)
}

// checkLaterRolesPrerequisites refuses the first node of an upgrade if the upgrade would halt at a
// later role. A half-rebuilt node is exempt.
func (b batch) checkLaterRolesPrerequisites(ctx context.Context, first batchMember, f Facts) error {
	if b.spec.Op != OpUpgrade || b.job == "" || first.Host != b.nodes()[0].Host || f.Platform.IsOutOfService {
		return nil
	}
	checked := []lifecycle.Role{first.Role}
	for _, m := range b.nodes() {
		if slices.Contains(checked, m.Role) {
			continue
		}
		checked = append(checked, m.Role)
		err := newPlanner(b.site, b.spec).checkUpgradePrerequisites(ctx, m.Host)
		if !errors.Is(err, lifecycle.Precondition) { // other failures may be over before that node's turn
			continue
		}
		if isUpToDate, _ := b.isNodeWorkDone(ctx, m, nil); !isUpToDate {
			return lifecycle.Precondition.Errorf("the upgrade would halt at %s: %s", m.Host, err.Error())
		}
	}
	return nil
}

func (p *planner) newPlatformNode() platform.Node {
	s, f := p.site, p.facts
	n := platform.Node{
		Machine: f.newMachine(s), Inventory: s.Inventory, Kube: s.Kube, BSS: s.BSS, CPS: s.CPS, Ceph: s.newCephClient(),
		IsWaived: s.isWaived, Facts: f.Platform, SavedLabels: f.Kube.Labels,
		Erases: p.spec.Op.Erases() && !f.UpToDate, InUpgrade: f.InUpgrade, MaxConcurrent: p.width,
		RunningImage: f.RunningImage, NextImage: f.nextImage(p.spec.Image), HasDocsPackage: p.spec.Docs != "",
		RenewsSessions: p.renewsISCSISessions(),
	}
	if image := f.Record.Image; f.Unreachable && image != nil {
		n.RunningImage = boot.ImagePathFromURL(image.MetalServerURL(""))
	}
	if s.IMS != nil {
		n.ImageName = s.IMS.ImageName
	}
	return n
}

// renewsISCSISessions reports whether the rebuild has the action for the clients of an iSCSI
// target. After a wipe, a later verb runs that action.
func (p *planner) renewsISCSISessions() bool {
	renewal := selected{Use: Use{Name: platform.CheckISCSISessions}, Phase: Booted}
	action, ok := p.site.findAction(renewal)
	isAlways := ok && action.Applies == Always && action.scope().fitsOp(OpPostRebuildKube)
	return isAlways || ok && p.facts.hasAction(renewal.Name)
}

func (p *planner) detectPlatformFeatures(ctx context.Context) (err error) {
	f := &p.facts
	f.Platform.IsOutOfService = f.HalfBuilt && !p.reader.isServingUnreachable
	if f.Platform, err = p.newPlatformNode().DetectFeatures(ctx); err != nil {
		return err
	}
	if f.Node.Role == lifecycle.Master && f.LacksFiles && !f.Platform.DocsOnMaster && p.spec.Docs == "" {
		_, unread := p.newBackup().ReadFile(ctx, docs.PackagePath)
		f.Platform.DocsOnMaster = unread == nil
	}
	return ctx.Err()
}

func (p *planner) checkPlatformPrerequisites(ctx context.Context) error {
	return p.newPlatformNode().CheckPrerequisites(ctx)
}

func (p *planner) detectCilium(ctx context.Context) (err error) {
	if p.site.BSS == nil {
		return nil
	}
	p.facts.Platform.Cilium, err = platform.UsesCilium(ctx, p.site.BSS)
	return err
}
