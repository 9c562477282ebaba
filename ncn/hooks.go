package ncn

import (
	"cmp"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// Before inserts the caller's own steps right before the step with that ID, such as "drain". Steps
// of several options at the same place keep the order of the options. docs/architecture.md lists
// the steps of a rebuild.
//
// A plan without that step is refused. [Kind] and [Upgrade] insert the steps into each plan that
// has the step, and refuse only an ID that no operation has.
//
// The steps are built with the plan, and again when its run is resumed: give the same option to
// [Site.Resume] or [Planner]. A run whose steps differ is not resumed.
func Before(step string, steps func(host string) []lifecycle.Step) Option {
	return stepInsertion{step: step, steps: steps}
}

// After is [Before] for steps right after the step with that ID, such as "key-pods".
func After(step string, steps func(host string) []lifecycle.Step) Option {
	return stepInsertion{step: step, after: true, steps: steps}
}

// stepInsertion is a set of the caller's own steps, and their place in a plan.
type stepInsertion struct {
	step  string
	after bool
	steps func(host string) []lifecycle.Step
}

func (i stepInsertion) apply(o *options) { o.hooks.insert = append(o.hooks.insert, i) }

// hooks are the caller's functions, which the journal cannot store.
type hooks struct {
	insert []stepInsertion
	report []func(*Report)
	// shared hooks serve plans of several operations or roles, and apply where they fit.
	shared bool
}

// insertCustomSteps adds the caller's steps to a plan.
func (h hooks) insertCustomSteps(p *lifecycle.Plan) error {
	behind := map[string]string{} // by step ID: the last step that was inserted after it
	for _, i := range h.insert {
		if i.steps == nil {
			continue
		}
		steps := i.steps(p.Target)
		if len(steps) == 0 {
			continue
		}
		var err error
		if i.after {
			err = p.InsertAfter(cmp.Or(behind[i.step], i.step), steps...)
			behind[i.step] = steps[len(steps)-1].ID
		} else {
			err = p.InsertBefore(i.step, steps...)
		}
		if err != nil && !h.shared {
			return lifecycle.Invalid.Errorf("%s has no step %q; its steps are %s",
				p.Kind, i.step, strings.Join(stepIDs(p.Steps), ", "))
		}
	}
	return nil
}

// checkApplicableToOp refuses hooks that the operation would never call.
func (h hooks) checkApplicableToOp(op Op) error {
	if len(h.report) > 0 && !h.shared && !op.UsesField("validate") {
		return lifecycle.Invalid.Errorf("the operation %s runs no tests; remove the option WithReport", op)
	}
	if len(h.insert) == 0 || !h.shared {
		return nil
	}
	known := allStepIDs()
	for _, i := range h.insert {
		if !slices.Contains(known, i.step) {
			return lifecycle.Invalid.Errorf("no operation has a step %q; the steps are %s",
				i.step, strings.Join(known, ", "))
		}
	}
	return nil
}

func stepIDs(steps []lifecycle.Step) []string {
	var ids []string
	for _, s := range steps {
		ids = append(ids, s.ID)
	}
	return ids
}
