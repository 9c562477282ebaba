package scheduler

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/journal"
)

// requestReader reads the requests to a rollout for the runs of its hosts. Concurrent callers share
// one read, so that at most one journal read is in flight.
type requestReader struct {
	coord *coordinator // only its immutable fields may be used
	reads atomic.Int64 // number of reads that have started

	mutex         chan struct{} // a send locks the fields below, a receive unlocks them
	lastRead      int64
	lastErr       error
	applied       int // number of requests applied so far
	cancels       []journal.Request
	stopped       error
	held, skipped map[string]error // by host
}

func newRequestReader(c *coordinator) *requestReader {
	return &requestReader{
		coord:   c,
		mutex:   make(chan struct{}, 1),
		held:    map[string]error{},
		skipped: map[string]error{},
	}
}

// read returns the requests for a host, from a journal read that began after the call.
func (r *requestReader) read(ctx context.Context, host string) (engine.JobRequests, error) {
	stale := r.reads.Load()
	select {
	case r.mutex <- struct{}{}:
		defer func() { <-r.mutex }()
	case <-ctx.Done():
		return engine.JobRequests{}, lifecycle.Canceled.Errorf("interrupted: %w", ctx.Err())
	}

	if r.lastRead <= stale {
		read := r.reads.Add(1)
		all, err := engine.Signals(ctx, r.coord.Journal, r.coord.rollout.ID)
		if err != nil && ctx.Err() != nil { // only this caller's context ended, so do not share the error
			return engine.JobRequests{}, err
		}
		r.lastRead = read
		r.lastErr = err
		for ; r.applied < len(all); r.applied++ {
			r.apply(all[r.applied])
		}
	}

	requests := engine.JobRequests{Cancels: slices.Clip(r.cancels), Excluded: cmp.Or(r.held[host], r.skipped[host])}
	if cause := cmp.Or(r.stopped, r.coord.checkWindDown()); cause != nil && len(r.cancels) == 0 {
		requests.Stopped = stoppedError{cause}
	}
	return requests, r.lastErr
}

// apply records the next request. [Control] rejects a hold or skip of a running host, so if such a
// request exists, it raced with the host's start, and its sender was promised that the host stays
// untouched.
func (r *requestReader) apply(req journal.Request) {
	action, host, _ := strings.Cut(req.Action, " ")
	switch {
	case req.Action == ActionStop:
		r.stopped = lifecycle.Canceled.Errorf("paused %s", formatActorAndReason(req))
	case req.Action == ActionResume:
		r.stopped = nil
	case action == ActionHold:
		r.held[host] = lifecycle.Canceled.Errorf("held %s", formatActorAndReason(req))
	case action == ActionUnhold:
		delete(r.held, host)
	case r.applied < r.coord.oldRequests: // skips and cancellations end with a retry
	case action == ActionSkip:
		r.skipped[host] = lifecycle.Canceled.Errorf("skipped %s", formatActorAndReason(req))
	case isCancelRequest(req):
		r.cancels = append(r.cancels, req)
	}
}

// stoppedError means that a host's run stays open because the rollout is winding down.
type stoppedError struct{ error }

func (e stoppedError) Unwrap() error { return e.error }

func (h *hostRun) readRequests(ctx context.Context) (engine.JobRequests, error) {
	return h.coord.requests.read(ctx, h.name)
}

// checkMayStart returns an error if a request or Reserve forbids starting or reopening the run.
func (h *hostRun) checkMayStart(ctx context.Context) error {
	requests, err := h.readRequests(ctx)
	if err != nil {
		return &lifecycle.StateError{Run: h.id, IsHostRun: true, State: lifecycle.StateOpen, Err: err}
	}

	if len(requests.Cancels) > 0 {
		requests.Excluded = engine.CancelError(requests.Cancels[0])
	}
	switch {
	case requests.Excluded != nil:
		return &lifecycle.StateError{Run: h.id, IsHostRun: true, State: lifecycle.StateCanceled, Err: requests.Excluded}
	case requests.Stopped != nil:
		return &lifecycle.StateError{Run: h.id, IsHostRun: true, State: lifecycle.StateOpen, Err: requests.Stopped}
	}
	return lifecycle.Wrap(h.turn.refusal, h.name)
}

func (h *hostRun) isWindingDown(ctx context.Context) bool {
	requests, err := h.readRequests(ctx)
	return err == nil && requests.Stopped != nil
}

// checkWindDown returns an error once the channel of [lifecycle.WithWindDown] is closed.
func (c *coordinator) checkWindDown() error {
	select {
	case <-c.WindDown:
		return errAskedToStop()
	default:
		return nil
	}
}

// windDownCause returns why the rollout is winding down, so that only disrupted hosts continue, or
// nil. A rollout that is canceled or has no hosts left ends instead of winding down.
func (c *coordinator) windDownCause() error {
	cause := cmp.Or(c.state.CheckNotStopped(), c.checkWindDown())
	if cause == nil || c.state.Canceled != "" {
		return nil
	}

	hasHostsLeft := slices.ContainsFunc(c.state.Hosts, func(h HostState) bool { return h.Outcome == "" })
	if !hasHostsLeft {
		return nil
	}
	return cause
}

// windDown waits for the next event and stops the rollout once no host is running. Until then, a
// further request can still cancel or resume the rollout.
func (c *coordinator) windDown(ctx context.Context, cause error) {
	if len(c.running) == 0 {
		c.stopRollout(cause)
		return
	}
	c.reportBlockReasons([]BlockReason{{
		Rule: "paused", Detail: "stopping: reboots and reinstalls that are under way will complete first",
	}})
	c.waitForEvent(ctx, time.Time{})
}

// resumeOpenHosts launches the hosts that have started but are not running in this process.
func (c *coordinator) resumeOpenHosts(ctx context.Context) {
	c.open = slices.DeleteFunc(c.open, func(i int) bool {
		// A canceled run has only its Finally steps left, which must not wait for another owner.
		mayRunHere := c.state.Hosts[i].ownerErr == nil || c.state.Canceled != ""
		mayRun := c.stopCause == nil && mayRunHere
		if mayRun {
			c.launchHostRun(ctx, i, true)
		}
		return mayRun
	})
}

// IsRunCanceled reports whether the job of a host's run was canceled.
func IsRunCanceled(ctx context.Context, j journal.Journal, run, host string) (bool, error) {
	id, hasJob := journal.JobOfRun(run, host)
	if !hasJob {
		return false, nil
	}

	requests, err := j.Signals(ctx, id)
	if err != nil {
		return false, err
	}
	if !slices.ContainsFunc(requests, isCancelRequest) {
		return false, nil
	}

	records, err := j.Records(ctx, id)
	if err != nil {
		return false, err
	}
	sinceRetry := requests[min(len(requests), countRequestsBeforeRetry(records)):]
	return slices.ContainsFunc(sinceRetry, isCancelRequest), nil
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
		req := requests[c.handledRequests]
		isObsolete := expiresAtRetry(req) && c.handledRequests < c.oldRequests
		if !isObsolete {
			c.applyControlRequest(ctx, req)
		}
	}
}

func (c *coordinator) applyControlRequest(ctx context.Context, req journal.Request) {
	s := &c.state
	action, host, _ := strings.Cut(req.Action, " ")
	i, known := c.index[host]
	if s.consumeRecordedSkip(req, c.index) {
		return
	}

	isApplied := s.applyControlRequest(req, c.index)
	switch {
	case !isApplied:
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
