package scheduler

import (
	"cmp"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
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
	queues := map[queue][]task{}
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
			queues[q] = slices.Insert(queues[q], 0, task{dec.group[i], max(0, needs-spent)})
		case h.isWaiting():
			isBlocked = isBlocked || h.Held != ""
			queues[q] = append(queues[q], task{dec.group[i], needs})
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

// Estimate returns how long a rollout that has not started takes, including its soaks but no wait
// for a window. timeOf returns the time for one host, or 0 if the host has no work.
//
// isNarrow is true if a higher MaxConcurrent would shorten the rollout, provided that
// MaxUnavailable rises with it.
func (r *Rollout) Estimate(timeOf func(host string) time.Duration) (total time.Duration, isNarrow bool) {
	wide := *r
	wide.Policy.MaxConcurrent, wide.Policy.MaxUnavailable = len(r.Hosts), rollout.IntOrPercent{}

	total = r.sumTimes(timeOf)
	return total, wide.sumTimes(timeOf) < total
}

// sumTimes returns 0 for an invalid rollout.
func (r *Rollout) sumTimes(timeOf func(host string) time.Duration) time.Duration {
	sim, err := r.newSimulation(time.Now(), nil)
	if err != nil {
		return 0
	}

	dec, queues := sim.rules, map[queue][]task{}
	for i := range sim.state.Hosts {
		if needs := timeOf(sim.state.Hosts[i].Host); needs > 0 {
			q := dec.queueOf(i)
			queues[q] = append(queues[q], task{dec.group[i], needs})
		}
	}
	return dec.sumQueuesAndSoaks(queues, sim.now)
}

// queue identifies hosts that may run side by side. Queues run one after the other. A group waits
// for more groups than any of those do, so their number separates it from them.
type queue struct{ wave, group, groupsBefore int }

// task is the time that a host of a group still needs.
type task struct {
	group int
	needs time.Duration
}

func (dec *decider) queueOf(i int) queue {
	q := queue{wave: max(dec.wave[i], dec.counts.lastOpenedWave)}
	if dec.Serial || dec.canaryPerGroup {
		q.group = dec.group[i]
	}
	if dec.after != nil {
		q.groupsBefore = len(dec.after[dec.group[i]])
	}
	return q
}

// timeOfQueue returns the time at the rollout's width, or that of the slowest group at its own.
func (dec *decider) timeOfQueue(tasks []task) time.Duration {
	byGroup := map[int][]task{}
	for _, t := range tasks {
		byGroup[t.group] = append(byGroup[t.group], t)
	}

	longest := timeAtWidth(tasks, min(dec.width, dec.maxUnavailable))
	for group, own := range byGroup {
		longest = max(longest, timeAtWidth(own, cmp.Or(dec.groupWidth[group], len(own))))
	}
	return longest
}

func timeAtWidth(tasks []task, width int) time.Duration {
	lanes := make([]time.Duration, max(1, min(width, len(tasks))))
	for i, t := range tasks {
		lanes[i%len(lanes)] += t.needs
	}
	return slices.Max(lanes)
}

func (dec *decider) sumQueuesAndSoaks(queues map[queue][]task, now time.Time) (sum time.Duration) {
	waves := map[int]bool{}
	for q, tasks := range queues {
		waves[q.wave] = true
		sum += dec.timeOfQueue(tasks)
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
