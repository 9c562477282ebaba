package engine

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/deadline"
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/internal/runenv"
	"github.com/ncnkit/lifecycle/journal"
)

// runStep executes one step and records its result.
func (e *executor) runStep(ctx context.Context, s lifecycle.Step) error {
	return e.announceStep(s, func() error { return e.attemptAndRecordResult(ctx, s) })
}

// announceStep emits a step's begin and result events around work, even if work records no result.
func (e *executor) announceStep(s lifecycle.Step, work func() error) error {
	e.stepStart = e.Now()
	e.isStepAnnounced = true
	e.emitEvent(lifecycle.Event{Type: lifecycle.EventStep, Step: s.ID, Summary: s.Summary})
	err := work()
	if e.isStepAnnounced {
		e.announceResult(s, journal.Record{Outcome: lifecycle.OutcomeInterrupted, Kind: lifecycle.KindOf(err)})
	}
	return err
}

func (e *executor) announceResult(s lifecycle.Step, rec journal.Record) {
	e.isStepAnnounced = false
	e.emitEvent(lifecycle.Event{
		Type: lifecycle.EventResult, Step: s.ID, Summary: s.Summary, Outcome: rec.Outcome, Detail: rec.Message,
		Duration: lifecycle.Duration(e.Now().Sub(e.stepStart)), ErrorKind: rec.Kind, Warning: rec.Warning,
	})
}

func (e *executor) attemptAndRecordResult(ctx context.Context, s lifecycle.Step) error {
	e.journalUnreachable.Store(false)
	e.commandExpired.Store(false)
	e.stepMessage.Store(stepMessage{})
	e.stepData.Store(json.RawMessage(nil))

	var outcome lifecycle.Outcome
	err := guard.CallWithCleanup(ctx, "the step", func() (err error) {
		blockers := e.newBlockers(ctx)
		defer blockers.Close()
		outcome, err = e.attemptAndRecover(blockers.Attach(ctx), s)
		return err
	}, func(exit error) { _ = e.recordResult(ctx, s, e.newResultRecord(s, "", exit)) })

	if leavesNoResult(err) {
		return err
	}
	if err != nil && e.commandExpired.Load() && e.resendsLeft > 0 {
		return resendError{err}
	}
	if err != nil && ctx.Err() != nil {
		return stopError{lifecycle.KindOf(ctx.Err()).Errorf("interrupted in step %s: %w", s.ID, err)}
	}
	isJournalOutage := e.journalUnreachable.Load() || errors.As(err, new(*journal.OutageError))
	if err != nil && isJournalOutage {
		return stopError{
			lifecycle.Unavailable.Errorf("the journal did not respond in step %s: %w", s.ID, err),
		}
	}
	if s.Effect == lifecycle.OneShot && lifecycle.KindOf(err) == lifecycle.Unknown {
		err = fmt.Errorf("%w; %w", err, lifecycle.ErrNeedsAttention)
	}

	rec := e.newResultRecord(s, outcome, err)
	if writeErr := e.recordResult(ctx, s, rec); writeErr != nil {
		return writeErr
	}
	if err != nil {
		return &lifecycle.Error{Step: s.ID, Kind: rec.Kind, Err: err}
	}
	return nil
}

// newResultRecord returns the result of the current step, which has failed if err is not nil.
func (e *executor) newResultRecord(s lifecycle.Step, outcome lifecycle.Outcome, err error) journal.Record {
	if err != nil {
		return journal.Record{
			Type: journal.RecordResult, Step: s.ID, Outcome: lifecycle.OutcomeFailed,
			Kind: lifecycle.KindOf(err), Message: e.messageOf(err), Causes: journal.CausesOf(err),
		}
	}

	message := e.stepMessage.Load().(stepMessage)
	return journal.Record{
		Type: journal.RecordResult, Step: s.ID, Outcome: outcome,
		Message: message.text, Warning: message.isWarning, Data: e.stepData.Load().(json.RawMessage),
	}
}

// messageOf returns the text of err for a record or an event, which name the target separately.
func (e *executor) messageOf(err error) string {
	return lifecycle.CauseText(lifecycle.Wrap(err, e.plan.Target))
}

func (e *executor) newBlockers(ctx context.Context) *Blockers {
	return NewBlockers(func(rec journal.Record) error {
		return guard.CallContext(ctx, "the journal", func() error { return e.appendRecord(ctx, rec) })
	})
}

func (e *executor) recordResult(ctx context.Context, s lifecycle.Step, rec journal.Record) error {
	if err := e.appendRecord(ctx, rec); err != nil {
		return stopError{err}
	}
	e.results[s.ID] = rec
	delete(e.intents, s.ID)
	delete(e.inherited, s.ID)
	e.announceResult(s, rec)
	return nil
}

// maxEffectChecks limits how many times, at one-second intervals, the run checks for the effect of
// a command that was sent right before the previous owner died.
const maxEffectChecks = 10

// recordInterruptedStepOutcome checks whether an interrupted step took effect, before its run is
// canceled. The target may have completed the change by itself.
func (e *executor) recordInterruptedStepOutcome(ctx context.Context, s lifecycle.Step, cause error) error {
	rec := journal.Record{
		Type:    journal.RecordResult,
		Step:    s.ID,
		Outcome: lifecycle.OutcomeFailed,
		Kind:    lifecycle.Canceled,
		Message: "the step had started but had not taken effect when the run was canceled",
	}

	e.stepData.Store(json.RawMessage(nil))
	done, checkErr := e.awaitLateEffect(ctx, s)
	switch {
	case checkErr != nil && ctx.Err() != nil:
		return stopError{checkErr}
	case checkErr == nil && done:
		rec = journal.Record{Type: journal.RecordResult, Step: s.ID, Outcome: lifecycle.OutcomeUnchanged}
		rec.Data = e.stepData.Load().(json.RawMessage)
	case checkErr != nil && s.Effect == lifecycle.OneShot:
		checkErr = fmt.Errorf("%w; %w", checkErr, lifecycle.ErrNeedsAttention)
		rec.Kind = lifecycle.Unknown
		rec.Message = e.messageOf(checkErr)
		rec.Causes = journal.CausesOf(checkErr)
		cause = &lifecycle.Error{Step: s.ID, Kind: lifecycle.Unknown, Err: chainErrors(cause, checkErr)}
	}

	if err := e.recordResult(ctx, s, rec); err != nil {
		return err
	}
	return cause
}

// awaitLateEffect calls Done until it reports the step's effect, at most maxEffectChecks times.
func (e *executor) awaitLateEffect(parent context.Context, s lifecycle.Step) (done bool, err error) {
	if s.Done == nil {
		return false, lifecycle.Unknown.Errorf(
			"no check can tell whether step %s took effect: inspect the target", s.ID)
	}

	ctx, cancel := e.stepContextWithTimeout(parent, s)
	defer cancel()
	err = guard.Call("the step", func() (err error) {
		for attempt := 1; ; attempt++ {
			done, err = s.Done(ctx)
			if err != nil {
				return err
			}
			if done || attempt == maxEffectChecks {
				return nil
			}

			select {
			case <-ctx.Done():
				return ctx.Err()
			case <-time.After(time.Second):
			}
		}
	})
	return done, err
}

// attemptAndRecover attempts a step until it succeeds, or [lifecycle.Step.Recover] gives up.
func (e *executor) attemptAndRecover(ctx context.Context, s lifecycle.Step) (lifecycle.Outcome, error) {
	for {
		outcome, err := e.attemptStep(ctx, s)
		isTemporary := lifecycle.KindOf(err).Temporary() || lifecycle.KindOf(err) == lifecycle.Unknown
		isStopping := errors.As(err, new(stopError)) || ctx.Err() != nil || e.journalUnreachable.Load()
		if s.Recover == nil || !isTemporary || isStopping {
			return outcome, err
		}

		again, recoverErr := s.Recover(e.stepContext(ctx, s), err)
		switch {
		case lifecycle.KindOf(recoverErr) == lifecycle.Canceled && !errors.As(recoverErr, new(stopError)):
			return "", chainErrors(err, recoverErr) // the step failed on its own, before the cancellation
		case recoverErr != nil:
			return "", stopError{markIfTimedOut(recoverErr)}
		case !again:
			return "", err
		}
	}
}

// attemptStep skips a step that is already done. Otherwise it checks the precondition, records the
// intent and makes the change.
func (e *executor) attemptStep(parent context.Context, s lifecycle.Step) (lifecycle.Outcome, error) {
	ctx, cancel := e.stepContextWithTimeout(parent, s)
	defer cancel()

	var outcome lifecycle.Outcome
	err := e.withInterruptibleWaits(ctx, s, func(ctx context.Context) (err error) {
		outcome, err = e.runReadingPart(ctx, s)
		return err
	})

	isUntried := s.Effect != lifecycle.Read && !e.intents[s.ID] && !e.isInFinally()
	if isUntried && ctx.Err() == nil && lifecycle.KindOf(err) == lifecycle.Canceled {
		return "", notBegunError{err} // the Finally steps would mistake a result for an attempt
	}
	if err != nil {
		return outcome, err
	}
	if outcome != "" {
		return outcome, nil
	}

	if err := e.makeChange(parent, ctx, s); err != nil {
		return e.checkEffectAfterError(parent, s, err)
	}
	return lifecycle.OutcomeDone, nil
}

// runReadingPart calls the functions of a step that change nothing. The outcome is "" if the step
// has yet to make its change.
func (e *executor) runReadingPart(ctx context.Context, s lifecycle.Step) (lifecycle.Outcome, error) {
	begun := e.intents[s.ID]
	switch {
	case s.Done != nil:
		done, err := e.runCheckWithRetry(ctx, s, s.Done)
		if err != nil {
			if begun && s.Effect == lifecycle.OneShot {
				return "", lifecycle.Unknown.Errorf(
					"step %s had started, but checking whether it took effect failed: %w", s.ID, err)
			}
			return "", err
		}
		if done {
			return lifecycle.OutcomeUnchanged, nil
		}
	case begun && s.Effect == lifecycle.OneShot:
		return "", lifecycle.Unknown.Errorf(
			"step %s had started, but no check can tell whether it took effect: inspect the target", s.ID)
	}

	if s.Precondition != nil {
		check := func(ctx context.Context) (bool, error) { return true, s.Precondition(ctx) }
		if _, err := e.runCheckWithRetry(ctx, s, check); err != nil {
			return "", err
		}
	}

	if s.Effect == lifecycle.Read {
		return lifecycle.OutcomeDone, s.Do(ctx)
	}
	return "", nil
}

// checkEffectAfterError decides the outcome of a step whose Do failed. If the response was lost,
// the target is checked, and the change is never repeated.
func (e *executor) checkEffectAfterError(
	parent context.Context,
	s lifecycle.Step,
	err error,
) (lifecycle.Outcome, error) {
	switch lifecycle.KindOf(err) {
	case lifecycle.Unknown, lifecycle.Timeout, lifecycle.Unavailable, lifecycle.Canceled:
		// The change may have happened despite the error.
	default:
		return "", err
	}
	if parent.Err() != nil || leavesNoResult(err) {
		return "", err
	}
	if s.Done == nil {
		if s.Effect == lifecycle.OneShot {
			return "", lifecycle.Unknown.Errorf("no check can tell whether step %s took effect: inspect the target: %w",
				s.ID, err)
		}
		return "", err
	}

	ctx, cancel := e.stepContextWithTimeout(parent, s)
	defer cancel()
	done, checkErr := e.runCheckWithRetry(ctx, s, s.Done)
	switch {
	case checkErr != nil && s.Effect == lifecycle.OneShot && strings.Contains(err.Error(), checkErr.Error()):
		return "", lifecycle.Unknown.Errorf("%w%.0w", err, checkErr) // print a shared cause once
	case checkErr != nil && s.Effect == lifecycle.OneShot:
		return "", lifecycle.Unknown.Errorf("%w; checking whether it took effect failed: %w", err, checkErr)
	case checkErr == nil && done:
		return lifecycle.OutcomeDone, nil
	case checkErr == nil && lifecycle.KindOf(err) == lifecycle.Unknown: // the outcome is now known
		return "", lifecycle.Unavailable.Errorf("step %s did not take effect: %w", s.ID, err)
	}
	return "", err
}

// checkInterval is the delay before retrying a check that failed temporarily.
const checkInterval = 5 * time.Second

// runCheckWithRetry calls check. Once the run has changed the target, temporary failures of check
// are retried until the step times out, because ending the run here would leave the target
// partially changed.
func (e *executor) runCheckWithRetry(
	ctx context.Context, s lifecycle.Step, check func(context.Context) (bool, error),
) (bool, error) {
	found, err := check(ctx)
	if err == nil {
		return found, nil
	}

	end, hasDeadline := ctx.Deadline() // ctx.Err may lag behind the check's own timer
	hasUsedUpTimeout := hasDeadline && !time.Now().Before(end)
	if !e.changed || !lifecycle.KindOf(err).Temporary() || hasUsedUpTimeout {
		return found, err
	}

	const unlimited = math.MaxInt64 // ctx has the step's timeout, which a transfer can extend
	err = lifecycle.Wait(ctx, "a response to "+s.ID, checkInterval, unlimited,
		func(ctx context.Context) (bool, string, error) {
			var err error
			found, err = check(ctx)
			return err == nil, "", err
		})
	return found, err
}

func (e *executor) stepContextWithTimeout(
	parent context.Context,
	s lifecycle.Step,
) (context.Context, context.CancelFunc) {
	return deadline.WithTimeout(e.stepContext(parent, s), cmp.Or(s.Timeout, lifecycle.DefaultStepTimeout))
}

func (e *executor) stepContext(parent context.Context, s lifecycle.Step) context.Context {
	ctx := context.WithValue(parent, runenv.ExecutorKey{}, e)
	ctx = jobscope.WithRun(ctx, &e.cache)
	ctx = context.WithValue(ctx, runenv.EffectsKey{}, nil) // hide the values of an enclosing run
	ctx = context.WithValue(ctx, runenv.InterruptKey{}, nil)
	return context.WithValue(ctx, runenv.ExecutionKey{}, lifecycle.Execution{
		Run: e.plan.ID, Target: e.plan.Target, Step: s.ID, Epoch: e.lease.Epoch, Begun: e.intents[s.ID], Actor: e.Actor,
		Request: e.Request,
		Resumed: e.resumed,
	})
}
