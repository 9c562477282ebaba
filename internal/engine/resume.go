package engine

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
)

// Resume continues an open run where it stopped. The planner restores the steps from the journal.
// If the steps differ from the recorded ones, the run ends early, with its Finally steps: see
// [NeedsOnlyNewSteps]. [Retry] then uses the new steps.
//
// A step that has a result is not repeated, unless it is a failed Finally step. For an interrupted
// step, Resume first calls Done, and repeats the step only if its effect has not happened. Without
// a Done function, an [lifecycle.Idempotent] step is repeated, and a [lifecycle.OneShot] step ends
// the run with [lifecycle.StateUnknown].
//
// Errors: [lifecycle.Precondition] if the run has ended; [lifecycle.Conflict] with a
// [lifecycle.LockedError] if the run has another owner; otherwise as for [Run].
func Resume(ctx context.Context, id string, planner lifecycle.Planner, opts ...lifecycle.Option) error {
	return resumeOrRetryRun(ctx, id, planner, false, opts)
}

// Retry reopens a run that ended in a state other than [lifecycle.StateDone], and continues at the
// step that failed. Completed steps are not repeated, unless they are Temporary. The Finally steps
// run again at the end. If a precondition no longer holds, the step fails, and the caller needs a
// new plan.
//
// Errors: [lifecycle.Precondition] if the run is open or done, or if a later run has changed the
// target and this run is not read-only; otherwise as for [Resume].
func Retry(ctx context.Context, id string, planner lifecycle.Planner, opts ...lifecycle.Option) error {
	return resumeOrRetryRun(ctx, id, planner, true, opts)
}

func resumeOrRetryRun(
	ctx context.Context,
	id string,
	planner lifecycle.Planner,
	isRetry bool,
	opts []lifecycle.Option,
) error {
	c := NewConfig(opts...)
	if planner == nil {
		return lifecycle.Invalid.Errorf("the planner is nil")
	}

	records, err := c.Journal.Records(ctx, id)
	if err != nil {
		return lifecycle.Wrap(err, "")
	}
	recorded := records[0].Plan
	if records[0].Type != journal.RecordPlan || recorded == nil {
		return lifecycle.Internal.Errorf("the first record of run %s is not a plan: repair or remove the run", id)
	}
	if err := checkCanResumeOrRetry(records, isRetry); err != nil {
		return lifecycle.Wrap(err, recorded.Target)
	}

	p, err := planner(ctx, recorded.Kind, recorded.Args, recorded.Facts)
	if err != nil {
		return lifecycle.Wrap(err, recorded.Target)
	}
	p.ID = id
	p.Target = recorded.Target
	if err := validatePlan(p); err != nil {
		return err
	}

	e := newExecutor(c, p)
	e.lease, err = c.Journal.Acquire(ctx, recorded.LeaseTarget(), id, c.Owner)
	if err != nil {
		return lifecycle.Wrap(err, recorded.Target)
	}

	next, err := e.restoreState(ctx, recorded, isRetry)
	if err != nil {
		return errors.Join(lifecycle.Wrap(err, recorded.Target), e.releaseLease(ctx))
	}
	if err := e.appendRecord(ctx, next); err != nil {
		return errors.Join(e.withState(err, lifecycle.StateOpen), e.releaseLease(ctx))
	}
	return e.executePlan(ctx)
}

// restoreState replays the run's records, and returns the resume or retry record to append. It
// reads the records again, because another process may have executed the run before Acquire.
func (e *executor) restoreState(
	ctx context.Context, recorded *journal.PlanRecord, isRetry bool,
) (journal.Record, error) {
	records, err := e.Journal.Records(ctx, e.plan.ID)
	if err != nil {
		return journal.Record{}, err
	}
	if err := checkCanResumeOrRetry(records, isRetry); err != nil {
		return journal.Record{}, err
	}

	next := journal.Record{Type: journal.RecordResume}
	if isRetry {
		next, err = e.newRetryRecord(ctx, recorded, records[len(records)-1])
		if err != nil {
			return journal.Record{}, err
		}
		records = append(records, next)
	}

	e.resumed = true
	e.replayRecords(records)
	next.Plan, err = e.reconcilePlan(records, isRetry)
	return next, err
}

// newRetryRecord returns the record that reopens the run, unless its target has changed since last.
func (e *executor) newRetryRecord(
	ctx context.Context, recorded *journal.PlanRecord, last journal.Record,
) (journal.Record, error) {
	wasLockedSince := e.lease.Epoch > last.Epoch+1
	if !recorded.ReadOnly && wasLockedSince {
		if err := checkTargetUnchangedSince(ctx, e.Journal, recorded.Target, last); err != nil {
			return journal.Record{}, err
		}
	}

	requests, err := cancelRequests(ctx, e.Journal, e.plan.ID)
	if err != nil {
		return journal.Record{}, err
	}
	return journal.Record{Type: journal.RecordRetry, OldRequests: len(requests)}, nil
}

// checkTargetUnchangedSince returns an error if a later run has changed the target, because a
// retry could undo the later run's changes.
func checkTargetUnchangedSince(ctx context.Context, j journal.Journal, target string, last journal.Record) error {
	heads, err := j.Find(ctx, journal.Query{Target: target})
	if err != nil {
		return err
	}

	for _, h := range heads {
		records, err := j.Records(ctx, h.Run)
		if errors.Is(err, lifecycle.NotFound) { // pruned meanwhile
			continue
		}
		if err != nil {
			return err
		}

		changed := func(r journal.Record) bool { return r.Type == journal.RecordIntent && r.Epoch > last.Epoch }
		if h.Run != last.Run && slices.ContainsFunc(records, changed) {
			return lifecycle.Precondition.Errorf("run %s has changed %s since: make a new plan", h.Run, target)
		}
	}
	return nil
}

func checkCanResumeOrRetry(records []journal.Record, isRetry bool) error {
	last := records[len(records)-1]
	ended := last.Type == journal.RecordEnd
	switch {
	case ended && !isRetry:
		return lifecycle.Precondition.Errorf("run %s has ended %s: make a new plan", last.Run, last.State)
	case ended && last.State == lifecycle.StateDone:
		return lifecycle.Precondition.Errorf("run %s is done: there is nothing to retry", last.Run)
	case !ended && isRetry:
		return lifecycle.Precondition.Errorf("run %s has not ended: resume it", last.Run)
	}
	return nil
}

// replayRecords restores the executor's state from the records.
func (e *executor) replayRecords(records []journal.Record) {
	forgetIntent := func() {}
	for _, r := range records {
		switch r.Type {
		case journal.RecordWithdrawal:
			forgetIntent()
		case journal.RecordIntent:
			forgetIntent = e.noteIntent(r.Step, r.Time)
			delete(e.results, r.Step)
		case journal.RecordResult:
			if r.Kind != lifecycle.Unknown { // an unknown outcome stays an open intent, so that the effect is checked
				delete(e.intents, r.Step)
			}
			e.results[r.Step] = r
			e.inherited[r.Step] = true
		case journal.RecordRetry:
			hasFailed := func(_ string, r journal.Record) bool { return r.Outcome == lifecycle.OutcomeFailed }
			maps.DeleteFunc(e.results, hasFailed)
			for _, s := range e.plan.Finally {
				delete(e.results, s.ID)
			}
			e.resetTemporarySteps()
			e.endingCause = nil
			e.oldRequests = r.OldRequests
		case journal.RecordEnding:
			e.endingCause = &lifecycle.Error{Kind: r.Kind, Err: r.Err()}
			e.oldRequests = r.OldRequests
		}
	}
}

// resetTemporarySteps makes the run repeat its Temporary steps, which the Finally steps have
// undone, if any other step is still to be done.
func (e *executor) resetTemporarySteps() {
	isStillToDo := func(s lifecycle.Step) bool {
		_, hasEnded := e.results[s.ID]
		return !s.Temporary && !hasEnded
	}
	if !slices.ContainsFunc(e.plan.Steps, isStillToDo) {
		return
	}

	for _, s := range e.plan.Steps {
		if s.Temporary {
			delete(e.results, s.ID)
		}
	}
}
