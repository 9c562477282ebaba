package scheduler

import (
	"cmp"
	"fmt"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// haltReason returns why the rollout must halt, or "".
func (dec *decider) haltReason(s *State) string {
	c := &dec.counts
	if c.failedPhase > 0 {
		return s.Hosts[c.failedPhase-1].Host + " failed"
	}
	if c.failedCanary > 0 {
		return "the canary " + s.Hosts[c.failedCanary-1].Host + " failed"
	}
	if s.keepsGoing && c.waiting+c.running > 0 {
		return ""
	}

	excess := dec.describeFailureBudgetExcess(dec.Budget.Total, c.all)
	switch {
	case excess == "":
		return ""
	case dec.Budget.Total == rollout.IntOrPercent{}:
		return formatFailedHosts(s) + " failed"
	}
	return formatFailedHosts(s) + " failed: " + excess
}

// describeFailureBudgetExcess describes how the failures exceed the budget, or returns "".
func (dec *decider) describeFailureBudgetExcess(budget rollout.IntOrPercent, tried attemptCount) string {
	hasCountLimit := budget.Count > 0 || budget.Percent == 0
	if hasCountLimit && tried.failed > budget.Count {
		return fmt.Sprintf("%d of %d (the failure budget is %d)", tried.failed, tried.hosts, budget.Count)
	}

	hasTriedEnough := tried.hosts >= dec.Budget.MinTried
	if budget.Percent > 0 && hasTriedEnough && tried.failed*100 > budget.Percent*tried.hosts {
		return fmt.Sprintf("%d of %d (the failure budget is %d%%)", tried.failed, tried.hosts, budget.Percent)
	}
	return ""
}

func formatFailedHosts(s *State) string {
	var names nameList
	for i := range s.Hosts {
		if h := &s.Hosts[i]; h.Outcome == lifecycle.OutcomeFailed {
			names.addName(h.Host)
		}
	}
	return cmp.Or(names.String(), "too many nodes")
}

// haltIfBlockedTooLong halts a rollout that disruptions have blocked for longer than
// DisruptionDeadline.
func (dec *decider) haltIfBlockedTooLong(s *State, now time.Time, d *Decision) {
	if !d.Blocked {
		return
	}

	limit := cmp.Or(time.Duration(dec.DisruptionDeadline), rollout.DefaultDisruptionDeadline)
	since := s.BlockedSince
	if since.IsZero() {
		since = now
	}
	deadline := since.Add(limit)
	if now.Before(deadline) {
		d.wakeNoLaterThan(deadline)
		return
	}

	d.Halt = fmt.Sprintf("nothing could be started for %v: %s", limit, formatBlockReasons(d.Reasons))
	d.SuggestedLimit = SuggestedLimit(d.Reasons)
	d.Done = true // nothing runs
	d.State = lifecycle.StateFailed
}

// haltIfUnfinishedHostIsTaken halts a blocked rollout if someone else has taken out a host that an
// earlier attempt has left changed. Any other host would be deferred rather than waited for.
func haltIfUnfinishedHostIsTaken(s *State, d *Decision) {
	if !d.Blocked || s.DisruptionError != "" {
		return
	}
	for i := range s.Hosts {
		if h := &s.Hosts[i]; h.isWaiting() && h.isUnfinished && h.Held == "" && isTakenOut(h.Disruption) {
			d.Halt = fmt.Sprintf("%s is unfinished, but %v; return it to service, then continue the job",
				h.Host, newTakenOutError(*h.Disruption))
			d.Done = true // nothing runs
			d.State = lifecycle.StateFailed
			return
		}
	}
}
