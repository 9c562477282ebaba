package scheduler

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/journal"
)

// drainHostResults handles the results of other hosts that have ended in the meantime.
func (c *coordinator) drainHostResults(ctx context.Context) {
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
	h := &c.state.Hosts[res.host]
	if res.isOpen {
		if errors.Is(ctx.Err(), context.DeadlineExceeded) { // a run reports any stop at a safe point as Canceled
			c.stopRollout(errInterrupted(ctx))
		}
		if res.err != nil {
			c.stopRollout(lifecycle.Wrap(res.err, h.Host))
		}
		c.open = append(c.open, res.host)
		c.announceInterruption(res.host)
		return
	}

	if errors.Is(res.err, lifecycle.Canceled) && c.state.Canceled == "" { // the run saw the request first
		c.pollControlRequests(ctx)
	}
	if engine.NeedsOnlyNewSteps(res.err) && c.state.Canceled == "" {
		c.restartHost(ctx, res.host)
		return
	}

	rec := journal.Record{Type: journal.RecordResult, Step: h.Host, Outcome: lifecycle.OutcomeDone}
	delete(c.failures, res.host)
	if err := res.err; err != nil {
		c.failures[res.host] = err
		rec.Outcome, rec.Kind = lifecycle.OutcomeFailed, lifecycle.KindOf(err)
		rec.Message = lifecycle.CauseText(lifecycle.Wrap(err, h.Host))
		rec.Causes = journal.CausesOf(err)
		rec.State = lifecycle.StateOf(err)
		if rec.State == "" && h.rev == 0 { // the host has no run
			rec.State = lifecycle.StateRefused
		}
		if !c.applyBlame(ctx, h, res.blame, &rec) {
			return
		}
	} else {
		c.unexplained = nameList{}
	}

	if c.applyConclusion(ctx, res.run, &rec) {
		c.recordHostResult(ctx, rec)
	}
}

// haltIfFatal halts the rollout if [Rollout.IsFatal] says so, and reports whether the host's result
// may be recorded.
func (c *coordinator) haltIfFatal(ctx context.Context, h *HostState) bool {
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

// recordHostResult records the result of a host.
func (c *coordinator) recordHostResult(ctx context.Context, rec journal.Record) {
	isOmitted := rec.State == lifecycle.StateRefused || rec.Outcome == lifecycle.OutcomeSkipped
	if isOmitted && rec.Outcome != lifecycle.OutcomeDeferred && slices.Contains(c.rollout.Required, rec.Step) {
		rec.Outcome, rec.State = lifecycle.OutcomeSkipped, lifecycle.StateRefused
	}

	i := c.index[rec.Step]
	h := &c.state.Hosts[i]
	mayHaveChanged := h.MayBeChanged || rec.State != lifecycle.StateRefused
	if rec.Kind == lifecycle.Precondition && mayHaveChanged {
		rec.Kind = lifecycle.Incomplete
	}
	if NeedsAttention(rec.State, rec.Err()) {
		markPermanent(&rec)
	}

	if err := c.appendRecord(ctx, rec); err != nil {
		c.stopRollout(err)
		return
	}

	if !c.announced[i] { // deferred or skipped without an attempt
		c.announceHost(i)
	}
	c.announceHostEnd(i, rec)
	h.markEnded(rec, c.Now())
}

// markPermanent changes a temporary error kind to Incomplete. [errors.Is] still finds the original
// kind.
func markPermanent(rec *journal.Record) {
	if rec.Kind.Temporary() {
		rec.Kind, rec.Causes = lifecycle.Incomplete, journal.CausesOf(lifecycle.Incomplete.Errorf("%w", rec.Err()))
	}
}

// endsIdle reports whether the result leaves the host done without any change. An idle run is not
// enough, because an earlier attempt may have done the work.
func (h *HostState) endsIdle(result journal.Record) bool {
	isIdleRun := string(result.Data) == idleHostData || string(result.Data) == verifiedHostData
	return isIdleRun && !h.MayBeChanged
}

func (h *HostState) markEnded(rec journal.Record, now time.Time) {
	h.Idle = h.endsIdle(rec)
	h.lacksChange = h.Idle && string(rec.Data) == idleHostData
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
