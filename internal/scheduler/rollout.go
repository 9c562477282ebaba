package scheduler

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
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

// planKindOfJob returns the plan kind of a rollout's own run, whose steps are the hosts.
func planKindOfJob(job Job) string { return journal.JobKindPrefix + cmp.Or(job.Kind, "rollout") }

// pollTimeout limits one call of [Rollout.Unavailable] or [Rollout.Admit].
const pollTimeout = 30 * time.Second

// Rollout is the description of a rollout, and its identity in the journal. The rollout is a run,
// whose kind is "job/" plus Job.Kind (default: "job/rollout"), and each host has a run of its own.
// A Rollout must not be copied or changed while it runs.
type Rollout struct {
	rollout.Rollout
	// ID identifies the rollout's run, and must be unique and usable as a file name. If ID is
	// empty, Run generates and sets it.
	ID string
	// Job is set by package job.
	Job Job
	// Confirm is called right before the first host starts, and again after a retry and after a
	// hold has ended. An error halts the rollout; a temporary one stops it. Package job sets
	// Confirm.
	Confirm func(ctx context.Context) error
	// CheckUnclaimed is called before each attempt to plan a host. An error with a
	// [lifecycle.LockedError] defers the host, which would otherwise wait for the lock. Package job
	// sets CheckUnclaimed.
	CheckUnclaimed func(ctx context.Context, host string) error
	// Options apply to every run, before the options of Run: the journal, observers, the actor.
	Options []lifecycle.Option
}

// Run starts the rollout, or resumes it when the journal knows its ID: hosts that have ended stay
// as they are, and hosts that had started continue. Run returns when every host has ended, or when
// the rollout was halted, canceled or stopped. Without a journal the rollout leaves no record and
// takes no requests.
//
// The error is nil when the rollout is [lifecycle.StateDone]: every host succeeded, was skipped, or
// failed within the budget; see also [Rollout.CheckLeftBehind]. Otherwise it carries a
// [lifecycle.StateError] with the state:
//   - [lifecycle.StateDeferred]: as StateDone, but some hosts were deferred;
//   - [lifecycle.StateFailed]: the policy halted the rollout, and the error says why;
//   - [lifecycle.StateCanceled]: the rollout was canceled;
//   - [lifecycle.StateOpen]: the rollout was stopped, or lost its journal or its lease; run it
//     again to resume.
//
// A rollout that cannot run is rejected with one of these kinds: [lifecycle.Invalid] for a wrong
// policy or list of hosts, [lifecycle.Precondition] for a rollout that has ended,
// [lifecycle.Conflict] with a [lifecycle.LockedError] while another owner holds it.
//
// Observers receive the events of the rollout, its hosts and their runs, one at a time.
func (r *Rollout) Run(ctx context.Context, opts ...lifecycle.Option) error {
	if r.Plan == nil {
		return lifecycle.Invalid.Errorf("Rollout.Plan is nil: set the function that plans a host")
	}
	if (r.Reserve == nil) != (r.Unreserve == nil) {
		return lifecycle.Invalid.Errorf("the rollout has only one of Reserve and Unreserve: set both or neither")
	}
	d := r.newCoordinator(opts)
	switch _, err := d.Journal.Records(ctx, r.ID); {
	case err == nil:
		if err := d.acquireAndRestoreState(ctx); err != nil {
			return lifecycle.Wrap(err, "")
		}
	case errors.Is(err, lifecycle.NotFound):
		if err := d.createRollout(ctx); err != nil {
			return lifecycle.Wrap(err, "")
		}
	default:
		return lifecycle.Wrap(err, "")
	}
	return d.executeRollout(ctx)
}

func (r *Rollout) newCoordinator(opts []lifecycle.Option) *coordinator {
	c := engine.NewConfig(slices.Concat(r.Options, opts)...)
	if r.ID == "" {
		r.ID = "rollout-" + randid.New(c.Now())
	}
	return &coordinator{Config: c, observers: guard.NewObservers[lifecycle.Event](c.Observers), rollout: r,
		results: make(chan hostResult), stopHosts: make(chan struct{}), windDownWake: c.WindDown,
		announced: map[int]bool{}}
}

// planArgs is the part of a rollout that the journal stores. A resumed rollout uses the stored
// values, not the program's.
type planArgs struct {
	Policy rollout.Policy `json:"policy"`
	Hosts  []string       `json:"hosts"`
	Groups []string       `json:"groups,omitempty"` // by host; empty when all are in one group
	Job    Job            `json:"job,omitzero"`
}

// buildPlanArgs checks the rollout and sorts its hosts into the order of their start.
func (r *Rollout) buildPlanArgs() (planArgs, error) {
	a := planArgs{Policy: r.Policy, Hosts: slices.Clone(r.Hosts), Job: r.Job}
	if len(a.Hosts) == 0 {
		return a, lifecycle.Invalid.Errorf(
			"no nodes are selected: name at least one; an empty selection never means all",
		)
	}
	seen := make(map[string]bool, len(a.Hosts))
	for i, h := range a.Hosts {
		isMisplacedFirst := h == rollout.BeforeJob && i > 0
		isMisplacedLast := h == rollout.AfterJob && i < len(a.Hosts)-1
		if isMisplacedFirst || isMisplacedLast {
			return a, lifecycle.Invalid.Errorf("the host name %s is reserved: rename the host", h)
		}
		if h == "" || seen[h] {
			return a, lifecycle.Invalid.Errorf("Rollout.Hosts has a duplicate or empty name: %q", h)
		}
		seen[h] = true
		if r.Replan != nil && strings.Contains(h, "_") {
			return a, lifecycle.Invalid.Errorf("the host %q has an underscore, which Rollout.Replan forbids; rename it",
				h)
		}
		if err := lifecycle.CheckRunID(rollout.RunID(r.ID, h)); err != nil {
			return a, err
		}
	}
	if err := r.Policy.Check(); err != nil {
		return a, err
	}
	if r.Group == nil {
		return a, nil
	}

	order := map[string]int{}
	groups := make(map[string]string, len(a.Hosts))
	for _, h := range a.Hosts {
		g := h
		if !rollout.IsJobPhase(h) {
			g = r.Group(h)
		}
		groups[h] = g
		if order[g] == 0 {
			order[g] = len(order) + 1
		}
	}
	if a.Policy.Serial {
		slices.SortStableFunc(a.Hosts, func(x, y string) int { return order[groups[x]] - order[groups[y]] })
	}
	for _, h := range a.Hosts {
		a.Groups = append(a.Groups, groups[h])
	}
	return a, nil
}

// toPlanRecord returns the journal's plan record for the rollout.
func (a planArgs) toPlanRecord(id string) (*journal.PlanRecord, error) {
	text, err := json.Marshal(a)
	if err != nil {
		return nil, lifecycle.Invalid.Errorf("the policy cannot be written as JSON: %w", err)
	}
	p := &journal.PlanRecord{Kind: planKindOfJob(a.Job), Target: "rollout-" + id, Args: text}
	for _, h := range a.Hosts {
		p.Steps = append(p.Steps, journal.StepRecord{ID: h, Effect: lifecycle.Idempotent})
	}
	return p, nil
}

func (a planArgs) initialState() State {
	s := State{Hosts: make([]HostState, len(a.Hosts))}
	for i, h := range a.Hosts {
		s.Hosts[i].Host = h
		if len(a.Groups) > 0 {
			s.Hosts[i].Group = a.Groups[i]
		}
	}
	return s
}

// coordinator is one execution of a rollout under one lease. Only the goroutine that runs the
// rollout may modify it.
type coordinator struct {
	engine.Config
	hostProgress    []rollout.HostProgress // buffer reused by progress
	rollout         *Rollout
	lease           journal.Lease
	rules           *decider
	state           State
	index           map[string]int
	open            []int // hosts that have started but are not running in this process
	handledRequests int   // number of requests that were handled
	isConfirmed     bool  // Confirm has passed
	oldRequests     int   // number of requests before the last retry, which no longer cancel the rollout

	observerMu sync.Mutex // one event at a time
	observers  *guard.Observers[lifecycle.Event]
	announced  map[int]bool // the hosts that the observers have seen begin, and not end

	requests     *requestReader
	running      map[int]*hostRun
	failures     map[int]error // errors of the hosts that failed in this process
	results      chan hostResult
	stopHosts    chan struct{}    // closed: the runs of hosts stop at their next safe point, and stay open
	windDownWake <-chan struct{}  // WindDown, or nil once it has woken the coordinator
	stopCause    error            // why the rollout stopped; nil while it runs
	blockers     *engine.Blockers // the waits of the rollout itself
	unexplained  nameList         // the hosts with BlameUnknown since the last success
	healthAt     time.Time        // time of the last Health call
	submitter    string
	turn         turn // the turn of the host that would start next
	disruptions  disruptionReads
}

// createRollout records a new rollout.
func (c *coordinator) createRollout(ctx context.Context) error {
	a, err := c.rollout.buildPlanArgs()
	if err != nil {
		return err
	}
	if err := c.initState(a, a.initialState()); err != nil {
		return err
	}
	plan, err := a.toPlanRecord(c.rollout.ID)
	if err != nil {
		return err
	}
	plan.ReadOnly = c.rollout.ReadOnly

	if err := c.acquireLease(ctx, plan); err != nil {
		return err
	}
	if _, err := c.Journal.Records(ctx, c.rollout.ID); !errors.Is(err, lifecycle.NotFound) {
		if err == nil {
			err = lifecycle.Conflict.Errorf("another process has started rollout %s: run this one again to resume it",
				c.rollout.ID)
		}
		return errors.Join(err, c.releaseLease(ctx))
	}
	if err := c.appendRecord(ctx, journal.Record{Type: journal.RecordPlan, Plan: plan}); err != nil {
		state := lifecycle.StateRefused
		if lifecycle.KindOf(err) == lifecycle.Unknown { // the plan may have been written: the rollout is then open
			state = lifecycle.StateOpen
		}
		err = &lifecycle.Error{
			Kind: lifecycle.KindOf(err),
			Err:  &lifecycle.StateError{Run: c.rollout.ID, State: state, Err: err},
		}
		return errors.Join(err, c.releaseLease(ctx))
	}
	return nil
}

// acquireAndRestoreState restores the coordinator's state from the records of the rollout.
func (c *coordinator) acquireAndRestoreState(ctx context.Context) error {
	records, err := c.Journal.Records(ctx, c.rollout.ID)
	if err != nil {
		return err
	}
	if _, err := decodePlanArgs(records); err != nil {
		return err
	}
	if err := c.acquireLease(ctx, records[0].Plan); err != nil {
		return err
	}
	// Another process may have run the rollout between the first read and Acquire.
	if records, err = c.Journal.Records(ctx, c.rollout.ID); err != nil {
		return errors.Join(err, c.releaseLease(ctx))
	}
	err = c.replayRecords(records)
	if err == nil {
		if err = c.appendRecord(ctx, journal.Record{Type: journal.RecordResume}); err != nil {
			err = &lifecycle.Error{
				Kind: lifecycle.KindOf(err),
				Err:  &lifecycle.StateError{Run: c.rollout.ID, State: lifecycle.StateOpen, Err: err},
			}
		}
	}
	if err != nil {
		return errors.Join(err, c.releaseLease(ctx))
	}
	return nil
}

func (c *coordinator) replayRecords(records []journal.Record) error {
	if end := records[len(records)-1]; end.Type == journal.RecordEnd {
		return lifecycle.Precondition.Errorf("rollout %s has ended %s: create a new one, with another ID",
			c.rollout.ID, end.State)
	}
	a, err := decodePlanArgs(records)
	if err != nil {
		return err
	}
	s := a.initialState()
	s.replayRecords(records)
	c.oldRequests = countRequestsBeforeRetry(records)
	c.submitter = records[0].Actor
	for _, rec := range records {
		switch rec.Type {
		case journal.RecordIntent:
			c.isConfirmed = true
		case journal.RecordRetry:
			c.isConfirmed = false
		}
	}
	for i := range s.Hosts {
		if s.Hosts[i].isRunning() {
			c.open = append(c.open, i)
		}
	}
	return c.initState(a, s)
}

func (c *coordinator) acquireLease(ctx context.Context, plan *journal.PlanRecord) (err error) {
	c.lease, err = c.Journal.Acquire(ctx, plan.Target, c.rollout.ID, c.Owner)
	return err
}

func (c *coordinator) initState(a planArgs, s State) (err error) {
	c.rules, err = newDecider(a.Policy, s.Hosts)
	if err != nil {
		return err
	}
	if c.rollout.Health == nil {
		s.Healthy = c.rules.waves
	}
	c.rollout.markHosts(&s)
	c.state, c.running, c.index = s, map[int]*hostRun{}, s.indexByHost()
	c.failures, c.requests = map[int]error{}, newRequestReader(c)
	return nil
}

// executeRollout runs the rest of the rollout.
func (c *coordinator) executeRollout(ctx context.Context) error {
	ctx = guard.WithOperation(ctx)
	c.observers.ReportTo(ctx)
	start := c.Now()
	c.emitEvent(lifecycle.Event{Type: lifecycle.EventJob})

	state := lifecycle.StateOpen
	err := guard.CallContext(ctx, "the rollout", func() (err error) {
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

	end := lifecycle.Event{
		Type: lifecycle.EventJobEnd, State: state, Detail: c.formatSummary(),
		Duration:  lifecycle.Duration(c.Now().Sub(start)),
		ErrorKind: lifecycle.KindOf(err),
	}
	if err != nil {
		end.Detail = err.Error()
	}
	c.emitEvent(end)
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

// runHosts runs the hosts to their ends and returns the rollout's final state unless it was
// stopped.
func (c *coordinator) runHosts(ctx context.Context) (lifecycle.State, error) {
	c.blockers = c.newBlockers(ctx, "")
	defer c.blockers.Close()
	defer c.giveUpTurn(ctx)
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

// describeHostsLeftBehind returns the errors of [Rollout.CheckLeftBehind], or "".
func (c *coordinator) describeHostsLeftBehind(ctx context.Context) string {
	if c.rollout.CheckLeftBehind == nil {
		return ""
	}
	var hosts nameList
	for i := range c.state.Hosts {
		h := &c.state.Hosts[i]
		if h.Attempts == 0 || h.Outcome == lifecycle.OutcomeDone || h.isDeferred() {
			continue
		}
		err := guard.CallContext(ctx, "CheckLeftBehind", func() error {
			return c.rollout.CheckLeftBehind(ctx, h.Host, append(slices.Clone(h.EarlierRuns), h.Run))
		})
		if err != nil {
			hosts.addName(h.Host + ": " + err.Error())
		}
	}
	return hosts.String()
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

	var next Decision
	c.disruptions.read = readNoHosts
	for again := true; again && c.stopCause == nil; {
		if c.windDownCause() != nil {
			return lifecycle.StateOpen
		}
		next = c.rules.decideNext(&c.state, c.Now())
		if c.refreshDisruptions(ctx, next) {
			c.pollControlRequests(ctx) // Unavailable may have been slow
			continue
		}
		if isCurrent := c.reserveNextHost(ctx, &next); !isCurrent {
			return lifecycle.StateOpen
		}
		again = c.applyDecision(ctx, next)
	}

	switch {
	case c.stopCause != nil:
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
	c.reportBlockReasons(next.Reasons)
	c.recordBlockReasons(next.Reasons)
	c.waitForEvent(ctx, next.WaitUntil)
	return lifecycle.StateOpen
}

func (c *coordinator) callAdmitHook(ctx context.Context) {
	if c.rollout.Admit == nil || c.stopCause != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	progress := c.progress()
	if err := guard.CallContext(ctx, "Admit", func() error { c.rollout.Admit(ctx, progress); return nil }); err != nil {
		c.stopRollout(err)
	}
	for i := range progress.Hosts {
		c.state.Hosts[i].NotYet = progress.Hosts[i].NotYet
	}
}

// applyDecision carries out a decision and reports whether to decide again immediately.
func (c *coordinator) applyDecision(ctx context.Context, next Decision) bool {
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
	return len(next.Start)+len(next.Defer) > 0
}

// callConfirmHookOnce calls Confirm unless it has already passed, and reports whether hosts may
// start.
func (c *coordinator) callConfirmHookOnce(ctx context.Context) bool {
	if c.isConfirmed || c.rollout.Confirm == nil {
		return true
	}

	err := guard.CallContext(ctx, "Confirm", func() error { return c.rollout.Confirm(ctx) })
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
	if c.appendRecordOrStop(ctx, journal.Record{
		Type: journal.RecordResult, Outcome: lifecycle.OutcomeFailed, Kind: lifecycle.Precondition, Message: reason,
		SuggestedLimit: suggestedLimit,
	}) {
		c.state.Halted, c.state.SuggestedLimit = reason, suggestedLimit
		c.emitEvent(lifecycle.Event{
			Type: lifecycle.EventWait, Detail: "halted: " + reason, SuggestedLimit: suggestedLimit,
		})
	}
}

func (c *coordinator) startHost(ctx context.Context, i int) bool {
	h := &c.state.Hosts[i]
	intent := journal.Record{Type: journal.RecordIntent, Run: c.rollout.ID, Step: h.Host}
	if h.Attempts > 0 {
		records, err := c.Journal.Records(ctx, h.Run)
		if lifecycle.KindOf(err).Temporary() { // decide again after a poll
			c.emitEvent(lifecycle.Event{Type: lifecycle.EventWait, Node: h.Host, Detail: err.Error()})
			return false
		}
		if err != nil && !errors.Is(err, lifecycle.NotFound) {
			c.stopRollout(err)
			return false
		}
		if c.rollout.needsNewPlan(h, records) {
			intent.HostRun = c.nextRunID(h)
		} else {
			intent.HostRev = int64(len(records))
		}
	}
	if !c.appendRecordOrStop(ctx, intent) {
		return false
	}
	// Read the requests again: until the intent was durable, a hold or a cancellation could have
	// released the host to another job.
	c.pollControlRequests(ctx)
	if h.Outcome != "" { // skipped
		return true
	}
	h.markStarted(intent, c.Now())
	c.state.LastStarted = i + 1
	c.launchHostRun(ctx, i, h.Attempts > 1)
	return true
}

// nextRunID returns the ID of the host's next run. It skips IDs that belong to other hosts: the
// second run of "gpu" would otherwise collide with the first run of "gpu_2".
func (c *coordinator) nextRunID(h *HostState) string {
	taken := append(slices.Clip(h.EarlierRuns), h.Run)
	for {
		id := rollout.RunID(c.rollout.ID, h.Host, taken...)
		_, isOtherHost := c.index[strings.TrimPrefix(id, c.rollout.ID+"-")]
		if !isOtherHost && !slices.Contains(taken, id) {
			return id
		}
		taken = append(taken, id)
	}
}

// needsNewPlan reports whether the host needs a new run, given the records of its last one.
func (r *Rollout) needsNewPlan(h *HostState, records []journal.Record) bool {
	run := journal.StatusOf(records)
	hasFailed := run.State != lifecycle.StateOpen && run.State != lifecycle.StateDone
	if r.Replan != nil && hasFailed {
		return true
	}
	return h.needsNewRun && run.State == lifecycle.StateDone
}

// appendRecordOrStop writes a record of the rollout. If that fails, the rollout stops, and can be
// resumed.
func (c *coordinator) appendRecordOrStop(ctx context.Context, rec journal.Record) bool {
	err := c.appendRecord(ctx, rec)
	if err != nil {
		c.stopRollout(err)
	}
	return err == nil
}

// stopRollout stops the rollout, which can be resumed.
func (c *coordinator) stopRollout(cause error) {
	if c.stopCause == nil {
		c.stopCause = cause
		close(c.stopHosts)
	}
}

// BlockReasons returns the reasons why a recorded rollout is not starting more hosts. BlockReasons
// calls Unavailable.
func (r *Rollout) BlockReasons(ctx context.Context, s Status, now time.Time) []BlockReason {
	state := s.Hosts
	state.Hosts = slices.Clone(state.Hosts)
	r.markHosts(&state)
	if state.hasWaitingHost() {
		r.fetchDisruptions(ctx, s.Policy, &state, state.indexByHost())
	}
	return Decide(s.Policy, state, now).Reasons
}

func (r *Rollout) fetchDisruptions(ctx context.Context, p rollout.Policy, s *State, index map[string]int) {
	if r.Unavailable == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	var out []lifecycle.Disruption
	err := guard.CallContext(ctx, "Unavailable", func() (err error) {
		out, err = r.Unavailable(ctx)
		return err
	})
	if err != nil {
		s.DisruptionError = err.Error()
		return
	}
	s.DisruptionError = ""
	out = slices.Clone(out)
	for i := range out { // a host that an earlier attempt of this rollout took out may be started again
		if job, ok := journal.JobOfRun(out[i].By, out[i].Host); ok && job == r.ID {
			out[i].By = ""
		}
	}
	s.setDisruptions(out, index)
	if p.MaxUnavailable != (rollout.IntOrPercent{}) {
		return
	}
	// Otherwise a failed host would keep the only slot even after an operator has skipped it.
	for i := range s.Hosts {
		if h := &s.Hosts[i]; h.Outcome == lifecycle.OutcomeSkipped && h.Attempts > 0 {
			h.Disruption = nil
		}
	}
}

func (c *coordinator) pollInterval() time.Duration {
	return orDefault(c.rollout.PollInterval, rollout.DefaultPollInterval)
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
	c.drainHostResults(ctx)
}

func errInterrupted(ctx context.Context) error {
	return lifecycle.KindOf(ctx.Err()).Errorf("interrupted: %w", ctx.Err())
}

func errAskedToStop() error {
	return lifecycle.Canceled.Errorf("asked to stop")
}

// drainHostResults handles the results of other hosts that have ended in the meantime.
func (c *coordinator) drainHostResults(ctx context.Context) {
	for c.stopCause == nil {
		select {
		case res := <-c.results:
			c.handleHostResult(ctx, res)
		default:
			return
		}
	}
}

// waitForRunningHosts waits until all running hosts have stopped at a safe point.
func (c *coordinator) waitForRunningHosts(ctx context.Context) {
	if len(c.running) > 0 {
		var names nameList
		for i := range c.state.Hosts {
			if c.running[i] != nil {
				names.addName(c.state.Hosts[i].Host)
			}
		}
		c.emitEvent(lifecycle.Event{
			Type: lifecycle.EventWait, Detail: "stopping: waiting for a safe point of " + names.String(),
		})
	}
	for len(c.running) > 0 {
		c.handleHostResult(ctx, <-c.results)
	}
}

// handleHostResult handles the end of a host's run. A run that stays open has no result.
func (c *coordinator) handleHostResult(ctx context.Context, res hostResult) {
	delete(c.running, res.host)
	h := &c.state.Hosts[res.host]
	if res.isOpen {
		if errors.Is(ctx.Err(), context.DeadlineExceeded) { // a run reports any stop at a safe point as Canceled
			c.stopRollout(errInterrupted(ctx))
		}
		if res.err != nil {
			c.stopRollout(lifecycle.Wrap(res.err, h.Host))
		}
		c.open = append(c.open, res.host)
		c.announceInterruption(res.host)
		return
	}
	if errors.Is(res.err, lifecycle.Canceled) && c.state.Canceled == "" { // the run saw the request first
		c.pollControlRequests(ctx)
	}
	if engine.NeedsOnlyNewSteps(res.err) && c.state.Canceled == "" {
		c.restartHost(ctx, res.host)
		return
	}

	rec := journal.Record{Type: journal.RecordResult, Step: h.Host, Outcome: lifecycle.OutcomeDone}
	delete(c.failures, res.host)
	if err := res.err; err != nil {
		c.failures[res.host] = err
		rec.Outcome, rec.Kind = lifecycle.OutcomeFailed, lifecycle.KindOf(err)
		rec.Message = lifecycle.CauseText(lifecycle.Wrap(err, h.Host))
		rec.Causes = journal.CausesOf(err)
		rec.State = lifecycle.StateOf(err)
		if rec.State == "" && h.rev == 0 { // the host has no run
			rec.State = lifecycle.StateRefused
		}
		if !c.applyBlame(ctx, h, res.blame, &rec) {
			return
		}
	} else {
		c.unexplained = nameList{}
	}
	if c.applyConclusion(ctx, res.run, &rec) {
		c.recordHostResult(ctx, rec)
	}
}

// restartHost gives a running host its next attempt. The host keeps its slot and has not failed.
func (c *coordinator) restartHost(ctx context.Context, i int) {
	c.announceInterruption(i)
	if c.stopCause == nil && !c.startHost(ctx, i) {
		c.stopRollout(lifecycle.Unavailable.Errorf("the journal is unreachable"))
	}
}

// haltIfFatal halts the rollout if [Rollout.IsFatal] says so, and reports whether the host's result
// may be recorded.
func (c *coordinator) haltIfFatal(ctx context.Context, h *HostState) bool {
	if c.rollout.IsFatal == nil || c.state.Halted != "" || c.state.Canceled != "" {
		return true
	}
	run, err := journal.ReadStatus(ctx, c.Journal, h.Run)
	switch {
	case errors.Is(err, lifecycle.NotFound): // refused at planning
		return true
	case err != nil:
		c.stopRollout(err)
		return false
	case !c.rollout.IsFatal(run):
		return true
	}
	return c.haltBeforeResult(ctx, h.Host+" failed")
}

// recordHostResult records the result of a host.
func (c *coordinator) recordHostResult(ctx context.Context, rec journal.Record) {
	isOmitted := rec.State == lifecycle.StateRefused || rec.Outcome == lifecycle.OutcomeSkipped
	if isOmitted && rec.Outcome != lifecycle.OutcomeDeferred && slices.Contains(c.rollout.Required, rec.Step) {
		rec.Outcome, rec.State = lifecycle.OutcomeSkipped, lifecycle.StateRefused
	}
	i := c.index[rec.Step]
	h := &c.state.Hosts[i]
	mayHaveChanged := h.MayBeChanged || rec.State != lifecycle.StateRefused
	if rec.Kind == lifecycle.Precondition && mayHaveChanged {
		rec.Kind = lifecycle.Incomplete
	}
	if NeedsAttention(rec.State, rec.Err()) {
		markPermanent(&rec)
	}
	if err := c.appendRecord(ctx, rec); err != nil {
		c.stopRollout(err)
		return
	}
	if !c.announced[i] { // deferred or skipped without an attempt
		c.announceHost(i)
	}
	c.announceHostEnd(i, rec)
	h.markEnded(rec, c.Now())
}

func (c *coordinator) announceHost(i int) {
	h := &c.state.Hosts[i]
	c.announced[i] = true
	c.emitEvent(lifecycle.Event{Type: lifecycle.EventHost, Node: h.Host, Run: h.Run, Index: i + 1})
}

func (c *coordinator) announceHostEnd(i int, rec journal.Record) {
	h := &c.state.Hosts[i]
	end := lifecycle.Event{
		Type: lifecycle.EventHostEnd, Node: h.Host, Run: h.Run, Index: i + 1, Outcome: rec.Outcome, State: rec.State,
		ErrorKind: rec.Kind, Detail: rec.Message,
	}
	if h.endsIdle(rec) {
		end.Outcome = lifecycle.OutcomeUnchanged
	}
	if h.isRunning() {
		end.Duration = lifecycle.Duration(c.Now().Sub(h.Started))
	}
	delete(c.announced, i)
	c.emitEvent(end)
}

// announceInterruption ends the events of a host that has no result yet.
func (c *coordinator) announceInterruption(i int) {
	c.announceHostEnd(i, journal.Record{Outcome: lifecycle.OutcomeInterrupted, State: lifecycle.StateOpen})
}

// markPermanent changes a temporary error kind to Incomplete. [errors.Is] still finds the original
// kind.
func markPermanent(rec *journal.Record) {
	if rec.Kind.Temporary() {
		rec.Kind, rec.Causes = lifecycle.Incomplete, journal.CausesOf(lifecycle.Incomplete.Errorf("%w", rec.Err()))
	}
}

// markStarted applies the intent with which the rollout starts the host.
func (h *HostState) markStarted(intent journal.Record, now time.Time) {
	h.Run = cmp.Or(h.Run, rollout.RunID(intent.Run, h.Host))
	if intent.HostRun != "" && intent.HostRun != h.Run {
		h.EarlierRuns, h.Run = append(slices.Clip(h.EarlierRuns), h.Run), intent.HostRun
	}
	h.MayBeChanged = h.MayBeChanged || h.isRunning()
	h.isUnfinished = h.isUnfinished || h.isRunning()
	h.Started, h.rev = now, intent.HostRev
	h.needsNewRun = false
	h.Attempts++
}

// endsIdle reports whether the result leaves the host done without any change. An idle run is not
// enough, because an earlier attempt may have done the work.
func (h *HostState) endsIdle(result journal.Record) bool {
	isIdleRun := string(result.Data) == idleHostData || string(result.Data) == verifiedHostData
	return isIdleRun && !h.MayBeChanged
}

func (h *HostState) markEnded(rec journal.Record, now time.Time) {
	h.Idle = h.endsIdle(rec)
	h.lacksChange = h.Idle && string(rec.Data) == idleHostData
	if rec.Outcome != lifecycle.OutcomeSkipped && rec.State != lifecycle.StateRefused {
		h.MayBeChanged = true
		h.isUnfinished = rec.Outcome == lifecycle.OutcomeFailed
	}
	h.Ended, h.Outcome, h.State, h.Kind, h.Message = now, rec.Outcome, rec.State, rec.Kind, rec.Message
	h.Causes, h.Blocker = rec.Causes, ""
}

func (c *coordinator) recordEnd(ctx context.Context, state lifecycle.State, cause error) {
	rec := journal.Record{Type: journal.RecordEnd, State: state, Message: c.formatSummary()}
	if cause != nil {
		rec.Kind, rec.Message = lifecycle.KindOf(cause), cause.Error()
	}
	c.appendRecordOrStop(ctx, rec)
}

// finalError returns the error of a rollout that has ended.
func (c *coordinator) finalError(state lifecycle.State) error {
	switch state {
	case lifecycle.StateDone:
		return nil
	case lifecycle.StateDeferred:
		return &lifecycle.Error{Kind: lifecycle.Deferred, Err: c.newEndError(c.formatSummary())}
	case lifecycle.StateCanceled:
		text := fmt.Sprintf("canceled %s; %s", c.state.Canceled, c.formatSummary())
		return &lifecycle.Error{Kind: lifecycle.Canceled, Err: c.newEndError(text)}
	default:
		text := c.formatSummary()
		hasOnlyHostFailed := len(c.state.Hosts) == 1 && c.rules.haltReason(&c.state) != ""
		if c.state.Halted != "" && !hasOnlyHostFailed {
			text += "; halted: " + c.state.Halted
		}
		return &lifecycle.Error{Kind: c.state.KindOfFailure(c.firstHostErrorKind()), Err: c.newEndError(text)}
	}
}

// newEndError returns the rollout's EndError. It prefers this process's original errors to the
// recorded ones, because they also contain the error types that are not durable.
func (c *coordinator) newEndError(message string) *rollout.EndError {
	e := &rollout.EndError{Message: message}
	for i := range c.state.Hosts {
		if recorded := c.state.Hosts[i].Err(); recorded != nil {
			e.Hosts = append(e.Hosts, cmp.Or(c.failures[i], recorded))
		}
	}
	return e
}

// Err returns the recorded error of a host that has failed, or was refused or deferred, or nil.
func (h *HostState) Err() error {
	if h.Kind == "" {
		return nil
	}
	cause := journal.Record{Kind: h.Kind, Message: h.Message, Causes: h.Causes}.Err()
	state := cmp.Or(h.State, lifecycle.StateFailed)
	if h.isDeferred() {
		state = lifecycle.StateDeferred
	}
	return lifecycle.Wrap(&lifecycle.StateError{Run: h.Run, IsHostRun: true, State: state, Err: cause}, h.Host)
}

// firstHostErrorKind returns the kind of the first host's failure, or [lifecycle.Precondition] when
// no host failed.
func (c *coordinator) firstHostErrorKind() lifecycle.Kind {
	for i := range c.state.Hosts {
		if h := &c.state.Hosts[i]; h.Outcome == lifecycle.OutcomeFailed && h.Kind != "" &&
			h.Kind != lifecycle.Canceled {
			return h.Kind
		}
	}
	return lifecycle.Precondition
}

// listFailures describes the failures, and then the deferrals. Hosts that were deferred for the
// same reason, such as a closed window, share one entry.
func (s *State) listFailures() (failures nameList) {
	deferredFor := map[string]int{}
	for i := range s.Hosts {
		switch h := &s.Hosts[i]; {
		case h.Outcome == lifecycle.OutcomeFailed:
			failures.addName(h.describeFailure())
		case h.isDeferred():
			deferredFor[h.Message]++
		}
	}

	for i := range s.Hosts {
		h := &s.Hosts[i]
		if !h.isDeferred() {
			continue
		}
		if count := deferredFor[h.Message]; count == 1 {
			failures.addName(h.describeFailure())
		} else if count > 1 {
			failures.addName(fmt.Sprintf("%s and %d more: %s", h.Host, count-1, h.Message))
		}
		delete(deferredFor, h.Message)
	}
	return failures
}

// formatSummary describes the first failures and deferrals, and counts the hosts by outcome.
func (c *coordinator) formatSummary() string {
	counts := map[string]int{}
	for i := range c.state.Hosts {
		h := &c.state.Hosts[i]
		switch {
		case h.State == lifecycle.StateCanceled && c.state.Canceled != "": // else only its run was canceled
			counts["canceled"]++
		case h.Idle:
			counts["skipped"]++
		default:
			counts[cmp.Or(string(h.Outcome), "left")]++
		}
	}

	var parts []string
	for _, outcome := range []string{"done", "failed", "canceled", "deferred", "skipped", "left"} {
		if n := counts[outcome]; n > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", n, outcome))
		}
	}
	text := "hosts: " + strings.Join(parts, ", ")

	failures := c.state.listFailures()
	switch {
	case failures.n == 0:
		return text
	case len(c.state.Hosts) == 1:
		return failures.String()
	}
	return failures.String() + "; " + text
}

// describeFailure returns the host's message, beginning with its name once.
func (h *HostState) describeFailure() string {
	return lifecycle.Wrap(errors.New(h.Message), h.Host).Error()
}

// reportBlockReasons reports to the observers why no host is being started, if the reasons have
// changed. Reaching MaxConcurrent is not reported.
func (c *coordinator) reportBlockReasons(reasons []BlockReason) {
	reasons = slices.DeleteFunc(slices.Clone(reasons), func(b BlockReason) bool { return b.Rule == "max-concurrent" })
	text := formatBlockReasons(reasons)
	if text != "" && text != c.state.lastWait {
		c.emitEvent(lifecycle.Event{
			Type: lifecycle.EventWait, Detail: "not starting more nodes: " + text,
			SuggestedLimit: SuggestedLimit(reasons),
		})
	}
	c.state.lastWait = text
}

func (c *coordinator) emitEvent(e lifecycle.Event) {
	e.Time = c.Now()
	e.Total = len(c.state.Hosts)
	c.notifyObservers(e)
}

// notifyObservers sends an event of the rollout or one of its runs to the observers, one at a time.
func (c *coordinator) notifyObservers(e lifecycle.Event) {
	c.observerMu.Lock()
	defer c.observerMu.Unlock()
	e.Job, e.Request = c.rollout.ID, c.Request
	e.Operation = cmp.Or(c.rollout.Job.Operation, c.rollout.Job.Kind, "rollout")
	c.observers.Notify(e)
}

// appendRecord makes the next record of the rollout durable.
func (c *coordinator) appendRecord(ctx context.Context, rec journal.Record) error {
	rec.Time, rec.Actor, rec.Request = c.Now().UTC(), c.Actor, c.Request
	return guard.CallContext(ctx, "the journal", func() error { return c.Journal.Append(ctx, c.lease, rec) })
}

// releaseLease releases the rollout, even when ctx is canceled.
func (c *coordinator) releaseLease(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()
	return c.Journal.Release(ctx, c.lease)
}

// pollControlRequests handles new requests to the rollout.
func (c *coordinator) pollControlRequests(ctx context.Context) {
	select {
	case <-ctx.Done():
		c.stopRollout(errInterrupted(ctx))
		return
	case <-c.Stop:
		c.stopRollout(errAskedToStop())
		return
	default:
	}
	requests, err := engine.Signals(ctx, c.Journal, c.rollout.ID)
	if err != nil {
		c.stopRollout(err)
		return
	}
	for ; c.handledRequests < len(requests); c.handledRequests++ {
		if !endsWithRetry(requests[c.handledRequests]) || c.handledRequests >= c.oldRequests {
			c.applyControlRequest(ctx, requests[c.handledRequests])
		}
	}
}

func (c *coordinator) applyControlRequest(ctx context.Context, req journal.Request) {
	s := &c.state
	action, host, _ := strings.Cut(req.Action, " ")
	i, known := c.index[host]
	switch {
	case s.consumeRecordedSkip(req, c.index):
	case !s.applyControlRequest(req, c.index):
		// Report the request as ignored, unless it took effect before the host began or the host's
		// run will obey it.
		isTooLate := known && req.Time.After(s.Hosts[i].Started) && !s.Hosts[i].isRunning()
		if !known || isTooLate {
			c.emitEvent(lifecycle.Event{Type: lifecycle.EventWait,
				Detail: fmt.Sprintf("request %q %s is ignored: the action or node is unknown, or the node has started",
					req.Action, formatActorAndReason(req))})
		}
	case action == ActionUnhold:
		c.isConfirmed = false
	case action == ActionSkip && s.Hosts[i].canSkip():
		c.recordHostResult(ctx, journal.Record{
			Type: journal.RecordResult, Step: s.Hosts[i].Host, Outcome: lifecycle.OutcomeSkipped,
			Message: "skipped " + formatActorAndReason(req),
		})
	}
}
