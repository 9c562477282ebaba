package ncn

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ncnkit/lifecycle"
)

// CheckPrerequisites returns nil if the site meets the prerequisites for an upgrade of the node,
// apart from the gates, and changes nothing. The prerequisites are the checks of the moment
// [Planning], and what the platform's actions refuse. The error names each check that fails.
// Options: those of [Rebuild] that set a field of [Spec].
//
// Errors: Precondition, Invalid (also for a site without an installer), NotFound, Unavailable.
func CheckPrerequisites(ctx context.Context, h Host, opts ...Option) error {
	ctx, cancel := context.WithTimeout(ctx, planTimeout)
	defer cancel()
	return lifecycle.Wrap(checkPrerequisites(ctx, h, opts), h.Name)
}

func checkPrerequisites(ctx context.Context, h Host, opts []Option) error {
	o, err := newRequest(OpRebuild, []string{h.Name}, opts)
	if err != nil {
		return err
	}
	if len(o.report) > 0 {
		return lifecycle.Invalid.Errorf("this call starts no run; leave out WithReport")
	}
	o.spec.Role = cmp.Or(o.spec.Role, AnyRole)
	err = cmp.Or(h.checkSiteHasInventory(), h.site.requireTransports(viaExec, viaInstaller, viaKube), o.spec.Check())
	if err != nil {
		return err
	}
	if err := h.site.checkPlatformFitsSpec(o.spec); err != nil {
		return err
	}
	p := newPlanner(h.site, o.spec)
	if err := p.checkUpgradePrerequisites(ctx, h.Name); err != nil {
		return err
	}
	return p.planPlatformParts(ctx, []string{string(BeforeOutage), string(Booted)})
}

// checkUpgradePrerequisites reads only the facts that the checks of the moment Planning depend on.
func (p *planner) checkUpgradePrerequisites(ctx context.Context, host string) (err error) {
	if err := p.findAndSetNode(ctx, host); err != nil {
		return err
	}
	f, r := &p.facts, p.reader
	own, err := p.site.selectForSpec(Spec{Op: OpUpgrade, Actions: p.spec.Actions, Checks: p.spec.Checks}, allRoles())
	if err != nil {
		return err
	}
	f.JobOp = OpUpgrade
	f.Checks = slices.DeleteFunc(own.Checks, func(c selected) bool { return !c.fitsRole(f.Node.Role) })
	silent := r.readIdentity(ctx)
	if silent != nil && !lifecycle.KindOf(silent).Temporary() {
		return silent
	}
	f.Silent = silent != nil
	f.HalfBuilt = f.Silent || r.inspected.Wiped != ""
	f.ServesUnreachable = f.Silent && r.isNodeInService(ctx)
	if err := r.readBootSettings(ctx); err != nil {
		return err
	}
	if err := p.planPlatformParts(ctx, []string{string(Planning)}); err != nil {
		return err
	}
	return p.askPlanningChecks(ctx)
}

// askPlanningChecks returns an error that names each check of the moment Planning that fails.
func (p *planner) askPlanningChecks(ctx context.Context) (all error) {
	for _, c := range p.facts.allChecks() {
		check, ok := p.site.findCheck(c)
		if c.Before != Planning || p.spec.Waive.hasWaiver(c.Name) {
			continue
		}
		if !ok {
			return p.site.checkHasAll(selection{Checks: []selected{c}}, nil)
		}
		err := check.ask(ctx, p.newTask(c))
		switch kind := lifecycle.KindOf(err); {
		case err == nil:
			continue
		case kind.Temporary(), kind == lifecycle.Denied, kind == lifecycle.Invalid, ctx.Err() != nil:
			return err // the check has no answer, which a waiver would not cure
		}
		err = fmt.Errorf("%s (waiver: %s)", err.Error(), c.Name)
		if all != nil {
			err = fmt.Errorf("%s; also: %w", all.Error(), err)
		}
		all = lifecycle.Precondition.Errorf("%w", err)
	}
	return all
}

// checkLaterRolesPrerequisites refuses the first node of an upgrade if the upgrade would halt at a
// later role. A half-rebuilt node is exempt.
func (b batch) checkLaterRolesPrerequisites(ctx context.Context, first batchMember, f planFacts) error {
	if b.spec.Op != OpUpgrade || b.job == "" || first.Host != b.nodes()[0].Host || !f.serves() {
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
