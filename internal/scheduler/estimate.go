package scheduler

import (
	"cmp"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
)

// Estimate is a forecast for an open rollout.
type Estimate struct {
	Left    time.Duration // zero if unknown
	Overdue bool          // a running node is taking longer than usual
}

// Estimate returns how long the rollout still needs, including its soaks. Each remaining node takes
// the median time of the finished nodes in its group, or in the whole rollout if its group has
// none. Hosts that are not nodes take no time.
func (s Status) Estimate(now time.Time) (e Estimate) {
	state := &s.Hosts
	usual := state.medianTimesByGroup()
	dec, err := newDecider(s.Policy, state)
	if err != nil || len(usual) == 0 || cmp.Or(state.Paused, state.Halted, state.Canceled) != "" {
		return e
	}
	dec.countHosts(state)
	c := &dec.counts

	isBlocked := c.running == 0 && state.Blocker.Detail != ""
	isLate := false
	queues := map[queue][]time.Duration{}
	for i := range state.Hosts {
		h := &state.Hosts[i]
		var needs time.Duration
		if IsNode(h.Host) {
			needs = cmp.Or(usual[h.Group], usual[""])
		}
		q := dec.queueOf(i)
		switch {
		case h.isRunning():
			spent := now.Sub(h.Started)
			if needs > 0 {
				isLate = isLate || spent >= needs
				e.Overdue = e.Overdue || spent >= 2*needs
			}
			queues[q] = slices.Insert(queues[q], 0, max(0, needs-spent))
		case h.isWaiting():
			isBlocked = isBlocked || h.Held != ""
			queues[q] = append(queues[q], needs)
		}
	}

	left := dec.sumQueuesAndSoaks(queues, now).Round(time.Second)
	if isLate && left == 0 {
		e.Overdue = true
	}
	isWindowOpen := s.Policy.MayStartAt(now) && s.Policy.MayStartAt(now.Add(left))
	fitsWindow := c.waiting == 0 || isWindowOpen
	if !isBlocked && fitsWindow {
		e.Left = left
	}
	return e
}

// queue identifies hosts that may run side by side. Queues run one after the other.
type queue struct{ wave, group, width int }

func (dec *decider) queueOf(i int) queue {
	q := queue{wave: max(dec.wave[i], dec.counts.lastOpenedWave), width: min(dec.width, dec.maxUnavailable)}
	if dec.Serial || dec.canaryPerGroup {
		q.group = dec.group[i]
		q.width = min(q.width, cmp.Or(dec.groupWidth[q.group], q.width))
	}
	return q
}

func (dec *decider) sumQueuesAndSoaks(queues map[queue][]time.Duration, now time.Time) (sum time.Duration) {
	waves := map[int]bool{}
	for q, tasks := range queues {
		waves[q.wave] = true
		lanes := make([]time.Duration, max(1, min(q.width, len(tasks))))
		for i, task := range tasks {
			lanes[i%len(lanes)] += task
		}
		sum += slices.Max(lanes)
	}
	if len(waves) == 0 {
		return 0
	}

	soak := time.Duration(dec.Waves.Soak)
	if isBetweenWaves := !waves[dec.counts.lastOpenedWave]; isBetweenWaves {
		sum += max(0, soak-now.Sub(dec.counts.lastEnd))
	}
	return sum + soak*time.Duration(len(waves)-1)
}

// medianTimesByGroup returns the median time of the finished nodes. The group "" has all of them.
func (s *State) medianTimesByGroup() map[string]time.Duration {
	times := map[string][]time.Duration{}
	for i := range s.Hosts {
		if h := &s.Hosts[i]; h.Outcome == lifecycle.OutcomeDone && !h.Idle && IsNode(h.Host) {
			for _, group := range slices.Compact([]string{"", h.Group}) {
				times[group] = append(times[group], h.Ended.Sub(h.Started))
			}
		}
	}

	medians := map[string]time.Duration{}
	for group, list := range times {
		slices.Sort(list)
		medians[group] = list[len(list)/2]
	}
	return medians
}
