package engine

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/deadline"
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/internal/runenv"
	"github.com/ncnkit/lifecycle/journal"
)

// Run executes a plan step by step and skips the steps that are already done. For every other
// step, Run checks the precondition, records the intent, makes the change and records the result.
// The Finally steps run however the run ends, unless nothing was changed. A panic in a step fails
// the step. After a panic in an observer, only the Finally steps still run.
//
// A run locks its target until the run ends, unless all its steps only read; see
// [lifecycle.Plan.Exclusive].
//
// Run returns nil if all steps are done, including the Finally steps. Once the run has started, its
// error carries a [lifecycle.StateError]. [lifecycle.StateOpen] means that the run was stopped or
// interrupted, or lost its journal or its lease; continue it with [Resume].
//
// Errors without a StateError: [lifecycle.Invalid] for an invalid plan; [lifecycle.Conflict] if the
// target is locked or the plan's ID exists.
func Run(ctx context.Context, p *lifecycle.Plan, opts ...lifecycle.Option) error {
	if err := validatePlan(p); err != nil {
		return err
	}

	e := newExecutor(NewConfig(opts...), p)
	record := planRecord(p)
	lease, err := e.Journal.Acquire(ctx, record.LeaseTarget(), p.ID, e.Owner)
	if err != nil {
		return lifecycle.Wrap(err, p.Target)
	}
	e.lease = lease

	if err := e.checkRunIsNew(ctx); err != nil {
		return errors.Join(lifecycle.Wrap(err, p.Target), e.releaseLease(ctx))
	}
	if err := e.appendRecord(ctx, journal.Record{Type: journal.RecordPlan, Plan: record}); err != nil {
		state := lifecycle.StateRefused
		if lifecycle.KindOf(err) == lifecycle.Unknown { // the plan may have been written: the run is then open
			state = lifecycle.StateOpen
		}
		return errors.Join(e.withState(err, state), e.releaseLease(ctx))
	}
	return e.executePlan(ctx)
}

// executor is one execution of a plan under one lease.
type executor struct {
	Config
	observers          *guard.Observers[lifecycle.Event]
	plan               *lifecycle.Plan
	lease              journal.Lease
	results            map[string]journal.Record // last result, by step
	intents            map[string]bool           // by step: has an intent without a result
	intentTimes        map[string]time.Time      // time of the last intent, by step
	begun              map[string]bool           // by step: has any intent
	inherited          map[string]bool           // by step: the result is from an earlier owner
	cache              sync.Map                  // values that the steps share through runenv.CacheKey
	resumed            bool                      // an earlier owner began the run
	changed            bool                      // the target was changed, or may have been
	divergence         *divergence               // nil unless the recorded steps differ from the program's
	endingCause        error                     // after a resume: why the run was ending early
	oldRequests        int                       // requests before the last retry or the Finally steps
	stepStart          time.Time                 // start of the current step
	isStepAnnounced    bool                      // the observers have seen the current step begin, and not end
	currentStep        int                       // 1-based position of the current step
	journalUnreachable atomic.Bool               // CheckLease could not reach the journal during this step
	stepMessage        atomic.Value              // the last stepMessage of the current step
	stepData           atomic.Value              // the last json.RawMessage from [SetStepData] in the current step
}

func newExecutor(c Config, p *lifecycle.Plan) *executor {
	return &executor{
		Config:      c,
		observers:   guard.NewObservers[lifecycle.Event](c.Observers),
		plan:        p,
		results:     map[string]journal.Record{},
		intents:     map[string]bool{},
		intentTimes: map[string]time.Time{},
		begun:       map[string]bool{},
		inherited:   map[string]bool{},
	}
}

// checkRunIsNew returns an error unless the journal is known to have no run with the plan's ID.
func (e *executor) checkRunIsNew(ctx context.Context) error {
	_, err := e.Journal.Records(ctx, e.plan.ID)
	if errors.Is(err, lifecycle.NotFound) {
		return nil
	}
	if err != nil {
		return err
	}

	exists := lifecycle.Conflict.Errorf("run %s exists: resume it, or make a new plan", e.plan.ID)
	return lifecycle.Wrap(exists, e.plan.Target)
}

// withState adds to err the state in which it leaves the run.
func (e *executor) withState(err error, state lifecycle.State) error {
	return &lifecycle.Error{
		Host: e.plan.Target,
		Kind: lifecycle.KindOf(err),
		Err:  &lifecycle.StateError{Run: e.plan.ID, IsHostRun: true, State: state, Err: err},
	}
}

// stopError marks an error that stops a run and leaves it open.
type stopError struct{ error }

func (s stopError) Unwrap() error { return s.error }

// ErrWaitTimedOut is in the error of a run that has stopped because a wait for a service has timed
// out. Resuming the run at once would multiply that timeout.
const ErrWaitTimedOut = lifecycle.Sentinel("the run has used up its time to wait")

// markIfTimedOut adds ErrWaitTimedOut to the timeout of a wait and keeps the error's text.
func markIfTimedOut(err error) error {
	isJournalError := errors.As(err, new(stopError))
	if lifecycle.KindOf(err) != lifecycle.Timeout || isJournalError {
		return err
	}
	return fmt.Errorf("%w%.0w", err, ErrWaitTimedOut)
}

// executePlan executes the remaining steps and releases the target.
func (e *executor) executePlan(ctx context.Context) error {
	start := e.Now()
	e.emitEvent(lifecycle.Event{Type: lifecycle.EventPlan, Summary: e.plan.Kind})

	state := lifecycle.StateOpen
	err := guard.CallContext(ctx, "the journal", func() error { // the steps have their own guard
		err := e.runSteps(ctx)
		if !errors.As(err, new(stopError)) {
			state, err = e.runFinallyAndRecordEnd(ctx, err)
		}
		return err
	})

	e.leaveReservation(ctx, state)
	if releaseErr := e.releaseLease(ctx); releaseErr != nil && err == nil {
		err = releaseErr
	}

	end := lifecycle.Event{
		Type:      lifecycle.EventEnd,
		State:     state,
		Duration:  lifecycle.Duration(e.Now().Sub(start)),
		ErrorKind: lifecycle.KindOf(err),
	}
	if err != nil {
		end.Detail = e.messageOf(err)
	}
	e.emitEvent(end)

	if err == nil {
		err = e.observers.FirstPanic()
	}
	if err == nil {
		return nil
	}
	return e.withState(err, state)
}

func (e *executor) runSteps(ctx context.Context) error {
	if e.endingCause != nil {
		return e.endingCause // the run was already ending before a crash
	}

	for i, s := range e.plan.Steps {
		e.currentStep = i + 1
		if r, ok := e.results[s.ID]; ok {
			if r.Outcome != lifecycle.OutcomeFailed {
				continue
			}
			// The step failed before a crash.
			return &lifecycle.Error{Step: s.ID, Kind: r.Kind, Err: r.Err()}
		}

		if err := e.enterStep(ctx, i, s); err != nil {
			endsRun := !errors.As(err, new(stopError))
			if e.intents[s.ID] && endsRun {
				return e.announceStep(s, func() error { return e.recordInterruptedStepOutcome(ctx, s, err) })
			}
			return err
		}

		if err := e.repeatInheritedGuards(ctx, i); err != nil {
			return err
		}
		if err := e.runStep(ctx, s); err != nil {
			return err
		}
	}
	return e.divergence.checkNotReached(len(e.plan.Steps))
}

// enterStep returns an error if a request, a changed plan or the reservation prevents the step.
func (e *executor) enterStep(ctx context.Context, index int, s lifecycle.Step) error {
	if err := e.SafePoint(ctx); err != nil {
		return err
	}
	if err := e.divergence.checkNotReached(index); err != nil {
		return err
	}
	return e.enterReservation(ctx, s)
}

// repeatInheritedGuards repeats the guards of the step at index if an earlier owner ran them,
// because their results may be days old. If the step is itself a guard, the earlier guards of the
// same step are repeated before it, to keep their order.
func (e *executor) repeatInheritedGuards(ctx context.Context, index int) error {
	guarded := cmp.Or(e.plan.Steps[index].Guards, e.plan.Steps[index].ID)
	if e.intents[guarded] {
		return nil
	}
	for i, s := range e.plan.Steps[:index] {
		if s.Guards != guarded || !e.inherited[s.ID] {
			continue
		}
		e.currentStep = i + 1
		if err := e.runStep(ctx, s); err != nil {
			return err
		}
	}
	e.currentStep = index + 1
	return nil
}

// SafePoint returns an error if the run must stop or end here.
func (e *executor) SafePoint(ctx context.Context) error {
	if ctx.Err() != nil {
		return stopError{lifecycle.Canceled.Errorf("interrupted: %w", ctx.Err())}
	}
	select {
	case <-e.Stop:
		return stopError{lifecycle.Canceled.Errorf("asked to stop")}
	default:
	}
	if err := cmp.Or(e.observers.FirstPanic(), guard.Exited(ctx)); err != nil {
		return err
	}
	return e.checkRequests(ctx, "")
}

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
	e.stepMessage.Store(stepMessage{})
	e.stepData.Store(json.RawMessage(nil))

	var outcome lifecycle.Outcome
	err := guard.CallContext(ctx, "the step", func() (err error) {
		blockers := e.newBlockers(ctx)
		defer blockers.Close()
		outcome, err = e.attemptAndRecover(blockers.Attach(ctx), s)
		return err
	})

	if leavesNoResult(err) {
		return err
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

	done, checkErr := e.awaitLateEffect(ctx, s)
	switch {
	case checkErr != nil && ctx.Err() != nil:
		return stopError{checkErr}
	case checkErr == nil && done:
		rec = journal.Record{Type: journal.RecordResult, Step: s.ID, Outcome: lifecycle.OutcomeUnchanged}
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
	err = guard.CallContext(parent, "the step", func() (err error) {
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
	ctx = context.WithValue(ctx, runenv.CacheKey{}, &e.cache)
	ctx = context.WithValue(ctx, runenv.EffectsKey{}, nil) // hide the values of an enclosing run
	ctx = context.WithValue(ctx, runenv.InterruptKey{}, nil)
	return context.WithValue(ctx, runenv.ExecutionKey{}, lifecycle.Execution{
		Run: e.plan.ID, Target: e.plan.Target, Step: s.ID, Epoch: e.lease.Epoch, Begun: e.intents[s.ID], Actor: e.Actor,
		Request: e.Request,
		Resumed: e.resumed,
	})
}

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
	return fmt.Errorf("%s failed for the same reason%.0w", s.ID, err)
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

// chainErrors combines err with the error that followed it. Either may be nil.
func chainErrors(err, next error) error {
	if err == nil || next == nil {
		return cmp.Or(err, next)
	}
	return fmt.Errorf("%w; and then: %w", err, next)
}

func (e *executor) appendRecord(ctx context.Context, rec journal.Record) error {
	rec.Time = e.Now().UTC()
	rec.Actor, rec.Request = e.Actor, e.Request
	return e.Journal.Append(ctx, e.lease, rec)
}

// lastWriteTimeout limits a journal write that outlives the run's context.
const lastWriteTimeout = 10 * time.Second

// releaseLease releases the target, even when ctx is canceled.
func (e *executor) releaseLease(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lastWriteTimeout)
	defer cancel()
	return e.Journal.Release(ctx, e.lease)
}

func (e *executor) emitEvent(event lifecycle.Event) {
	event.Time = e.Now()
	event.Run = e.plan.ID
	event.Node = e.plan.Target
	event.Request = e.Request
	event.Total = len(e.plan.Steps) + len(e.plan.Finally)
	if event.Step != "" {
		event.Index = e.currentStep
	}
	if event.Type == lifecycle.EventEnd {
		event.Index = e.stepReached(event.State)
	}
	e.observers.Notify(event)
}

// stepReached returns [journal.Status].Step.
func (e *executor) stepReached(state lifecycle.State) int {
	steps := slices.Concat(e.plan.Steps, e.plan.Finally)
	i := slices.IndexFunc(steps, func(s lifecycle.Step) bool {
		outcome := e.results[s.ID].Outcome
		return outcome == "" || outcome == lifecycle.OutcomeFailed
	})
	if i < 0 || state == lifecycle.StateDone {
		return len(steps)
	}
	return i + 1
}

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
