package engine

import (
	"context"
	"errors"
	"fmt"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
)

// runFinallyAndRecordEnd runs the Finally steps and records the run's state.
func (e *executor) runFinallyAndRecordEnd(ctx context.Context, cause error) (lifecycle.State, error) {
	state := e.finalState(cause)
	all := cause // grows by the error of each Finally step
	if err := e.recordEarlyEndCause(ctx, cause); err != nil {
		return lifecycle.StateOpen, chainErrors(all, err)
	}

	if e.changed {
		for i, s := range e.plan.Finally {
			e.currentStep = len(e.plan.Steps) + i + 1
			if r, ok := e.results[s.ID]; ok && r.Outcome != lifecycle.OutcomeFailed {
				continue
			}
			err := e.runStep(ctx, s)
			if errors.As(err, new(stopError)) {
				return lifecycle.StateOpen, chainErrors(all, err)
			}
			if err != nil {
				all = chainErrors(all, e.withoutRepeatedCause(s, err))
				state = lifecycle.StateNeedsAttention
			}
		}
	}

	if e.changed && lifecycle.KindOf(all) == lifecycle.Precondition {
		all = &lifecycle.Error{Kind: lifecycle.Incomplete, Err: all}
	}

	rec := journal.Record{Type: journal.RecordEnd, State: state}
	if all != nil {
		rec.Kind = lifecycle.KindOf(all)
		rec.Message = e.messageOf(all)
		rec.Causes = journal.CausesOf(all)
	}
	if err := e.appendRecord(ctx, rec); err != nil {
		return lifecycle.StateOpen, chainErrors(all, err)
	}
	return state, all
}

// withoutRepeatedCause shortens the message of a Finally step's error if the run's first failure
// has the same text, as when a broken BMC rejects both attempts to turn a node on.
func (e *executor) withoutRepeatedCause(s lifecycle.Step, err error) error {
	first := e.firstFailedStep()
	if first == "" || e.results[first].Message != e.results[s.ID].Message {
		return err
	}
	return fmt.Errorf("the cleanup failed for the same reason%.0w", err)
}

// recordEarlyEndCause records that the run is ending early. A resumed run then starts no further
// step, because a Finally step may have undone its preconditions. A run whose steps are all done
// needs no such record.
func (e *executor) recordEarlyEndCause(ctx context.Context, cause error) error {
	if cause == nil || e.endingCause != nil || !e.changed || len(e.plan.Finally) == 0 {
		return nil //nolint:nilerr // the cause is not an error of this function
	}
	requests, err := e.readRequests(ctx)
	if err != nil {
		return err
	}
	// Only a further cancellation ends the waits of Finally steps.
	e.oldRequests = min(e.oldRequests+1, len(requests.Cancels))
	return e.appendRecord(ctx, journal.Record{
		Type: journal.RecordEnding, Kind: lifecycle.KindOf(cause), Message: e.messageOf(cause),
		OldRequests: e.oldRequests, Causes: journal.CausesOf(cause),
	})
}

func (e *executor) finalState(cause error) lifecycle.State {
	switch {
	case cause == nil:
		return lifecycle.StateDone
	case lifecycle.KindOf(cause) == lifecycle.Unknown:
		return lifecycle.StateUnknown
	case !e.changed:
		if lifecycle.KindOf(cause) == lifecycle.Canceled {
			return lifecycle.StateCanceled
		}
		return lifecycle.StateRefused
	case lifecycle.KindOf(cause) == lifecycle.Canceled && e.firstFailedStep() == "":
		return lifecycle.StateCanceled
	}
	return lifecycle.StateFailed
}

func (e *executor) firstFailedStep() string {
	for _, s := range e.plan.Steps {
		if r, ok := e.results[s.ID]; ok && r.Outcome == lifecycle.OutcomeFailed && r.Kind != lifecycle.Canceled {
			return s.ID
		}
	}
	return ""
}
