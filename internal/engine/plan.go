package engine

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
)

// validatePlan returns an error for a plan that cannot be run.
func validatePlan(p *lifecycle.Plan) error {
	invalid := func(format string, args ...any) error {
		return lifecycle.Wrap(lifecycle.Invalid.Errorf(format, args...), p.Target)
	}
	switch {
	case p == nil:
		return lifecycle.Invalid.Errorf("the plan is nil")
	case p.ID == "" || p.Kind == "" || p.Target == "":
		return invalid("a plan needs an ID, a kind and a target")
	case len(p.Steps) == 0:
		return invalid("the plan %s has no steps", p.Kind)
	}

	seen := map[string]bool{}
	isValidGuard := func(s lifecycle.Step) bool {
		guardsLaterStep := s.Guards != s.ID && !seen[s.Guards] && hasStep(p, s.Guards)
		return s.Effect == lifecycle.Read && guardsLaterStep
	}
	for _, s := range slices.Concat(p.Steps, p.Finally) {
		switch {
		case s.ID == "" || seen[s.ID]:
			return invalid("the plan %s has a duplicate or empty step ID: %q", p.Kind, s.ID)
		case s.Guards != "" && !isValidGuard(s):
			return invalid("step %s guards %q: only a read step can guard, and it must guard a later step",
				s.ID, s.Guards)
		case s.Do == nil:
			return invalid("step %s has no Do: set it", s.ID)
		case s.Effect != lifecycle.Read && s.Effect != lifecycle.Idempotent && s.Effect != lifecycle.OneShot:
			return invalid("step %s has the effect %q: must be read, idempotent or one-shot", s.ID, s.Effect)
		}
		seen[s.ID] = true
	}
	return nil
}

func hasStep(p *lifecycle.Plan, id string) bool {
	return slices.ContainsFunc(p.Steps, func(s lifecycle.Step) bool { return s.ID == id })
}

func planRecord(p *lifecycle.Plan) *journal.PlanRecord {
	list := func(steps []lifecycle.Step) []journal.StepRecord {
		var out []journal.StepRecord
		for _, s := range steps {
			out = append(out, journal.StepRecord{
				ID: s.ID, Summary: s.Summary, Effect: s.Effect, Help: s.Help, Args: compactJSON(s.Args),
				Disrupts: disrupts(s),
			})
		}
		return out
	}

	r := &journal.PlanRecord{
		Kind: p.Kind, Target: p.Target, Args: p.Args, Facts: p.Facts, Steps: list(p.Steps), Finally: list(p.Finally),
	}

	isWrite := func(s lifecycle.Step) bool { return s.Effect != lifecycle.Read }
	writes := slices.ContainsFunc(slices.Concat(p.Steps, p.Finally), isWrite)
	if !writes && !p.Exclusive {
		sum := sha256.Sum256([]byte(p.ID)) // the ID itself may be too long for a prefix
		r.ReadOnly = true
		r.Lock = fmt.Sprintf("reader-%x", sum[:12])
	} else {
		r.Lock = p.Lock
	}
	return r
}

// compactJSON returns JSON in the form that the journal stores.
func compactJSON(text json.RawMessage) json.RawMessage {
	var b bytes.Buffer
	if json.Compact(&b, text) != nil {
		return text
	}
	return b.Bytes()
}
