package engine

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/runenv"
	"github.com/ncnkit/lifecycle/journal"
)

// Cancel ends an open run: its Finally steps run, and its state becomes [lifecycle.StateCanceled].
//
// If another process is executing the run, Cancel returns nil once the request is durable, and the
// run ends at its next safe point. If no process is executing the run, Cancel ends the run itself.
//
// If another run has locked the target, the error is a [lifecycle.Conflict] with a
// [lifecycle.LockedError]. If the planner cannot restore the run's steps, the run stays
// [lifecycle.StateOpen]. In both cases the request stays recorded and ends the run at the next
// [Resume].
func Cancel(ctx context.Context, id string, planner lifecycle.Planner, reason string, opts ...lifecycle.Option) error {
	c := NewConfig(opts...)
	status, err := journal.ReadStatus(ctx, c.Journal, id)
	if err != nil {
		return lifecycle.Wrap(err, "")
	}
	if status.State != lifecycle.StateOpen {
		return lifecycle.Wrap(lifecycle.Precondition.Errorf("run %s has ended %s", id, status.State), status.Target)
	}

	request := journal.Request{Action: journal.ActionCancel, Actor: c.Actor, Reason: reason, Time: c.Now().UTC()}
	if err := c.Journal.Signal(ctx, id, request); err != nil {
		return lifecycle.Wrap(err, status.Target)
	}

	err = Resume(ctx, id, planner, opts...)
	var held *lifecycle.LockedError
	switch {
	case errors.As(err, &held) && held.Run == id, lifecycle.StateOf(err) == lifecycle.StateCanceled:
		return nil
	case err == nil:
		tooLate := lifecycle.Precondition.Errorf("run %s completed before it could be canceled", id)
		return lifecycle.Wrap(tooLate, status.Target)
	case lifecycle.StateOf(err) == "":
		return explainFailedResume(ctx, c.Journal, id, status.Target, err)
	}
	return err
}

// explainFailedResume returns the result of a Cancel that could not continue the run here.
func explainFailedResume(ctx context.Context, j journal.Journal, id, target string, cause error) error {
	if status, err := journal.ReadStatus(ctx, j, id); err == nil { // otherwise assume that it is open
		switch {
		case status.State == lifecycle.StateCanceled: // its owner has just ended it
			return nil
		case status.State != lifecycle.StateOpen:
			return lifecycle.Wrap(lifecycle.Precondition.Errorf("run %s has ended %s", id, status.State), status.Target)
		}
	}

	recorded := fmt.Errorf("the cancellation is recorded and takes effect when the run is resumed by a program "+
		"that has its steps: %w", cause)
	stateErr := &lifecycle.StateError{Run: id, IsHostRun: true, State: lifecycle.StateOpen, Err: recorded}
	return lifecycle.Wrap(lifecycle.KindOf(cause).Errorf("%w", stateErr), target)
}

// Signals returns the requests that were sent to a run, oldest first. Temporary failures of the
// journal are retried for 10 seconds.
func Signals(ctx context.Context, j journal.Journal, run string) (requests []journal.Request, err error) {
	err = readJournalWithRetry(ctx, func(ctx context.Context) (err error) {
		requests, err = j.Signals(ctx, run)
		return err
	})
	return requests, err
}

// cancelRequests returns the cancellations of a run. Other requests come from adapters, which may
// send them at any time, so Record.OldRequests must not count them.
func cancelRequests(ctx context.Context, j journal.Journal, run string) ([]journal.Request, error) {
	requests, err := Signals(ctx, j, run)
	isOtherRequest := func(r journal.Request) bool { return r.Action != journal.ActionCancel }
	return slices.DeleteFunc(slices.Clone(requests), isOtherRequest), err
}

// readJournalWithRetry retries temporary failures for 10 seconds, because giving up would stop the
// run and leave its target locked.
func readJournalWithRetry(ctx context.Context, read func(context.Context) error) error {
	// Record no blocker, because a write that gets no response would cost the lease. Check no safe
	// point either, because that would read the journal again.
	ctx = context.WithValue(ctx, runenv.BlockersKey{}, nil)
	ctx = context.WithValue(ctx, runenv.InterruptKey{}, nil)

	attempt := func(ctx context.Context) (bool, string, error) {
		err := read(ctx)
		return err == nil, "", err
	}
	return lifecycle.Wait(ctx, "the journal", time.Second, 10*time.Second, attempt)
}
