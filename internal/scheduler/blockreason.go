package scheduler

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// BlockReason is one reason why no further host is started now.
type BlockReason struct {
	// Rule is the rule that blocks: "halted", "paused", "out-unknown", "not-before", "window",
	// "canary", "wave", "soak", "health", "max-concurrent", "unavailable", "per-group", "serial",
	// "held", "out", "reserved" or "owner".
	Rule    string
	Current int       // for "max-concurrent" and "unavailable": the current number
	Limit   int       // for "max-concurrent" and "unavailable": the limit
	Until   time.Time // when the block expires; zero if it does not
	Detail  string    // for display, as part of String
	// SuggestedLimit is the MaxUnavailable that would end the block, or 0.
	SuggestedLimit int
	// OnlyOwnHosts is set for "unavailable" if the rollout's running hosts alone use up the limit.
	OnlyOwnHosts bool
}

// isTakingTurns reports whether the rollout is only waiting for its own hosts, which is its normal
// course.
func (b BlockReason) isTakingTurns() bool {
	return b.OnlyOwnHosts || slices.Contains([]string{"max-concurrent", "per-group", "serial", "wave"}, b.Rule)
}

// Explain returns the text for the reasons, and whether the hosts are only taking turns. The text
// mentions taking turns only if there is no other reason, and never mentions MaxConcurrent.
func Explain(reasons []BlockReason) (text string, isTakingTurns bool) {
	if others := slices.DeleteFunc(slices.Clone(reasons), BlockReason.isTakingTurns); len(others) > 0 {
		return formatBlockReasons(others), false
	}
	isMaxConcurrent := func(b BlockReason) bool { return b.Rule == "max-concurrent" }
	text = formatBlockReasons(slices.DeleteFunc(slices.Clone(reasons), isMaxConcurrent))
	return text, text != ""
}

// String returns the reason for display.
func (b BlockReason) String() string {
	switch {
	case b.Rule == "max-concurrent":
		return fmt.Sprintf("%d of %d are running", b.Current, b.Limit)
	case b.Rule == "not-before":
		return fmt.Sprintf("%s at %s", b.Detail, b.Until.Format(time.RFC3339))
	case !b.Until.IsZero():
		return fmt.Sprintf("%s until %s", b.Detail, b.Until.Format(time.RFC3339))
	}
	return b.Detail
}

// SuggestedLimit returns the MaxUnavailable that one of the reasons suggests, or 0.
func SuggestedLimit(reasons []BlockReason) (limit int) {
	for _, b := range reasons {
		limit = max(limit, b.SuggestedLimit)
	}
	return limit
}

// unavailableBlockReason names the unavailable hosts, beginning with those that others took out of
// service.
func (dec *decider) unavailableBlockReason(s *State, unavailable int) BlockReason {
	var names nameList
	for i := range s.Hosts {
		if h := &s.Hosts[i]; h.Disruption != nil && !h.isRunning() {
			names.addName(h.Disruption.String())
		}
	}
	for _, o := range s.OtherDisruptions {
		names.addName(o.String())
	}

	reason := BlockReason{Rule: "unavailable", Current: unavailable, Limit: dec.maxUnavailable}
	reason.OnlyOwnHosts = names.count == 0
	reason.Detail = fmt.Sprintf("%d unavailable, and the limit is %d: %s", unavailable, dec.maxUnavailable,
		cmp.Or(names.String(), "the running nodes of this job"))
	if names.count >= dec.maxUnavailable { // finishing the running hosts would not free a slot
		reason.Detail += "; return those nodes to service, or replace the job by one with a higher limit"
		reason.SuggestedLimit = names.count + 1
	}
	return reason
}

// addBlockedHostReasons names the hosts that are held or out of service.
func (dec *decider) addBlockedHostReasons(s *State, d *Decision) {
	var held, out, excluded nameList
	for i := range s.Hosts {
		switch h := &s.Hosts[i]; {
		case !h.isWaiting():
		case h.Held != "":
			held.addName(fmt.Sprintf("%s is paused (%s)", h.Host, h.Held))
		case h.ownerErr != nil:
			d.addBlockReason(BlockReason{Rule: "owner", Detail: h.ownerErr.Error()})
		case h.isBlockedFromStarting():
			out.addName(h.Disruption.String())
		case dec.waitsForEarlierGroup(i):
			excluded.addName(h.Host)
		}
	}

	if excluded.count > 0 {
		d.addBlockReason(BlockReason{
			Rule: "serial", Detail: excluded.String() + " must wait until the earlier nodes have ended",
		})
	}
	if held.count > 0 {
		d.addBlockReason(BlockReason{Rule: "held", Detail: held.String()})
	}
	if out.count > 0 {
		d.addBlockReason(BlockReason{
			Rule: "out", Detail: fmt.Sprintf("%d out of service, to return or skip: %s", out.count, out.String()),
		})
		d.Blocked = dec.counts.running == 0
	}
}

// formatBlockReasons joins the reasons for display and returns "" for none.
func formatBlockReasons(reasons []BlockReason) string {
	parts := make([]string, len(reasons))
	for i, b := range reasons {
		parts[i] = b.String()
	}
	return strings.Join(parts, "; ")
}
