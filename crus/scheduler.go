package crus

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// phase is the scheduler's view of a node.
type phase int

const (
	inactive phase = iota // not started, or ended
	starting              // started, and not known to run jobs
	draining              // waits for its jobs
	drained               // waits for its turn to boot
	booting               // from its turn until the rollout has its result
	phaseCount
)

// scheduler decides which nodes are drained and which boot. Its state is not durable: after a
// restart, each run reports its phase again before the drain of any node has settled.
type scheduler struct {
	Session
	nodes []string
	index map[string]int

	isBusy []bool // by node, as of readAt; only admitNodes uses these two
	readAt time.Time

	mu       sync.Mutex
	phase    []phase // by node
	count    [phaseCount]int
	isPaused bool
	stopErr  error // why no further node may boot
}

func newScheduler(s Session, nodes []string) *scheduler {
	sc := &scheduler{
		Session: s, nodes: nodes, index: make(map[string]int, len(nodes)),
		isBusy: make([]bool, len(nodes)), phase: make([]phase, len(nodes)),
	}
	for i, name := range nodes {
		sc.index[name] = i
	}
	return sc
}

// admitNodes is [rollout.Rollout.Admit]. In the order InSteps, the rollout's waves choose the
// nodes.
func (sc *scheduler) admitNodes(ctx context.Context, s *rollout.State) {
	if isWaiting := sc.syncWithRollout(s); !isWaiting || sc.Order != AsFree {
		return
	}
	sc.refreshBusyNodes(ctx, s)
	sc.mu.Lock()
	defer sc.mu.Unlock()
	toBoot := sc.UpgradeStepSize - sc.count[starting] - sc.count[drained] - sc.count[booting]
	toDrain := cmp.Or(sc.MaxDraining, len(sc.nodes)) - sc.count[draining]
	for i := range s.Hosts {
		h := &s.Hosts[i]
		if h.Outcome != "" || !h.Started.IsZero() || h.Held != "" {
			continue
		}
		capacity, next := &toBoot, starting
		if sc.isBusy[i] {
			capacity, next = &toDrain, draining
		}
		if h.Deferred = *capacity <= 0; !h.Deferred {
			*capacity--
			sc.setPhaseLocked(i, next)
		}
	}
}

// syncWithRollout frees the slots of nodes that have ended, and counts their failures at the same
// moment, so that no node boots in place of the one that exhausts the failure budget. The result
// reports whether nodes wait to be started.
func (sc *scheduler) syncWithRollout(s *rollout.State) (isWaiting bool) {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	failed := 0
	for i := range s.Hosts {
		switch h := &s.Hosts[i]; {
		case h.Outcome == lifecycle.OutcomeFailed:
			failed++
			sc.setPhaseLocked(i, inactive)
		case h.Outcome != "" || h.Started.IsZero():
			isWaiting = isWaiting || h.Outcome == ""
			sc.setPhaseLocked(i, inactive)
		case sc.phase[i] == inactive:
			sc.setPhaseLocked(i, starting)
		}
	}
	sc.isPaused = s.Paused != ""
	switch {
	case s.Canceled != "":
		sc.stopErr = lifecycle.Canceled.Errorf("not rebooted: the session was canceled %s", s.Canceled)
	case s.Halted != "" || failed >= sc.maxFailed():
		sc.stopErr = lifecycle.Canceled.Errorf("not rebooted: the session has halted")
	}
	return isWaiting && !sc.isPaused && sc.stopErr == nil
}

// refreshBusyNodes checks, once per polling interval, which of the waiting nodes run jobs. During
// an outage the last answer stays in use: the runs of the nodes wait for the outage to end, and
// report it.
func (sc *scheduler) refreshBusyNodes(ctx context.Context, s *rollout.State) {
	if time.Since(sc.readAt) < sc.PollInterval {
		return
	}
	var waiting []string
	for i := range s.Hosts {
		if h := &s.Hosts[i]; h.Outcome == "" && h.Started.IsZero() {
			waiting = append(waiting, h.Host)
		}
	}
	states, _ := sc.WLM.NodeStates(ctx, waiting)
	for _, n := range states {
		sc.isBusy[sc.index[n.Name]] = n.Busy
	}
	sc.readAt = time.Now()
}

// setPhaseLocked sets the phase of node i. The caller holds sc.mu.
func (sc *scheduler) setPhaseLocked(i int, to phase) {
	sc.count[sc.phase[i]]--
	sc.count[to]++
	sc.phase[i] = to
}

func (sc *scheduler) setNodePhase(node string, p phase) {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	sc.setPhaseLocked(sc.index[node], p)
}

// drainPollInterval is the polling interval of the nodes that wait for their jobs or their turn. It
// grows to 6 times PollInterval with their number, because each poll of each node reads the
// journal.
func (sc *scheduler) drainPollInterval() time.Duration {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return sc.PollInterval * time.Duration(min(6, 1+(sc.count[draining]+sc.count[drained])/1000))
}

// pauseAndStopState returns whether the session is paused, and the reason why it is stopping, if
// any.
func (sc *scheduler) pauseAndStopState() (isPaused bool, ending error) {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return sc.isPaused, sc.stopErr
}

// tryAcquireBootSlot lets a drained node boot, or returns why the node must wait.
func (sc *scheduler) tryAcquireBootSlot(node string) (waitsFor string) {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	switch {
	case sc.isPaused || sc.stopErr != nil:
		return "the session boots no further node"
	case sc.count[booting] >= sc.UpgradeStepSize:
		return "idle; the limit of booting nodes is reached"
	case sc.Order != AsFree && sc.count[starting]+sc.count[draining] > 0:
		return "idle; other nodes of the step are not"
	}
	sc.setPhaseLocked(sc.index[node], booting)
	return ""
}
