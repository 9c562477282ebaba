package scheduler

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/deadline"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// maxHostAttempts limits how often a host's run is resumed after it stopped by itself, for example
// because its journal failed. The delay between attempts grows from PollInterval to
// maxHostRetryDelay, so that a run survives a journal outage of about 25 minutes. Meanwhile, other
// hosts may have to wait for this one.
const (
	maxHostAttempts   = 10
	maxHostRetryDelay = 5 * time.Minute
)

// hostReleaseTimeout limits the wait until an earlier owner of the rollout has released a host.
const hostReleaseTimeout = 10 * time.Minute

// hostRun is the current run of one host.
type hostRun struct {
	coord   *coordinator // only its immutable fields may be used
	name    string
	id      string
	earlier []string // IDs of the host's failed runs
	rev     int64    // number of records in the run when the rollout started the host
	isBegun bool     // the run is open, and must end
	journal *hostJournal
	turn    turn // zero for a host that is resumed

	blockers *engine.Blockers // the host's waits outside the steps of its run
	prepared <-chan struct{}  // closed when Rollout.Prepare has returned; nil if there is no call to wait for
}

// hostResult is the result of a host's run. An open run is never a failure of its host.
type hostResult struct {
	host   int
	err    error
	isOpen bool // the run is open: it was stopped, or failed to continue when err is set

	blame rollout.Blame
	run   journal.Status // for Rollout.Conclude
}

// launchHostRun starts or resumes the run of a host.
func (c *coordinator) launchHostRun(ctx context.Context, i int, resume bool) {
	c.announceHost(i) // before the host counts as running, because an observer may call t.Fatal

	host := &c.state.Hosts[i]
	h := &hostRun{
		coord: c, name: host.Host, id: host.Run, earlier: host.EarlierRuns, rev: host.rev,
		journal: &hostJournal{Journal: c.Journal, rollout: c.lease}, prepared: c.preparations.ended[i],
	}
	if c.turn.host == h.name {
		h.turn = c.turn
		c.turn = turn{}
	}
	c.running[i] = h

	go func() {
		res := hostResult{host: i, isOpen: true}
		defer func() { c.results <- res }()
		res.err = guard.CallWithCleanup(ctx, "the journal", func() error { // the hooks have their own guard
			err, isOpen := h.executeToEnd(ctx, resume)
			blamed := h.callBlameHook(ctx, hostResult{host: i, err: err, isOpen: isOpen})
			res = h.attachRun(ctx, blamed)
			return res.err
		}, func(exit error) { // the host fails even if its run is open, or a server would resume it forever
			res.isOpen = false
			res.err = &lifecycle.StateError{Run: h.id, IsHostRun: true, State: lifecycle.StateFailed, Err: exit}
		})
	}()
}

// executeToEnd runs the host's plan to its end, unless the rollout is stopped. It gives up the
// host's turn, even if the journal panics.
func (h *hostRun) executeToEnd(ctx context.Context, resume bool) (err error, isOpen bool) {
	defer h.coord.unreserve(ctx, h.turn)

	h.blockers = h.coord.newBlockers(ctx, h.name)
	defer h.blockers.Close()

	lastUnlockedAt := time.Now() // when the host was last free of other owners
	lastDetail := ""
	for attempt := 1; ; attempt++ {
		again := false
		err = guard.Call("the planning", func() (err error) { // the steps have their own guard
			if resume {
				again, err = h.resumeRetryOrStart(ctx)
			} else {
				again, err = h.planAndRun(ctx)
			}
			return err
		})

		if !isLockedError(err) {
			lastUnlockedAt = time.Now()
		}
		isReleaseOverdue := h.isUnfinishedAndLockedElsewhere(err) && time.Since(lastUnlockedAt) >= hostReleaseTimeout
		hasEnded := lifecycle.StateOf(err) != "" && lifecycle.StateOf(err) != lifecycle.StateOpen
		switch {
		case err == nil:
			return nil, false
		case hasEnded:
			return err, false
		case h.isStopping(ctx) || errors.As(err, new(stoppedError)):
			return nil, true
		case isLockedError(err) && h.isWindingDown(ctx):
			return nil, true
		case isLockedError(err) && !isReleaseOverdue:
			attempt-- // waiting for another run's lock does not count as an attempt
		case isLockedError(err) || errors.Is(err, engine.ErrWaitTimedOut):
			return err, true
		case !again && lifecycle.StateOf(err) != lifecycle.StateOpen:
			return err, h.mayBeUnfinished(ctx)
		case attempt == maxHostAttempts || guard.Exited(ctx) != nil:
			return err, h.mayBeUnfinished(ctx)
		}

		lastDetail = h.announceRetry(err, lastDetail)
		h.blockRun(err)
		h.sleepBeforeRetry(ctx, attempt)
		resume = true
	}
}

// announceRetry tells the observers why the run is waiting, unless the text equals lastDetail.
func (h *hostRun) announceRetry(cause error, lastDetail string) (detail string) {
	detail = "resuming the run: " + cause.Error()
	if isLockedError(cause) {
		detail = "waiting for another run: " + cause.Error()
	}

	if detail != lastDetail {
		h.coord.notifyObservers(lifecycle.Event{
			Time: h.coord.Now(), Type: lifecycle.EventWait, Run: h.id, Node: h.name, Detail: detail,
		})
	}
	return detail
}

// planAndRun plans and runs the host. again is true if err is a temporary error of the journal.
func (h *hostRun) planAndRun(ctx context.Context) (again bool, err error) {
	if err := h.awaitPreparation(ctx); err != nil {
		return false, err
	}
	if err := h.checkUnclaimed(ctx); err != nil {
		return lifecycle.KindOf(err).Temporary(), lifecycle.Wrap(err, h.name)
	}

	planning, cancel := deadline.WithTimeout(ctx, cmp.Or(h.coord.rollout.PlanTimeout, lifecycle.DefaultStepTimeout))
	defer cancel()
	p, err := h.makePlan(h.blockers.Attach(planning))
	if outage, ok := errors.AsType[*journal.OutageError](err); ok { // a journal outage must not refuse the host
		return true, lifecycle.Wrap(lifecycle.Unavailable.Errorf("%w", outage), h.name)
	}
	if err != nil {
		if held := h.checkLockedByOtherRun(ctx); held != nil { // that run may be why the host cannot be planned
			return false, held
		}
		return false, lifecycle.Wrap(err, h.name)
	}

	if p == nil {
		return false, lifecycle.Wrap(lifecycle.Invalid.Errorf("Rollout.Plan returned no plan"), h.name)
	}
	if p.Target != h.name { // an alias: the rollout may also contain the host's real name
		return false, lifecycle.Wrap(lifecycle.Invalid.Errorf("the plan is for %s: use the name %s in Rollout.Hosts",
			p.Target, p.Target), h.name)
	}

	p.ID = h.id
	err = engine.Run(ctx, p, h.runOptions()...)
	return lifecycle.KindOf(err).Temporary(), err
}

func (h *hostRun) makePlan(ctx context.Context) (*lifecycle.Plan, error) {
	if r := h.coord.rollout; len(h.earlier) > 0 && r.Replan != nil {
		return r.Replan(ctx, h.name, slices.Clone(h.earlier))
	}
	return h.coord.rollout.Plan(ctx, h.name)
}

// resumeRetryOrStart resumes the host's run, which may have ended, or may not have a plan yet.
func (h *hostRun) resumeRetryOrStart(ctx context.Context) (again bool, err error) {
	records, err := h.journal.Records(ctx, h.id)
	status := journal.StatusOf(records)
	continueRun := engine.Resume
	switch {
	case errors.Is(err, lifecycle.NotFound):
		return h.planAndRun(ctx)
	case err != nil:
		return lifecycle.KindOf(err).Temporary(), lifecycle.Wrap(err, h.name)
	case status.State == lifecycle.StateDone:
		return false, nil
	case status.State != lifecycle.StateOpen && int64(len(records)) <= h.rev: // it ended before this start
		if err := h.checkMayStart(ctx); err != nil {
			return false, err
		}
		continueRun = engine.Retry
	case status.State != lifecycle.StateOpen:
		return false, lifecycle.Wrap(&lifecycle.StateError{
			Run: h.id, IsHostRun: true, State: status.State, Err: records[len(records)-1].Err(),
		}, h.name)
	}

	if h.coord.rollout.Planner == nil {
		const format = "run %s was interrupted, but the rollout has no Planner: resume that run by itself"
		return false, lifecycle.Wrap(lifecycle.Invalid.Errorf(format, h.id), h.name)
	}

	h.isBegun = true
	err = continueRun(ctx, h.id, h.coord.rollout.Planner, h.runOptions()...)
	return lifecycle.KindOf(err).Temporary(), err
}

func (h *hostRun) runOptions() []lifecycle.Option {
	return []lifecycle.Option{
		engine.WithJournal(h.journal),
		lifecycle.WithStop(h.coord.stopHosts),
		engine.WithJobRequests(h.readRequests),
		lifecycle.WithObserver(h.coord.notifyObservers),
		engine.WithClock(h.coord.Now),
		lifecycle.WithObserver(h.unblockRun),
		lifecycle.WithActor(h.coord.Actor),
		lifecycle.WithRequestID(h.coord.Request),
		lifecycle.WithOwner(h.coord.Owner),
	}
}

// isLockedError reports whether another owner has locked the host, for the same rollout or for
// another run.
func isLockedError(err error) bool { return errors.As(err, new(*lifecycle.LockedError)) }

// checkLockedByOtherRun returns the lock conflict if another run has locked the host, or nil.
func (h *hostRun) checkLockedByOtherRun(ctx context.Context) error {
	if h.coord.rollout.ReadOnly || rollout.IsJobPhase(h.name) {
		return nil
	}
	// Probe with a different ID. Using the run's own ID would bind the run to the host's lock,
	// which a read-only plan does not take.
	lease, err := h.journal.Acquire(ctx, h.name, h.id+".probe", h.coord.Owner)
	if isLockedError(err) {
		return err
	}
	if err == nil {
		_ = h.journal.Release(ctx, lease)
	}
	return nil
}

// isUnfinishedAndLockedElsewhere reports whether the host's own run is open while another owner
// holds the host.
func (h *hostRun) isUnfinishedAndLockedElsewhere(err error) bool {
	locked, ok := errors.AsType[*lifecycle.LockedError](err)
	if !ok {
		return false
	}
	return locked.Run == h.id || h.isBegun
}

// mayBeUnfinished reports whether the run is open, or may be.
func (h *hostRun) mayBeUnfinished(ctx context.Context) bool {
	status, err := journal.ReadStatus(ctx, h.journal, h.id)
	if err != nil {
		return !errors.Is(err, lifecycle.NotFound)
	}
	return status.State == lifecycle.StateOpen
}

func (h *hostRun) isStopping(ctx context.Context) bool {
	select {
	case <-ctx.Done():
		return true
	case <-h.coord.stopHosts:
		return true
	default:
		return false
	}
}

func (h *hostRun) sleepBeforeRetry(ctx context.Context, attempt int) {
	interval := h.coord.pollInterval()
	timer := time.NewTimer(min(interval<<max(0, attempt-1), max(maxHostRetryDelay, interval)))
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-h.coord.stopHosts:
	case <-timer.C:
	}
}

// hostJournal is the journal for the run of one host.
type hostJournal struct {
	journal.Journal
	rollout journal.Lease
}

// Append rejects the first record of a run if the rollout has lost its lease, because no process
// would finish that run.
func (j *hostJournal) Append(ctx context.Context, lease journal.Lease, rec journal.Record) error {
	if rec.Type == journal.RecordPlan {
		if err := j.CheckLease(ctx, j.rollout); errors.Is(err, lifecycle.Conflict) {
			return err
		}
	}
	return j.Journal.Append(ctx, lease, rec)
}
