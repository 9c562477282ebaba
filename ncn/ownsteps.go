package ncn

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// Prefixes of the steps of actions and checks. Of the built-in steps, only those of workloads.go
// and condition.go have them.
const (
	actionPrefix = "action-"
	checkPrefix  = "check-"
	settlePrefix = "settle-"
)

func (p *planner) newTask(s selected) Task {
	f := p.facts
	t := Task{
		Job: f.Job, Op: f.JobOp, Name: s.Name, Phase: s.Phase, Hosts: slices.Clone(f.Hosts), Params: s.Params,
		Spec: p.spec, site: p.site, laterBoots: f.LaterBoots,
	}
	if !s.Phase.isOfJob() {
		t.Node, t.Host = f.Node, p.site.Host(f.Node.Name)
		t.Broken = f.isBroken()
		t.Outline = p.outline()
		t.backup = p.newBackup()
	}
	return t
}

func (p *planner) outline() Outline {
	f := p.facts
	o := Outline{
		Answers: f.Boot != "", Serves: f.serves(), UpToDate: f.UpToDate, Continues: f.ReplacesRun != "",
		Restores: !slices.Contains([]string{"", NoFiles, CurrentFiles}, f.Source),
		Erases:   f.installsSystem(p.spec.Op) && !f.UpToDate && !f.Finishes,
		Boots:    p.bootsNode() && p.spec.Op != OpPowerOff, TurnsOff: p.bootsNode() && !f.NoBMC,
		From: f.RunningImage, To: f.nextImage(p.spec.Image),
		Replaced: slices.Clone(f.Replaced), Installed: slices.Clone(f.NewImages),
		MaxConcurrent: max(f.Width, 1), Labels: maps.Clone(f.Kube.Labels), Note: f.Note,
	}
	if last := f.Record.Image; f.Unreachable && last != nil {
		o.From = ImageRef(*last)
	}
	return o
}

const defaultActionHelp = "Correct what the reason names, then continue the job."

// stepsOfAction returns all steps of an action, with their IDs in the run.
func (p *planner) stepsOfAction(action Action, planned plannedAction) (steps, final []lifecycle.Step) {
	steps, final = action.Do.Steps(p.newTask(planned.selected), planned.Facts)
	steps, final = slices.Clone(steps), slices.Clone(final)
	inRun := func(id string) string {
		if planned.Platform {
			return cmp.Or(id, action.Name)
		}
		return strings.TrimSuffix(actionPrefix+action.Name+"/"+id, "/")
	}
	for _, list := range [][]lifecycle.Step{steps, final} {
		for i, s := range list {
			list[i].ID = inRun(s.ID)
			list[i].Summary = cmp.Or(s.Summary, "run the action "+action.Name)
			list[i].Help = cmp.Or(s.Help, defaultActionHelp)
			if s.Guards != "" {
				list[i].Guards = inRun(s.Guards)
			}
		}
	}
	return steps, final
}

// remainingSteps returns the steps of an action that this run has. If the program lacks the action,
// the steps fail: such a run can only be canceled.
func (p *planner) remainingSteps(a plannedAction) (steps, final []lifecycle.Step) {
	if action, ok := p.site.findAction(a.selected); ok {
		steps, final = p.stepsOfAction(action, a)
	} else {
		steps, final = p.standInSteps(a.selected, a.Steps), p.standInSteps(a.selected, a.Final)
	}
	steps = slices.DeleteFunc(steps, func(s lifecycle.Step) bool { return slices.Contains(a.Done, s.ID) })
	for i, s := range steps {
		if slices.Contains(a.Done, s.Guards) {
			steps[i].Guards = ""
		}
	}
	return steps, final
}

func (p *planner) standInSteps(missing selected, records []journal.StepRecord) (steps []lifecycle.Step) {
	for _, r := range records {
		steps = append(steps, lifecycle.Step{
			ID: r.ID, Effect: r.Effect, Args: r.Args, Summary: "fail: this program lacks " + missing.String(),
			Do: func(context.Context) error {
				return lifecycle.NotFound.Errorf(
					"this program lacks %s; continue the job with the program that submitted it", missing)
			},
		})
	}
	return steps
}

// addFinalStepsOfActions adds the final steps, those of the last action first. Each is skipped
// unless its action has begun.
func (r *runbook) addFinalStepsOfActions() {
	p := r.planner
	if slices.ContainsFunc(p.facts.allActions(), func(a plannedAction) bool { return a.OwesFinal }) {
		owed := noOpStep("owes-final", "the final steps of an earlier run follow")
		owed.Effect = lifecycle.Idempotent // a run that only reads has no final steps
		r.addHarmlessSteps(owed)
	}
	for _, a := range slices.Backward(p.facts.allActions()) {
		if a.LeftOut != "" {
			continue
		}
		_, final := p.remainingSteps(a)
		for _, s := range final {
			r.addFinalRelease(skipUnless(s, func(ctx context.Context) bool {
				hasBegun := func(r journal.StepRecord) bool { return step.MayHaveActed(ctx, r.ID) }
				return a.OwesFinal || lifecycle.InDryRun(ctx) || slices.ContainsFunc(a.Steps, hasBegun)
			}))
		}
	}
}

// hasHalfDoneAction reports whether the run of ctx has begun an action of the phase, and has not
// completed it.
func (f ownFacts) hasHalfDoneAction(ctx context.Context, phase Phase) bool {
	return slices.ContainsFunc(f.Actions, func(a plannedAction) bool {
		hasBegun := func(s journal.StepRecord) bool { return step.MayHaveActed(ctx, s.ID) }
		isOpen := func(s journal.StepRecord) bool { return !step.Succeeded(ctx, s.ID) && !slices.Contains(a.Done, s.ID) }
		return a.Phase == phase && slices.ContainsFunc(a.Steps, hasBegun) && slices.ContainsFunc(a.Steps, isOpen)
	})
}

// skipUnless makes a step count as done unless isDue. An interrupted one-shot step without Done
// keeps its unknown outcome.
func skipUnless(s lifecycle.Step, isDue func(context.Context) bool) lifecycle.Step {
	done := s.Done
	s.Done = func(ctx context.Context) (bool, error) {
		switch {
		case !isDue(ctx):
			return true, nil
		case done != nil:
			return done(ctx)
		case s.Effect == lifecycle.OneShot && step.WasBegunWithoutResult(ctx):
			return false, lifecycle.Unknown.Errorf("no check can tell whether it took effect")
		}
		return false, nil
	}
	return s
}

// gateTimeout outlasts the gates that are asked again right before an action.
const gateTimeout = 10 * time.Minute

// withGate asks a gate before each step that changes something.
func withGate(steps []lifecycle.Step, gate step.Check) []lifecycle.Step {
	for i, s := range steps {
		if s.Effect == lifecycle.Read || s.Do == nil {
			continue
		}
		timeout := cmp.Or(s.Timeout, lifecycle.DefaultStepTimeout)
		steps[i].Timeout = timeout + gateTimeout
		steps[i].Precondition = step.ChainChecks(gate, s.Precondition)
		steps[i].Do = func(ctx context.Context) error {
			ctx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			return s.Do(ctx)
		}
	}
	return steps
}

func checkStepID(name string, moment Moment) string {
	if moment == NextNode {
		return settlePrefix + name
	}
	return checkPrefix + name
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

// hasFailedToSettle reports whether a run has failed in a check before the next node.
func hasFailedToSettle(run journal.Status) bool {
	return slices.ContainsFunc(run.Steps, func(s journal.StepStatus) bool {
		return s.Outcome == lifecycle.OutcomeFailed && strings.HasPrefix(s.ID, settlePrefix)
	})
}

// askChecksOnce asks those of the checks that are for the node and the moment.
func (s *Site) askChecksOnce(ctx context.Context, checks []selected, moment Moment, node lifecycle.Node, t Task) error {
	for _, c := range checks {
		if c.Before != moment || !c.fitsRole(node.Role) || s.isWaived(c.Name) {
			continue
		}
		check, ok := s.findCheck(c)
		if !ok {
			return s.checkHasAll(selection{Checks: []selected{c}}, nil)
		}
		t.Name, t.Params = c.Name, c.Params
		t.Node, t.Host, t.site = node, s.Host(node.Name), s
		if err := check.askAsGate(ctx, t); err != nil {
			return err
		}
	}
	return nil
}
