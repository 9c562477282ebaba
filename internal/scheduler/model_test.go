package scheduler_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/scheduler"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// The oracle is a second implementation of the rules, which shares no code with the package. From
// the events so far, in whole seconds since the beginning, it computes which hosts may be started.

const never = int64(-1)

// modelHost is the past and the future of one host.
type modelHost struct {
	started, ended  int64
	deferred        bool
	failed, skipped bool
	held            bool
	isCanary        bool
	out             bool   // unavailable for a reason outside the rollout
	by              string // who took it out of service; empty if it is broken
	group           int

	takes int64 // how long it will run
	fails bool
}

func (h *modelHost) isWaiting() bool { return h.started == never && h.ended == never }
func (h *modelHost) isRunning() bool { return h.started != never && h.ended == never }

// isSetAside reports whether an operator has held the host, or taken it out of service.
func (h *modelHost) isSetAside() bool {
	isOutOnPurpose := h.out && h.by != ""
	return h.held || isOutOnPurpose
}

type modelEvent struct {
	at    int64
	host  int
	apply func()
}

// rolloutModel is a rollout without I/O. The seed determines all events; Decide determines which
// hosts start when.
type rolloutModel struct {
	canaryPerGroup bool
	rng            *rand.Rand
	policy         rollout.Policy
	windowSet      int // index into windowSets; -1 for no windows
	base           time.Time
	hosts          []modelHost
	others         int // unavailable hosts outside the rollout

	events    []modelEvent
	unhealthy [][2]int64 // Health fails from, until
	now       int64
	paused    bool
	canceled  bool
	halted    bool
	unknown   bool  // Unavailable is failing
	last      int   // the host that started last
	healthy   int   // the last wave whose health gate has passed
	waves     []int // by host

	state     scheduler.State
	decide    func(time.Time) scheduler.Decision
	shuffle   *rand.Rand
	starts    []string // "time host", for comparison
	problem   string   // the first violation
	decisions int
	seen      map[string]int // how often each rule blocked or halted the rollout
}

func randomIntOrPercent(rng *rand.Rand, n int) rollout.IntOrPercent {
	switch rng.IntN(4) {
	case 0:
		return rollout.IntOrPercent{Count: 1 + rng.IntN(max(1, n/4))}
	case 1:
		return rollout.IntOrPercent{Percent: 1 + rng.IntN(60)}
	case 2:
		return rollout.IntOrPercent{Percent: 1 + rng.IntN(60), Count: 1 + rng.IntN(max(1, n/4))}
	}
	return rollout.IntOrPercent{}
}

func withProbability(rng *rand.Rand, percent int) bool { return rng.IntN(100) < percent }

// windowSets are maintenance windows, most with a start time just before a change of the clocks.
var windowSets = []struct {
	base    time.Time
	windows []rollout.Window
}{
	{
		mustParseTime("2026-03-27T12:00:00Z"),
		[]rollout.Window{{Location: "Europe/Zurich", Start: "22:00", End: "05:00"}},
	},
	{
		mustParseTime("2026-03-28T20:00:00Z"),
		[]rollout.Window{{Location: "Europe/Zurich", Start: "02:30", End: "04:00"}},
	},
	{
		mustParseTime("2026-10-24T15:00:00Z"),
		[]rollout.Window{{Location: "Europe/Zurich", Start: "22:00", End: "02:30"}},
	},
	{
		mustParseTime("2026-10-24T15:00:00Z"), []rollout.Window{
			{Location: "Europe/Zurich", Start: "02:15", End: "02:45"}, {Location: "UTC", Start: "12:00", End: "13:00"},
		},
	},
	{
		mustParseTime("2026-11-20T09:00:00Z"),
		[]rollout.Window{{Start: "00:00", End: "00:00", Days: []time.Weekday{time.Saturday, time.Sunday}}},
	},
	{
		mustParseTime("2026-11-01T00:00:00Z"), []rollout.Window{
			{Location: "America/New_York", Start: "01:00", End: "03:00"},
			{Location: "Asia/Kolkata", Start: "23:45", End: "06:10"},
		},
	},
}

func mustParseTime(text string) time.Time {
	t, err := time.Parse(time.RFC3339, text)
	if err != nil {
		panic(err)
	}
	return t
}

const windowDays = 60

// openMinutes returns, for each set and minute since its beginning, whether a window is open. The
// clocks are read minute by minute: a window opens when they first show its start or a later time
// on a day, and closes when they next show its end or a later time.
var openMinutes = sync.OnceValue(func() (all [][]bool) {
	for _, set := range windowSets {
		open := make([]bool, windowDays*24*60)
		for _, w := range set.windows {
			markOpenMinutes(set.base, w, open)
		}
		all = append(all, open)
	}
	return all
})

func markOpenMinutes(base time.Time, w rollout.Window, open []bool) {
	zone, err := time.LoadLocation(w.Location)
	if err != nil {
		return // Decider reports the error
	}

	const lead = 3 * 24 * 60
	seen := map[string]bool{} // days on which it has opened
	isOpen, closeKey := false, ""
	for m := -lead; m < len(open); m++ {
		local := base.Add(time.Duration(m) * time.Minute).In(zone)
		day, clock := local.Format("2006-01-02"), local.Format("15:04")
		if isOpen && day+clock >= closeKey {
			isOpen = false
		}

		if clock >= w.Start && !seen[day] {
			seen[day] = true
			closeDay := day
			if w.End <= w.Start {
				nextDay := time.Date(local.Year(), local.Month(), local.Day()+1, 0, 0, 0, 0, time.UTC)
				closeDay = nextDay.Format(time.DateOnly)
			}
			isListedDay := len(w.Days) == 0 || slices.Contains(w.Days, local.Weekday())
			if m > -lead && isListedDay && day+clock < closeDay+w.End {
				isOpen, closeKey = true, closeDay+w.End
			}
		}

		if m >= 0 && isOpen {
			open[m] = true
		}
	}
}

// newRolloutModel generates a policy, hosts and events from seed. The second seed, shuffle, decides
// only the order of simultaneous events.
func newRolloutModel(seed, shuffle uint64) *rolloutModel {
	rng := rand.New(rand.NewPCG(seed, 1))
	m := &rolloutModel{
		rng: rng, shuffle: rand.New(rand.NewPCG(seed, shuffle)), windowSet: -1, last: -1,
		base: mustParseTime("2026-11-20T00:00:00Z"),
	}
	n := 10 + rng.IntN(20)
	if withProbability(rng, 25) {
		n = 10 + rng.IntN(191)
	}

	p := &m.policy
	p.MaxConcurrent = rng.IntN(min(n, 20))
	p.MaxUnavailable = randomIntOrPercent(rng, n)
	p.DisruptionDeadline = lifecycle.Duration(time.Duration(1+rng.IntN(4)) * time.Hour)
	if withProbability(rng, 30) {
		p.Canary = rng.IntN(4)
	}
	if withProbability(rng, 40) {
		p.Waves = rollout.Waves{Size: randomIntOrPercent(rng, n)}
		p.Waves.Soak = lifecycle.Duration(time.Duration(rng.IntN(3)*rng.IntN(900)) * time.Second)
	}
	p.Budget = rollout.Budget{Total: randomIntOrPercent(rng, n), MinTried: rng.IntN(10)}
	if withProbability(rng, 50) {
		p.Budget.Total = rollout.IntOrPercent{Percent: 100}
	}
	groups := 1 + rng.IntN(6)
	if withProbability(rng, 30) {
		p.MaxPerGroup = 1 + rng.IntN(3)
	}
	p.Serial = withProbability(rng, 15)
	if withProbability(rng, 20) {
		m.windowSet = rng.IntN(len(windowSets))
		m.base, p.Windows = windowSets[m.windowSet].base, windowSets[m.windowSet].windows
	}

	m.canaryPerGroup = p.Canary > 0 && seed%2 == 0
	m.state.SetCanaryPerGroup(m.canaryPerGroup)

	failing := []int{0, 0, 3, 20}[rng.IntN(4)]
	coarse := int64(1 + rng.IntN(2)*299) // makes many things happen at one time
	span := int64(max(1, n/max(1, p.MaxConcurrent))) * 1200
	m.state.Hosts = make([]scheduler.HostState, n)
	for i := range n {
		h := modelHost{
			started: never, ended: never, group: rng.IntN(groups), takes: coarse * (1 + rng.Int64N(1800)/coarse),
			fails: withProbability(rng, failing),
		}
		if p.Serial || m.canaryPerGroup {
			h.group = i * groups / n
		}
		m.hosts = append(m.hosts, h)
		m.state.Hosts[i] = scheduler.HostState{Host: fmt.Sprintf("n%03d", i), Group: string(rune('a' + h.group))}
	}

	m.generateEvents(span, coarse)
	m.assignWaves()
	if p.Waves.Size != (rollout.IntOrPercent{}) || p.Canary > 0 {
		for range rng.IntN(3) {
			from := rng.Int64N(span + 1)
			m.unhealthy = append(m.unhealthy, [2]int64{from, from + rng.Int64N(4*3600)})
		}
	}
	return m
}

// generateEvents draws the events from the seed.
func (m *rolloutModel) generateEvents(span, coarse int64) {
	rng, n := m.rng, len(m.hosts)
	at := func() int64 { return rng.Int64N(span+1) / coarse * coarse }
	add := func(at int64, host int, apply func()) { m.events = append(m.events, modelEvent{at, host, apply}) }
	pair := func(host int, on, off func()) {
		from := at()
		add(from, host, on)
		add(from+coarse*(1+rng.Int64N(5400)/coarse), host, off)
	}

	used := map[int]bool{} // at most one incident per host
	for range rng.IntN(1 + n/4) {
		i := rng.IntN(n)
		if used[i] {
			continue
		}
		used[i] = true

		h, s := &m.hosts[i], &m.state.Hosts[i]
		hold := func() {
			if h.isWaiting() {
				h.held, s.Held = true, "by ops"
			}
		}
		switch rng.IntN(6) {
		case 0:
			pair(i, hold, func() { h.held, s.Held = false, "" })
		case 1:
			pair(i, hold, func() { m.skipHost(i) })
		case 2:
			add(at(), i, func() { m.skipHost(i) })
		default:
			by := []string{"", "ops"}[rng.IntN(2)]
			on := func() {
				h.out, h.by = true, by
				s.Disruption = &lifecycle.Disruption{Host: s.Host, By: by}
			}
			off := func() {
				h.out, h.by = false, ""
				s.Disruption = nil
			}
			if withProbability(rng, 5) {
				add(at(), i, on) // it never returns
			} else {
				pair(i, on, off)
			}
		}
	}

	const noHost = -1
	if withProbability(rng, 20) {
		pair(noHost, func() {
			m.others++
			m.state.OtherDisruptions = []lifecycle.Disruption{{Host: "x"}}
		}, func() {
			m.others--
			m.state.OtherDisruptions = nil
		})
	}
	if withProbability(rng, 20) {
		pause := func() { m.paused, m.state.Paused = true, "by ops" }
		resume := func() { m.paused, m.state.Paused = false, "" }
		pair(noHost, pause, resume)
	}
	if withProbability(rng, 10) {
		fail := func() { m.unknown, m.state.DisruptionError = true, "no response" }
		repair := func() { m.unknown, m.state.DisruptionError = false, "" }
		pair(noHost, fail, repair)
	}
	if withProbability(rng, 3) {
		add(at(), noHost, func() { m.canceled, m.state.Canceled = true, "by ops" })
	}

	slices.SortStableFunc(m.events, func(a, b modelEvent) int { return int(a.at - b.at) })
}

func (m *rolloutModel) skipHost(i int) {
	if h := &m.hosts[i]; h.isWaiting() {
		s := &m.state.Hosts[i]
		h.skipped, s.Outcome = true, lifecycle.OutcomeSkipped
		h.ended, s.Ended = m.now, m.timeAt(m.now)
		h.held, s.Held = false, ""
		m.assignWaves()
	}
}

func (m *rolloutModel) timeAt(at int64) time.Time { return m.base.Add(time.Duration(at) * time.Second) }

func expectedHostCount(a rollout.IntOrPercent, n, none int) int {
	out := none
	if a.Count > 0 {
		out = a.Count
	}
	if a.Percent > 0 {
		s := int(float64(n*a.Percent)/100 + 1e-9)
		if s < 1 {
			s = 1
		}
		if a.Count == 0 || s < out {
			out = s
		}
	}
	return out
}

// assignWaves gives every host its wave: canaries, then waves of equal size. With canaryPerGroup,
// that starts over in each group.
func (m *rolloutModel) assignWaves() {
	n, p := len(m.hosts), m.policy
	if p.Waves.Size == (rollout.IntOrPercent{}) && p.Canary == 0 && p.Waves.Soak > 0 {
		p.Waves.Size.Count = max(1, p.MaxConcurrent)
	}

	m.waves = nil
	wave, missingCanaries, room := -1, 0, 0
	for i := range m.hosts {
		h := &m.hosts[i]
		if i == 0 || m.canaryPerGroup && h.group != m.hosts[i-1].group {
			missingCanaries, room = p.Canary, 0
			wave += min(p.Canary, 1)
		}

		h.isCanary = missingCanaries > 0
		switch {
		case h.isCanary && (h.deferred || h.skipped): // the next host replaces it
		case h.isCanary:
			missingCanaries--
		case room == 0:
			wave++
			room = expectedHostCount(p.Waves.Size, n, n) - 1
		default:
			room--
		}
		m.waves = append(m.waves, wave)
	}
}

// modelSummary is a summary of the facts at this moment.
type modelSummary struct {
	running, unavailable, opened int
	inGroup                      [8]int
	lastEnd                      int64
	openBelow                    int // the lowest wave with a host that neither ended nor is set aside
	openCanary                   int // the lowest wave with a canary that has not ended
	turn                         int // the only group that may continue; -1 for any
}

func (m *rolloutModel) summarizeHosts() modelSummary {
	s := modelSummary{lastEnd: never, openBelow: 1 << 30, openCanary: 1 << 30, turn: -1, unavailable: m.others}

	// What a later group has tested opens no wave for the first group that has a host to start.
	next := slices.IndexFunc(m.hosts, func(h modelHost) bool { return h.isWaiting() && !h.isSetAside() })
	isLaterGroup := func(h *modelHost) bool { return m.canaryPerGroup && next >= 0 && h.group > m.hosts[next].group }

	for i := range m.hosts {
		h := &m.hosts[i]
		if h.isRunning() {
			s.running++
			s.inGroup[h.group]++
		}
		if h.isRunning() || h.out {
			s.unavailable++
		}
		if h.started != never {
			s.lastEnd = max(s.lastEnd, h.ended)
		}
		if h.started != never && !isLaterGroup(h) {
			s.opened = max(s.opened, m.waves[i])
		}
		blocksLaterWaves := h.isRunning() || !h.isSetAside()
		if h.ended == never && blocksLaterWaves {
			s.openBelow = min(s.openBelow, m.waves[i])
		}
		if h.ended == never && h.isCanary {
			s.openCanary = min(s.openCanary, m.waves[i])
		}
	}
	return s
}

func (m *rolloutModel) isWindowOpen(at int64) bool {
	return m.windowSet < 0 || openMinutes()[m.windowSet][at/60]
}

// isWaveOpen reports whether hosts of that wave may be started, without regard to Health.
func (m *rolloutModel) isWaveOpen(s *modelSummary, wave int) bool {
	if wave <= s.opened {
		return true
	}
	soaked := s.lastEnd == never || m.now >= s.lastEnd+int64(time.Duration(m.policy.Waves.Soak)/time.Second)
	return s.openBelow == wave && s.running == 0 && s.openCanary >= wave && soaked
}

// findCurrentGroup sets s.turn if groups run one after the other.
func (m *rolloutModel) findCurrentGroup(s *modelSummary) {
	if !m.policy.Serial {
		return
	}

	first := -1
	for i := range m.hosts {
		h := &m.hosts[i]
		if h.isRunning() {
			s.turn = h.group
			return
		}
		if !h.isWaiting() || h.isSetAside() || !m.isWaveOpen(s, m.waves[i]) {
			continue
		}
		if m.last >= 0 && h.group == m.hosts[m.last].group {
			first = h.group
			break
		}
		if first < 0 {
			first = h.group
		}
	}

	s.turn = first
	for i := range m.hosts { // the loop above may have stopped before a running host
		if m.hosts[i].isRunning() {
			s.turn = m.hosts[i].group
		}
	}
}

// ruleBlockingHost returns the rule that forbids the start of a waiting host, or "".
func (m *rolloutModel) ruleBlockingHost(s *modelSummary, i int) string {
	h := &m.hosts[i]
	limit := expectedHostCount(m.policy.MaxUnavailable, len(m.hosts), max(1, m.policy.MaxConcurrent))
	switch {
	case !m.isWaveOpen(s, m.waves[i]):
		return "waves"
	case m.waves[i] > max(s.opened, m.healthy), m.canaryPerGroup && s.opened < m.waves[i] && m.waves[i] < m.healthy:
		return "health gate"
	case !m.isWindowOpen(m.now):
		return "windows"
	case s.running >= max(1, m.policy.MaxConcurrent):
		return "max-concurrent"
	case !h.out && s.unavailable >= limit:
		return fmt.Sprintf("max unavailable: %d are, %d may be", s.unavailable, limit)
	case m.policy.MaxPerGroup > 0 && s.inGroup[h.group] >= m.policy.MaxPerGroup:
		return "per group"
	case s.turn >= 0 && h.group != s.turn:
		return "serial groups"
	}
	return ""
}

// firstStartableHost returns the first host that may be started now, or -1; and whether Health has
// to be asked first.
func (m *rolloutModel) firstStartableHost() (host int, needsHealthCheck bool) {
	if m.ruleBlockingAllStarts() != "" {
		return -1, false
	}

	s := m.summarizeHosts()
	m.findCurrentGroup(&s)
	for i := range m.hosts {
		if h := &m.hosts[i]; !h.isWaiting() || h.isSetAside() {
			continue
		}
		switch m.ruleBlockingHost(&s, i) {
		case "":
			return i, false
		case "health gate":
			return -1, true
		}
	}
	return -1, false
}

// ruleBlockingAllStarts returns the rule that forbids every start.
func (m *rolloutModel) ruleBlockingAllStarts() string {
	switch {
	case m.canceled:
		return "canceled"
	case m.halted:
		return "halted"
	case m.paused:
		return "paused"
	case m.unknown:
		return "the unavailable hosts are unknown"
	}
	return ""
}

// isBudgetExceeded reports whether more hosts failed than the policy accepts.
func (m *rolloutModel) isBudgetExceeded() bool {
	tried, failed := 0, 0
	for _, h := range m.hosts {
		if h.failed && h.isCanary {
			return true
		}
		if h.skipped || h.deferred {
			continue
		}
		if h.ended != never {
			tried++
		}
		if h.failed {
			failed++
		}
	}

	a := m.policy.Budget.Total
	limitsCount := a.Percent == 0 || a.Count > 0
	if limitsCount && failed > a.Count {
		return true
	}
	return a.Percent > 0 && tried >= m.policy.Budget.MinTried && tried > 0 &&
		float64(failed)/float64(tried) > float64(a.Percent)/100+1e-9
}

func (m *rolloutModel) reportViolation(format string, args ...any) {
	if m.problem == "" {
		m.problem = fmt.Sprintf("at %d s: ", m.now) + fmt.Sprintf(format, args...)
	}
}

// run runs the rollout, checks every decision, and returns the final state.
func (m *rolloutModel) run() (state lifecycle.State) {
	decide, err := scheduler.Decider(m.policy, &m.state)
	if err != nil {
		m.reportViolation("%v", err)
		return ""
	}

	m.decide = decide
	var waitUntil time.Time
	onlyTimePassed := false // no event has happened since the last decision
	for m.problem == "" {
		before := len(m.starts)
		d := m.decideAll()
		wouldStillSleep := waitUntil.IsZero() || waitUntil.After(m.timeAt(m.now))
		if onlyTimePassed && len(m.starts) > before && wouldStillSleep {
			m.reportViolation("a start was possible, but the decision before said to wait until %v", waitUntil)
		}
		if d.Done {
			m.checkEnd(d)
			return d.State
		}

		waitUntil = d.WaitUntil
		if !waitUntil.IsZero() && !waitUntil.After(m.timeAt(m.now)) {
			m.reportViolation("told to wait until %v, which is not in the future", waitUntil)
		}
		onlyTimePassed = m.advanceClock(waitUntil)
		if m.decisions > 100_000 {
			m.reportViolation("it does not end")
		}
	}
	return ""
}

// decideAll calls Decide until nothing is left to be done now.
func (m *rolloutModel) decideAll() scheduler.Decision {
	for {
		m.decisions++
		d := m.decide(m.timeAt(m.now))
		m.countDecision(d)
		m.updateTimer(&m.state.BlockedSince, d.Blocked)
		m.updateTimer(&m.state.GateSince, d.CheckHealth)
		m.checkHalt(d)
		if d.Done || m.problem != "" {
			return d
		}

		for _, name := range d.Start {
			m.startHost(name)
		}
		for _, deferral := range d.Defer {
			m.deferHost(deferral.Host)
		}
		if len(d.Start)+len(d.Defer) > 0 {
			continue
		}

		host, needsHealthCheck := m.firstStartableHost()
		switch {
		case host >= 0:
			m.reportViolation("%s may be started, and is not: %v", m.state.Hosts[host].Host, d.Reasons)
			return d
		case needsHealthCheck != d.CheckHealth:
			m.reportViolation("asks Health: %v, want %v: %v", d.CheckHealth, needsHealthCheck, d.Reasons)
			return d
		case needsHealthCheck && m.isHealthy():
			next := 1 << 30
			for i := range m.hosts {
				if m.hosts[i].isWaiting() && !m.hosts[i].isSetAside() {
					next = min(next, m.waves[i])
				}
			}
			m.healthy, m.state.Healthy = next, next
			continue
		case len(d.Reasons) == 0 && m.hasWaitingHost():
			m.reportViolation("hosts wait, and no reason is given")
		}
		return d
	}
}

// updateTimer keeps since at the time when a condition began to hold, or at zero while it does not.
func (m *rolloutModel) updateTimer(since *time.Time, holds bool) {
	if !holds {
		*since = time.Time{}
	} else if since.IsZero() {
		*since = m.timeAt(m.now)
	}
}

// countDecision counts the kinds of decisions.
func (m *rolloutModel) countDecision(d scheduler.Decision) {
	if m.seen == nil {
		return
	}
	for _, b := range d.Reasons {
		m.seen[b.Rule]++
	}

	switch {
	case strings.Contains(d.Halt, "failure budget"): // this message starts with host names
		m.seen["halt: failure budget"]++
	case d.Halt != "":
		m.seen["halt: "+strings.Join(strings.Fields(d.Halt)[:2], " ")]++
	}
}

func (m *rolloutModel) hasWaitingHost() bool {
	return slices.ContainsFunc(m.hosts, func(h modelHost) bool { return h.isWaiting() })
}

func (m *rolloutModel) isHealthy() bool {
	for _, s := range m.unhealthy {
		if s[0] <= m.now && m.now < s[1] {
			return false
		}
	}
	return true
}

func (m *rolloutModel) startHost(name string) {
	i := slices.IndexFunc(m.state.Hosts, func(h scheduler.HostState) bool { return h.Host == name })
	if want, _ := m.firstStartableHost(); want != i {
		s := m.summarizeHosts()
		m.findCurrentGroup(&s)
		m.reportViolation("%s is started, against: %s%s; may be started: %d", name, m.ruleBlockingAllStarts(),
			m.ruleBlockingHost(&s, i), want)
		return
	}

	h := &m.hosts[i]
	h.started, m.last = m.now, i
	m.state.Hosts[i].Started, m.state.LastStarted = m.timeAt(m.now), i+1
	m.starts = append(m.starts, fmt.Sprintf("%08d %s", m.now, name))
}

func (m *rolloutModel) checkHalt(d scheduler.Decision) {
	wasHalted := m.halted
	if !m.canceled && m.isBudgetExceeded() {
		m.halted = true
	}
	mustHalt := m.halted && !wasHalted
	if d.Halt == "" {
		if mustHalt {
			m.reportViolation("too many nodes failed, and it continues")
		}
		return
	}

	summary := m.summarizeHosts()
	gaveUp := strings.Contains(d.Halt, "health gate") || strings.Contains(d.Halt, "could be started")
	hasEnded := d.Done && summary.running == 0
	earliestGiveUp := m.timeAt(summary.lastEnd).Add(min(time.Duration(m.policy.DisruptionDeadline), time.Hour))
	switch {
	case wasHalted, !mustHalt && !gaveUp:
		m.reportViolation("it halts for no reason: %s", d.Halt)
	case gaveUp && !hasEnded:
		m.reportViolation("it gives up while hosts run")
	case gaveUp && earliestGiveUp.After(m.timeAt(m.now)):
		m.reportViolation("it gives up too early: %s", d.Halt)
	}
	m.halted, m.state.Halted = true, d.Halt
}

func (m *rolloutModel) checkEnd(d scheduler.Decision) {
	if m.summarizeHosts().running > 0 {
		m.reportViolation("it ends while hosts run")
	}

	want, waits := lifecycle.StateDone, m.hasWaitingHost()
	failed := slices.ContainsFunc(m.hosts, func(h modelHost) bool { return h.failed })
	deferred := slices.ContainsFunc(m.hosts, func(h modelHost) bool { return h.deferred })
	isIncomplete := waits || failed || deferred
	switch {
	case m.halted:
		want = lifecycle.StateFailed
	case m.canceled && isIncomplete:
		want = lifecycle.StateCanceled
	case waits:
		m.reportViolation("it ends while hosts wait")
	case deferred:
		want = lifecycle.StateDeferred
	}

	if d.State != want {
		m.reportViolation("it ends %s, want %s", d.State, want)
	}
}

// advanceClock moves the clock to the next event or possible start, and reports whether no event
// happened.
func (m *rolloutModel) advanceClock(waitUntil time.Time) (onlyTimePassed bool) {
	next := int64(1) << 40
	consider := func(at int64) {
		if at > m.now {
			next = min(next, at)
		}
	}

	if len(m.events) > 0 {
		consider(max(m.events[0].at, m.now+1))
	}
	for i := range m.hosts {
		if h := &m.hosts[i]; h.isRunning() {
			consider(max(h.started+h.takes, m.now+1))
		}
	}
	event := next

	if s := m.summarizeHosts(); s.lastEnd != never && m.policy.Waves.Soak > 0 {
		consider(s.lastEnd + int64(time.Duration(m.policy.Waves.Soak)/time.Second))
	}
	for _, s := range m.unhealthy {
		consider(s[1])
	}
	if m.windowSet >= 0 && !m.isWindowOpen(m.now) {
		minute := m.now / 60
		for minute < int64(len(openMinutes()[m.windowSet])) && !openMinutes()[m.windowSet][minute] {
			minute++
		}
		consider(minute * 60)
	}
	if !waitUntil.IsZero() {
		consider(int64(waitUntil.Sub(m.base) / time.Second))
	}

	if next == 1<<40 || next >= windowDays*86400 {
		m.reportViolation("nothing is to happen any more, and it has not ended")
		return false
	}

	m.now = next
	for _, s := range m.unhealthy {
		if s[1] == next {
			event = next // a recovery counts as an event, because the coordinator polls Health
		}
	}
	m.applyDueEvents()
	return next < event
}

// applyDueEvents applies the events of this moment, in an order from the seed.
func (m *rolloutModel) applyDueEvents() {
	var now []modelEvent
	for len(m.events) > 0 && m.events[0].at <= m.now {
		now = append(now, m.events[0])
		m.events = m.events[1:]
	}
	for i := range m.hosts {
		if h := &m.hosts[i]; h.isRunning() && h.started+h.takes <= m.now {
			now = append(now, modelEvent{m.now, i, func() { m.endHost(i) }})
		}
	}

	m.shuffle.Shuffle(len(now), func(i, j int) {
		if now[i].host != now[j].host { // the events of one host keep their order
			now[i], now[j] = now[j], now[i]
		}
	})
	slices.SortStableFunc(now, func(a, b modelEvent) int {
		if a.host == b.host {
			return int(a.at - b.at)
		}
		return 0
	})

	for _, e := range now {
		e.apply()
	}
}

func (m *rolloutModel) endHost(i int) {
	h, s := &m.hosts[i], &m.state.Hosts[i]
	h.ended, h.failed = m.now, h.fails
	s.Ended, s.Outcome = m.timeAt(m.now), lifecycle.OutcomeDone
	if h.failed {
		s.Outcome = lifecycle.OutcomeFailed
	}
}

func (m *rolloutModel) deferHost(name string) {
	i := slices.IndexFunc(m.state.Hosts, func(h scheduler.HostState) bool { return h.Host == name })
	h := &m.hosts[i]
	if !h.isWaiting() || h.held || !h.isSetAside() || m.halted || m.canceled || !m.isWindowOpen(m.now) {
		m.reportViolation("%s is deferred for no reason", name)
	}

	h.deferred, h.ended = true, m.now
	m.state.Hosts[i].Outcome, m.state.Hosts[i].Ended = lifecycle.OutcomeDeferred, m.timeAt(m.now)
	m.assignWaves()
}
