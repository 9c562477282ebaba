package scheduler

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/timewindow"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// State is the state of a rollout: everything that [Decide] uses besides the policy and the time.
// Copies of a State share the slice Hosts.
type State struct {
	Hosts            []HostState            // in start order
	OtherDisruptions []lifecycle.Disruption // unavailable hosts that are not among Hosts
	DisruptionError  string                 // error of the last [Rollout.Unavailable] call; empty if it succeeded
	Paused           string                 // by whom and why; empty when not paused
	Stopped          bool                   // the pause also stops running hosts
	Canceled         string                 // by whom and why; empty when not canceled
	RestDeferred     string                 // by whom and why the hosts that have not started are deferred
	Halted           string                 // why the rollout halted; empty when it has not
	SuggestedLimit   int                    // the MaxUnavailable that would have avoided the halt, or 0
	LastStarted      int                    // 1-based index of the host that was started last; 0 means none
	Healthy          int                    // the last wave, from 0, that passed the health gate
	Unhealthy        string                 // last error of Health; empty when healthy
	GateSince        time.Time              // when the current health gate began; zero when there is none
	BlockedSince     time.Time              // when disruptions began to block every host; zero when they do not
	Blocker          BlockReason            // recorded block reasons that only the owner can determine
	WasOwned         bool                   // a process has run the open rollout since it was created or reopened

	isRepeatedCall bool                // the last reopening was an automatic retry
	hasAdmitHook   bool                // the kind chooses the order of its hosts
	keepsGoing     bool                // the failure budget applies only once all hosts have ended
	lastWait       string              // the last reported reason why nothing is started
	needs          map[string][]string // by group: the groups whose deferral also defers this one
	deferrals      map[string]error    // by host: why it is deferred without an attempt
}

// HostState is the state of one host of a rollout: waiting, running or ended.
type HostState struct {
	Host     string
	Group    string
	Started  time.Time // zero for a host that was never started
	Ended    time.Time
	Attempts int // number of starts
	// MayBeChanged is true if an attempt has ended and was neither refused nor skipped.
	MayBeChanged bool
	Run          string                // ID of the host's last run, once the host was started
	Outcome      lifecycle.Outcome     // empty until the host has ended
	State        lifecycle.State       // final state of a failed run; StateRefused if planning failed
	Kind         lifecycle.Kind        // kind of the error, if the host failed
	Message      string                // the error, or who skipped the host and why
	Causes       []journal.Cause       // causes of the error
	Blocker      string                // recorded: why the run of a started host cannot begin or continue
	Held         string                // by whom and why the host is held; empty when not held
	Disruption   *lifecycle.Disruption // nil when the host is available
	Idle         bool                  // the host is done, and needed no change
	NotYet       bool                  // [Rollout.Admit] does not let the host start now

	// EarlierRuns are the IDs of the host's runs before Run, oldest first: see [Rollout.Replan].
	EarlierRuns []string

	rev      int64 // number of records in its run when the host was started
	skips    int   // recorded skips whose requests were not yet read again
	ownerErr error // the result of [Rollout.CheckCanExecute]

	isUnfinished bool // an attempt has failed after a change, so the host is never deferred
	wasOvertaken bool // a later host was changed while this one was deferred
	needsNewRun  bool // the next attempt needs a new run, even if the last run is done

	hasNotTestedChange bool // the host is idle and not verified, so it has not tested the change
	hasSoaked          bool // a health gate has passed since the host was done

	hasFailedBefore bool // the result before the last reset was a failure other than a cancellation
}

func (h *HostState) isWaiting() bool { return h.Outcome == "" && h.Started.IsZero() }
func (h *HostState) isRunning() bool { return h.Outcome == "" && !h.Started.IsZero() }
func (h *HostState) canSkip() bool {
	return h.isWaiting() || h.isDeferred() || h.Outcome == lifecycle.OutcomeFailed
}

func (h *HostState) isBlockedFromStarting() bool {
	return h.Held != "" || h.ownerErr != nil || isTakenOut(h.Disruption)
}

// isRequiredButSkipped reports whether a host in [Rollout.Required] was refused or skipped.
func (h *HostState) isRequiredButSkipped() bool {
	return h.Outcome == lifecycle.OutcomeSkipped && h.State == lifecycle.StateRefused
}

// Decision describes what a rollout does next.
type Decision struct {
	Start       []string        // start these hosts
	Defer       []Deferral      // defer these hosts; if set, no other field is
	CheckHealth bool            // call Health to learn whether the next wave may begin
	WaitUntil   time.Time       // decide again at this time at the latest; zero means only after an event
	Blocked     bool            // nothing runs, and disruptions keep every host from starting
	Halt        string          // the rollout halts now, for this reason
	Done        bool            // the rollout has ended
	State       lifecycle.State // set with Done: StateDone, StateDeferred, StateFailed or StateCanceled
	Reasons     []BlockReason   // why waiting hosts are not being started
	// SuggestedLimit is set with Halt if that MaxUnavailable would have avoided the halt.
	SuggestedLimit int
}

func (d *Decision) startsOrDefers() bool { return len(d.Start) > 0 || len(d.Defer) > 0 }

// BlockReason is one reason why no further host is started now.
type BlockReason struct {
	// Rule is the rule that blocks: "halted", "paused", "out-unknown", "not-before", "window",
	// "canary", "wave", "soak", "health", "max-concurrent", "unavailable", "per-group", "serial",
	// "held", "out", "reserved" or "owner".
	Rule    string
	Current int       // for "max-concurrent" and "unavailable": the current number
	Limit   int       // for "max-concurrent" and "unavailable": the limit
	Until   time.Time // when the block expires; zero if it does not
	Detail  string    // for display, as part of String
	// SuggestedLimit is the MaxUnavailable that would end the block, or 0.
	SuggestedLimit int
}

// String returns the reason for display.
func (b BlockReason) String() string {
	switch {
	case b.Rule == "max-concurrent":
		return fmt.Sprintf("%d of %d are running", b.Current, b.Limit)
	case b.Rule == "not-before":
		return fmt.Sprintf("%s at %s", b.Detail, b.Until.Format(time.RFC3339))
	case !b.Until.IsZero():
		return fmt.Sprintf("%s until %s", b.Detail, b.Until.Format(time.RFC3339))
	}
	return b.Detail
}

// Decide returns what a rollout does next, given its policy, its state and the time. Decide is a
// pure function and runs in time linear in the number of hosts. After carrying out Start, Defer or
// CheckHealth, update the state and call Decide again.
//
// If the clock was set back, the state may contain times after now. Decide treats them as now; set
// them to now in the state too.
//
// An invalid policy is a decision to halt. Each call reads the time zone data of the policy's
// windows.
func Decide(p rollout.Policy, s State, now time.Time) Decision {
	dec, err := newDecider(p, s.Hosts)
	if err != nil {
		return Decision{Halt: err.Error(), Done: true, State: lifecycle.StateFailed}
	}
	return dec.decideNext(&s, now)
}

// decider is a policy, prepared for the hosts of one rollout. A decider is not safe for
// concurrent use.
type decider struct {
	rollout.Policy
	width          int   // limit of running hosts
	maxUnavailable int   // limit of unavailable hosts
	wave           []int // by host
	group          []int // by host
	waves          int
	canaries       int // Canary, and the replaced hosts among them
	windows        timewindow.Set
	first, end     int // range of the hosts without BeforeJob and AfterJob

	isOpen    bool // cached result of timewindow.Set.IsOpenAt, valid from openFrom until openUntil
	openFrom  time.Time
	openUntil time.Time

	counts   hostCounts // scratch
	perGroup []int      // scratch, by group: number of running hosts

	groupWidth []int // by group; 0 means no limit

	after         [][]int // by group: the groups that must have ended before; nil when the policy has none
	waitsForGroup []bool  // scratch, by group: an earlier group has not ended
	awaitsRepair  []bool  // scratch, by host: the failed hosts must be repaired first
}

type attemptCount struct{ hosts, failed int }

// hostCounts counts the hosts by their state.
type hostCounts struct {
	running         int
	unavailable     int
	waiting         int // includes hosts that are held or out of service
	nextWave        int // first wave with a host that can start now; decider.waves if there is none
	lastOpenedWave  int // the last wave with a host that was started
	runningIndex    int // index of a running host, or -1
	blockedWaiting  int // waiting hosts that are blocked for a reason other than a hold
	deferred        int
	hasOpenCanary   bool // a canary is waiting or running
	failedCanary    int  // 1-based index of the first failed canary, or 0
	failedPhase     int  // 1-based index of a failed BeforeJob or AfterJob, or 0
	awaitsBeforeJob bool // BeforeJob is not done
	awaitsHosts     bool // a host before AfterJob has not ended
	all             attemptCount
	lastEnd         time.Time // when the last host ended
}

func newDecider(p rollout.Policy, hosts []HostState) (*decider, error) {
	windows, err := parseWindows(p)
	if err != nil {
		return nil, err
	}

	dec := &decider{
		Policy: p, width: max(1, p.MaxConcurrent), windows: windows, end: len(hosts),
		group: make([]int, len(hosts)), awaitsRepair: make([]bool, len(hosts)),
	}
	dec.findJobPhases(hosts)
	dec.assignWavesAroundJobPhases(p.Canary)

	dec.maxUnavailable = dec.width
	if p.MaxUnavailable != (rollout.IntOrPercent{}) {
		dec.maxUnavailable = p.MaxUnavailable.HostCount(dec.end - dec.first)
	}

	groups := dec.assignGroups(hosts)
	dec.orderGroups(groups)
	dec.perGroup = make([]int, len(groups))
	return dec, nil
}

// assignGroups numbers the groups in the order of their first hosts, and returns the numbers.
func (dec *decider) assignGroups(hosts []HostState) map[string]int {
	groups := map[string]int{}
	for i := range hosts {
		name := hosts[i].Group
		if _, ok := groups[name]; !ok {
			groups[name] = len(groups)
			width, named := dec.MaxByGroup[name]
			if !named {
				width = dec.MaxPerGroup
			}
			dec.groupWidth = append(dec.groupWidth, width)
		}
		dec.group[i] = groups[name]
	}
	return groups
}

// orderGroups translates Policy.After into group numbers.
func (dec *decider) orderGroups(groups map[string]int) {
	if len(dec.After) == 0 {
		return
	}

	dec.after = make([][]int, len(groups))
	dec.waitsForGroup = make([]bool, len(groups))
	for name, others := range dec.After {
		group, ok := groups[name]
		if !ok {
			continue
		}
		for _, other := range others {
			if before, ok := groups[other]; ok && before < group { // earlier groups only, to avoid cycles
				dec.after[group] = append(dec.after[group], before)
			}
		}
	}
}

func (dec *decider) findJobPhases(hosts []HostState) {
	if len(hosts) > 1 && hosts[0].Host == rollout.BeforeJob {
		dec.first++
	}
	if len(hosts) > dec.first+1 && hosts[len(hosts)-1].Host == rollout.AfterJob {
		dec.end--
	}
}

// assignWavesAroundJobPhases puts BeforeJob into the first wave and AfterJob into the last one,
// without counting either.
func (dec *decider) assignWavesAroundJobPhases(canaries int) {
	p := dec.Policy
	p.Canary = canaries
	dec.canaries = canaries
	dec.wave = append(make([]int, dec.first), assignWaves(p, dec.end-dec.first)...)
	if dec.end < len(dec.group) {
		dec.wave = append(dec.wave, dec.wave[dec.end-1])
	}
	if dec.end > 0 {
		dec.waves = dec.wave[dec.end-1] + 1
	}
}

func (dec *decider) isCanary(i int) bool {
	return dec.Canary > 0 && dec.wave[i] == 0 && !dec.isJobPhase(i)
}

func (dec *decider) isJobPhase(i int) bool { return i < dec.first || i >= dec.end }

func (dec *decider) decideNext(s *State, now time.Time) Decision {
	var d Decision
	dec.replaceCanaries(s.Hosts)
	dec.countHosts(s)
	c := &dec.counts
	halted := s.Halted
	if halted == "" && s.Canceled == "" {
		d.Halt = dec.haltReason(s)
		halted = d.Halt
	}

	startsNoMore := c.waiting == 0 || halted != "" || s.Canceled != ""
	switch {
	case c.running == 0 && startsNoMore:
		d.Done = true
		d.State = dec.finalState(s, halted)
	case c.waiting == 0: // only running hosts are left
	case halted != "":
		d.addBlockReason(BlockReason{Rule: "halted", Detail: halted})
	case s.Canceled != "":
		d.addBlockReason(BlockReason{Rule: "halted", Detail: "canceled " + s.Canceled})
	case s.Paused != "":
		d.addBlockReason(BlockReason{Rule: "paused", Detail: "paused " + s.Paused})
	default:
		d.Defer = dec.listHostsToDefer(s, now)
		if len(d.Defer) > 0 {
			break
		}
		dec.decideHostsToStart(s, now, &d)
		dec.haltIfBlockedTooLong(s, now, &d)
		haltIfUnfinishedHostIsTaken(s, &d)
	}
	return d
}

func (dec *decider) finalState(s *State, halted string) lifecycle.State {
	c := &dec.counts
	isIncomplete := c.waiting > 0 || c.deferred > 0 || c.all.failed > 0 || c.failedPhase > 0
	switch {
	case halted != "":
		return lifecycle.StateFailed
	case s.Canceled != "" && isIncomplete:
		return lifecycle.StateCanceled
	case c.deferred > 0:
		return lifecycle.StateDeferred
	}
	return lifecycle.StateDone
}

// dependsOnDisruptions reports whether the last decision needs a fresh result from
// [Rollout.Unavailable], which is expensive because it lists the whole cluster. A rollout that is
// at its concurrency limit, paused or waiting for its start time starts no host anyway. Between
// waves, the only hosts that can start are those still waiting from an earlier wave.
func (dec *decider) dependsOnDisruptions(s *State, d Decision) bool {
	if d.startsOrDefers() || d.CheckHealth || d.Blocked || d.Halt != "" {
		return true
	}

	blocksRegardless := func(b BlockReason) bool {
		if b.Rule == "wave" || b.Rule == "soak" {
			return !dec.hasWaitingHostInOpenWave(s)
		}
		return slices.Contains([]string{"max-concurrent", "paused", "halted", "not-before", "window"}, b.Rule)
	}
	return len(d.Reasons) > 0 && !slices.ContainsFunc(d.Reasons, blocksRegardless)
}

func (dec *decider) hasWaitingHostInOpenWave(s *State) bool {
	for i := range s.Hosts {
		if s.Hosts[i].isWaiting() && dec.wave[i] <= dec.counts.lastOpenedWave {
			return true
		}
	}
	return false
}

func (d *Decision) addBlockReason(b BlockReason) { d.Reasons = append(d.Reasons, b) }

func (d *Decision) wakeNoLaterThan(t time.Time) { d.WaitUntil = timewindow.Earlier(d.WaitUntil, t) }

// countHosts counts the hosts by their state.
func (dec *decider) countHosts(s *State) {
	dec.counts = hostCounts{nextWave: dec.waves, runningIndex: -1}
	clear(dec.perGroup)
	dec.markHostsAwaitingRepairs(s)
	dec.markGroupsAwaitingOthers(s)

	c := &dec.counts
	c.awaitsBeforeJob = dec.first > 0 && s.Hosts[0].Outcome != lifecycle.OutcomeDone
	c.awaitsHosts = dec.end < len(s.Hosts) &&
		slices.ContainsFunc(s.Hosts[:dec.end], func(h HostState) bool { return h.Outcome == "" })

	for i := range s.Hosts {
		h := &s.Hosts[i]
		if h.Disruption != nil && !h.isRunning() {
			c.unavailable++
		}
		switch {
		case h.isDeferred():
			c.deferred++
		case h.Outcome != "":
			dec.countEndedHost(h, i)
		case h.Started.IsZero():
			dec.countWaitingHost(h, i)
		default:
			dec.countRunningHost(i)
		}
	}
	c.unavailable += len(s.OtherDisruptions)
}

// markGroupsAwaitingOthers finds the groups that wait for earlier groups to end.
func (dec *decider) markGroupsAwaitingOthers(s *State) {
	if dec.after == nil {
		return
	}
	isGroupOpen := make([]bool, len(dec.after))
	for i := range s.Hosts {
		if s.Hosts[i].Outcome == "" && !dec.awaitsRepair[i] {
			isGroupOpen[dec.group[i]] = true
		}
	}
	for g, others := range dec.after {
		dec.waitsForGroup[g] = slices.ContainsFunc(others, func(other int) bool { return isGroupOpen[other] })
	}
}

func (dec *decider) waitsForEarlierGroup(i int) bool {
	waitsForBeforeJob := i >= dec.first && dec.counts.awaitsBeforeJob
	waitsForAllHosts := i >= dec.end && dec.counts.awaitsHosts
	if waitsForBeforeJob || waitsForAllHosts || dec.awaitsRepair[i] {
		return true
	}
	return dec.after != nil && dec.waitsForGroup[dec.group[i]]
}

func (dec *decider) countEndedHost(h *HostState, i int) {
	if h.Outcome == lifecycle.OutcomeSkipped {
		return
	}

	c := &dec.counts
	c.lastOpenedWave = max(c.lastOpenedWave, dec.wave[i])
	if dec.Waves.Soak > 0 && h.Ended.After(c.lastEnd) {
		c.lastEnd = h.Ended
	}
	dec.countSuccessOrFailure(i, h.Outcome == lifecycle.OutcomeFailed)
}

func (dec *decider) countSuccessOrFailure(i int, failed bool) {
	if dec.isJobPhase(i) {
		if failed {
			dec.counts.failedPhase = i + 1
		}
		return
	}

	dec.counts.all.hosts++
	if !failed {
		return
	}
	dec.counts.all.failed++
	if dec.isCanary(i) && dec.counts.failedCanary == 0 {
		dec.counts.failedCanary = i + 1
	}
}

func (dec *decider) countWaitingHost(h *HostState, i int) {
	c := &dec.counts
	c.waiting++
	// A canary that is waiting for an earlier group does not hold up the next wave, because that
	// group may contain a replaced canary, which itself waits for the next wave.
	if dec.isCanary(i) && !dec.waitsForEarlierGroup(i) {
		c.hasOpenCanary = true
	}
	switch {
	case !h.isBlockedFromStarting() && !dec.waitsForEarlierGroup(i):
		c.nextWave = min(c.nextWave, dec.wave[i])
	case h.Held == "":
		c.blockedWaiting++
	}
}

func (dec *decider) countRunningHost(i int) {
	c := &dec.counts
	c.running++
	c.unavailable++
	c.runningIndex = i
	c.lastOpenedWave = max(c.lastOpenedWave, dec.wave[i])
	c.hasOpenCanary = c.hasOpenCanary || dec.isCanary(i)
	dec.perGroup[dec.group[i]]++
}

// haltReason returns why the rollout must halt, or "".
func (dec *decider) haltReason(s *State) string {
	c := &dec.counts
	if c.failedPhase > 0 {
		return s.Hosts[c.failedPhase-1].Host + " failed"
	}
	if c.failedCanary > 0 {
		return "the canary " + s.Hosts[c.failedCanary-1].Host + " failed"
	}
	if s.keepsGoing && c.waiting+c.running > 0 {
		return ""
	}

	excess := dec.describeFailureBudgetExcess(dec.Budget.Total, c.all)
	switch {
	case excess == "":
		return ""
	case dec.Budget.Total == rollout.IntOrPercent{}:
		return formatFailedHosts(s) + " failed"
	}
	return formatFailedHosts(s) + " failed: " + excess
}

// describeFailureBudgetExcess describes how the failures exceed the budget, or returns "".
func (dec *decider) describeFailureBudgetExcess(budget rollout.IntOrPercent, tried attemptCount) string {
	hasCountLimit := budget.Count > 0 || budget.Percent == 0
	if hasCountLimit && tried.failed > budget.Count {
		return fmt.Sprintf("%d of %d (the failure budget is %d)", tried.failed, tried.hosts, budget.Count)
	}

	hasTriedEnough := tried.hosts >= dec.Budget.MinTried
	if budget.Percent > 0 && hasTriedEnough && tried.failed*100 > budget.Percent*tried.hosts {
		return fmt.Sprintf("%d of %d (the failure budget is %d%%)", tried.failed, tried.hosts, budget.Percent)
	}
	return ""
}

func formatFailedHosts(s *State) string {
	var names nameList
	for i := range s.Hosts {
		if h := &s.Hosts[i]; h.Outcome == lifecycle.OutcomeFailed {
			names.addName(h.Host)
		}
	}
	return cmp.Or(names.String(), "too many nodes")
}

// decideHostsToStart chooses the hosts to start and adds the reasons when there are none.
func (dec *decider) decideHostsToStart(s *State, now time.Time, d *Decision) {
	if now.Before(dec.NotAfter) {
		d.wakeNoLaterThan(dec.NotAfter)
	}
	if s.DisruptionError != "" {
		d.addBlockReason(BlockReason{
			Rule: "out-unknown", Detail: "cannot determine which nodes are out of service: " + s.DisruptionError,
		})
		d.Blocked = dec.counts.running == 0
		return
	}

	isTooEarly := dec.isTooEarlyToStart(now, d)
	wave, ok := dec.lastStartableWave(s, now, d)
	slots := dec.width - dec.counts.running
	switch {
	case !ok: // lastStartableWave has added the reason
	case slots <= 0:
		d.addBlockReason(BlockReason{Rule: "max-concurrent", Current: dec.counts.running, Limit: dec.width})
	default:
		dec.selectHostsToStart(s, wave, slots, d)
	}

	if isTooEarly { // the other rules were still evaluated, because their deadlines keep running
		d.Start = nil
	} else if taken := dec.listTakenHosts(s, d); len(taken) > 0 {
		*d = Decision{Defer: taken}
	}
}

// isTooEarlyToStart reports whether NotBefore or a window forbids every start now, and adds the
// reasons.
func (dec *decider) isTooEarlyToStart(now time.Time, d *Decision) (isTooEarly bool) {
	if now.Before(dec.NotBefore) {
		d.addBlockReason(BlockReason{Rule: "not-before", Detail: "the rollout begins", Until: dec.NotBefore})
		d.wakeNoLaterThan(dec.NotBefore)
		isTooEarly = true
	}
	if closed, until := dec.isOutsideTimeWindows(now); closed {
		d.addBlockReason(BlockReason{Rule: "window", Detail: "the windows are closed", Until: until})
		d.wakeNoLaterThan(until)
		isTooEarly = true
	}
	return isTooEarly
}

// isOutsideTimeWindows reports whether all windows are closed, and until when. The caller has
// called countHosts.
func (dec *decider) isOutsideTimeWindows(now time.Time) (bool, time.Time) {
	if len(dec.windows) == 0 {
		return false, time.Time{}
	}
	if dec.openFrom.IsZero() || now.Before(dec.openFrom) || !now.Before(dec.openUntil) {
		dec.isOpen, dec.openUntil = dec.windows.IsOpenAt(now)
		dec.openFrom = now
	}
	return !dec.isOpen, dec.openUntil
}

// lastStartableWave returns the last wave whose hosts may be started. If there is none, the reason
// is added to d.
func (dec *decider) lastStartableWave(s *State, now time.Time, d *Decision) (wave int, ok bool) {
	c := &dec.counts
	isOnlyAfterJobLeft := c.waiting == 1 && dec.end < len(s.Hosts) && s.Hosts[dec.end].isWaiting()
	switch {
	case c.nextWave == dec.waves: // every waiting host is held, is out of service, or depends on such a host
		dec.addBlockedHostReasons(s, d)
		return 0, false
	case isOnlyAfterJobLeft && c.deferred > 0:
		return c.nextWave, true
	case c.nextWave <= c.lastOpenedWave:
		return c.lastOpenedWave, true
	case c.running > 0:
		d.addBlockReason(BlockReason{
			Rule: "wave", Detail: fmt.Sprintf("wave %d of %d has not ended: %d running", c.lastOpenedWave+1,
				dec.waves, c.running),
		})
		return 0, false
	case c.hasOpenCanary:
		dec.addBlockedHostReasons(s, d)
		d.addBlockReason(BlockReason{Rule: "canary", Detail: "the canaries have not all succeeded"})
		return 0, false
	}

	soaked := timewindow.Earlier(c.lastEnd, now).Add(time.Duration(dec.Waves.Soak))
	if !c.lastEnd.IsZero() && soaked.After(now) {
		d.addBlockReason(BlockReason{
			Rule: "soak", Detail: fmt.Sprintf("wave %d of %d is soaking", c.lastOpenedWave+1, dec.waves), Until: soaked,
		})
		d.wakeNoLaterThan(soaked)
		return 0, false
	}

	if s.Healthy < c.nextWave {
		dec.requestHealthCheckOrHalt(s, now, d)
		return 0, false
	}
	return c.nextWave, true
}

// healthDeadline limits the wait for Rollout.Health between two waves, from its first failure.
const healthDeadline = time.Hour

func (dec *decider) requestHealthCheckOrHalt(s *State, now time.Time, d *Decision) {
	since := s.GateSince
	if since.IsZero() {
		since = now
	}
	deadline := since.Add(healthDeadline)
	if !now.Before(deadline) {
		d.Halt = fmt.Sprintf("the health gate before wave %d of %d did not pass within %v: %s", dec.counts.nextWave+1,
			dec.waves, healthDeadline,
			cmp.Or(s.Unhealthy, "the checks have not run yet"))
		d.Done = true // nothing runs between two waves
		d.State = lifecycle.StateFailed
		return
	}

	d.CheckHealth = true
	d.wakeNoLaterThan(deadline)
	d.addBlockReason(BlockReason{Rule: "health",
		Detail: fmt.Sprintf("the health gate before wave %d of %d has not passed: %s", dec.counts.nextWave+1,
			dec.waves, cmp.Or(s.Unhealthy, "the checks have not finished yet"))})
}

// selectHostsToStart adds the first hosts that no rule blocks to d.Start, up to slots of them.
func (dec *decider) selectHostsToStart(s *State, wave, slots int, d *Decision) {
	serialGroup := dec.currentSerialGroup(s, wave)
	unavailable := dec.counts.unavailable
	var overLimit, inOtherGroup int // number of hosts that each rule blocks
	var inFullGroup nameList
	var fullGroupWidth int

	for i := range s.Hosts {
		isPastWave := dec.wave[i] > wave && !s.Hosts[i].wasOvertaken
		if len(d.Start) == slots || isPastWave {
			break
		}

		h, group := &s.Hosts[i], dec.group[i]
		if !dec.isCandidate(h, i, wave) || h.NotYet {
			continue
		}
		newlyUnavailable := 1
		if h.Disruption != nil {
			newlyUnavailable = 0 // an unavailable host is counted already
		}
		exceedsLimit := newlyUnavailable > 0 && unavailable+newlyUnavailable > dec.maxUnavailable

		switch {
		case serialGroup >= 0 && group != serialGroup:
			inOtherGroup++
		case dec.groupWidth[group] > 0 && dec.perGroup[group] >= dec.groupWidth[group]:
			fullGroupWidth = dec.groupWidth[group]
			inFullGroup.addName(h.Host)
		case exceedsLimit && i < dec.end: // AfterJob disrupts no host
			overLimit++
		default:
			d.Start = append(d.Start, h.Host)
			unavailable += newlyUnavailable
			dec.perGroup[group]++
		}
	}
	if len(d.Start) == slots {
		return
	}

	if inFullGroup.count > 0 {
		detail := fmt.Sprintf("the group's limit of %d is reached: %s", fullGroupWidth, inFullGroup.String())
		d.addBlockReason(BlockReason{Rule: "per-group", Detail: detail})
	}
	if inOtherGroup > 0 {
		detail := fmt.Sprintf("%d nodes are waiting for another group to end", inOtherGroup)
		d.addBlockReason(BlockReason{Rule: "serial", Detail: detail})
	}
	if overLimit > 0 { // last, because this reason may end with advice
		d.addBlockReason(dec.unavailableBlockReason(s, unavailable))
		d.Blocked = dec.counts.running+len(d.Start) == 0
	}
}

// isCandidate reports whether host i could start in the wave, if the limits allow it.
func (dec *decider) isCandidate(h *HostState, i, wave int) bool {
	return h.isWaiting() && dec.wave[i] <= wave && !h.isBlockedFromStarting() && !dec.waitsForEarlierGroup(i)
}

// currentSerialGroup returns the only group whose hosts may be started; -1 means any group.
func (dec *decider) currentSerialGroup(s *State, wave int) int {
	switch {
	case !dec.Serial:
		return -1
	case dec.counts.runningIndex >= 0:
		return dec.group[dec.counts.runningIndex]
	}

	last, first := -1, -1
	if s.LastStarted > 0 && !s.Hosts[s.LastStarted-1].isWaiting() {
		last = dec.group[s.LastStarted-1]
	}
	for i := range s.Hosts {
		if !dec.isCandidate(&s.Hosts[i], i, wave) {
			continue
		}
		if dec.group[i] == last {
			return last // this group has started but not finished
		}
		if first < 0 {
			first = dec.group[i]
		}
	}
	return first
}

// SuggestedLimit returns the MaxUnavailable that one of the reasons suggests, or 0.
func SuggestedLimit(reasons []BlockReason) (limit int) {
	for _, b := range reasons {
		limit = max(limit, b.SuggestedLimit)
	}
	return limit
}

// unavailableBlockReason names the unavailable hosts, beginning with those that others took out of
// service.
func (dec *decider) unavailableBlockReason(s *State, unavailable int) BlockReason {
	var names nameList
	for i := range s.Hosts {
		if h := &s.Hosts[i]; h.Disruption != nil && !h.isRunning() {
			names.addName(h.Disruption.String())
		}
	}
	for _, o := range s.OtherDisruptions {
		names.addName(o.String())
	}

	reason := BlockReason{Rule: "unavailable", Current: unavailable, Limit: dec.maxUnavailable}
	reason.Detail = fmt.Sprintf("%d unavailable, and the limit is %d: %s", unavailable, dec.maxUnavailable,
		cmp.Or(names.String(), "the running nodes of this job"))
	if names.count >= dec.maxUnavailable { // finishing the running hosts would not free a slot
		reason.Detail += "; return those nodes to service, or replace the job by one with a higher limit"
		reason.SuggestedLimit = names.count + 1
	}
	return reason
}

// addBlockedHostReasons names the hosts that are held or out of service.
func (dec *decider) addBlockedHostReasons(s *State, d *Decision) {
	var held, out, excluded nameList
	for i := range s.Hosts {
		switch h := &s.Hosts[i]; {
		case !h.isWaiting():
		case h.Held != "":
			held.addName(fmt.Sprintf("%s is paused (%s)", h.Host, h.Held))
		case h.ownerErr != nil:
			d.addBlockReason(BlockReason{Rule: "owner", Detail: h.ownerErr.Error()})
		case h.isBlockedFromStarting():
			out.addName(h.Disruption.String())
		case dec.waitsForEarlierGroup(i):
			excluded.addName(h.Host)
		}
	}

	if excluded.count > 0 {
		d.addBlockReason(BlockReason{
			Rule: "serial", Detail: excluded.String() + " must wait until the earlier nodes have ended",
		})
	}
	if held.count > 0 {
		d.addBlockReason(BlockReason{Rule: "held", Detail: held.String()})
	}
	if out.count > 0 {
		d.addBlockReason(BlockReason{
			Rule: "out", Detail: fmt.Sprintf("%d out of service, to return or skip: %s", out.count, out.String()),
		})
		d.Blocked = dec.counts.running == 0
	}
}

// haltIfBlockedTooLong halts a rollout that disruptions have blocked for longer than
// DisruptionDeadline.
func (dec *decider) haltIfBlockedTooLong(s *State, now time.Time, d *Decision) {
	if !d.Blocked {
		return
	}

	limit := cmp.Or(time.Duration(dec.DisruptionDeadline), rollout.DefaultDisruptionDeadline)
	since := s.BlockedSince
	if since.IsZero() {
		since = now
	}
	deadline := since.Add(limit)
	if now.Before(deadline) {
		d.wakeNoLaterThan(deadline)
		return
	}

	d.Halt = fmt.Sprintf("nothing could be started for %v: %s", limit, formatBlockReasons(d.Reasons))
	d.SuggestedLimit = SuggestedLimit(d.Reasons)
	d.Done = true // nothing runs
	d.State = lifecycle.StateFailed
}

// haltIfUnfinishedHostIsTaken halts a blocked rollout if someone else has taken out a host that an
// earlier attempt has left changed. Any other host would be deferred rather than waited for.
func haltIfUnfinishedHostIsTaken(s *State, d *Decision) {
	if !d.Blocked || s.DisruptionError != "" {
		return
	}
	for i := range s.Hosts {
		if h := &s.Hosts[i]; h.isWaiting() && h.isUnfinished && h.Held == "" && isTakenOut(h.Disruption) {
			d.Halt = fmt.Sprintf("%s is unfinished, but %v; return it to service, then continue the job",
				h.Host, newTakenOutError(*h.Disruption))
			d.Done = true // nothing runs
			d.State = lifecycle.StateFailed
			return
		}
	}
}

// formatBlockReasons joins the reasons for display and returns "" for none.
func formatBlockReasons(reasons []BlockReason) string {
	parts := make([]string, len(reasons))
	for i, b := range reasons {
		parts[i] = b.String()
	}
	return strings.Join(parts, "; ")
}

// nameList keeps the first few of many names and counts the rest.
type nameList struct {
	names []string
	count int
}

const maxListedNames = 10

func (l *nameList) addName(name string) {
	l.count++
	if l.count <= maxListedNames {
		l.names = append(l.names, name)
	}
}

// String returns the names, and the number of further names.
func (l *nameList) String() string {
	text := strings.Join(l.names, ", ")
	if l.count > len(l.names) {
		text += fmt.Sprintf(" and %d more", l.count-len(l.names))
	}
	return text
}
