package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/journal"
)

// Run executes a plan step by step and skips the steps that are already done. For every other
// step, Run checks the precondition, records the intent, makes the change and records the result.
// The Finally steps run however the run ends, unless nothing was changed. A panic in a step fails
// the step. After a panic in an observer, only the Finally steps still run. They also run after a
// Goexit, before the goroutine ends; a second Goexit leaves the run open.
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
	cache              jobscope.Cache            // values that the steps share
	resumed            bool                      // an earlier owner began the run
	changed            bool                      // the target was changed, or may have been
	divergence         *divergence               // nil unless the recorded steps differ from the program's
	endingCause        error                     // after a resume: why the run was ending early
	oldRequests        int                       // requests before the last retry or the Finally steps
	stepStart          time.Time                 // start of the current step
	isStepAnnounced    bool                      // the observers have seen the current step begin, and not end
	currentStep        int                       // 1-based position of the current step
	journalUnreachable atomic.Bool               // CheckLease could not reach the journal during this step
	commandExpired     atomic.Bool               // the current step has called ReportExpiredCommand
	resendsLeft        int                       // how often the current step may still be repeated for that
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
	state := lifecycle.StateOpen
	err := guard.CallWithCleanup(ctx, "the journal", func() error { // the steps have their own guard
		e.emitEvent(lifecycle.Event{Type: lifecycle.EventPlan, Summary: e.plan.Kind})
		err := e.runSteps(ctx)
		if errors.As(err, new(stopError)) {
			e.suspendSteps(ctx, err)
			return err
		}
		state, err = e.runFinallyAndRecordEnd(ctx, err)
		return err
	}, func(exit error) {
		defer func() { _ = e.releaseTarget(ctx, state) }()
		state, _ = e.runFinallyAndRecordEnd(ctx, exit)
	})

	if releaseErr := e.releaseTarget(ctx, state); releaseErr != nil && err == nil {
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

		if err := e.runStepWithResends(ctx, i, s); err != nil {
			return err
		}
	}
	return e.divergence.checkNotReached(len(e.plan.Steps))
}

func (e *executor) enterAndRunStep(ctx context.Context, index int, s lifecycle.Step) error {
	if err := e.enterStep(ctx, index, s); err != nil {
		endsRun := !errors.As(err, new(stopError))
		if e.intents[s.ID] && endsRun {
			return e.announceStep(s, func() error { return e.recordInterruptedStepOutcome(ctx, s, err) })
		}
		return err
	}

	if err := e.repeatInheritedGuards(ctx, index); err != nil {
		return err
	}
	return e.runStep(ctx, s)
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
