package rollout

import (
	"time"
)

// Decider returns [Decide] for one policy and one list of hosts, which are prepared once.
func Decider(p Policy, s *State) (func(time.Time) Decision, error) {
	r, err := newScheduler(p, s.Hosts)
	if err != nil {
		return nil, err
	}
	return func(now time.Time) Decision { return r.decideNext(s, now) }, nil
}

// WindowAt reports whether one of the windows is open, and a time until which the answer is valid.
func WindowAt(now time.Time, all ...Window) (bool, time.Time, error) {
	ws, err := Policy{Windows: all}.validateAndParseWindows()
	if err != nil {
		return false, time.Time{}, err
	}
	open, until := ws.isOpenAt(now)
	return open, until, nil
}
