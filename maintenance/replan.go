package maintenance

import (
	"context"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// failedInBuiltinStep reports whether a host's run has ended before its operation was complete, and
// outside an action. A new plan then loses no action that is half done, and repeats no operation.
func failedInBuiltinStep(run lifecycle.Status) bool {
	i := slices.IndexFunc(run.Steps, func(s lifecycle.StepStatus) bool { return !stepSucceeded(s) })
	operation := slices.IndexFunc(run.Steps, func(s lifecycle.StepStatus) bool { return s.ID == waitHealthyStep })
	return i >= 0 && i < operation && !strings.HasPrefix(run.Steps[i].ID, actionPrefix) &&
		!strings.HasPrefix(run.Steps[i].ID, waitUpPrefix)
}

// Prefixes of the steps that a session adds to an operation.
const (
	actionPrefix = "action-"
	waitUpPrefix = "up-after-"
)

// skipIfDoneEarlier keeps a new plan from repeating the steps that have succeeded in the host's
// earlier runs. A step without Done gets none, so that its interruption stays an unknown outcome.
func (t sessionRun) skipIfDoneEarlier(steps []lifecycle.Step) []lifecycle.Step {
	for i, s := range steps {
		unlessDone := func(f func(context.Context) error) func(context.Context) error {
			if f == nil {
				return nil
			}
			return func(ctx context.Context) error {
				run, err := t.findRunWhereStepSucceeded(ctx, s.ID)
				if run == "" && err == nil {
					return f(ctx)
				}
				lifecycle.SetStepMessage(ctx, "not repeated: it has succeeded in run "+run)
				return err
			}
		}
		steps[i].Precondition, steps[i].Do = unlessDone(s.Precondition), unlessDone(s.Do)
	}
	return steps
}

// findRunWhereStepSucceeded returns the earlier run of the current host in which a step has
// succeeded, or "".
func (t sessionRun) findRunWhereStepSucceeded(ctx context.Context, step string) (string, error) {
	e, _ := lifecycle.ExecutionFrom(ctx)
	if e.Run == "" || lifecycle.InDryRun(ctx) || e.Run == rollout.RunID(t.ID, e.Target) {
		return "", nil
	}
	for earlier := []string{}; ; {
		id := rollout.RunID(t.ID, e.Target, earlier...)
		if id == e.Run {
			return "", nil
		}
		run, err := lifecycle.StatusOf(ctx, t.Site.Journal, id)
		if err != nil {
			return "", err
		}
		if slices.ContainsFunc(run.Steps, func(s lifecycle.StepStatus) bool {
			return s.ID == step && stepSucceeded(s)
		}) {
			return id, nil
		}
		earlier = append(earlier, id)
	}
}

func stepSucceeded(s lifecycle.StepStatus) bool {
	return s.Outcome == lifecycle.OutcomeDone || s.Outcome == lifecycle.OutcomeFound
}
