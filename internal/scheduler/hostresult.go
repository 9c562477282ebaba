package scheduler

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/journal"
)

// handlePendingResults handles the results of other hosts that have ended in the meantime.
func (c *coordinator) handlePendingResults(ctx context.Context) {
	for c.stopCause == nil {
		select {
		case res := <-c.results:
			c.handleHostResult(ctx, res)
		default:
			return
		}
	}
}

// waitForRunningHosts waits until all running hosts have stopped at a safe point.
func (c *coordinator) waitForRunningHosts(ctx context.Context) {
	if len(c.running) > 0 {
		var names nameList
		for i := range c.state.Hosts {
			if c.running[i] != nil {
				names.addName(c.state.Hosts[i].Host)
			}
		}
		c.emitEvent(lifecycle.Event{
			Type: lifecycle.EventWait, Detail: "stopping: waiting for a safe point of " + names.String(),
		})
	}

	for len(c.running) > 0 {
		c.handleHostResult(ctx, <-c.results)
	}
}

// handleHostResult handles the end of a host's run. A run that stays open has no result.
func (c *coordinator) handleHostResult(ctx context.Context, res hostResult) {
	delete(c.running, res.host)
	if res.isOpen {
		c.keepHostOpen(ctx, res)
		return
	}

	if errors.Is(res.err, lifecycle.Canceled) && c.state.Canceled == "" { // the run saw the request first
		c.pollControlRequests(ctx)
	}
	if engine.NeedsOnlyNewSteps(res.err) && c.state.Canceled == "" {
		c.restartHost(ctx, res.host)
		return
	}

	h := &c.state.Hosts[res.host]
	rec := h.newResultRecord(res.err)
	if res.err != nil {
		c.failures[res.host] = res.err
		if mayRecord := c.applyBlame(ctx, h, res.blame, &rec); !mayRecord {
			return
		}
	} else {
		delete(c.failures, res.host)
		c.unexplained = nameList{}
	}

	if mayRecord := c.applyConclusion(ctx, res.run, &rec); mayRecord {
		c.recordHostResult(ctx, rec)
	}
}

// keepHostOpen remembers to resume a host whose run has stopped. An error stops the rollout too.
func (c *coordinator) keepHostOpen(ctx context.Context, res hostResult) {
	if errors.Is(ctx.Err(), context.DeadlineExceeded) { // a run reports any stop at a safe point as Canceled
		c.stopRollout(errInterrupted(ctx))
	}
	if res.err != nil {
		c.stopRollout(lifecycle.Wrap(res.err, c.state.Hosts[res.host].Host))
	}

	c.open = append(c.open, res.host)
	c.announceInterruption(res.host)
}

// newResultRecord returns the result of the host's attempt, which has failed if err is not nil.
func (h *HostState) newResultRecord(err error) journal.Record {
	if err == nil {
		return journal.Record{Type: journal.RecordResult, Step: h.Host, Outcome: lifecycle.OutcomeDone}
	}

	state := lifecycle.StateOf(err)
	hadRunBefore := h.rev != 0
	if state == "" && !hadRunBefore { // the attempt failed before a run began
		state = lifecycle.StateRefused
	}
	return journal.Record{
		Type: journal.RecordResult, Step: h.Host, Outcome: lifecycle.OutcomeFailed, State: state,
		Kind: lifecycle.KindOf(err), Message: lifecycle.CauseText(lifecycle.Wrap(err, h.Host)),
		Causes: journal.CausesOf(err),
	}
}

// haltIfFatal halts the rollout if [Rollout.IsAwaited] or [Rollout.IsFatal] says so. mayRecord is
// false if the journal has failed: the host's result must then wait, or the next owner would miss
// the halt.
func (c *coordinator) haltIfFatal(ctx context.Context, h *HostState) (mayRecord bool) {
	if c.rollout.IsAwaited != nil && c.rollout.IsAwaited(h.Host) {
		return c.haltBeforeResult(ctx, h.Host+" failed, and later groups have to wait for it")
	}
	if c.rollout.IsFatal == nil || c.state.Halted != "" || c.state.Canceled != "" {
		return true
	}

	run, err := journal.ReadStatus(ctx, c.Journal, h.Run)
	switch {
	case errors.Is(err, lifecycle.NotFound): // refused at planning
		return true
	case err != nil:
		c.stopRollout(err)
		return false
	case !c.rollout.IsFatal(run):
		return true
	}
	return c.haltBeforeResult(ctx, h.Host+" failed")
}

// recordHostResult ends a host: it classifies the result, records it and notifies the observers.
func (c *coordinator) recordHostResult(ctx context.Context, rec journal.Record) {
	i := c.index[rec.Step]
	h := &c.state.Hosts[i]
	rec = c.classifyResult(h, rec)
	if !c.appendRecordOrStop(ctx, rec) {
		return
	}

	if !c.announced[i] { // deferred or skipped without an attempt
		c.announceHost(i)
	}
	c.announceHostEnd(i, rec)
	h.markEnded(rec, c.Now())
}

// classifyResult corrects the outcome and the error kind with what only the rollout knows.
func (c *coordinator) classifyResult(h *HostState, rec journal.Record) journal.Record {
	// A required host that was left out lets the others continue, and fails the rollout at its end.
	// isRequiredButSkipped recognizes this pair of values.
	isOmitted := rec.State == lifecycle.StateRefused || rec.Outcome == lifecycle.OutcomeSkipped
	if isOmitted && rec.Outcome != lifecycle.OutcomeDeferred && slices.Contains(c.rollout.Required, rec.Step) {
		rec.Outcome = lifecycle.OutcomeSkipped
		rec.State = lifecycle.StateRefused
	}

	// Precondition promises that nothing was changed, not even by an earlier attempt.
	mayHaveChanged := h.MayBeChanged || rec.State != lifecycle.StateRefused
	if rec.Kind == lifecycle.Precondition && mayHaveChanged {
		rec.Kind = lifecycle.Incomplete
	}

	// A temporary kind would invite a retry before an operator has checked the host.
	if NeedsAttention(rec.State, rec.Err()) {
		markPermanent(&rec)
	}
	return rec
}

// markPermanent changes a temporary error kind to Incomplete. [errors.Is] still finds the original
// kind.
func markPermanent(rec *journal.Record) {
	if rec.Kind.Temporary() {
		rec.Causes = journal.CausesOf(lifecycle.Incomplete.Errorf("%w", rec.Err())) // reads the old kind
		rec.Kind = lifecycle.Incomplete
	}
}

// endsIdle reports whether the result leaves the host done without any change. An idle run is not
// enough, because an earlier attempt may have done the work.
func (h *HostState) endsIdle(result journal.Record) bool {
	verdict := hostVerdict(result.Data)
	return (verdict == hostIdle || verdict == hostVerified) && !h.MayBeChanged
}

func (h *HostState) markEnded(rec journal.Record, now time.Time) {
	verdict := hostVerdict(rec.Data)
	h.Idle = h.endsIdle(rec)
	h.hasNotTestedChange = h.Idle && verdict == hostIdle
	h.Rebooted = h.Rebooted || verdict == hostRebooted
	h.Packages = cmp.Or(rec.Packages, h.Packages)
	isDone := rec.Outcome == lifecycle.OutcomeDone
	h.hasSkippedReboot = isDone && !h.Rebooted && verdict == hostNotRebooted
	if rec.Outcome != lifecycle.OutcomeSkipped && rec.State != lifecycle.StateRefused {
		h.MayBeChanged = true
		h.isUnfinished = rec.Outcome == lifecycle.OutcomeFailed
	}

	h.Ended = now
	h.Outcome = rec.Outcome
	h.State = rec.State
	h.Kind = rec.Kind
	h.Message = rec.Message
	h.Causes = rec.Causes
	h.Blocker = ""
}
