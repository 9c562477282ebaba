package scheduler

import (
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
)

// CheckHandover returns the error of [Rollout.CheckCanExecute] if a recorded rollout is open, and
// only another owner can continue with it. CheckHandover does no I/O.
func (r *Rollout) CheckHandover(s Status, now time.Time) error {
	if r.CheckCanExecute == nil || s.State != lifecycle.StateOpen {
		return nil
	}

	state := s.Hosts
	state.Hosts = slices.Clone(state.Hosts)
	r.markHosts(&state)
	rules, err := newDecider(s.Policy, &state)
	if err != nil {
		return nil //nolint:nilerr // whichever process runs the rollout reports this error
	}
	return rules.checkNeedsOtherOwner(&state, rules.decideNext(&state, now))
}

// markHosts adds the information that the journal does not store to s: the hosts to defer, and the
// hosts that this process must not work on.
func (r *Rollout) markHosts(s *State) {
	s.hasAdmitHook = r.Admit != nil
	s.keepsGoing = r.KeepGoing
	s.needs = r.Needs
	s.deferrals = r.Deferred
	if r.CheckCanExecute == nil {
		return
	}
	for i := range s.Hosts {
		s.Hosts[i].ownerErr = r.CheckCanExecute(s.Hosts[i].Host)
	}
}

// checkNeedsOtherOwner returns a host's CheckCanExecute error if this process has nothing left to
// do or to wait for. next is the last decision.
func (dec *decider) checkNeedsOtherOwner(s *State, next Decision) (refusal error) {
	if s.Canceled != "" || next.Done || next.startsOrDefers() {
		return nil
	}

	var othersWait, blocksOthers bool
	waitsForCanary := slices.ContainsFunc(next.Reasons, func(b BlockReason) bool { return b.Rule == "canary" })
	for i := range s.Hosts {
		switch h := &s.Hosts[i]; {
		case h.Outcome != "":
		case h.ownerErr != nil:
			refusal = h.ownerErr
			isAwaitedCanary := dec.isCanary(i) && waitsForCanary
			usesUpLimit := h.Disruption != nil && next.Blocked
			if h.isRunning() || isAwaitedCanary || usesUpLimit {
				blocksOthers = true
			}
		case h.isRunning():
			return nil
		case !dec.waitsForEarlierGroup(i):
			othersWait = true
		}
	}

	if othersWait && !blocksOthers {
		return nil
	}
	return refusal
}
