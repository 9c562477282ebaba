package ncn

import (
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/power"
)

// This file builds the single-node requests that repair what a job has left unfinished.

// adviseRepairs returns a repair job for each problem of the node. The caller advises on disarming.
func (b batch) adviseRepairs(ctx context.Context, n NodeState, host job.HostStatus) (all []job.Advice) {
	advised := []Op{"", OpDisarm}
	for _, p := range n.Problems {
		if slices.Contains(advised, p.Repair) {
			continue
		}
		if p.Job != "" && p.Action == "" {
			// The node came up late, and continuing that job performs all repairs.
			if p.Job != b.job {
				all = append(all, job.Advice{Remedy: job.RemedyContinue, Host: n.Node, Job: p.Job})
			}
			return all
		}
		advised = append(advised, p.Repair)
		if p.Soak != "" {
			all = append(all, adviseUnlockAfterSoak(n.Node))
			continue
		}

		spec := b.specForRepair(p.Repair, n)
		if p.Repair == OpRebuild && b.spec.Op.Rebuilds() {
			spec = b.specForNode(n)
		}
		reason := ""
		if p.Unreachable {
			spec.setConsent(Consent{Unreachable: true})
			reason = lossReason
		}

		if p.Force {
			all = append(all, adviseForcedUnlock(n.Node))
			continue
		}
		if p.needsOnlyVerification() {
			reason = describeWhenToUncordon(n, host)
		}
		if host.State == job.HostDone {
			spec.Actions = nil // the actions have already run
		}
		if p.Repair == OpPowerOn {
			all = append(all, b.advisePowerOn(ctx, n, ""))
			continue
		}

		mayHavePendingAction := p.needsOnlyVerification() && host.State != job.HostDone && len(b.selection.Actions) > 0
		if !mayHavePendingAction || b.findRefusal(ctx, spec) == nil {
			repair := job.SubmitAdvice(spec, n.Node, reason)
			repair.Alternative = p.Unreachable
			repair.Conditional = p.needsOnlyVerification() && reason != ""
			all = append(all, repair)
		}
	}
	return all
}

func adviseForcedUnlock(node string) job.Advice {
	spec := Spec{Op: OpUnlock, Hosts: []string{node}, Force: "an operator has inspected the node"}
	unlock := job.SubmitAdvice(spec, node, "drops its pending actions and checks; inspect the node first")
	return asAlternative(asConditional(unlock))
}

// describeWhenToUncordon returns the condition for the advice to uncordon. It returns "" for a node
// that is up and that its job was meant to leave cordoned.
func describeWhenToUncordon(n NodeState, host job.HostStatus) string {
	switch {
	case n.Power == power.Off || n.Errors["node"] != "":
		return "only once the node is up again and passes its checks"
	case host.State != job.HostDone:
		return "only after fixing the cause, if the node passes its checks"
	}
	return ""
}

const lossReason = "loses all changes since its last backup"

// hasUpgradeOnlyActionOrCheck reports whether the job is an upgrade with an action or check for
// this role that a rebuild would not run.
func (b batch) hasUpgradeOnlyActionOrCheck(role lifecycle.Role) bool {
	return slices.ContainsFunc(slices.Concat(b.selection.Actions, b.selection.Checks), func(entry selected) bool {
		appliesToNode := entry.fitsRole(role) && !entry.Phase.runsOncePerJob()
		return b.spec.Op == OpUpgrade && appliesToNode && !b.site.fitsOp(entry.Name, OpRebuild)
	})
}

// findRefusal returns the error with which a single-node spec would be refused now, or nil.
func (b batch) findRefusal(ctx context.Context, spec Spec) error {
	other, err := resolveBatch(ctx, b.site, spec)
	if err != nil {
		return err
	}
	return other.previewNode(ctx, other.nodes()[0]).Err
}

// specForNode returns the job's rebuild, upgrade or rollback for one node, without consent.
func (b batch) specForNode(n NodeState) Spec {
	spec := b.spec.narrowToNode(lifecycle.Node{Name: n.Node, Role: n.Role})
	if b.spec.Op == OpRollback {
		spec.Op = OpRollback
	}
	spec.ExpectedDisks = nil
	spec.Consent = nil
	own := b.specForRepair(spec.Op, n)
	spec.Actions = own.Actions
	spec.Checks = own.Checks
	spec.Drain = own.Drain
	return spec
}

// specForRepair returns the spec of op on one node, with those of the job's actions, checks and
// waivers that apply to it. BeforeJob and AfterJob actions are left out.
func (b batch) specForRepair(op Op, n NodeState) Spec {
	node := lifecycle.Node{Role: n.Role, Group: n.Group}
	keep := func(entry selected) bool {
		return entry.fitsNode(node) && !entry.Phase.runsOncePerJob() && b.site.fitsOp(entry.Name, op)
	}
	spec := Spec{
		Op: op, Hosts: []string{n.Node}, Role: n.Role,
		Actions: keepUses(b.spec.Actions, b.selection.Actions, keep),
		Checks:  keepUses(b.spec.Checks, b.selection.Checks, keep),
	}
	spec.Checks = slices.DeleteFunc(spec.Checks, func(use Use) bool {
		return checkMayRequestBuiltIn(use, op, n.Role) != nil
	})

	if op.UsesField("waive") {
		spec.Waive = b.spec.waiversOf(n.Node)
	}
	if op.UsesField("validate") {
		spec.Validate = b.spec.Validate
	}
	if op.UsesField("drain") && n.Role.InKubernetes() {
		spec.Drain = b.spec.Drain
	}
	return spec
}

func keepUses(uses []Use, recorded []selected, keep func(selected) bool) []Use {
	return slices.DeleteFunc(slices.Clone(uses), func(use Use) bool {
		i := indexByName(recorded, use.Name)
		return i >= 0 && !keep(recorded[i])
	})
}
