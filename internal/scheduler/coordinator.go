package scheduler

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/internal/randid"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// coordinator is one execution of a rollout under one lease. Only the goroutine that runs the
// rollout may modify it.
type coordinator struct {
	engine.Config
	rollout   *Rollout
	lease     journal.Lease
	submitter string // actor of the rollout's first record

	rules       *decider
	state       State
	index       map[string]int // position in state.Hosts, by host name
	turn        turn           // the turn of the host that would start next
	disruptions disruptionReads
	unexplained nameList // the hosts with BlameUnknown since the last success

	isConfirmed  bool                   // the Confirm hook has passed
	hasOpenWait  bool                   // the observers were told of a wait, and no host has started since
	healthAt     time.Time              // time of the last Health call
	hostProgress []rollout.HostProgress // buffer reused by progress

	requests        *requestReader
	handledRequests int
	oldRequests     int // number of requests before the last retry; these cannot cancel the rollout

	running  map[int]*hostRun
	open     []int         // hosts that have started but are not running in this process
	failures map[int]error // errors of the hosts that failed in this process
	results  chan hostResult

	preparations *preparations

	stopCause    error           // why the rollout stopped; nil while it runs
	stopHosts    chan struct{}   // closed to interrupt the hosts at their next safe point
	windDownWake <-chan struct{} // WindDown, or nil once it has woken the coordinator

	observerMu sync.Mutex // serializes events
	observers  *guard.Observers[lifecycle.Event]
	announced  map[int]bool     // hosts with a start event but no end event yet
	blockers   *engine.Blockers // what the rollout itself is waiting for
}

func (r *Rollout) newCoordinator(opts []lifecycle.Option) *coordinator {
	c := engine.NewConfig(slices.Concat(r.Options, opts)...)
	if r.ID == "" {
		r.ID = "rollout-" + randid.New(c.Now())
	}

	return &coordinator{
		Config:       c,
		rollout:      r,
		observers:    guard.NewObservers[lifecycle.Event](c.Observers),
		announced:    map[int]bool{},
		results:      make(chan hostResult),
		stopHosts:    make(chan struct{}),
		windDownWake: c.WindDown,
	}
}

// executeRollout runs the rest of the rollout.
func (c *coordinator) executeRollout(ctx context.Context) error {
	start := c.Now()
	c.emitEvent(lifecycle.Event{Type: lifecycle.EventJob})

	state := lifecycle.StateOpen
	err := guard.Call("the rollout", func() (err error) {
		state, err = c.runHosts(jobscope.New(ctx))
		return err
	})
	if state == lifecycle.StateOpen {
		c.stopRollout(err)
	}
	if c.stopCause == nil {
		c.recordEnd(ctx, state, err)
	}
	if c.stopCause != nil {
		c.waitForRunningHosts(ctx)
		state, err = lifecycle.StateOpen, c.stopCause
	}

	for _, i := range slices.Sorted(maps.Keys(c.announced)) { // their results could not be recorded
		c.announceInterruption(i)
	}
	if releaseErr := c.releaseLease(ctx); releaseErr != nil && err == nil {
		err = releaseErr
	}

	c.emitJobEnd(start, state, err)

	if err == nil {
		err = cmp.Or(c.observers.FirstPanic(), guard.Exited(ctx))
	}
	if err == nil {
		return nil
	}
	return &lifecycle.Error{
		Kind: c.state.KindOfFailure(lifecycle.KindOf(err)),
		Err:  &lifecycle.StateError{Run: c.rollout.ID, State: state, Err: err},
	}
}

// failAfterExit ends the rollout after a Goexit on the coordinator's goroutine, so that no server
// resumes it. The running hosts fail at their next safe point. Their results are not recorded,
// because that would call further hooks.
func (c *coordinator) failAfterExit(ctx context.Context, exit error) {
	defer func() { _ = c.releaseLease(ctx) }()
	for range c.running {
		<-c.results
	}
	c.recordEnd(ctx, lifecycle.StateFailed, exit)
}

func (c *coordinator) emitJobEnd(start time.Time, state lifecycle.State, err error) {
	end := lifecycle.Event{
		Type: lifecycle.EventJobEnd, State: state, Detail: c.state.formatSummary(),
		Duration:  lifecycle.Duration(c.Now().Sub(start)),
		ErrorKind: lifecycle.KindOf(err),
	}
	if err != nil {
		end.Detail = err.Error()
	}
	c.emitEvent(end)
}

// runHosts runs the remaining hosts and returns the rollout's final state. If the rollout is
// stopped first, it returns [lifecycle.StateOpen] and the cause.
func (c *coordinator) runHosts(ctx context.Context) (lifecycle.State, error) {
	c.blockers = c.newBlockers(ctx, "")
	defer c.blockers.Close()
	defer c.giveUpTurn(ctx)
	c.preparations = newPreparations(ctx)
	defer c.preparations.stop()

	state := lifecycle.StateOpen
	for state == lifecycle.StateOpen && c.stopCause == nil {
		if err := guard.Exited(ctx); err != nil && c.state.Halted == "" {
			c.recordHalt(ctx, err.Error(), 0)
			continue
		}
		state = c.decideAndWait(ctx)
	}

	isComplete := state == lifecycle.StateDone || state == lifecycle.StateDeferred
	if isComplete && c.stopCause == nil {
		if reason := cmp.Or(c.state.describeSkippedRequiredHosts(), c.describeHostsLeftBehind(ctx)); reason != "" {
			c.recordHalt(ctx, reason, 0)
			state = lifecycle.StateFailed
		}
	}

	if c.stopCause != nil {
		return lifecycle.StateOpen, c.stopCause
	}
	return state, c.finalError(state)
}

// decideAndWait makes one decision, applies it, and waits for the next event. The result is
// [lifecycle.StateOpen] until all hosts have ended.
func (c *coordinator) decideAndWait(ctx context.Context) lifecycle.State {
	c.pollControlRequests(ctx)
	if cause := c.windDownCause(); cause != nil && c.stopCause == nil {
		c.giveUpTurn(ctx)
		c.windDown(ctx, cause)
		return lifecycle.StateOpen
	}

	c.resumeOpenHosts(ctx)
	c.callAdmitHook(ctx)
	c.state.clampFutureTimes(c.Now())

	next, isCurrent := c.applyDecisionsUntilIdle(ctx)
	switch {
	case !isCurrent || c.stopCause != nil:
		return lifecycle.StateOpen
	case next.Done:
		return next.State
	case next.CheckHealth && c.pollHealthGate(ctx, next.Reasons):
		return lifecycle.StateOpen // Health may have been slow, so read everything again
	}
	if len(c.running) == 0 {
		if err := c.rules.checkNeedsOtherOwner(&c.state, next); err != nil {
			c.stopRollout(err)
			return lifecycle.StateOpen
		}
	}

	c.prepareNextHosts()
	c.reportBlockReasons(next.Reasons)
	c.recordBlockReasons(next.Reasons)
	c.waitForEvent(ctx, next.WaitUntil)
	return lifecycle.StateOpen
}

// applyDecisionsUntilIdle makes and applies decisions until there is nothing to do right now, and
// returns the last one. If isCurrent is false, the caller must read the requests and start over.
func (c *coordinator) applyDecisionsUntilIdle(ctx context.Context) (next Decision, isCurrent bool) {
	c.disruptions.read = readNoHosts
	for c.stopCause == nil {
		if c.windDownCause() != nil {
			return next, false
		}

		next = c.rules.decideNext(&c.state, c.Now())
		if c.refreshDisruptions(ctx, next) {
			c.pollControlRequests(ctx) // Unavailable may have been slow
			continue
		}
		if !c.reserveNextHost(ctx, &next) {
			return next, false
		}
		if decideAgain := c.applyDecision(ctx, next); !decideAgain {
			break
		}
	}
	return next, true
}

func (c *coordinator) callAdmitHook(ctx context.Context) {
	if c.rollout.Admit == nil || c.stopCause != nil {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	progress := c.progress()
	err := guard.Call("Admit", func() error {
		c.rollout.Admit(ctx, progress)
		return nil
	})
	if err != nil {
		c.stopRollout(err)
	}

	for i := range progress.Hosts {
		c.state.Hosts[i].NotYet = progress.Hosts[i].NotYet
	}
}

// applyDecision carries out a decision and reports whether to decide again immediately.
func (c *coordinator) applyDecision(ctx context.Context, next Decision) (decideAgain bool) {
	c.state.updateDeadlineTimers(next, c.Now())
	if next.Halt != "" {
		c.recordHalt(ctx, next.Halt, next.SuggestedLimit)
		return c.stopCause == nil
	}

	for _, deferral := range next.Defer {
		if c.stopCause == nil {
			c.recordHostResult(ctx, deferral.toRecord())
		}
	}

	if len(next.Start) > 0 && !c.callConfirmHookOnce(ctx) {
		return c.stopCause == nil
	}
	for _, host := range next.Start {
		// Recording the earlier starts may have taken long enough for the window to close.
		if closed, _ := c.rules.isOutsideTimeWindows(c.Now()); closed {
			return true
		}
		seen := c.handledRequests
		if !c.startHost(ctx, c.index[host]) {
			return false
		}
		if c.handledRequests != seen { // a new request may forbid the other starts
			return c.stopCause == nil
		}
	}
	return next.startsOrDefers()
}

// callConfirmHookOnce calls Confirm unless it has already passed, and reports whether hosts may
// start.
func (c *coordinator) callConfirmHookOnce(ctx context.Context) (mayStart bool) {
	if c.isConfirmed || c.rollout.Confirm == nil {
		return true
	}

	err := guard.Call("Confirm", func() error { return c.rollout.Confirm(ctx) })
	switch {
	case err == nil:
		c.isConfirmed = true
	case ctx.Err() != nil || lifecycle.KindOf(err).Temporary():
		c.stopRollout(err)
	default:
		c.recordHalt(ctx, err.Error(), 0)
	}
	return c.isConfirmed
}

// recordHalt records that the rollout halted, so that no further host starts after a resume either.
// suggestedLimit is 0 unless a higher MaxUnavailable would have avoided the halt.
func (c *coordinator) recordHalt(ctx context.Context, reason string, suggestedLimit int) {
	halt := journal.Record{
		Type: journal.RecordResult, Outcome: lifecycle.OutcomeFailed, Kind: lifecycle.Precondition, Message: reason,
		SuggestedLimit: suggestedLimit,
	}
	if !c.appendRecordOrStop(ctx, halt) {
		return
	}

	c.state.Halted = reason
	c.state.SuggestedLimit = suggestedLimit
	c.emitEvent(lifecycle.Event{Type: lifecycle.EventWait, Detail: "halted: " + reason, SuggestedLimit: suggestedLimit})
}

// stopRollout stops the rollout, which can be resumed.
func (c *coordinator) stopRollout(cause error) {
	if c.stopCause == nil {
		c.stopCause = cause
		close(c.stopHosts)
	}
}

func (c *coordinator) pollInterval() time.Duration {
	return cmp.Or(c.rollout.PollInterval, rollout.DefaultPollInterval)
}

// waitForEvent returns when a new decision may be due.
func (c *coordinator) waitForEvent(ctx context.Context, until time.Time) {
	pause := c.pollInterval()
	if !until.IsZero() {
		pause = max(0, min(pause, until.Sub(c.Now())))
	}
	timer := time.NewTimer(pause)
	defer timer.Stop()

	select {
	case <-ctx.Done():
		c.stopRollout(errInterrupted(ctx))
		return
	case <-c.Stop:
		c.stopRollout(errAskedToStop())
		return
	case <-c.windDownWake:
		c.windDownWake = nil
	case <-timer.C:
	case res := <-c.results:
		c.handleHostResult(ctx, res)
	}
	c.handlePendingResults(ctx)
}

func errInterrupted(ctx context.Context) error {
	return lifecycle.KindOf(ctx.Err()).Errorf("interrupted: %w", ctx.Err())
}

func errAskedToStop() error {
	return lifecycle.Canceled.Errorf("asked to stop")
}
