package scheduler_test

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/scheduler"
	"github.com/ncnkit/lifecycle/job/rollout"
)

var (
	decideRuns = flag.Int("decide-runs", 3000, "how many random rollouts TestDecide goes through")
	decideSeed = flag.Uint64("decide-seed", 0, "the one seed that TestDecide goes through; 0 means 1 to -decide-runs")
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
	out             bool   // others took it out
	by              string // on purpose, when not empty
	group           int

	takes int64 // how long it will run
	fails bool
}

func (f *modelHost) isWaiting() bool  { return f.started == never && f.ended == never }
func (f *modelHost) isRunning() bool  { return f.started != never && f.ended == never }
func (f *modelHost) isSetAside() bool { return f.held || f.out && f.by != "" }

type modelEvent struct {
	at    int64
	host  int
	apply func()
}

// rolloutModel is a rollout without I/O. The seed determines all events; Decide determines which
// hosts start when.
type rolloutModel struct {
	replacedCanaries int
	rng              *rand.Rand
	policy           rollout.Policy
	zone             int // of the windows and the beginning; -1 for no windows
	base             time.Time
	hosts            []modelHost
	others           int

	events   []modelEvent
	sick     [][2]int64 // Health fails from, until
	now      int64
	paused   bool
	canceled bool
	halted   bool
	unknown  bool
	last     int // host started last
	healthy  int // wave
	waves    []int

	state   scheduler.State
	decide  func(time.Time) scheduler.Decision
	shuffle *rand.Rand
	starts  []string // "time host", for comparison
	problem string
	turns   int
	seen    map[string]int // what came up, by rule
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

// windowSets are windows, each with a beginning near a change of the clock.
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
	t, _ := time.Parse(time.RFC3339, text) // a mistake is a time far from what the test expects
	return t
}

const windowDays = 60

// openMinutes tells, for each set and minute since its beginning, whether a window is open. The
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
		return // and Decider says so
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
				closeDay = time.Date(local.Year(), local.Month(), local.Day()+1, 0, 0, 0, 0, time.UTC).Format(
					"2006-01-02")
			}
			if m > -lead && (len(w.Days) == 0 || slices.Contains(w.Days, local.Weekday())) &&
				day+clock < closeDay+w.End {
				isOpen, closeKey = true, closeDay+w.End
			}
		}
		if m >= 0 && isOpen {
			open[m] = true
		}
	}
}

func newRolloutModel(seed, shuffle uint64) *rolloutModel {
	rng := rand.New(rand.NewPCG(seed, 1))
	w := &rolloutModel{
		rng: rng, shuffle: rand.New(rand.NewPCG(seed, shuffle)), zone: -1, last: -1,
		base: mustParseTime("2026-11-20T00:00:00Z"),
	}
	n := 10 + rng.IntN(20)
	if withProbability(rng, 25) {
		n = 10 + rng.IntN(191)
	}
	p := &w.policy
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
		w.zone = rng.IntN(len(windowSets))
		w.base, p.Windows = windowSets[w.zone].base, windowSets[w.zone].windows
	}
	failing := []int{0, 0, 3, 20}[rng.IntN(4)]
	coarse := int64(1 + rng.IntN(2)*299) // makes many things happen at one time
	span := int64(max(1, n/max(1, p.MaxConcurrent))) * 1200
	w.state.Hosts = make([]scheduler.HostState, n)
	for i := range n {
		f := modelHost{
			started: never, ended: never, group: rng.IntN(groups), takes: coarse * (1 + rng.Int64N(1800)/coarse),
			fails: withProbability(rng, failing),
		}
		if p.Serial {
			f.group = i * groups / n
		}
		w.hosts = append(w.hosts, f)
		w.state.Hosts[i] = scheduler.HostState{Host: fmt.Sprintf("n%03d", i), Group: string(rune('a' + f.group))}
	}
	w.generateEvents(span, coarse)
	w.assignWaves()
	if p.Waves.Size != (rollout.IntOrPercent{}) || p.Canary > 0 {
		for range rng.IntN(3) {
			from := rng.Int64N(span + 1)
			w.sick = append(w.sick, [2]int64{from, from + rng.Int64N(4*3600)})
		}
	}
	return w
}

// generateEvents draws the events from the seed.
func (w *rolloutModel) generateEvents(span, coarse int64) {
	rng, n := w.rng, len(w.hosts)
	at := func() int64 { return rng.Int64N(span+1) / coarse * coarse }
	add := func(at int64, host int, f func()) { w.events = append(w.events, modelEvent{at, host, f}) }
	pair := func(host int, on, off func()) {
		from := at()
		add(from, host, on)
		add(from+coarse*(1+rng.Int64N(5400)/coarse), host, off)
	}
	used := map[int]bool{} // one trouble per host
	for range rng.IntN(1 + n/4) {
		i := rng.IntN(n)
		if used[i] {
			continue
		}
		used[i] = true
		f, s := &w.hosts[i], &w.state.Hosts[i]
		hold := func() {
			if f.isWaiting() {
				f.held, s.Held = true, "by ops"
			}
		}
		switch rng.IntN(6) {
		case 0:
			pair(i, hold, func() { f.held, s.Held = false, "" })
		case 1:
			pair(i, hold, func() { w.skipHost(i) })
		case 2:
			add(at(), i, func() { w.skipHost(i) })
		default:
			by := []string{"", "ops"}[rng.IntN(2)]
			on := func() { f.out, f.by, s.Disruption = true, by, &lifecycle.Disruption{Host: s.Host, By: by} }
			off := func() { f.out, f.by, s.Disruption = false, "", nil }
			if withProbability(rng, 5) {
				add(at(), i, on) // for ever
			} else {
				pair(i, on, off)
			}
		}
	}
	if withProbability(rng, 20) {
		pair(-1, func() { w.others++; w.state.OtherDisruptions = []lifecycle.Disruption{{Host: "x"}} }, func() {
			w.others--
			w.state.OtherDisruptions = nil
		})
	}
	if withProbability(rng, 20) {
		pair(-1, func() { w.paused, w.state.Paused = true, "by ops" }, func() { w.paused, w.state.Paused = false, "" })
	}
	if withProbability(rng, 10) {
		pair(-1, func() { w.unknown, w.state.DisruptionError = true, "no response" }, func() {
			w.unknown, w.state.DisruptionError = false, ""
		})
	}
	if withProbability(rng, 3) {
		add(at(), -1, func() { w.canceled, w.state.Canceled = true, "by ops" })
	}
	slices.SortStableFunc(w.events, func(a, b modelEvent) int { return int(a.at - b.at) })
}

func (w *rolloutModel) skipHost(i int) {
	if f := &w.hosts[i]; f.isWaiting() {
		f.skipped, f.ended, f.held = true, w.now, false
		s := &w.state.Hosts[i]
		s.Outcome, s.Ended, s.Held = lifecycle.OutcomeSkipped, w.timeAt(w.now), ""
		w.replaceCanaries()
	}
}

func (w *rolloutModel) timeAt(at int64) time.Time { return w.base.Add(time.Duration(at) * time.Second) }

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

// assignWaves gives every host its wave: canaries, then waves of equal size.
func (w *rolloutModel) assignWaves() {
	n, p := len(w.hosts), w.policy
	p.Canary += w.replacedCanaries
	w.waves = nil
	if p.Waves.Size == (rollout.IntOrPercent{}) && p.Canary == 0 && p.Waves.Soak > 0 {
		p.Waves.Size.Count = max(1, p.MaxConcurrent)
	}
	wave := 0
	take := func(k int) {
		for ; k > 0 && len(w.waves) < n; k-- {
			w.waves = append(w.waves, wave)
		}
		wave++
	}
	if p.Canary > 0 {
		take(p.Canary)
	}
	if p.Waves.Size == (rollout.IntOrPercent{}) {
		take(n)
	}
	for len(w.waves) < n {
		take(expectedHostCount(p.Waves.Size, n, 0))
	}
}

// modelSummary is a summary of the facts at this moment.
type modelSummary struct {
	running, unavailable, opened int
	inGroup                      [8]int
	lastEnd                      int64
	openBelow                    int  // the lowest wave with a host that neither ended nor is set aside
	canaryOpen                   bool // a canary has not ended
	turn                         int  // the only group that may continue; -1 for any
}

func (w *rolloutModel) summarizeHosts() modelSummary {
	s := modelSummary{lastEnd: never, openBelow: 1 << 30, turn: -1, unavailable: w.others}
	for i := range w.hosts {
		f := &w.hosts[i]
		if f.isRunning() {
			s.running++
			s.inGroup[f.group]++
		}
		if f.isRunning() || f.out {
			s.unavailable++
		}
		if f.started != never {
			s.opened = max(s.opened, w.waves[i])
			s.lastEnd = max(s.lastEnd, f.ended)
		}
		if f.ended == never && (f.isRunning() || !f.isSetAside()) {
			s.openBelow = min(s.openBelow, w.waves[i])
		}
		if f.ended == never && i < w.policy.Canary+w.replacedCanaries {
			s.canaryOpen = true
		}
	}
	return s
}

func (w *rolloutModel) isWindowOpen(at int64) bool {
	return w.zone < 0 || openMinutes()[w.zone][at/60]
}

// isWaveOpen reports whether hosts of that wave may be started, without regard to Health.
func (w *rolloutModel) isWaveOpen(s *modelSummary, wave int) bool {
	if wave <= s.opened {
		return true
	}
	soaked := s.lastEnd == never || w.now >= s.lastEnd+int64(time.Duration(w.policy.Waves.Soak)/time.Second)
	return s.openBelow == wave && s.running == 0 && !s.canaryOpen && soaked
}

// findCurrentGroup returns the current group when groups run one after the other.
func (w *rolloutModel) findCurrentGroup(s *modelSummary) {
	if !w.policy.Serial {
		return
	}
	first := -1
	for i := range w.hosts {
		f := &w.hosts[i]
		if f.isRunning() {
			s.turn = f.group
			return
		}
		if !f.isWaiting() || f.isSetAside() || !w.isWaveOpen(s, w.waves[i]) {
			continue
		}
		if w.last >= 0 && f.group == w.hosts[w.last].group {
			first = f.group
			break
		}
		if first < 0 {
			first = f.group
		}
	}
	s.turn = first
	for i := range w.hosts { // somebody may run further down
		if w.hosts[i].isRunning() {
			s.turn = w.hosts[i].group
		}
	}
}

// ruleBlockingHost returns the rule that forbids the start of a waiting host, or "".
func (w *rolloutModel) ruleBlockingHost(s *modelSummary, i int) string {
	f := &w.hosts[i]
	limit := expectedHostCount(w.policy.MaxUnavailable, len(w.hosts), max(1, w.policy.MaxConcurrent))
	switch {
	case !w.isWaveOpen(s, w.waves[i]):
		return "waves"
	case w.waves[i] > max(s.opened, w.healthy):
		return "health gate"
	case !w.isWindowOpen(w.now):
		return "windows"
	case s.running >= max(1, w.policy.MaxConcurrent):
		return "max-concurrent"
	case !f.out && s.unavailable >= limit:
		return fmt.Sprintf("max unavailable: %d are, %d may be", s.unavailable, limit)
	case w.policy.MaxPerGroup > 0 && s.inGroup[f.group] >= w.policy.MaxPerGroup:
		return "per group"
	case s.turn >= 0 && f.group != s.turn:
		return "serial groups"
	}
	return ""
}

// firstStartableHost returns the first host that may be started now, or -1; and whether Health has
// to be asked first.
func (w *rolloutModel) firstStartableHost() (host int, ask bool) {
	if w.ruleBlockingAllStarts() != "" {
		return -1, false
	}
	s := w.summarizeHosts()
	w.findCurrentGroup(&s)
	for i := range w.hosts {
		if f := &w.hosts[i]; !f.isWaiting() || f.isSetAside() {
			continue
		}
		switch w.ruleBlockingHost(&s, i) {
		case "":
			return i, false
		case "health gate":
			return -1, true
		}
	}
	return -1, false
}

// ruleBlockingAllStarts returns the rule that forbids every start.
func (w *rolloutModel) ruleBlockingAllStarts() string {
	for why, on := range map[string]bool{
		"canceled": w.canceled, "halted": w.halted, "paused": w.paused, "nobody knows who is out": w.unknown,
	} {
		if on {
			return why
		}
	}
	return ""
}

// isBudgetExceeded reports whether more hosts failed than the policy accepts.
func (w *rolloutModel) isBudgetExceeded() bool {
	tried, failed := 0, 0
	for i, f := range w.hosts {
		if f.failed && i < w.policy.Canary+w.replacedCanaries {
			return true
		}
		if f.skipped || f.deferred {
			continue
		}
		if f.ended != never {
			tried++
		}
		if f.failed {
			failed++
		}
	}
	a := w.policy.Budget.Total
	if (a.Percent == 0 || a.Count > 0) && failed > a.Count {
		return true
	}
	return a.Percent > 0 && tried >= w.policy.Budget.MinTried && tried > 0 &&
		float64(failed)/float64(tried) > float64(a.Percent)/100+1e-9
}

func (w *rolloutModel) reportViolation(format string, args ...any) {
	if w.problem == "" {
		w.problem = fmt.Sprintf("at %d s: ", w.now) + fmt.Sprintf(format, args...)
	}
}

// run runs the rollout, checks every decision, and returns the final state.
func (w *rolloutModel) run() (state lifecycle.State) {
	decide, err := scheduler.Decider(w.policy, &w.state)
	if err != nil {
		w.reportViolation("%v", err)
		return ""
	}
	w.decide = decide
	var waitUntil time.Time
	byTime := false // nothing happened but that time went by
	for w.problem == "" {
		before := len(w.starts)
		d := w.decideAll()
		if byTime && len(w.starts) > before && (waitUntil.IsZero() || waitUntil.After(w.timeAt(w.now))) {
			w.reportViolation("a start was possible, but the decision before said to wait until %v", waitUntil)
		}
		if d.Done {
			w.checkEnd(d)
			return d.State
		}
		waitUntil = d.WaitUntil
		if !waitUntil.IsZero() && !waitUntil.After(w.timeAt(w.now)) {
			w.reportViolation("told to wait until %v, which is not in the future", waitUntil)
		}
		if byTime = w.advanceClock(waitUntil); w.turns > 100_000 {
			w.reportViolation("it does not end")
		}
	}
	return ""
}

// decideAll calls Decide until nothing is left to be done now.
func (w *rolloutModel) decideAll() scheduler.Decision {
	for {
		w.turns++
		d := w.decide(w.timeAt(w.now))
		w.countDecision(d)
		for since, on := range map[*time.Time]bool{
			&w.state.BlockedSince: d.Blocked, &w.state.GateSince: d.CheckHealth,
		} {
			if !on {
				*since = time.Time{}
			} else if since.IsZero() {
				*since = w.timeAt(w.now)
			}
		}
		w.checkHalt(d)
		if d.Done || w.problem != "" {
			return d
		}
		for _, name := range d.Start {
			w.startHost(name)
		}
		for _, deferral := range d.Defer {
			w.deferHost(deferral.Host)
		}
		if len(d.Start)+len(d.Defer) > 0 {
			continue
		}
		host, ask := w.firstStartableHost()
		switch {
		case host >= 0:
			w.reportViolation("%s may be started, and is not: %v", w.state.Hosts[host].Host, d.Reasons)
			return d
		case ask != d.CheckHealth:
			w.reportViolation("asks Health: %v, want %v: %v", d.CheckHealth, ask, d.Reasons)
			return d
		case ask && w.isHealthy():
			next := 1 << 30
			for i := range w.hosts {
				if w.hosts[i].isWaiting() && !w.hosts[i].isSetAside() {
					next = min(next, w.waves[i])
				}
			}
			w.healthy, w.state.Healthy = next, next
			continue
		case len(d.Reasons) == 0 && w.hasWaitingHost():
			w.reportViolation("hosts wait, and no reason is given")
		}
		return d
	}
}

// countDecision counts the kinds of decisions.
func (w *rolloutModel) countDecision(d scheduler.Decision) {
	if w.seen == nil {
		return
	}
	for _, b := range d.Reasons {
		w.seen[b.Rule]++
	}
	if d.Halt != "" {
		w.seen["halt: "+strings.Join(strings.Fields(d.Halt)[:2], " ")]++
	}
}

func (w *rolloutModel) hasWaitingHost() bool {
	return slices.ContainsFunc(w.hosts, func(f modelHost) bool { return f.isWaiting() })
}

func (w *rolloutModel) isHealthy() bool {
	for _, s := range w.sick {
		if s[0] <= w.now && w.now < s[1] {
			return false
		}
	}
	return true
}

func (w *rolloutModel) startHost(name string) {
	i := slices.IndexFunc(w.state.Hosts, func(h scheduler.HostState) bool { return h.Host == name })
	if want, _ := w.firstStartableHost(); want != i {
		s := w.summarizeHosts()
		w.findCurrentGroup(&s)
		w.reportViolation("%s is started, against: %s%s; may be started: %d", name, w.ruleBlockingAllStarts(),
			w.ruleBlockingHost(&s, i), want)
		return
	}
	f := &w.hosts[i]
	f.started, w.last = w.now, i
	w.state.Hosts[i].Started, w.state.LastStarted = w.timeAt(w.now), i+1
	w.starts = append(w.starts, fmt.Sprintf("%08d %s", w.now, name))
}

func (w *rolloutModel) checkHalt(d scheduler.Decision) {
	was := w.halted
	if !w.canceled && w.isBudgetExceeded() {
		w.halted = true
	}
	gaveUp := d.Halt != "" && (strings.Contains(d.Halt, "health gate") || strings.Contains(d.Halt, "could be started"))
	switch {
	case d.Halt == "" && w.halted && !was:
		w.reportViolation("too many nodes failed, and it continues")
	case d.Halt != "" && (was || !w.halted && !gaveUp):
		w.reportViolation("it halts for no reason: %s", d.Halt)
	case gaveUp && (!d.Done || w.summarizeHosts().running > 0):
		w.reportViolation("it gives up while hosts run")
	case gaveUp &&
		w.timeAt(w.summarizeHosts().lastEnd).Add(min(time.Duration(w.policy.DisruptionDeadline), time.Hour)).After(
			w.timeAt(w.now)):
		w.reportViolation("it gives up too early: %s", d.Halt)
	}
	if d.Halt != "" {
		w.halted, w.state.Halted = true, d.Halt
	}
}

func (w *rolloutModel) checkEnd(d scheduler.Decision) {
	if w.summarizeHosts().running > 0 {
		w.reportViolation("it ends while hosts run")
	}
	want, waits := lifecycle.StateDone, w.hasWaitingHost()
	failed := slices.ContainsFunc(w.hosts, func(f modelHost) bool { return f.failed })
	deferred := slices.ContainsFunc(w.hosts, func(f modelHost) bool { return f.deferred })
	switch {
	case w.halted:
		want = lifecycle.StateFailed
	case w.canceled && (waits || failed || deferred):
		want = lifecycle.StateCanceled
	case waits:
		w.reportViolation("it ends while hosts wait")
	case deferred:
		want = lifecycle.StateDeferred
	}
	if d.State != want {
		w.reportViolation("it ends %s, want %s", d.State, want)
	}
}

// advanceClock moves the clock to the next event or possible start, and reports whether no event
// happened.
func (w *rolloutModel) advanceClock(waitUntil time.Time) (byTime bool) {
	next := int64(1) << 40
	consider := func(at int64) {
		if at > w.now {
			next = min(next, at)
		}
	}
	if len(w.events) > 0 {
		consider(max(w.events[0].at, w.now+1))
	}
	for i := range w.hosts {
		if f := &w.hosts[i]; f.isRunning() {
			consider(max(f.started+f.takes, w.now+1))
		}
	}
	event := next
	if s := w.summarizeHosts(); s.lastEnd != never && w.policy.Waves.Soak > 0 {
		consider(s.lastEnd + int64(time.Duration(w.policy.Waves.Soak)/time.Second))
	}
	for _, s := range w.sick {
		consider(s[1])
	}
	if w.zone >= 0 && !w.isWindowOpen(w.now) {
		m := w.now / 60
		for ; m < int64(len(openMinutes()[w.zone])) && !openMinutes()[w.zone][m]; m++ {
		}
		consider(m * 60)
	}
	if !waitUntil.IsZero() {
		consider(int64(waitUntil.Sub(w.base) / time.Second))
	}
	if next == 1<<40 || next >= windowDays*86400 {
		w.reportViolation("nothing is to happen any more, and it has not ended")
		return false
	}
	w.now = next
	for _, s := range w.sick {
		if s[1] == next {
			event = next // whoever polls Health notices
		}
	}
	w.applyDueEvents()
	return next < event
}

// applyDueEvents applies the events of this moment, in an order from the seed.
func (w *rolloutModel) applyDueEvents() {
	var now []modelEvent
	for len(w.events) > 0 && w.events[0].at <= w.now {
		now = append(now, w.events[0])
		w.events = w.events[1:]
	}
	for i := range w.hosts {
		if f := &w.hosts[i]; f.isRunning() && f.started+f.takes <= w.now {
			now = append(now, modelEvent{w.now, i, func() { w.endHost(i) }})
		}
	}
	w.shuffle.Shuffle(len(now), func(i, j int) {
		if now[i].host != now[j].host { // what happens to one keeps its order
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

func (w *rolloutModel) endHost(i int) {
	f, s := &w.hosts[i], &w.state.Hosts[i]
	f.ended, f.failed = w.now, f.fails
	s.Ended, s.Outcome = w.timeAt(w.now), lifecycle.OutcomeDone
	if f.failed {
		s.Outcome = lifecycle.OutcomeFailed
	}
}

// For random policies and events, Decide starts only hosts that may start, lets none wait without
// need, and ends the rollout.
func TestDecide(t *testing.T) {
	if *decideSeed != 0 {
		w := newRolloutModel(*decideSeed, 1)
		t.Logf("%d hosts, %+v", len(w.hosts), w.policy)
		state := w.run()
		t.Log(state, w.starts)
		require.Empty(t, w.problem)
		return
	}
	began, turns, hosts, ends := time.Now(), 0, 0, map[lifecycle.State]int{}
	seen, runs := map[string]int{}, uint64(*decideRuns)
	if raceDetector || testing.Short() {
		runs /= 10 // there is one goroutine
	}
	for seed := uint64(1); seed <= runs; seed++ {
		w := newRolloutModel(seed, 1)
		w.seen = seen
		ends[w.run()]++
		if w.problem != "" {
			t.Fatalf("seed %d (%d hosts, %+v): %s\nreplay: go test -run TestDecide$ -decide-seed %d", seed,
				len(w.hosts), w.policy, w.problem, seed)
		}
		turns += w.turns
		hosts += len(w.hosts)
	}
	t.Logf("%d rollouts, %d hosts, %d decisions in %v: %v, %v", runs, hosts, turns,
		time.Since(began).Round(time.Millisecond), ends, seen)
	for _, state := range []lifecycle.State{lifecycle.StateDone, lifecycle.StateFailed, lifecycle.StateCanceled} {
		require.NotZero(t, ends[state], "no rollout ended %s: the test looks at less than it says", state)
	}
	if runs < 3000 {
		return // too few for what is rare
	}
	for _, what := range []string{
		"halted", "paused", "out-unknown", "window", "canary", "wave", "soak", "health", "max-concurrent",
		"unavailable", "per-group", "serial",
		"held", "out", "halt: too many", "halt: the canary", "halt: the health", "halt: nothing could",
	} {
		require.NotZero(t, seen[what], "%s never came up: the test looks at less than it says", what)
	}
}

// The order of simultaneous events makes no difference.
func TestDecideOrder(t *testing.T) {
	for seed := uint64(1); seed <= 100; seed++ {
		a, b := newRolloutModel(seed, 1), newRolloutModel(seed, 2)
		ended := []lifecycle.State{a.run(), b.run()}
		require.Equal(t, ended[0], ended[1], "seed %d", seed)
		require.Empty(t, cmp.Diff(a.starts, b.starts), "seed %d", seed)
	}
}

func (w *rolloutModel) deferHost(name string) {
	i := slices.IndexFunc(w.state.Hosts, func(h scheduler.HostState) bool { return h.Host == name })
	f := &w.hosts[i]
	if !f.isWaiting() || f.held || !f.isSetAside() || w.halted || w.canceled || !w.isWindowOpen(w.now) {
		w.reportViolation("%s is deferred for no reason", name)
	}
	f.deferred, f.ended = true, w.now
	w.state.Hosts[i].Outcome, w.state.Hosts[i].Ended = lifecycle.OutcomeDeferred, w.timeAt(w.now)
	w.replaceCanaries()
}

func (w *rolloutModel) replaceCanaries() {
	w.replacedCanaries = 0
	for k, canaries := 0, 0; k < len(w.hosts) && canaries < w.policy.Canary; k++ {
		if w.hosts[k].deferred || w.hosts[k].skipped {
			w.replacedCanaries++
		} else {
			canaries++
		}
	}
	w.assignWaves()
}
