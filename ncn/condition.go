package ncn

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/script"
)

// RebootRequired is the name of the built-in [Condition] that holds while the node has the file
// /run/reboot-required, which the packages of Debian and Ubuntu create.
const RebootRequired = "reboot-required"

// Condition tells whether a node needs a reboot or a maintenance. Register it in
// [Site.Conditions], and name it with [Spec.If]. A condition changes nothing.
type Condition struct {
	// Name is like [Action.Name]. A condition with the name [RebootRequired] replaces the built-in
	// one.
	Name string
	// Script runs on the node, for at most 2 minutes. Status 0 means that the node needs the work,
	// and status 1 that it does not. Any other result refuses the node. For package fakes, the
	// command is named "condition.NAME".
	Script string
}

func (s *Site) checkConditions() error {
	for i, c := range s.Conditions {
		isDuplicate := slices.ContainsFunc(s.Conditions[:i], func(other Condition) bool { return other.Name == c.Name })
		if !ownNamePattern.MatchString(c.Name) || isDuplicate || strings.TrimSpace(c.Script) == "" {
			return lifecycle.Invalid.Errorf("the condition %.100q: give it a script, and a name of its own with up "+
				"to 100 letters, digits, hyphens, underscores and dots", c.Name)
		}
	}
	return nil
}

// conditionCommand returns the command that asks a condition on a node, or NotFound.
func (s *Site) conditionCommand(name, node string) (lifecycle.Command, error) {
	names := []string{RebootRequired}
	for _, c := range s.Conditions {
		if c.Name == name {
			return script.NewCommand("condition."+name, c.Script, []string{node}), nil
		}
		names = append(names, c.Name)
	}
	if name == RebootRequired {
		return machine.ScriptCommand("ncn.reboot-required"), nil
	}
	return lifecycle.Command{}, lifecycle.NotFound.Errorf("the site has no condition %.100q; it has: %s", name,
		strings.Join(names, ", "))
}

// checkHasCondition returns NotFound if the site lacks the spec's condition (I19).
func (s *Site) checkHasCondition(spec Spec) error {
	if spec.If == "" {
		return nil
	}
	_, err := s.conditionCommand(spec.If, "")
	return err
}

// askCondition sets planFacts.NotNeeded. Work that the job has begun on the node is finished,
// whatever the condition says by now.
func (p *planner) askCondition(ctx context.Context) error {
	hasBegun := slices.ContainsFunc(p.earlier, func(run pastRun) bool { return run.State != lifecycle.StateRefused })
	if p.spec.If == "" || p.facts.NotNeeded || hasBegun {
		return nil
	}
	holds, err := p.runCondition(ctx)
	if err != nil || holds {
		return err
	}
	p.facts.NotNeeded = true
	return p.reader.readIdentity(ctx)
}

func (p *planner) runCondition(ctx context.Context) (holds bool, err error) {
	node := p.facts.Node
	cmd, err := p.site.conditionCommand(p.spec.If, node.Name)
	if err := cmp.Or(err, p.site.requireTransports(viaExec)); err != nil {
		return false, err
	}
	cmd.ReadOnly = true
	_, err = machine.QueryWithTimeout(ctx, func(ctx context.Context) (lifecycle.Result, error) {
		return p.site.Exec.Run(ctx, node, cmd)
	})
	holds = err == nil
	if exit, ok := errors.AsType[*lifecycle.ExitError](err); ok && exit.Status == 1 {
		_, err = p.site.newMachine(node).ReadVerifiedIdentity(ctx) // sudo refuses with status 1 too
	}
	if err != nil {
		return false, fmt.Errorf("the condition %s has no answer: %w", p.spec.If, err)
	}
	return holds, nil
}

// checkCondition is the built-in check that a reboot has ended the need for it.
const checkCondition = "condition"

// conditionSteps returns that check. Without it, a timer would reboot the node at every call.
func (p *planner) conditionSteps(moment Moment) []lifecycle.Step {
	if moment != NextNode || p.spec.Op != OpReboot || p.spec.If == "" {
		return nil
	}
	check := Check{Name: checkCondition, Before: moment, Run: func(ctx context.Context, _ Task) error {
		holds, err := p.runCondition(ctx)
		if holds {
			return lifecycle.Precondition.Errorf("the condition %s still holds after the reboot", p.spec.If)
		}
		return err
	}}
	return p.builtInCheckSteps(check, "wait until "+p.facts.Node.Name+" needs no further reboot",
		"Remove what makes the condition hold, or correct its script, then continue the job.")
}

// checkConditionalBootKeepsSystem refuses a reboot with a condition that would install the node.
func (p *planner) checkConditionalBootKeepsSystem() error {
	if f := p.facts; p.spec.If != "" && (f.Armed || f.Wiped) {
		return lifecycle.Precondition.Errorf(
			"the node is armed or wiped, and work with a condition never installs a node; finish or undo its rebuild")
	}
	return nil
}

// buildNotNeededPlan records that each of the job's actions was left out on purpose (I19).
func (p *planner) buildNotNeededPlan(id string) (*lifecycle.Plan, error) {
	p.facts.Planned = p.site.currentTime()
	p.facts.Plan = id
	for _, a := range p.selection.Actions {
		if !a.Phase.isOfJob() && a.fitsRole(p.facts.Node.Role) {
			p.facts.Actions = append(p.facts.Actions, plannedAction{selected: a, LeftOut: notNeededReason})
		}
	}
	return p.assemblePlan(p.writeRunbook(p.notNeededProcedure().runbook))
}

func (p *planner) notNeededProcedure() procedure {
	return procedure{runbook: func(r *runbook) {
		r.addSteps(noOpStep("idle", p.facts.Node.Name+" needs no "+string(p.facts.JobOp)+" job"))
	}}
}

// withoutIdleNodes leaves out the nodes that need nothing. If that is all of them, they stay,
// because a job has hosts.
func (b batch) withoutIdleNodes(ctx context.Context) (members []batchMember, areAllIdle bool) {
	if !b.shouldSortOutIdleNodes(ctx) {
		return b.members, false
	}
	b.inJob = true
	isIdle := mapParallel(b.members, func(m batchMember) bool {
		if !m.isNode() {
			return false
		}
		f := b.forecastNode(ctx, m)
		return f.Idle && f.Err == nil
	})
	for i, m := range b.members {
		if !isIdle[i] {
			members = append(members, m)
		}
	}
	if !slices.ContainsFunc(members, batchMember.isNode) {
		return b.members, true
	}
	return members, false
}

// shouldSortOutIdleNodes reports whether today's answers hold for the job, and make a difference.
// Without a condition, an idle node of a maintenance still gets the checks that the spec names.
func (b batch) shouldSortOutIdleNodes(ctx context.Context) bool {
	policy := b.spec.Policy
	if !policy.MayStartAt(b.site.currentTime()) || b.selection.hasPhase(BeforeJob) {
		return false
	}
	if b.spec.If != "" {
		return true
	}
	if b.spec.Op != OpMaintain || len(b.spec.Checks) > 0 || !b.countsOutages() {
		return false
	}
	if policy.Canary > 0 || policy.Waves.Soak > 0 {
		return true
	}
	out, _ := b.site.UnavailableNodes(ctx) // the job reports the error
	return len(out) > 0
}

// liftLimitsIfIdle lets a job that takes no node out end at once.
func (b batch) liftLimitsIfIdle(r *rollout.Rollout) {
	if b.isIdle {
		r.Policy = rollout.Policy{}
		r.Unavailable = nil
		r.Health = nil
		r.CheckDriver = nil
	}
}
