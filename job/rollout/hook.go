package rollout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ncnkit/lifecycle"
)

// The names of the runs before and after those of the hosts: see [Rollout.Before] and [Rollout.After]. Their IDs are the
// rollout's ID, a dash and the name. They are steps of the rollout too. Hosts cannot have these names.
const (
	BeforeAll = "before-all"
	AfterAll  = "after-all"
)

// hook is the run of Before or After.
type hook struct {
	name   string
	index  int // among the steps of the rollout, from 1
	plan   func(context.Context) (*lifecycle.Plan, error)
	wanted bool

	begun    bool            // the hook's intent is durable
	attempts int             // number of starts; each start is a separate run
	hosts    lifecycle.State // for After: the state of the rollout before After, from After's intent
	state    lifecycle.State // state of the run; empty until it has ended
	err      error           // error of the run
}

func (k *hook) waits() bool { return k.wanted && !k.begun }
func (k *hook) open() bool  { return k.begun && k.state == "" }

// failed returns the error with which Before ends the rollout, or nil.
func (k *hook) failed() error {
	if k.state == "" || k.state == lifecycle.Done {
		return nil
	}
	return lifecycle.Errorf(lifecycle.KindOf(k.err), "rollout", "", "no host was started, because %s ended %s; correct the problem, and make a new "+
		"rollout: %w", k.name, k.state, k.err)
}

// replay restores the hook's state from the records.
func (k *hook) replay(records []lifecycle.Record) error {
	if !k.wanted {
		return nil
	}
	undone := false // After has undone Before
	for _, rec := range records {
		undone = undone || rec.Type == lifecycle.RecordIntent && rec.Step == AfterAll
		switch {
		case rec.Type == lifecycle.RecordRetry && (undone || k.state != lifecycle.Done):
			undone = false
			k.begun, k.state, k.hosts, k.err = false, "", "", nil
		case rec.Step != k.name:
		case rec.Type == lifecycle.RecordIntent:
			k.begun, k.hosts = true, rec.State
			k.attempts++
		case rec.Type == lifecycle.RecordResult:
			k.end(rec)
		}
	}
	if k.state == "" && k.plan == nil {
		return lifecycle.Errorf(lifecycle.Invalid, "rollout", "", "the rollout was begun with a run %s, and this one has none: set it again", k.name)
	}
	return nil
}

func (k *hook) end(rec lifecycle.Record) {
	k.state, k.err = cmp.Or(rec.State, lifecycle.Failed), nil
	if k.state != lifecycle.Done {
		k.err = &lifecycle.Error{Op: "rollout", Kind: rec.Kind, Err: errors.New(rec.Message)}
	}
}

// runBefore runs Before to its end, and reads the requests to the rollout in the meantime.
func (d *driver) runBefore(ctx context.Context) {
	h := d.newHostRun(d.before.name, d.before.plan)
	told := false
	d.runHook(ctx, &d.before, h, func() {
		d.takeRequests(ctx)
		if d.state.Canceled != "" && !told {
			h.journal.stop("rollout "+d.rollout.ID, "canceled "+d.state.Canceled)
			told = true
		}
	})
}

// runAfter runs After to its end, if any run was begun, and returns the final state of the rollout. Requests are ignored from
// here on, because all hosts have ended.
func (d *driver) runAfter(ctx context.Context, state lifecycle.State, err error) (lifecycle.State, error) {
	k := &d.after
	if !k.wanted || !d.before.begun && d.state.LastStarted == 0 {
		return state, err
	}
	if k.state == "" {
		k.hosts = state
		h := d.newHostRun(k.name, k.plan)
		h.mustRun = true
		d.runHook(ctx, k, h, func() {})
	}
	if d.stopped != nil || k.state == lifecycle.Done {
		return state, err
	}
	left := lifecycle.Errorf(lifecycle.KindOf(k.err), "rollout", "", "%s ended %s: finish its changes by hand: %w", k.name, k.state, k.err)
	if err != nil {
		left = fmt.Errorf("%w; and then: %w", err, left)
	}
	return lifecycle.NeedsHuman, left
}

// runHook starts or resumes the hook's run, and records its state. A run that stays open stops the rollout.
func (d *driver) runHook(ctx context.Context, k *hook, h *hostRun, look func()) {
	if !k.begun {
		if !d.append(ctx, lifecycle.Record{Type: lifecycle.RecordIntent, Step: k.name, State: k.hosts}) {
			return
		}
		k.begun = true
		k.attempts++
	}
	if k.attempts > 1 {
		h.id = fmt.Sprintf("%s-%d", RunID(d.rollout.ID, k.name), k.attempts)
	}
	d.emit(lifecycle.Event{Type: lifecycle.EventStep, Step: k.name, Index: k.index})
	res := d.await(ctx, h, look)
	rec := lifecycle.Record{Type: lifecycle.RecordResult, Step: k.name, Outcome: lifecycle.OutcomeDone, State: d.hookState(ctx, h, res)}
	if err := res.err; err != nil {
		rec.Outcome, rec.Kind, rec.Message = lifecycle.OutcomeFailed, lifecycle.KindOf(err), err.Error()
	}
	if d.stopped != nil || !d.append(ctx, rec) {
		return
	}
	k.end(rec)
	k.err = res.err
	d.emit(lifecycle.Event{Type: lifecycle.EventResult, Step: k.name, Index: k.index, Outcome: rec.Outcome, Detail: rec.Message})
}

// await returns the result of the run, and calls look every Poll until then.
func (d *driver) await(ctx context.Context, h *hostRun, look func()) hostResult {
	ended := make(chan hostResult, 1)
	if look(); d.stopped != nil {
		return hostResult{err: d.stopped, open: true}
	}
	go func() {
		err, open := h.drive(ctx, true)
		ended <- hostResult{err: err, open: open}
	}()
	ticker := time.NewTicker(d.poll())
	defer ticker.Stop()
	for d.stopped == nil {
		select {
		case res := <-ended:
			return res
		case <-ctx.Done():
			d.stop(errInterrupted(ctx))
		case <-d.Stop:
			d.stop(errAskedToStop())
		case <-ticker.C:
			look()
		}
	}
	d.emit(lifecycle.Event{Type: lifecycle.EventWait, Detail: "stopping: waits for a safe point of " + h.name})
	return <-ended
}

// hookState returns the state in which the run ended. A run that is still open stops the rollout, because neither the hosts nor
// the end of the rollout can go on without it.
func (d *driver) hookState(ctx context.Context, h *hostRun, res hostResult) lifecycle.State {
	state := lifecycle.StateOf(res.err)
	if state == "" && d.stopped == nil {
		switch status, err := lifecycle.StatusOf(ctx, d.Journal, h.id); {
		case errors.Is(err, lifecycle.NotFound) && !res.open:
			return lifecycle.Refused // the run was refused before its first record
		case err != nil && !errors.Is(err, lifecycle.NotFound):
			d.stop(err)
		default:
			state = status.State
		}
	}
	if res.open || state == lifecycle.Open {
		err := res.err
		if err == nil {
			err = errInterrupted(ctx)
		}
		d.stop(lifecycle.Wrap(err, "rollout", ""))
	}
	return state
}
