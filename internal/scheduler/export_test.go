package scheduler

import (
	"time"

	"github.com/ncnkit/lifecycle/job/rollout"
)

// Decider returns [Decide] for one policy and one list of hosts, which are prepared once.
func Decider(p rollout.Policy, s *State) (func(time.Time) Decision, error) {
	r, err := newDecider(p, s)
	if err != nil {
		return nil, err
	}
	return func(now time.Time) Decision { return r.decideNext(s, now) }, nil
}

// SetCanaryPerGroup stands in for [rollout.Rollout.CanaryPerGroup].
func (s *State) SetCanaryPerGroup(isSet bool) { s.canaryPerGroup = isSet }

// WindowAt reports whether one of the windows is open, and a time until which the result is valid.
func WindowAt(now time.Time, all ...rollout.Window) (bool, time.Time, error) {
	ws, err := parseWindows(rollout.Policy{Windows: all})
	if err != nil {
		return false, time.Time{}, err
	}
	open, until := ws.IsOpenAt(now)
	return open, until, nil
}
