package engine

import (
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/journal"
)

// suspendSteps calls [lifecycle.Step.Suspend] if cause is a request to stop. No step may be in
// progress or have disrupted the target, because the resumed run repeats the suspended steps first.
func (e *executor) suspendSteps(ctx context.Context, cause error) {
	isRequested := ctx.Err() == nil && lifecycle.KindOf(cause) == lifecycle.Canceled
	isAtRest := len(e.intents) == 0 && !e.hasBegunAny(e.plan.Steps, "", disrupts)
	if !isRequested || !isAtRest {
		return
	}

	for i, s := range slices.Backward(e.plan.Steps) {
		if _, isDone := e.results[s.ID]; !isDone || s.Suspend == nil {
			continue
		}
		e.currentStep, e.stepStart = i+1, e.Now()
		s.Summary = "until the run is resumed, undo: " + s.Summary
		e.emitEvent(lifecycle.Event{Type: lifecycle.EventStep, Step: s.ID, Summary: s.Summary})
		result := journal.Record{Outcome: lifecycle.OutcomeDone}
		if err := e.suspendStep(ctx, s); err != nil {
			result.Warning, result.Message = true, "the step could not be undone: "+e.messageOf(err)
		}
		e.announceResult(s, result)
	}
}

// suspendStep records a new intent first, which voids the step's result even after a crash.
func (e *executor) suspendStep(parent context.Context, s lifecycle.Step) error {
	if err := e.appendRecord(parent, journal.Record{Type: journal.RecordIntent, Step: s.ID}); err != nil {
		return err
	}
	ctx, cancel := e.stepContextWithTimeout(parent, s)
	defer cancel()
	if err := guard.Call("the step", func() error { return s.Suspend(ctx) }); err != nil {
		return err
	}
	return e.recordWithdrawal(parent, s.ID)
}
