package crus

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// phase is the scheduler's view of a node.
type phase int

const (
	inactive   phase = iota // not started, or ended
	unreported              // started, but its run has not reported a phase to this process yet
	returned                // in service again, because it could not boot soon
	draining                // waiting for its jobs to end
	emptying                // idle, and waiting for its drain to settle
	drained                 // waiting for its turn to boot
	booting                 // from its turn until the rollout has its result
	phaseCount
)

const (
	// maxCandidates is how many nodes may be draining before the upgrade is verified on one node.
	maxCandidates = 3
	// drainPace is the period over which at most maxEmpty busy nodes start draining. Boots take
	// minutes, so draining faster would only leave nodes waiting.
	drainPace = 30 * time.Minute
)

// maxEmpty returns how many idle nodes the OrderAsFree order keeps drained: those that are booting,
// and the same number again to boot next.
func (s Spec) maxEmpty() int { return 2 * s.UpgradeStepSize }

// candidates returns maxCandidates, capped by the spec's limits.
func (s Spec) candidates() int {
	return min(maxCandidates, s.maxEmpty(), cmp.Or(s.MaxDraining, maxCandidates))
}

// peaks returns, for a session with the given number of nodes, the maximum number that are kept
// from starting jobs at once, and the maximum number of those that are idle.
func (s Spec) peaks(nodes int) (unavailable, empty int) {
	if s.Order != OrderAsFree {
		unavailable = min(nodes, s.UpgradeStepSize)
		return unavailable, unavailable
	}
	beforeVerification := min(nodes, s.candidates()+1) // an idle node may overtake the candidates
	afterVerification := min(nodes-1, s.UpgradeStepSize+cmp.Or(s.MaxDraining, nodes))
	unavailable = max(beforeVerification, afterVerification)
	return unavailable, min(unavailable, s.maxEmpty())
}

// scheduler decides which nodes drain and which boot. Its state is not durable and need not be:
// after a restart, every run reports its phase again before any node's drain has settled.
type scheduler struct {
	Session
	index       map[string]int
	numExcluded int // how many hosts, at the front of the list, the selection skipped or deferred

	isUnhealthy []bool // by node, as of the selection

	states []Node // by node, as of readAt; only admitNodes uses these two
	readAt time.Time

	mu         sync.Mutex
	phase      []phase     // by node
	since      []time.Time // by node: the start of its phase
	count      [phaseCount]int
	isVerified bool // a node has been upgraded
	isPaused   bool
	stopErr    error // why no more nodes may boot
}

func newScheduler(s Session, selection Selection) *scheduler {
	nodes := selection.Hosts()
	sc := &scheduler{
		Session: s, index: make(map[string]int, len(nodes)), numExcluded: len(nodes) - len(selection.Nodes),
		states: make([]Node, len(nodes)), phase: make([]phase, len(nodes)), since: make([]time.Time, len(nodes)),
		isUnhealthy: make([]bool, len(nodes)),
	}
	for i, name := range nodes {
		sc.index[name] = i
	}
	for _, e := range selection.Exceptions {
		sc.isUnhealthy[sc.index[e.Node]] = e.Condition == Unhealthy
	}
	return sc
}

// admitNodes implements [rollout.Rollout.Admit].
func (sc *scheduler) admitNodes(ctx context.Context, progress rollout.Progress) {
	waiting := sc.syncWithRollout(progress)
	if sc.Order != OrderAsFree {
		sc.admitStep(progress)
		return
	}

	for i, h := range progress.Hosts {
		progress.Hosts[i].NotYet = h.Held && !sc.isExcluded(i, h)
	}
	if len(waiting) == 0 {
		return
	}

	sc.refreshStates(ctx, progress, waiting)
	sc.mu.Lock()
	defer sc.mu.Unlock()
	for _, i := range waiting {
		progress.Hosts[i].NotYet = true
	}
	if !sc.isInWindow() {
		return
	}

	var idle, busy []int
	for _, i := range sc.selectNextLocked(progress, waiting) {
		if sc.states[i].Busy {
			busy = append(busy, i)
		} else {
			idle = append(idle, i)
		}
	}

	admit := func(nodes []int, room int, to phase) {
		for _, i := range nodes[:max(0, min(room, len(nodes)))] {
			progress.Hosts[i].NotYet = false
			sc.setPhaseLocked(i, to)
		}
	}
	admit(idle, sc.maxBootingLocked()-sc.countEmptyLocked()-sc.count[unreported], emptying)
	admit(busy, sc.roomToDrainLocked(), draining)
}

// isExcluded reports whether this attempt skips or defers node i, which then needs no admission.
func (sc *scheduler) isExcluded(i int, h rollout.HostProgress) bool {
	isInFirstRun := h.Attempts == 1 && h.Started
	isFirstAttempt := h.Attempts == 0 || isInFirstRun
	return i < sc.numExcluded && isFirstAttempt
}

// stepOf returns the step that node i belongs to in the OrderSteps order. Nodes that the selection
// skipped or deferred form a separate step, -1.
func (sc *scheduler) stepOf(i int) int {
	if i < sc.numExcluded {
		return -1
	}
	return (i - sc.numExcluded) / sc.UpgradeStepSize
}

// admitStep admits the nodes of the steps that have started, or of the next step once those have
// ended.
func (sc *scheduler) admitStep(progress rollout.Progress) {
	last := -1
	isNext := func(h rollout.HostProgress) bool {
		mayRun := h.Started || !h.Held
		return h.Outcome == "" && mayRun
	}
	if i := slices.IndexFunc(progress.Hosts, isNext); i >= 0 {
		last = sc.stepOf(i)
	}
	for i, h := range progress.Hosts {
		if h.Attempts > 0 {
			last = max(last, sc.stepOf(i))
		}
	}

	for i, h := range progress.Hosts {
		progress.Hosts[i].NotYet = h.Held || sc.stepOf(i) > last
	}
}

// selectNextLocked returns the waiting nodes that may be admitted. A node that is out of service or
// unhealthy is likely to fail, which could halt the session before the healthy nodes are upgraded.
// Such nodes therefore wait until all others have started to boot.
func (sc *scheduler) selectNextLocked(progress rollout.Progress, waiting []int) []int {
	var healthy, untried []int
	for _, i := range waiting {
		if sc.isSuspect(i) {
			continue
		}
		healthy = append(healthy, i)
		if progress.Hosts[i].Attempts == 0 {
			untried = append(untried, i)
		}
	}

	if !sc.isVerified && len(untried) > 0 { // a node that failed verification may itself be faulty
		return untried
	}
	if len(healthy) > 0 {
		return healthy
	}
	for i, p := range sc.phase {
		isBeforeBoot := p != inactive && p != returned && p != booting
		if isBeforeBoot && !sc.isSuspect(i) {
			return nil
		}
	}
	return waiting
}

func (sc *scheduler) isSuspect(i int) bool { return sc.isUnhealthy[i] || sc.states[i].isSuspect() }

// isInWindow reports whether a maintenance window allows draining now. The rollout checks this only
// for the nodes that it starts, not for those that were returned to service.
func (sc *scheduler) isInWindow() bool {
	return rollout.Policy{Windows: sc.Windows}.MayStartAt(time.Now())
}

func (sc *scheduler) maxBootingLocked() int {
	if sc.Order == OrderAsFree && !sc.isVerified {
		return 1
	}
	return sc.UpgradeStepSize
}

func (sc *scheduler) countEmptyLocked() int {
	return sc.count[emptying] + sc.count[drained] + sc.count[booting]
}

// roomToDrainLocked returns how many more busy nodes may be drained.
func (sc *scheduler) roomToDrainLocked() int {
	mayBeDraining := sc.count[draining] + sc.count[unreported]
	switch {
	case !sc.isVerified && sc.countEmptyLocked() > 0:
		return 0
	case !sc.isVerified:
		return sc.candidates() - mayBeDraining
	case sc.MaxDraining > 0:
		waitingToBoot := max(0, sc.countEmptyLocked()-sc.UpgradeStepSize)
		return sc.MaxDraining - mayBeDraining - waitingToBoot
	}

	room := sc.maxEmpty() - sc.countEmptyLocked() - sc.count[unreported]
	now := time.Now()
	for i, p := range sc.phase {
		if p == draining && now.Sub(sc.since[i]) < drainPace {
			room--
		}
	}
	return room
}

// syncWithRollout frees the slots of nodes whose runs have ended. It counts their failures under
// the same lock, so that no node takes the slot of the one that exhausts the failure budget. It
// returns the nodes that are waiting for admission, starting with those that were returned to
// service.
func (sc *scheduler) syncWithRollout(progress rollout.Progress) (waiting []int) {
	sc.mu.Lock()
	defer sc.mu.Unlock()

	failed := 0
	var notStarted []int
	for i := range progress.Hosts {
		h := &progress.Hosts[i]
		switch {
		case h.Outcome != "":
			sc.setPhaseLocked(i, inactive)
			if h.Outcome == lifecycle.OutcomeFailed {
				failed++
			}
		case sc.isExcluded(i, *h): // needs no admission
		case !h.Started:
			sc.setPhaseLocked(i, inactive)
			if !h.Held {
				notStarted = append(notStarted, i)
			}
		case sc.phase[i] == inactive:
			sc.setPhaseLocked(i, unreported)
		case sc.phase[i] == returned:
			waiting = append(waiting, i)
		}
	}

	sc.isVerified = hasVerifiedNode(progress)
	sc.isPaused = progress.Paused != ""
	switch {
	case progress.Canceled != "":
		sc.stopErr = lifecycle.Canceled.Errorf("not rebooted: the session was canceled %s", progress.Canceled)
	case progress.Halted != "" || failed >= sc.maxFailed():
		sc.stopErr = lifecycle.Canceled.Errorf("not rebooted: the session has halted")
	}
	if sc.isPaused || sc.stopErr != nil {
		return nil
	}
	return append(waiting, notStarted...)
}

// refreshStates reads the states of the waiting nodes, at most once per polling interval. If the
// read fails, the previous states stay in use; the nodes' own runs report the outage and wait for
// it to end.
func (sc *scheduler) refreshStates(ctx context.Context, progress rollout.Progress, waiting []int) {
	if time.Since(sc.readAt) < cmp.Or(sc.PollInterval, rollout.DefaultPollInterval) {
		return
	}

	names := make([]string, len(waiting))
	for k, i := range waiting {
		names[k] = progress.Hosts[i].Host
	}
	states, _ := sc.WLM.NodeStates(ctx, names)
	for _, n := range states {
		sc.states[sc.index[n.Name]] = n
	}
	sc.readAt = time.Now()
}

// setPhaseLocked sets the phase of node i. The caller holds sc.mu.
func (sc *scheduler) setPhaseLocked(i int, to phase) {
	if sc.phase[i] == to {
		return
	}
	sc.count[sc.phase[i]]--
	sc.count[to]++
	sc.phase[i] = to
	sc.since[i] = time.Now()
}

func (sc *scheduler) setNodePhase(node string, p phase) {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	sc.setPhaseLocked(sc.index[node], p)
}

// pauseNode records that a node is back in service because the session is paused. In the
// OrderAsFree order, the node must be admitted again afterwards.
func (sc *scheduler) pauseNode(node string) {
	if sc.Order == OrderAsFree {
		sc.setNodePhase(node, returned)
	} else {
		sc.setNodePhase(node, draining)
	}
}

// mayKeepDrained updates the phase of a node that is waiting for its turn and reports whether the
// node may be drained. If not, the node must stay in service until it is admitted again.
func (sc *scheduler) mayKeepDrained(state Node, hasOurDrain bool) bool {
	sc.mu.Lock()
	defer sc.mu.Unlock()

	i := sc.index[state.Name]
	wasAdmitted := sc.phase[i] != inactive && sc.phase[i] != unreported
	wasEmpty := sc.phase[i] == emptying || sc.phase[i] == drained
	isTooMany := state.Idle && !wasEmpty && sc.countEmptyLocked() >= sc.maxEmpty()

	next := draining
	switch {
	case sc.phase[i] == returned:
		next = returned
	case sc.Order == OrderAsFree && !hasOurDrain && !wasAdmitted: // its run was started by another process
		next = returned
	case sc.Order == OrderAsFree && isTooMany:
		next = returned
	case state.Idle && wasEmpty:
		next = sc.phase[i]
	case state.Idle:
		next = emptying
	}
	sc.setPhaseLocked(i, next)
	return next != returned
}

// drainPollFactor returns the factor by which to stretch the polling interval of nodes that are
// waiting for their jobs or their turn. It grows with the number of such nodes, up to 6, because
// every poll of every node reads the journal.
func (sc *scheduler) drainPollFactor() time.Duration {
	sc.mu.Lock()
	defer sc.mu.Unlock()

	waiting := sc.count[returned] + sc.count[draining] + sc.count[drained]
	return time.Duration(min(6, 1+waiting/1000))
}

// pauseAndStopState returns whether the session is paused and, if it is stopping, why.
func (sc *scheduler) pauseAndStopState() (isPaused bool, stopErr error) {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return sc.isPaused, sc.stopErr
}

// tryAcquireBootSlot gives a drained node a boot slot, or returns why the node must wait.
func (sc *scheduler) tryAcquireBootSlot(node string) (waitsFor string) {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	switch {
	case sc.isPaused || sc.stopErr != nil:
		return "the session is not booting any more nodes"
	case sc.count[booting] >= sc.UpgradeStepSize:
		return "idle; waiting for a free boot slot"
	case sc.count[booting] >= sc.maxBootingLocked():
		return "idle; waiting for the first node to be verified"
	case sc.Order != OrderAsFree && sc.count[unreported]+sc.count[emptying]+sc.count[draining] > 0:
		return "idle; waiting for the other nodes in this step"
	}
	sc.setPhaseLocked(sc.index[node], booting)
	return ""
}
