package scheduler

import (
	"maps"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/timewindow"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// Timeline is a model of a rollout whose hosts take known times.
type Timeline struct {
	rollout.Schedule
	Starts map[string]time.Time
	End    time.Time
}

// Timeline is like [Rollout.Preview], for hosts that take the given times.
func (r *Rollout) Timeline(
	takes func(host string) time.Duration, start time.Time, out ...lifecycle.Disruption,
) (Timeline, error) {
	p, err := r.newSimulation(start, out)
	if err != nil {
		return Timeline{}, err
	}

	starts, ends := map[string]time.Time{}, map[string]time.Time{}
	for {
		started, d := p.startHosts()
		for _, host := range started {
			starts[host], ends[host] = p.now, p.now.Add(takes(host))
		}

		next := d.WaitUntil
		for _, end := range ends {
			next = timewindow.Earlier(next, end)
		}
		if next.IsZero() || isBlockedIndefinitely(d) {
			return Timeline{Schedule: p.finishSchedule(d), Starts: starts, End: p.now}, nil
		}

		p.now = next.In(start.Location()) // windows have their own zones
		maps.DeleteFunc(ends, func(host string, end time.Time) bool {
			if end.After(p.now) {
				return false
			}
			p.endHost(host)
			return true
		})
	}
}
