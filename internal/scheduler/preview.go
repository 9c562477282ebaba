package scheduler

import (
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// Preview computes the schedule of [Rollout.Run] with the same decisions and changes nothing. out
// lists hosts that stay out of service throughout, unless IsOutAfterRun says otherwise. Hosts that
// cannot be started because of out are in the schedule's NotStarted. Health is assumed to pass.
//
// Runs take no time, so Policy.NotAfter defers only the hosts that NotBefore, the windows and the
// soak times alone would delay that long.
//
// An invalid policy or list of hosts is [lifecycle.Invalid].
func (r *Rollout) Preview(out ...lifecycle.Disruption) (rollout.Schedule, error) {
	sim, err := r.newSimulation(time.Now(), out)
	if err != nil {
		return rollout.Schedule{}, lifecycle.Wrap(err, "")
	}

	return sim.run(), nil
}

// Width returns the largest number of hosts that would run at once, or 0 for an invalid rollout.
func (r *Rollout) Width() int {
	anyTime := *r
	anyTime.Policy.Windows, anyTime.Policy.NotAfter = nil, time.Time{}
	sim, err := anyTime.newSimulation(time.Now(), nil)
	if err != nil {
		return 0
	}
	sim.run()
	return sim.width
}

// IsBlockedByLimit reports whether the hosts in out use up Policy.MaxUnavailable, so that the
// rollout would wait without ever starting a node. Unlike Preview, it stops at the first start.
func (r *Rollout) IsBlockedByLimit(out ...lifecycle.Disruption) bool {
	sim, err := r.newSimulation(time.Now(), out)
	if err != nil {
		return false
	}
	for {
		started, d := sim.startHosts()
		if len(started) == 0 {
			return d.Blocked && SuggestedLimit(d.Reasons) > 0
		}
		if slices.ContainsFunc(started, IsNode) {
			return false
		}
		for _, host := range started {
			sim.endHost(host)
		}
	}
}

func (s *simulation) run() rollout.Schedule {
	for {
		started, d := s.startHosts()
		s.width = max(s.width, len(started))
		for _, host := range started {
			s.endHost(host)
		}
		switch {
		case len(started) > 0: // decide again at the same time
		case d.Done || d.WaitUntil.IsZero() || isBlockedIndefinitely(d):
			return s.finishSchedule(d)
		default:
			s.now = d.WaitUntil
		}
	}
}

// isBlockedIndefinitely reports whether only a change in the cluster would let another host start.
func isBlockedIndefinitely(d Decision) bool {
	expires := func(b BlockReason) bool { return !b.Until.IsZero() }
	return d.Blocked && !slices.ContainsFunc(d.Reasons, expires)
}

// simulation is a simulated rollout.
type simulation struct {
	schedule rollout.Schedule
	rules    *decider
	state    State
	index    map[string]int
	now      time.Time
	width    int // the most hosts that have run at once

	isOutAfterRun func(host string) bool // may be nil
}

func (r *Rollout) newSimulation(now time.Time, out []lifecycle.Disruption) (*simulation, error) {
	args, err := r.buildPlanArgs()
	if err != nil {
		return nil, err
	}

	sim := &simulation{state: args.initialState(), now: now, isOutAfterRun: r.IsOutAfterRun}
	sim.rules, err = newDecider(args.Policy, &sim.state)
	if err != nil {
		return nil, err
	}

	sim.index = sim.state.indexByHost()
	sim.state.needs = r.Needs
	sim.state.deferrals = r.Deferred
	sim.state.Healthy = len(sim.state.Hosts)
	sim.state.setDisruptions(out, sim.index)
	return sim, nil
}

// startHosts starts or defers every host whose turn has come. It returns the started hosts, and the
// decision to start no more.
func (s *simulation) startHosts() (started []string, _ Decision) {
	for {
		d := s.rules.decideNext(&s.state, s.now)
		if !d.startsOrDefers() {
			return started, d
		}

		for _, deferral := range d.Defer {
			s.deferHost(deferral)
		}
		for _, host := range d.Start {
			s.startHost(host)
		}
		started = append(started, d.Start...)
	}
}

func (s *simulation) deferHost(d Deferral) {
	if s.schedule.Deferred == nil {
		s.schedule.Deferred = map[string]string{}
	}
	rec := d.toRecord()
	s.schedule.Deferred[d.Host] = rec.Message
	s.state.Hosts[s.index[d.Host]].markEnded(rec, s.now)
}

func (s *simulation) startHost(host string) {
	i := s.index[host]
	h := &s.state.Hosts[i]
	h.Started = s.now
	s.state.LastStarted = i + 1
	s.schedule.Hosts = append(s.schedule.Hosts, rollout.Slot{Host: host, Group: h.Group, Wave: s.rules.wave[i] + 1})
}

func (s *simulation) endHost(host string) {
	h := &s.state.Hosts[s.index[host]]
	h.markEnded(journal.Record{Outcome: lifecycle.OutcomeDone}, s.now)
	switch {
	case s.isOutAfterRun == nil:
	case s.isOutAfterRun(host):
		h.Disruption = &lifecycle.Disruption{Host: host, Reason: "left out of service by this job"}
	default:
		h.Disruption = nil
	}
}

func (s *simulation) finishSchedule(last Decision) rollout.Schedule {
	for i := range s.state.Hosts {
		if h := &s.state.Hosts[i]; h.isWaiting() {
			s.schedule.NotStarted = append(s.schedule.NotStarted, h.Host)
		}
	}
	s.schedule.Reason = formatBlockReasons(last.Reasons)
	s.schedule.SuggestedLimit = SuggestedLimit(last.Reasons)
	return s.schedule
}
