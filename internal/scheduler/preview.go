package scheduler

import (
	"container/heap"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/timewindow"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// Preview computes the schedule of [Rollout.Run] with the same decisions and changes nothing.
// durations returns the expected time of each host, and out lists hosts that stay out of service
// throughout, unless IsOutAfterRun says otherwise. Health is assumed to pass. A zero start means
// now. Hosts that cannot be started because of out are in the schedule's NotStarted.
//
// An invalid policy or list of hosts is [lifecycle.Invalid].
func (r *Rollout) Preview(
	durations func(host string) time.Duration, start time.Time, out ...lifecycle.Disruption,
) (rollout.Schedule, error) {
	if durations == nil {
		return rollout.Schedule{}, lifecycle.Invalid.Errorf(
			"durations is nil: pass a function that returns how long each host takes",
		)
	}
	a, err := r.buildPlanArgs()
	if err != nil {
		return rollout.Schedule{}, lifecycle.Wrap(err, "")
	}
	if start.IsZero() {
		start = time.Now()
	}
	p := simulation{
		state: a.initialState(), durations: durations, now: start, Schedule: rollout.Schedule{Start: start, End: start},
	}
	p.rules, err = newDecider(a.Policy, p.state.Hosts)
	if err != nil {
		return rollout.Schedule{}, lifecycle.Wrap(err, "")
	}
	p.index, p.isOutAfterRun = p.state.indexByHost(), r.IsOutAfterRun
	p.state.needs, p.state.deferrals = r.Needs, r.Deferred
	p.state.Healthy = p.rules.waves
	p.state.setDisruptions(out, p.index)
	p.waves = make([]rollout.WaveSlot, p.rules.waves)
	p.run()
	return p.Schedule, nil
}

// simulation is a simulated rollout.
type simulation struct {
	rollout.Schedule
	rules     *decider
	state     State
	index     map[string]int
	durations func(string) time.Duration
	now       time.Time
	ends      hostEndHeap
	waves     []rollout.WaveSlot

	isOutAfterRun func(host string) bool // may be nil
}

func (p *simulation) run() {
	for {
		d := p.rules.decideNext(&p.state, p.now)
		p.applyDecision(d)
		switch {
		case len(d.Start)+len(d.Defer) > 0:
			continue
		case d.Done || !p.advanceClock(d.WaitUntil):
			p.finishSchedule(d)
			return
		}
	}
}

func (p *simulation) applyDecision(d Decision) {
	if d.Halt != "" {
		p.state.Halted = d.Halt
	}
	p.state.updateDeadlineTimers(d, p.now)
	for _, deferral := range d.Defer {
		p.deferHost(deferral)
	}
	unavailable := p.rules.counts.unavailable
	for _, host := range d.Start {
		i := p.index[host]
		p.startHost(i)
		if p.state.Hosts[i].Disruption == nil {
			unavailable++
		}
	}
	if unavailable > len(p.Peak.Hosts) {
		p.recordPeakUnavailability()
	}
}

func (p *simulation) deferHost(d Deferral) {
	if p.Deferred == nil {
		p.Deferred = map[string]string{}
	}
	rec := d.toRecord()
	p.Deferred[d.Host] = rec.Message
	p.state.Hosts[p.index[d.Host]].markEnded(rec, p.now)
}

func (p *simulation) startHost(i int) {
	h := &p.state.Hosts[i]
	h.Started, p.state.LastStarted = p.now, i+1
	wave := p.rules.wave[i]
	end := p.now.Add(max(0, p.durations(h.Host)))
	p.Hosts = append(p.Hosts, rollout.Slot{Host: h.Host, Group: h.Group, Wave: wave + 1, Start: p.now, End: end})
	heap.Push(&p.ends, hostEnd{end, i})
	w := &p.waves[wave]
	w.Hosts++
	if w.Hosts == 1 {
		w.Wave, w.Start = wave+1, p.now
	}
	if end.After(w.End) {
		w.End = end
	}
}

// recordPeakUnavailability records this moment if it has the most unavailable hosts so far.
func (p *simulation) recordPeakUnavailability() {
	p.Peak = rollout.Moment{Time: p.now}
	for i := range p.state.Hosts {
		if h := &p.state.Hosts[i]; h.isRunning() || h.Disruption != nil {
			p.Peak.Hosts = append(p.Peak.Hosts, h.Host)
		}
	}
	for _, o := range p.state.OtherDisruptions {
		p.Peak.Hosts = append(p.Peak.Hosts, o.Host)
	}
}

// advanceClock moves the clock to the next event and reports whether there is one.
func (p *simulation) advanceClock(until time.Time) bool {
	next := until
	if len(p.ends) > 0 {
		next = timewindow.Earlier(next, p.ends[0].time)
	}
	if next.IsZero() {
		return false
	}
	p.now = next.In(p.Start.Location()) // windows have their own zones
	for len(p.ends) > 0 && !p.ends[0].time.After(p.now) {
		h := &p.state.Hosts[heap.Pop(&p.ends).(hostEnd).host]
		h.markEnded(journal.Record{Outcome: lifecycle.OutcomeDone}, p.now)
		switch {
		case p.isOutAfterRun == nil:
		case p.isOutAfterRun(h.Host):
			h.Disruption = &lifecycle.Disruption{Host: h.Host, Reason: "left out of service by this job"}
		default:
			h.Disruption = nil
		}
		p.End = p.now
	}
	return true
}

func (p *simulation) finishSchedule(d Decision) {
	for _, w := range p.waves {
		if w.Hosts > 0 {
			p.Waves = append(p.Waves, w)
		}
	}
	for i := range p.state.Hosts {
		if p.state.Hosts[i].isWaiting() {
			p.NotStarted = append(p.NotStarted, p.state.Hosts[i].Host)
		}
	}
	if len(p.NotStarted) == 0 {
		return
	}
	p.End = p.now
	p.Reason = p.state.Halted
	if p.Reason == "" {
		p.Reason = formatBlockReasons(d.Reasons)
	}
}

type hostEnd struct {
	time time.Time
	host int
}

// hostEndHeap is a heap; hosts that end at the same time do so in their order.
type hostEndHeap []hostEnd

func (e hostEndHeap) Len() int      { return len(e) }
func (e hostEndHeap) Swap(i, j int) { e[i], e[j] = e[j], e[i] }
func (e hostEndHeap) Less(i, j int) bool {
	if e[i].time.Equal(e[j].time) {
		return e[i].host < e[j].host
	}
	return e[i].time.Before(e[j].time)
}

// Push is part of [heap.Interface].
func (e *hostEndHeap) Push(x any) { *e = append(*e, x.(hostEnd)) }

// Pop is part of [heap.Interface].
func (e *hostEndHeap) Pop() any {
	last := (*e)[len(*e)-1]
	*e = (*e)[:len(*e)-1]
	return last
}
