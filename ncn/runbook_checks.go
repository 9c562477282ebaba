package ncn

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/internal/workload"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

func checkStepID(name string, moment Moment) string {
	if moment == NextNode {
		return stepid.SettlePrefix + name
	}
	return stepid.CheckPrefix + name
}

// checkSteps returns the checks of the node's workloads, and the site's checks before a moment.
func (p *planner) checkSteps(moment Moment) (steps []lifecycle.Step) {
	node := p.facts.Node.Name
	steps = slices.Concat(p.workloadSteps(moment), p.conditionSteps(moment))
	for _, c := range p.facts.allChecks() {
		if c.Before != moment {
			continue
		}
		id := checkStepID(c.Name, moment)
		if p.spec.Waive.hasWaiver(c.Name) {
			steps = append(steps, p.spec.Waive.waivedStep(id, c.Name))
			continue
		}
		s := p.standInSteps(c, []journal.StepRecord{{Effect: lifecycle.Read}})[0]
		if check, ok := p.site.findCheck(c); ok {
			if moment == Shutdown {
				check.Timeout = cmp.Or(check.Timeout, p.site.Timeouts.stepTimeouts().ForCapacity())
			}
			s = check.waitStep(p.newTask(c), p.site.pollInterval())
		}
		s.ID = id
		s.Summary = "wait until the check " + c.Name + " passes for " + node
		s.Help = "Repair what the reason names, then continue the job."
		steps = append(steps, s)
	}
	return steps
}

// checkReturnScriptsCanRun refuses a reboot after which a check could never pass. A rebuild or an
// action may install the program that a check needs.
func (p *planner) checkReturnScriptsCanRun(ctx context.Context) error {
	if p.facts.hasPendingAction() || p.facts.isBroken() {
		return nil
	}
	for _, c := range p.facts.Checks {
		check, ok := p.site.findCheck(c)
		if !ok || !c.Before.followsOutage() || p.spec.Waive.hasWaiver(c.Name) {
			continue
		}
		if err := check.checkScriptCanRun(ctx, p.newTask(c)); err != nil {
			return err
		}
	}
	return nil
}

// workloadSteps returns the built-in checks of a moment. The pods of DaemonSets run on a cordoned
// node, and so can prove it. But they may need evicted pods, such as those of DNS: if these cannot
// move, both checks follow the uncordon.
func (p *planner) workloadSteps(moment Moment) (steps []lifecycle.Step) {
	f := p.facts
	daemonSetsBefore := Return
	if f.PodsCannotMove {
		daemonSetsBefore = NextNode
	}
	if moment == daemonSetsBefore {
		steps = p.waitForWorkloadsSteps(checkDaemonSets, moment,
			"wait until the pods of DaemonSets are ready again on "+f.Node.Name)
	}
	if moment == NextNode {
		steps = append(steps, p.waitForWorkloadsSteps(checkWorkloads, moment,
			"wait until the pods that ran on "+f.Node.Name+" are replaced, and ready")...)
	}
	return steps
}

// waitForWorkloadsSteps returns no step if the node had no workloads of the check's kind.
func (p *planner) waitForWorkloadsSteps(name string, moment Moment, summary string) []lifecycle.Step {
	before := slices.DeleteFunc(slices.Clone(p.facts.Workloads), func(w workload.Workload) bool {
		return w.IsDaemonSet() != (name == checkDaemonSets)
	})
	if len(before) == 0 {
		return nil
	}
	api, node := p.site.Kube, p.facts.Node.Name
	check := Check{
		Name: name, Before: moment, Timeout: p.site.Timeouts.stepTimeouts().ForServices(),
		Run: func(ctx context.Context, _ Task) error { return workload.Check(ctx, api, node, before) },
	}
	return p.builtInCheckSteps(check, summary,
		"Look at the pods that the reason names with kubectl describe. Repair them, then continue the job.")
}

// builtInCheckSteps returns the step that waits for a check, or that records its waiver.
func (p *planner) builtInCheckSteps(check Check, summary, help string) []lifecycle.Step {
	id := checkStepID(check.Name, check.Before)
	if p.spec.Waive.hasWaiver(check.Name) {
		return []lifecycle.Step{p.spec.Waive.waivedStep(id, check.Name)}
	}
	s := check.waitStep(Task{}, p.site.pollInterval())
	s.ID = id
	s.Summary = summary
	s.Help = help
	return []lifecycle.Step{s}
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
