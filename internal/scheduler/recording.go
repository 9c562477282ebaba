package scheduler

import (
	"context"
	"errors"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/journal"
)

// createOrResume takes the rollout's lease, and records a new rollout or restores an existing one.
func (c *coordinator) createOrResume(ctx context.Context) error {
	_, err := c.Journal.Records(ctx, c.rollout.ID)
	if errors.Is(err, lifecycle.NotFound) {
		return c.createRollout(ctx)
	}
	if err != nil {
		return err
	}
	return c.acquireAndRestoreState(ctx)
}

// createRollout records a new rollout.
func (c *coordinator) createRollout(ctx context.Context) error {
	args, err := c.rollout.buildPlanArgs()
	if err != nil {
		return err
	}
	if err := c.initState(args, args.initialState()); err != nil {
		return err
	}
	plan, err := args.toPlanRecord(c.rollout.ID)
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

	if err := c.appendFirstRecord(ctx, journal.Record{Type: journal.RecordPlan, Plan: plan}); err != nil {
		state := lifecycle.StateRefused
		if lifecycle.KindOf(err) == lifecycle.Unknown { // the plan may have been written: the rollout is then open
			state = lifecycle.StateOpen
		}
		return errors.Join(c.withState(err, state), c.releaseLease(ctx))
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
	if err := c.replayRecords(records); err != nil {
		return errors.Join(err, c.releaseLease(ctx))
	}

	if err := c.appendFirstRecord(ctx, journal.Record{Type: journal.RecordResume}); err != nil {
		return errors.Join(c.withState(err, lifecycle.StateOpen), c.releaseLease(ctx))
	}
	return nil
}

// withState adds to err the state in which it leaves the rollout.
func (c *coordinator) withState(err error, state lifecycle.State) error {
	return &lifecycle.Error{
		Kind: lifecycle.KindOf(err),
		Err:  &lifecycle.StateError{Run: c.rollout.ID, State: state, Err: err},
	}
}

func (c *coordinator) replayRecords(records []journal.Record) error {
	if end := records[len(records)-1]; end.Type == journal.RecordEnd {
		return lifecycle.Precondition.Errorf("rollout %s has ended %s: create a new one, with another ID",
			c.rollout.ID, end.State)
	}
	args, err := decodePlanArgs(records)
	if err != nil {
		return err
	}

	s := args.initialState()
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
	return c.initState(args, s)
}

func (c *coordinator) acquireLease(ctx context.Context, plan *journal.PlanRecord) (err error) {
	c.lease, err = c.Journal.Acquire(ctx, plan.Target, c.rollout.ID, c.Owner)
	return err
}

func (c *coordinator) initState(args planArgs, s State) (err error) {
	c.rules, err = newDecider(args.Policy, &s)
	if err != nil {
		return err
	}

	if c.rollout.Health == nil {
		s.Healthy = len(s.Hosts) // after all waves, whose number may still grow
	}
	c.rollout.markHosts(&s)

	c.state = s
	c.index = s.indexByHost()
	c.running = map[int]*hostRun{}
	c.failures = map[int]error{}
	c.requests = newRequestReader(c)
	return nil
}

// appendRecord makes the next record of the rollout durable.
func (c *coordinator) appendRecord(ctx context.Context, rec journal.Record) error {
	rec.Time = c.Now().UTC()
	rec.Actor, rec.Request = c.Actor, c.Request
	return guard.CallContext(ctx, "the journal", func() error { return c.Journal.Append(ctx, c.lease, rec) })
}

// appendFirstRecord writes the first record under a new lease. After a Goexit in the journal, it
// releases that lease.
func (c *coordinator) appendFirstRecord(ctx context.Context, rec journal.Record) error {
	return guard.CallWithCleanup(ctx, "the journal", func() error { return c.appendRecord(ctx, rec) },
		func(error) { _ = c.releaseLease(ctx) })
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

// releaseLease releases the rollout, even when ctx is canceled.
func (c *coordinator) releaseLease(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()
	return c.Journal.Release(ctx, c.lease)
}
