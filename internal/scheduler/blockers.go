package scheduler

import (
	"context"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/journal"
)

// waitForStart names the wait of a rollout for its next host, and of a host for its run.
const waitForStart = "start"

// newBlockers returns the blockers of a host, or of the rollout for "".
func (c *coordinator) newBlockers(ctx context.Context, host string) *engine.Blockers {
	return engine.NewBlockers(func(rec journal.Record) error {
		rec.Step = host
		return c.appendRecord(ctx, rec)
	})
}

// needsOwner reports whether only the owner can know the reason, because it depends on more than
// the journal and the time.
func (b BlockReason) needsOwner() bool {
	rules := []string{"out-unknown", "health", "unavailable", "out", "reserved", "owner"}
	return slices.Contains(rules, b.Rule) && !b.OnlyOwnHosts
}

// recordBlockReasons records the reasons that other processes cannot derive.
func (c *coordinator) recordBlockReasons(reasons []BlockReason) {
	reasons = slices.DeleteFunc(slices.Clone(reasons), func(b BlockReason) bool { return !b.needsOwner() })
	if len(reasons) == 0 {
		c.blockers.End(waitForStart)
		return
	}
	c.blockers.SetWithLimit(waitForStart, formatBlockReasons(reasons), SuggestedLimit(reasons))
}

// RecordedBlockReasons is like [Rollout.BlockReasons], for a rollout that has an owner. It does no
// I/O.
func (s Status) RecordedBlockReasons(now time.Time) []BlockReason {
	state := s.Hosts
	state.Healthy = len(state.Hosts)    // the owner records a failing health gate itself
	state.needs = map[string][]string{} // the owner also records each deferral
	reasons := slices.DeleteFunc(Decide(s.Policy, state, now).Reasons, BlockReason.needsOwner)
	if state.Blocker.Detail != "" && state.Paused == "" && state.Halted == "" {
		reasons = append(reasons, state.Blocker)
	}
	return reasons
}

func (s *State) clearBlockers() {
	s.Blocker = BlockReason{}
	for i := range s.Hosts {
		s.Hosts[i].Blocker = ""
	}
}

// blockRun records why the host's run cannot begin or continue.
func (h *hostRun) blockRun(err error) {
	awaited := "another attempt"
	if isLockedError(err) {
		awaited = "another run"
	}
	h.blockers.Set(waitForStart, awaited+": "+lifecycle.CauseText(err))
}

// unblockRun ends the host's waits when its run begins or is resumed.
func (h *hostRun) unblockRun(e lifecycle.Event) {
	if e.Type == lifecycle.EventPlan {
		h.blockers.EndAll()
	}
}
