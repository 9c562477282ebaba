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
func (d *coordinator) createRollout(ctx context.Context) error {
	a, err := d.rollout.buildPlanArgs()
	if err != nil {
		return err
	}
	if err := d.initState(a, a.initialState()); err != nil {
		return err
	}
	plan, err := a.toPlanRecord(d.rollout.ID)
	if err != nil {
		return err
	}
	plan.ReadOnly = d.rollout.ReadOnly

	if err := d.acquireLease(ctx, plan); err != nil {
		return err
	}
	if _, err := d.Journal.Records(ctx, d.rollout.ID); !errors.Is(err, lifecycle.NotFound) {
		if err == nil {
			err = lifecycle.Conflict.Errorf("another process has started rollout %s: run this one again to resume it",
				d.rollout.ID)
		}
		return errors.Join(err, d.releaseLease(ctx))
	}
	if err := d.appendRecord(ctx, journal.Record{Type: journal.RecordPlan, Plan: plan}); err != nil {
		state := lifecycle.StateRefused
		if lifecycle.KindOf(err) == lifecycle.Unknown { // the plan may have been written: the rollout is then open
			state = lifecycle.StateOpen
		}
		err = &lifecycle.Error{
			Kind: lifecycle.KindOf(err),
			Err:  &lifecycle.StateError{Run: d.rollout.ID, State: state, Err: err},
		}
		return errors.Join(err, d.releaseLease(ctx))
	}
	return nil
}

// acquireAndRestoreState restores the coordinator's state from the records of the rollout.
func (d *coordinator) acquireAndRestoreState(ctx context.Context) error {
	records, err := d.Journal.Records(ctx, d.rollout.ID)
	if err != nil {
		return err
	}
	if _, err := decodePlanArgs(records); err != nil {
		return err
	}
	if err := d.acquireLease(ctx, records[0].Plan); err != nil {
		return err
	}
	// Another process may have run the rollout between the first read and Acquire.
	if records, err = d.Journal.Records(ctx, d.rollout.ID); err != nil {
		return errors.Join(err, d.releaseLease(ctx))
	}
	err = d.replayRecords(records)
	if err == nil {
		if err = d.appendRecord(ctx, journal.Record{Type: journal.RecordResume}); err != nil {
			err = &lifecycle.Error{
				Kind: lifecycle.KindOf(err),
				Err:  &lifecycle.StateError{Run: d.rollout.ID, State: lifecycle.StateOpen, Err: err},
			}
		}
	}
	if err != nil {
		return errors.Join(err, d.releaseLease(ctx))
	}
	return nil
}

func (d *coordinator) replayRecords(records []journal.Record) error {
	if end := records[len(records)-1]; end.Type == journal.RecordEnd {
		return lifecycle.Precondition.Errorf("rollout %s has ended %s: create a new one, with another ID",
			d.rollout.ID, end.State)
	}
	a, err := decodePlanArgs(records)
	if err != nil {
		return err
	}
	s := a.initialState()
	s.replayRecords(records)
	d.oldRequests = countRequestsBeforeRetry(records)
	d.submitter = records[0].Actor
	for _, rec := range records {
		switch rec.Type {
		case journal.RecordIntent:
			d.isConfirmed = true
		case journal.RecordRetry:
			d.isConfirmed = false
		}
	}
	for i := range s.Hosts {
		if s.Hosts[i].isRunning() {
			d.open = append(d.open, i)
		}
	}
	return d.initState(a, s)
}

func (d *coordinator) acquireLease(ctx context.Context, plan *journal.PlanRecord) (err error) {
	d.lease, err = d.Journal.Acquire(ctx, plan.Target, d.rollout.ID, d.Owner)
	return err
}

func (d *coordinator) initState(a planArgs, s State) (err error) {
	d.rules, err = newDecider(a.Policy, s.Hosts)
	if err != nil {
		return err
	}
	if d.rollout.Health == nil {
		s.Healthy = d.rules.waves
	}
	d.rollout.markHosts(&s)
	d.state, d.running, d.index = s, map[int]*hostRun{}, s.indexByHost()
	d.failures, d.requests = map[int]error{}, newRequestReader(d)
	return nil
}

// executeRollout runs the rest of the rollout.
func (d *coordinator) executeRollout(ctx context.Context) error {
	ctx = guard.WithOperation(ctx)
	d.observers.ReportTo(ctx)
	start := d.Now()
	d.emitEvent(lifecycle.Event{Type: lifecycle.EventJob})

	state := lifecycle.StateOpen
	err := guard.CallContext(ctx, "the rollout", func() (err error) {
		state, err = d.runHosts(jobscope.New(ctx))
		return err
	})
	if state == lifecycle.StateOpen {
		d.stopRollout(err)
	}
	if d.stopCause == nil {
		d.recordEnd(ctx, state, err)
	}
	if d.stopCause != nil {
		d.waitForRunningHosts(ctx)
		state, err = lifecycle.StateOpen, d.stopCause
	}
	for _, i := range slices.Sorted(maps.Keys(d.announced)) { // their results could not be recorded
		d.announceInterruption(i)
	}
	if releaseErr := d.releaseLease(ctx); releaseErr != nil && err == nil {
		err = releaseErr
	}

	end := lifecycle.Event{
		Type: lifecycle.EventJobEnd, State: state, Detail: d.formatSummary(),
		Duration:  lifecycle.Duration(d.Now().Sub(start)),
		ErrorKind: lifecycle.KindOf(err),
	}
	if err != nil {
		end.Detail = err.Error()
	}
	d.emitEvent(end)
	if err == nil {
		err = cmp.Or(d.observers.FirstPanic(), guard.Exited(ctx))
	}
	if err == nil {
		return nil
	}
	return &lifecycle.Error{
		Kind: d.state.KindOfFailure(lifecycle.KindOf(err)),
		Err:  &lifecycle.StateError{Run: d.rollout.ID, State: state, Err: err},
	}
}

// runHosts runs the hosts to their ends and returns the rollout's final state unless it was
// stopped.
func (d *coordinator) runHosts(ctx context.Context) (lifecycle.State, error) {
	d.blockers = d.newBlockers(ctx, "")
	defer d.blockers.Close()
	defer d.giveUpTurn(ctx)
	state := lifecycle.StateOpen
	for state == lifecycle.StateOpen && d.stopCause == nil {
		if err := guard.Exited(ctx); err != nil && d.state.Halted == "" {
			d.recordHalt(ctx, err.Error(), 0)
			continue
		}
		state = d.decideAndWait(ctx)
	}
	isComplete := state == lifecycle.StateDone || state == lifecycle.StateDeferred
	if isComplete && d.stopCause == nil {
		if reason := cmp.Or(d.state.describeSkippedRequiredHosts(), d.describeHostsLeftBehind(ctx)); reason != "" {
			d.recordHalt(ctx, reason, 0)
			state = lifecycle.StateFailed
		}
	}
	if d.stopCause != nil {
		return lifecycle.StateOpen, d.stopCause
	}
	return state, d.finalError(state)
}

// describeHostsLeftBehind returns the errors of [Rollout.CheckLeftBehind], or "".
func (d *coordinator) describeHostsLeftBehind(ctx context.Context) string {
	if d.rollout.CheckLeftBehind == nil {
		return ""
	}
	var hosts nameList
	for i := range d.state.Hosts {
		h := &d.state.Hosts[i]
		if h.Attempts == 0 || h.Outcome == lifecycle.OutcomeDone || h.isDeferred() {
			continue
		}
		err := guard.CallContext(ctx, "CheckLeftBehind", func() error {
			return d.rollout.CheckLeftBehind(ctx, h.Host, append(slices.Clone(h.EarlierRuns), h.Run))
		})
		if err != nil {
			hosts.addName(h.Host + ": " + err.Error())
		}
	}
	return hosts.String()
}

// decideAndWait makes one decision, applies it, and waits for the next event. The result is
// [lifecycle.StateOpen] until all hosts have ended.
func (d *coordinator) decideAndWait(ctx context.Context) lifecycle.State {
	d.pollControlRequests(ctx)
	if cause := d.windDownCause(); cause != nil && d.stopCause == nil {
		d.giveUpTurn(ctx)
		d.windDown(ctx, cause)
		return lifecycle.StateOpen
	}
	d.resumeOpenHosts(ctx)
	d.callAdmitHook(ctx)
	d.state.clampFutureTimes(d.Now())

	var next Decision
	d.disruptions.read = readNoHosts
	for again := true; again && d.stopCause == nil; {
		if d.windDownCause() != nil {
			return lifecycle.StateOpen
		}
		next = d.rules.decideNext(&d.state, d.Now())
		if d.refreshDisruptions(ctx, next) {
			d.pollControlRequests(ctx) // Unavailable may have been slow
			continue
		}
		if isCurrent := d.reserveNextHost(ctx, &next); !isCurrent {
			return lifecycle.StateOpen
		}
		again = d.applyDecision(ctx, next)
	}

	switch {
	case d.stopCause != nil:
		return lifecycle.StateOpen
	case next.Done:
		return next.State
	case next.CheckHealth && d.pollHealthGate(ctx, next.Reasons):
		return lifecycle.StateOpen // Health may have been slow, so read everything again
	}
	if len(d.running) == 0 {
		if err := d.rules.checkNeedsOtherOwner(&d.state, next); err != nil {
			d.stopRollout(err)
			return lifecycle.StateOpen
		}
	}
	d.reportBlockReasons(next.Reasons)
	d.recordBlockReasons(next.Reasons)
	d.waitForEvent(ctx, next.WaitUntil)
	return lifecycle.StateOpen
}

func (d *coordinator) callAdmitHook(ctx context.Context) {
	if d.rollout.Admit == nil || d.stopCause != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	progress := d.progress()
	if err := guard.CallContext(ctx, "Admit", func() error { d.rollout.Admit(ctx, progress); return nil }); err != nil {
		d.stopRollout(err)
	}
	for i := range progress.Hosts {
		d.state.Hosts[i].NotYet = progress.Hosts[i].NotYet
	}
}

// applyDecision carries out a decision and reports whether to decide again immediately.
func (d *coordinator) applyDecision(ctx context.Context, next Decision) bool {
	d.state.updateDeadlineTimers(next, d.Now())
	if next.Halt != "" {
		d.recordHalt(ctx, next.Halt, next.SuggestedLimit)
		return d.stopCause == nil
	}
	for _, deferral := range next.Defer {
		if d.stopCause == nil {
			d.recordHostResult(ctx, deferral.toRecord())
		}
	}
	if len(next.Start) > 0 && !d.callConfirmHookOnce(ctx) {
		return d.stopCause == nil
	}
	for _, host := range next.Start {
		// Recording the earlier starts may have taken long enough for the window to close.
		if closed, _ := d.rules.isOutsideTimeWindows(d.Now()); closed {
			return true
		}
		seen := d.handledRequests
		if !d.startHost(ctx, d.index[host]) {
			return false
		}
		if d.handledRequests != seen { // a new request may forbid the other starts
			return d.stopCause == nil
		}
	}
	return len(next.Start)+len(next.Defer) > 0
}

// callConfirmHookOnce calls Confirm unless it has already passed, and reports whether hosts may
// start.
func (d *coordinator) callConfirmHookOnce(ctx context.Context) bool {
	if d.isConfirmed || d.rollout.Confirm == nil {
		return true
	}

	err := guard.CallContext(ctx, "Confirm", func() error { return d.rollout.Confirm(ctx) })
	switch {
	case err == nil:
		d.isConfirmed = true
	case ctx.Err() != nil || lifecycle.KindOf(err).Temporary():
		d.stopRollout(err)
	default:
		d.recordHalt(ctx, err.Error(), 0)
	}
	return d.isConfirmed
}

// recordHalt records that the rollout halted, so that no further host starts after a resume either.
// suggestedLimit is 0 unless a higher MaxUnavailable would have avoided the halt.
func (d *coordinator) recordHalt(ctx context.Context, reason string, suggestedLimit int) {
	if d.appendRecordOrStop(ctx, journal.Record{
		Type: journal.RecordResult, Outcome: lifecycle.OutcomeFailed, Kind: lifecycle.Precondition, Message: reason,
		SuggestedLimit: suggestedLimit,
	}) {
		d.state.Halted, d.state.SuggestedLimit = reason, suggestedLimit
		d.emitEvent(lifecycle.Event{
			Type: lifecycle.EventWait, Detail: "halted: " + reason, SuggestedLimit: suggestedLimit,
		})
	}
}

func (d *coordinator) startHost(ctx context.Context, i int) bool {
	h := &d.state.Hosts[i]
	intent := journal.Record{Type: journal.RecordIntent, Run: d.rollout.ID, Step: h.Host}
	if h.Attempts > 0 {
		records, err := d.Journal.Records(ctx, h.Run)
		if lifecycle.KindOf(err).Temporary() { // decide again after a poll
			d.emitEvent(lifecycle.Event{Type: lifecycle.EventWait, Node: h.Host, Detail: err.Error()})
			return false
		}
		if err != nil && !errors.Is(err, lifecycle.NotFound) {
			d.stopRollout(err)
			return false
		}
		if d.rollout.needsNewPlan(h, records) {
			intent.HostRun = d.nextRunID(h)
		} else {
			intent.HostRev = int64(len(records))
		}
	}
	if !d.appendRecordOrStop(ctx, intent) {
		return false
	}
	// Read the requests again: until the intent was durable, a hold or a cancellation could have
	// released the host to another job.
	d.pollControlRequests(ctx)
	if h.Outcome != "" { // skipped
		return true
	}
	h.markStarted(intent, d.Now())
	d.state.LastStarted = i + 1
	d.launchHostRun(ctx, i, h.Attempts > 1)
	return true
}

// nextRunID returns the ID of the host's next run. It skips IDs that belong to other hosts: the
// second run of "gpu" would otherwise collide with the first run of "gpu_2".
func (d *coordinator) nextRunID(h *HostState) string {
	taken := append(slices.Clip(h.EarlierRuns), h.Run)
	for {
		id := rollout.RunID(d.rollout.ID, h.Host, taken...)
		_, isOtherHost := d.index[strings.TrimPrefix(id, d.rollout.ID+"-")]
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
func (d *coordinator) appendRecordOrStop(ctx context.Context, rec journal.Record) bool {
	err := d.appendRecord(ctx, rec)
	if err != nil {
		d.stopRollout(err)
	}
	return err == nil
}

// stopRollout stops the rollout, which can be resumed.
func (d *coordinator) stopRollout(cause error) {
	if d.stopCause == nil {
		d.stopCause = cause
		close(d.stopHosts)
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

func (d *coordinator) pollInterval() time.Duration {
	return orDefault(d.rollout.PollInterval, rollout.DefaultPollInterval)
}

// waitForEvent returns when a new decision may be due.
func (d *coordinator) waitForEvent(ctx context.Context, until time.Time) {
	pause := d.pollInterval()
	if !until.IsZero() {
		pause = max(0, min(pause, until.Sub(d.Now())))
	}
	timer := time.NewTimer(pause)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		d.stopRollout(errInterrupted(ctx))
		return
	case <-d.Stop:
		d.stopRollout(errAskedToStop())
		return
	case <-d.windDownWake:
		d.windDownWake = nil
	case <-timer.C:
	case res := <-d.results:
		d.handleHostResult(ctx, res)
	}
	d.drainHostResults(ctx)
}

func errInterrupted(ctx context.Context) error {
	return lifecycle.KindOf(ctx.Err()).Errorf("interrupted: %w", ctx.Err())
}

func errAskedToStop() error {
	return lifecycle.Canceled.Errorf("asked to stop")
}

// drainHostResults handles the results of other hosts that have ended in the meantime.
func (d *coordinator) drainHostResults(ctx context.Context) {
	for d.stopCause == nil {
		select {
		case res := <-d.results:
			d.handleHostResult(ctx, res)
		default:
			return
		}
	}
}

// waitForRunningHosts waits until all running hosts have stopped at a safe point.
func (d *coordinator) waitForRunningHosts(ctx context.Context) {
	if len(d.running) > 0 {
		var names nameList
		for i := range d.state.Hosts {
			if d.running[i] != nil {
				names.addName(d.state.Hosts[i].Host)
			}
		}
		d.emitEvent(lifecycle.Event{
			Type: lifecycle.EventWait, Detail: "stopping: waiting for a safe point of " + names.String(),
		})
	}
	for len(d.running) > 0 {
		d.handleHostResult(ctx, <-d.results)
	}
}

// handleHostResult handles the end of a host's run. A run that stays open has no result.
func (d *coordinator) handleHostResult(ctx context.Context, res hostResult) {
	delete(d.running, res.host)
	h := &d.state.Hosts[res.host]
	if res.isOpen {
		if errors.Is(ctx.Err(), context.DeadlineExceeded) { // a run reports any stop at a safe point as Canceled
			d.stopRollout(errInterrupted(ctx))
		}
		if res.err != nil {
			d.stopRollout(lifecycle.Wrap(res.err, h.Host))
		}
		d.open = append(d.open, res.host)
		d.announceInterruption(res.host)
		return
	}
	if errors.Is(res.err, lifecycle.Canceled) && d.state.Canceled == "" { // the run saw the request first
		d.pollControlRequests(ctx)
	}
	if engine.NeedsOnlyNewSteps(res.err) && d.state.Canceled == "" {
		d.restartHost(ctx, res.host)
		return
	}

	rec := journal.Record{Type: journal.RecordResult, Step: h.Host, Outcome: lifecycle.OutcomeDone}
	delete(d.failures, res.host)
	if err := res.err; err != nil {
		d.failures[res.host] = err
		rec.Outcome, rec.Kind = lifecycle.OutcomeFailed, lifecycle.KindOf(err)
		rec.Message = lifecycle.CauseText(lifecycle.Wrap(err, h.Host))
		rec.Causes = journal.CausesOf(err)
		rec.State = lifecycle.StateOf(err)
		if rec.State == "" && h.rev == 0 { // the host has no run
			rec.State = lifecycle.StateRefused
		}
		if !d.applyBlame(ctx, h, res.blame, &rec) {
			return
		}
	} else {
		d.unexplained = nameList{}
	}
	if d.applyConclusion(ctx, res.run, &rec) {
		d.recordHostResult(ctx, rec)
	}
}

// restartHost gives a running host its next attempt. The host keeps its slot and has not failed.
func (d *coordinator) restartHost(ctx context.Context, i int) {
	d.announceInterruption(i)
	if d.stopCause == nil && !d.startHost(ctx, i) {
		d.stopRollout(lifecycle.Unavailable.Errorf("the journal is unreachable"))
	}
}

// haltIfFatal halts the rollout if [Rollout.IsFatal] says so, and reports whether the host's result
// may be recorded.
func (d *coordinator) haltIfFatal(ctx context.Context, h *HostState) bool {
	if d.rollout.IsFatal == nil || d.state.Halted != "" || d.state.Canceled != "" {
		return true
	}
	run, err := journal.ReadStatus(ctx, d.Journal, h.Run)
	switch {
	case errors.Is(err, lifecycle.NotFound): // refused at planning
		return true
	case err != nil:
		d.stopRollout(err)
		return false
	case !d.rollout.IsFatal(run):
		return true
	}
	return d.haltBeforeResult(ctx, h.Host+" failed")
}

// recordHostResult records the result of a host.
func (d *coordinator) recordHostResult(ctx context.Context, rec journal.Record) {
	isOmitted := rec.State == lifecycle.StateRefused || rec.Outcome == lifecycle.OutcomeSkipped
	if isOmitted && rec.Outcome != lifecycle.OutcomeDeferred && slices.Contains(d.rollout.Required, rec.Step) {
		rec.Outcome, rec.State = lifecycle.OutcomeSkipped, lifecycle.StateRefused
	}
	i := d.index[rec.Step]
	h := &d.state.Hosts[i]
	mayHaveChanged := h.MayBeChanged || rec.State != lifecycle.StateRefused
	if rec.Kind == lifecycle.Precondition && mayHaveChanged {
		rec.Kind = lifecycle.Incomplete
	}
	if NeedsAttention(rec.State, rec.Err()) {
		markPermanent(&rec)
	}
	if err := d.appendRecord(ctx, rec); err != nil {
		d.stopRollout(err)
		return
	}
	if !d.announced[i] { // deferred or skipped without an attempt
		d.announceHost(i)
	}
	d.announceHostEnd(i, rec)
	h.markEnded(rec, d.Now())
}

func (d *coordinator) announceHost(i int) {
	h := &d.state.Hosts[i]
	d.announced[i] = true
	d.emitEvent(lifecycle.Event{Type: lifecycle.EventHost, Node: h.Host, Run: h.Run, Index: i + 1})
}

func (d *coordinator) announceHostEnd(i int, rec journal.Record) {
	h := &d.state.Hosts[i]
	end := lifecycle.Event{
		Type: lifecycle.EventHostEnd, Node: h.Host, Run: h.Run, Index: i + 1, Outcome: rec.Outcome, State: rec.State,
		ErrorKind: rec.Kind, Detail: rec.Message,
	}
	if h.endsIdle(rec) {
		end.Outcome = lifecycle.OutcomeUnchanged
	}
	if h.isRunning() {
		end.Duration = lifecycle.Duration(d.Now().Sub(h.Started))
	}
	delete(d.announced, i)
	d.emitEvent(end)
}

// announceInterruption ends the events of a host that has no result yet.
func (d *coordinator) announceInterruption(i int) {
	d.announceHostEnd(i, journal.Record{Outcome: lifecycle.OutcomeInterrupted, State: lifecycle.StateOpen})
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

func (d *coordinator) recordEnd(ctx context.Context, state lifecycle.State, cause error) {
	rec := journal.Record{Type: journal.RecordEnd, State: state, Message: d.formatSummary()}
	if cause != nil {
		rec.Kind, rec.Message = lifecycle.KindOf(cause), cause.Error()
	}
	d.appendRecordOrStop(ctx, rec)
}

// finalError returns the error of a rollout that has ended.
func (d *coordinator) finalError(state lifecycle.State) error {
	switch state {
	case lifecycle.StateDone:
		return nil
	case lifecycle.StateDeferred:
		return &lifecycle.Error{Kind: lifecycle.Deferred, Err: d.newEndError(d.formatSummary())}
	case lifecycle.StateCanceled:
		text := fmt.Sprintf("canceled %s; %s", d.state.Canceled, d.formatSummary())
		return &lifecycle.Error{Kind: lifecycle.Canceled, Err: d.newEndError(text)}
	default:
		text := d.formatSummary()
		hasOnlyHostFailed := len(d.state.Hosts) == 1 && d.rules.haltReason(&d.state) != ""
		if d.state.Halted != "" && !hasOnlyHostFailed {
			text += "; halted: " + d.state.Halted
		}
		return &lifecycle.Error{Kind: d.state.KindOfFailure(d.firstHostErrorKind()), Err: d.newEndError(text)}
	}
}

// newEndError returns the rollout's EndError. It prefers this process's original errors to the
// recorded ones, because they also contain the error types that are not durable.
func (d *coordinator) newEndError(message string) *rollout.EndError {
	e := &rollout.EndError{Message: message}
	for i := range d.state.Hosts {
		if recorded := d.state.Hosts[i].Err(); recorded != nil {
			e.Hosts = append(e.Hosts, cmp.Or(d.failures[i], recorded))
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
func (d *coordinator) firstHostErrorKind() lifecycle.Kind {
	for i := range d.state.Hosts {
		if h := &d.state.Hosts[i]; h.Outcome == lifecycle.OutcomeFailed && h.Kind != "" &&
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
func (d *coordinator) formatSummary() string {
	counts := map[string]int{}
	for i := range d.state.Hosts {
		h := &d.state.Hosts[i]
		switch {
		case h.State == lifecycle.StateCanceled && d.state.Canceled != "": // else only its run was canceled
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

	failures := d.state.listFailures()
	switch {
	case failures.n == 0:
		return text
	case len(d.state.Hosts) == 1:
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
func (d *coordinator) reportBlockReasons(reasons []BlockReason) {
	reasons = slices.DeleteFunc(slices.Clone(reasons), func(b BlockReason) bool { return b.Rule == "max-concurrent" })
	text := formatBlockReasons(reasons)
	if text != "" && text != d.state.lastWait {
		d.emitEvent(lifecycle.Event{
			Type: lifecycle.EventWait, Detail: "not starting more nodes: " + text,
			SuggestedLimit: SuggestedLimit(reasons),
		})
	}
	d.state.lastWait = text
}

func (d *coordinator) emitEvent(e lifecycle.Event) {
	e.Time = d.Now()
	e.Total = len(d.state.Hosts)
	d.notifyObservers(e)
}

// notifyObservers sends an event of the rollout or one of its runs to the observers, one at a time.
func (d *coordinator) notifyObservers(e lifecycle.Event) {
	d.observerMu.Lock()
	defer d.observerMu.Unlock()
	e.Job, e.Request = d.rollout.ID, d.Request
	e.Operation = cmp.Or(d.rollout.Job.Operation, d.rollout.Job.Kind, "rollout")
	d.observers.Notify(e)
}

// appendRecord makes the next record of the rollout durable.
func (d *coordinator) appendRecord(ctx context.Context, rec journal.Record) error {
	rec.Time, rec.Actor, rec.Request = d.Now().UTC(), d.Actor, d.Request
	return guard.CallContext(ctx, "the journal", func() error { return d.Journal.Append(ctx, d.lease, rec) })
}

// releaseLease releases the rollout, even when ctx is canceled.
func (d *coordinator) releaseLease(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()
	return d.Journal.Release(ctx, d.lease)
}

// pollControlRequests handles new requests to the rollout.
func (d *coordinator) pollControlRequests(ctx context.Context) {
	select {
	case <-ctx.Done():
		d.stopRollout(errInterrupted(ctx))
		return
	case <-d.Stop:
		d.stopRollout(errAskedToStop())
		return
	default:
	}
	requests, err := engine.Signals(ctx, d.Journal, d.rollout.ID)
	if err != nil {
		d.stopRollout(err)
		return
	}
	for ; d.handledRequests < len(requests); d.handledRequests++ {
		if !endsWithRetry(requests[d.handledRequests]) || d.handledRequests >= d.oldRequests {
			d.applyControlRequest(ctx, requests[d.handledRequests])
		}
	}
}

func (d *coordinator) applyControlRequest(ctx context.Context, req journal.Request) {
	s := &d.state
	action, host, _ := strings.Cut(req.Action, " ")
	i, known := d.index[host]
	switch {
	case s.consumeRecordedSkip(req, d.index):
	case !s.applyControlRequest(req, d.index):
		// Report the request as ignored, unless it took effect before the host began or the host's
		// run will obey it.
		isTooLate := known && req.Time.After(s.Hosts[i].Started) && !s.Hosts[i].isRunning()
		if !known || isTooLate {
			d.emitEvent(lifecycle.Event{Type: lifecycle.EventWait,
				Detail: fmt.Sprintf("request %q %s is ignored: the action or node is unknown, or the node has started",
					req.Action, formatActorAndReason(req))})
		}
	case action == ActionUnhold:
		d.isConfirmed = false
	case action == ActionSkip && s.Hosts[i].canSkip():
		d.recordHostResult(ctx, journal.Record{
			Type: journal.RecordResult, Step: s.Hosts[i].Host, Outcome: lifecycle.OutcomeSkipped,
			Message: "skipped " + formatActorAndReason(req),
		})
	}
}
