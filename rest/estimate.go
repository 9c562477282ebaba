package rest

import (
	"cmp"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// estimateTimeLeft estimates how long a job still needs. It assumes that each remaining node takes
// the median time of the finished nodes in its group, or in the whole job if its group has none. It
// ignores windows, soak times, waits for maintenance locks and job-level actions.
func estimateTimeLeft(j job.Status, now time.Time) (left time.Duration, ok bool) {
	nodes := withoutJobPhases(j.Hosts)
	var all []time.Duration
	byGroup := map[string][]time.Duration{}
	for _, h := range nodes {
		if h.State == job.HostDone && !h.Idle {
			took := h.Ended.Sub(h.Started)
			all = append(all, took)
			byGroup[h.Group] = append(byGroup[h.Group], took)
		}
	}
	isProgressing := j.State == lifecycle.StateOpen && j.Paused == "" && j.Halted == "" && j.Canceled == ""
	if all == nil || !isProgressing {
		return 0, false
	}

	overall := medianDuration(all)
	typical := map[string]time.Duration{}
	for group, times := range byGroup {
		typical[group] = medianDuration(times)
	}

	queues := map[string][]time.Duration{} // remaining time per node; one queue per group if Serial
	for _, h := range nodes {
		needs := cmp.Or(typical[h.Group], overall)
		queue := ""
		if j.Policy.Serial {
			queue = h.Group
		}
		switch h.State {
		case job.HostRunning:
			queues[queue] = slices.Insert(queues[queue], 0, max(0, needs-now.Sub(h.Started)))
		case job.HostWaiting:
			queues[queue] = append(queues[queue], needs)
		}
	}

	for group, queue := range queues {
		width := max(1, j.Policy.MaxConcurrent)
		if j.Policy.Serial {
			width = min(width, cmp.Or(j.Policy.MaxByGroup[group], j.Policy.MaxPerGroup, width))
		}
		left += estimateMakespan(queue, width)
	}
	return left, true
}

func withoutJobPhases(hosts []job.HostStatus) []job.HostStatus {
	return slices.DeleteFunc(slices.Clone(hosts), func(h job.HostStatus) bool { return rollout.IsJobPhase(h.Name) })
}

func medianDuration(times []time.Duration) time.Duration {
	slices.Sort(times)
	return times[len(times)/2]
}

// estimateMakespan returns how long the tasks take if they are assigned round-robin to width
// parallel lanes.
func estimateMakespan(tasks []time.Duration, width int) time.Duration {
	lanes := make([]time.Duration, max(1, min(width, len(tasks))))
	for i, task := range tasks {
		lanes[i%len(lanes)] += task
	}
	return slices.Max(lanes)
}
