package scheduler

import (
	"cmp"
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
	if res.isOpen || h.coord.rollout.Conclude == nil {
		return res
	}

	var err error
	res.run, err = journal.ReadStatus(ctx, h.journal, h.id)
	if err != nil && !errors.Is(err, lifecycle.NotFound) { // the next owner reads the run again
		return hostResult{host: res.host, err: err, isOpen: true}
	}
	return res
}

// hostVerdict is what a host's result record keeps of its [rollout.Conclusion]. The values are the
// JSON in the record's Data, so they must not change.
type hostVerdict string

const (
	hostIdle        hostVerdict = `"idle"`
	hostVerified    hostVerdict = `"verified"` // Idle and Verified
	hostRebooted    hostVerdict = `"rebooted"`
	hostNotRebooted hostVerdict = `"not-rebooted"` // MayReboot without Rebooted
)

// applyConclusion calls [Rollout.Conclude] and completes the host's result record.
func (c *coordinator) applyConclusion(ctx context.Context, run journal.Status, rec *journal.Record) (mayRecord bool) {
	if run.Run == "" { // there is no hook, or the host has no run
		return true
	}

	var conclusion rollout.Conclusion
	err := guard.Call("Conclude", func() error {
		conclusion = c.rollout.Conclude(c.progress(), run)
		return nil
	})
	if err != nil {
		c.stopRollout(err)
		return false
	}

	h := &c.state.Hosts[c.index[rec.Step]]
	conclusion.Packages = cmp.Or(conclusion.Packages, h.Packages)
	amendResult(rec, conclusion)
	switch {
	case conclusion.Rebooted:
		rec.Data = json.RawMessage(hostRebooted)
	case conclusion.MayReboot && !h.endsIdle(*rec):
		rec.Data = json.RawMessage(hostNotRebooted)
	}
	if conclusion.Halt != "" {
		return c.haltBeforeResult(ctx, conclusion.Halt)
	}
	return true
}

// amendResult changes a host's result record as the conclusion asks.
func amendResult(rec *journal.Record, conclusion rollout.Conclusion) {
	if conclusion.Deferred != "" && rec.Outcome == lifecycle.OutcomeDone {
		rec.Outcome = lifecycle.OutcomeDeferred
		rec.Kind = lifecycle.Deferred
		rec.Message = conclusion.Deferred
	}
	appendNote(rec, conclusion.Note)
	rec.Packages = conclusion.Packages
	if rec.Packages != nil && rec.Outcome == lifecycle.OutcomeDone {
		appendNote(rec, "packages: "+rec.Packages.String())
	}

	if conclusion.Permanent {
		markPermanent(rec)
	}
	if conclusion.Idle && rec.Outcome == lifecycle.OutcomeDone {
		rec.Data = json.RawMessage(hostIdle)
		if conclusion.Verified {
			rec.Data = json.RawMessage(hostVerified)
		}
	}
	if conclusion.Skipped && rec.Outcome == lifecycle.OutcomeDone {
		rec.Outcome = lifecycle.OutcomeSkipped
	}
}

func appendNote(rec *journal.Record, note string) {
	if note != "" && rec.Message != "" {
		rec.Message += "; "
	}
	rec.Message += note
}

// progress returns the state for a hook. The result is valid until the next call.
func (c *coordinator) progress() rollout.Progress {
	c.hostProgress = c.hostProgress[:0]
	failedGoFirst := c.state.isRepeatedCall && slices.ContainsFunc(c.state.Hosts, func(h HostState) bool {
		isStartable := h.isWaiting() && h.Held == ""
		isActive := isStartable || h.isRunning()
		return h.hasFailedBefore && isActive
	})

	for i := range c.state.Hosts {
		h := &c.state.Hosts[i]
		waitsForFailedHosts := failedGoFirst && h.isWaiting() && !h.hasFailedBefore
		c.hostProgress = append(c.hostProgress, rollout.HostProgress{
			Host: h.Host, Attempts: h.Attempts, Outcome: h.Outcome, Started: !h.Started.IsZero(),
			Held: h.Held != "" || waitsForFailedHosts, NotYet: h.NotYet,
		})
	}

	return rollout.Progress{
		Hosts: c.hostProgress, Paused: c.state.Paused, Canceled: c.state.Canceled, Halted: c.state.Halted,
	}
}
