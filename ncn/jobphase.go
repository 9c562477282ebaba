package ncn

import (
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
)

// planJobPhase plans the actions of BeforeJob or AfterJob. The job has a host of the phase's name.
func (b batch) planJobPhase(ctx context.Context, phase Phase, id string, earlier history) (*lifecycle.Plan, error) {
	ctx, cancel := context.WithTimeout(ctx, planTimeout)
	defer cancel()
	p := b.newPlanner(earlier)
	p.spec = Spec{Op: b.spec.Op, Waive: b.spec.Waive}
	p.facts.Node.Name = string(phase)
	p.facts.Plan, p.facts.Planned = id, p.site.currentTime()
	p.facts.Hosts = b.spec.Hosts
	actions := slices.DeleteFunc(slices.Clone(b.selection.Actions), func(a selected) bool { return a.Phase != phase })
	if err := p.planActions(ctx, actions); err != nil {
		return nil, err
	}
	return p.assembleJobPhasePlan()
}

func (p *planner) assembleJobPhasePlan() (*lifecycle.Plan, error) {
	phase := Phase(p.facts.Node.Name)
	plan, err := p.assemblePlan(p.writeRunbook(func(r *runbook) {
		r.phase(phase, nil, nil)
		if len(r.steps) == 0 {
			r.addSteps(noOpStep("done", "earlier runs of the job have completed the actions"))
		}
	}))
	if err != nil {
		return nil, err
	}
	plan.Kind = kindPrefix + string(phase)
	plan.Lock = string(phase) + "_" + p.facts.Job
	return plan, nil
}
