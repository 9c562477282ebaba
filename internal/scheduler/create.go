package scheduler

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/journal"
)

// Check returns a [lifecycle.Invalid] error for an invalid policy or list of hosts.
func (r *Rollout) Check() error {
	args, err := r.buildPlanArgs()
	if err != nil {
		return lifecycle.Wrap(err, "")
	}
	_, err = newDecider(args.Policy, new(args.initialState()))
	return lifecycle.Wrap(err, "")
}

// Create records the rollout without running it. [Rollout.Run] with the same ID then runs it.
// After an error with [lifecycle.StateOpen], the rollout may exist.
func (r *Rollout) Create(ctx context.Context, opts ...lifecycle.Option) error {
	c := r.newCoordinator(opts)
	if err := c.createRollout(ctx); err != nil {
		return lifecycle.Wrap(err, "")
	}
	if err := c.releaseLease(ctx); err != nil {
		return lifecycle.Wrap(&lifecycle.StateError{Run: r.ID, State: lifecycle.StateOpen, Err: err}, "")
	}
	return nil
}

// Reopening describes how to reopen a rollout. The zero value is an operator's request to continue
// it unchanged.
type Reopening struct {
	// Replacement supplies new hosts, a new policy and a new job. Hosts that have started must
	// stay.
	Replacement *Rollout
	// IsRepeatedCall is true if no operator has reviewed the failures: see [rollout.HostProgress].
	IsRepeatedCall bool
}

// Reopen reopens an ended rollout whose status is old. Its failed hosts then start again (see
// [Rollout.Replan]), and older requests to cancel are ignored.
//
// admit receives the status that the rollout would have, and can reject it before anything is
// written. If the rollout has changed since old was read, the error is a [lifecycle.Conflict].
func Reopen(
	ctx context.Context, old Status, how Reopening, admit func(Status) error, opts ...lifecycle.Option,
) error {
	c := (&Rollout{ID: old.Run}).newCoordinator(opts)
	if err := c.acquireFromLastOwner(ctx, old); err != nil {
		return lifecycle.Wrap(err, "")
	}

	err := c.reopenRollout(ctx, old, how, admit)
	return lifecycle.Wrap(errors.Join(err, c.releaseLease(ctx)), "")
}

// acquireFromLastOwner takes the lease of an ended rollout, whose owner may still be releasing it.
func (c *coordinator) acquireFromLastOwner(ctx context.Context, old Status) error {
	acquire := func(ctx context.Context) (_ bool, _ string, err error) {
		c.lease, err = c.Journal.Acquire(ctx, old.Target, old.Run, c.Owner)
		if errors.As(err, new(*lifecycle.LockedError)) {
			if current, readErr := Load(ctx, c.Journal, old.Run); readErr == nil && current.rev == old.rev {
				return false, err.Error(), nil // no other process has reopened it, so keep waiting
			}
		}
		return err == nil, "", err
	}
	return lifecycle.Wait(ctx, "the last owner of job "+old.Run, time.Second, 10*time.Second, acquire)
}

func (c *coordinator) reopenRollout(ctx context.Context, old Status, how Reopening, admit func(Status) error) error {
	records, err := c.Journal.Records(ctx, old.Run)
	if err != nil {
		return err
	}
	if len(records) != old.rev || old.State == lifecycle.StateOpen {
		return lifecycle.Conflict.Errorf("job %s was continued by another process", old.Run)
	}
	requests, err := engine.Signals(ctx, c.Journal, old.Run)
	if err != nil {
		return err
	}
	if err := checkNotDeleted(old.Run, requests); err != nil {
		return err
	}

	// A single record both reopens the rollout and replaces its plan, so that a crash cannot leave
	// a new plan that is still halted. A cancellation that the caller has not seen still applies.
	retry := journal.Record{Type: journal.RecordRetry, OldRequests: old.requests, RepeatedCall: how.IsRepeatedCall}
	if how.Replacement != nil {
		retry.Plan, err = how.Replacement.replacementPlanRecord(old)
		if err != nil {
			return err
		}
	}

	s, err := statusFromRecords(append(slices.Clip(records), retry), requests)
	if err != nil {
		return err
	}
	if err := admit(s); err != nil {
		return err
	}
	return c.appendFirstRecord(ctx, retry)
}

// replacementPlanRecord returns the plan record with which r replaces a recorded rollout.
func (r *Rollout) replacementPlanRecord(old Status) (*journal.PlanRecord, error) {
	if err := r.Check(); err != nil {
		return nil, err
	}

	args, _ := r.buildPlanArgs() // cannot fail after Check
	state := args.initialState()
	index := state.indexByHost()
	for _, h := range old.Hosts.Hosts {
		if _, stays := index[h.Host]; !stays && h.Attempts > 0 {
			return nil, lifecycle.Precondition.Errorf("%s has started, so it must stay in job %s", h.Host, old.Run)
		}
	}
	if r.ReadOnly != old.ReadOnly {
		return nil, lifecycle.Invalid.Errorf("job %s cannot change between reading and writing; submit a new one",
			old.Run)
	}
	return args.toPlanRecord(old.Run)
}
