package scheduler

import (
	"context"
	"encoding/json"
	"errors"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// attachRun adds the status of a run that has ended to its result, if Conclude needs it.
func (h *hostRun) attachRun(ctx context.Context, res hostResult) hostResult {
	if res.isOpen || h.d.rollout.Conclude == nil {
		return res
	}
	var err error
	res.run, err = journal.ReadStatus(ctx, h.journal, h.id)
	if err != nil && !errors.Is(err, lifecycle.NotFound) { // the next owner reads the run again
		return hostResult{host: res.host, err: err, isOpen: true}
	}
	return res
}

// The data of a host's result for [rollout.Conclusion].Idle, without and with Verified.
const (
	idleHostData     = `"idle"`
	verifiedHostData = `"verified"`
)

// applyConclusion completes the result record of a host and reports whether to write the record.
func (d *coordinator) applyConclusion(ctx context.Context, run journal.Status, rec *journal.Record) bool {
	if run.Run == "" {
		return true
	}
	var c rollout.Conclusion
	if err := guard.Call(
		"Conclude",
		func() error { c = d.rollout.Conclude(d.progress(), run); return nil },
	); err != nil {
		d.stopRollout(err)
		return false
	}
	if c.Deferred != "" && rec.Outcome == lifecycle.OutcomeDone {
		rec.Outcome, rec.Kind, rec.Message = lifecycle.OutcomeDeferred, lifecycle.Deferred, c.Deferred
	}
	if c.Note != "" && rec.Message != "" {
		rec.Message += "; "
	}
	rec.Message += c.Note
	if c.Permanent {
		markPermanent(rec)
	}
	if c.Idle && rec.Outcome == lifecycle.OutcomeDone {
		rec.Data = json.RawMessage(idleHostData)
		if c.Verified {
			rec.Data = json.RawMessage(verifiedHostData)
		}
	}
	if c.Skipped && rec.Outcome == lifecycle.OutcomeDone {
		rec.Outcome = lifecycle.OutcomeSkipped
	}
	return c.Halt == "" || d.haltBeforeResult(ctx, c.Halt)
}

// progress returns the state for a hook. The result is valid until the next call.
func (d *coordinator) progress() rollout.Progress {
	d.hostProgress = d.hostProgress[:0]
	failedGoFirst := d.state.isRepeatedCall && slices.ContainsFunc(d.state.Hosts, func(h HostState) bool {
		isStartable := h.isWaiting() && h.Held == ""
		isActive := isStartable || h.isRunning()
		return h.hasFailedBefore && isActive
	})
	for i := range d.state.Hosts {
		h := &d.state.Hosts[i]
		waitsForFailedHosts := failedGoFirst && h.isWaiting() && !h.hasFailedBefore
		d.hostProgress = append(d.hostProgress, rollout.HostProgress{
			Host: h.Host, Attempts: h.Attempts, Outcome: h.Outcome, Started: !h.Started.IsZero(),
			Held: h.Held != "" || waitsForFailedHosts, NotYet: h.NotYet,
		})
	}
	return rollout.Progress{
		Hosts: d.hostProgress, Paused: d.state.Paused, Canceled: d.state.Canceled, Halted: d.state.Halted,
	}
}
