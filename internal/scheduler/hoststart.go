package scheduler

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// startHost records the intent to start a host, and launches its run unless a request has skipped
// the host meanwhile. It returns false if the journal failed.
func (c *coordinator) startHost(ctx context.Context, i int) bool {
	h := &c.state.Hosts[i]
	intent := journal.Record{Type: journal.RecordIntent, Run: c.rollout.ID, Step: h.Host}
	if h.Attempts > 0 {
		records, err := c.Journal.Records(ctx, h.Run)
		if lifecycle.KindOf(err).Temporary() { // decide again after a poll
			c.emitEvent(lifecycle.Event{Type: lifecycle.EventWait, Node: h.Host, Detail: err.Error()})
			return false
		}
		if err != nil && !errors.Is(err, lifecycle.NotFound) {
			c.stopRollout(err)
			return false
		}
		if c.rollout.needsNewPlan(h, records) {
			intent.HostRun = c.nextRunID(h)
		} else {
			intent.HostRev = int64(len(records))
		}
	}

	if !c.appendRecordOrStop(ctx, intent) {
		return false
	}

	// Read the requests again: until the intent was durable, a hold or a cancellation could have
	// released the host to another job.
	c.pollControlRequests(ctx)
	if h.Outcome != "" { // skipped
		return true
	}

	h.markStarted(intent, c.Now())
	c.state.LastStarted = i + 1
	isRetry := h.Attempts > 1
	c.launchHostRun(ctx, i, isRetry)
	return true
}

// nextRunID returns the ID of the host's next run. It skips IDs that belong to other hosts: the
// second run of "gpu" would otherwise collide with the first run of "gpu_2".
func (c *coordinator) nextRunID(h *HostState) string {
	taken := append(slices.Clip(h.EarlierRuns), h.Run)
	for {
		id := rollout.RunID(c.rollout.ID, h.Host, taken...)
		_, isOtherHost := c.index[strings.TrimPrefix(id, c.rollout.ID+"-")]
		if !isOtherHost && !slices.Contains(taken, id) {
			return id
		}
		taken = append(taken, id)
	}
}

// needsNewPlan reports whether the host needs a new run, given the records of its last one.
func (r *Rollout) needsNewPlan(h *HostState, records []journal.Record) bool {
	run := journal.StatusOf(records)
	hasFailed := run.State != lifecycle.StateOpen && run.State != lifecycle.StateDone
	if r.Replan != nil && hasFailed {
		return true
	}
	return h.needsNewRun && run.State == lifecycle.StateDone
}

// restartHost gives a running host its next attempt. The host keeps its slot and has not failed.
func (c *coordinator) restartHost(ctx context.Context, i int) {
	c.announceInterruption(i)
	if c.stopCause == nil && !c.startHost(ctx, i) {
		c.stopRollout(lifecycle.Unavailable.Errorf("the journal is unreachable"))
	}
}

// markStarted applies the intent with which the rollout starts the host.
func (h *HostState) markStarted(intent journal.Record, now time.Time) {
	h.Run = cmp.Or(h.Run, rollout.RunID(intent.Run, h.Host))
	if intent.HostRun != "" && intent.HostRun != h.Run {
		h.EarlierRuns = append(slices.Clip(h.EarlierRuns), h.Run)
		h.Run = intent.HostRun
	}

	h.MayBeChanged = h.MayBeChanged || h.isRunning()
	h.isUnfinished = h.isUnfinished || h.isRunning()
	h.Started = now
	h.rev = intent.HostRev
	h.needsNewRun = false
	h.Attempts++
}
