package sim

import (
	"context"

	"github.com/ncnkit/lifecycle/journal"
)

// gatedJournal is the journal for a process. Each call waits at a gate.
type gatedJournal struct{ process *Process }

// callWhenReleased waits at a gate, and then calls the journal.
func (j gatedJournal) callWhenReleased(
	ctx context.Context, name, target, run, what, step string, f func() error,
) error {
	call := &blockedCall{process: j.process, op: journalOps + name, host: target, name: what, run: run, step: step}
	outcome, err := j.process.sim.waitForRelease(ctx, call)
	if err == nil {
		err = outcome.err
	}
	if err != nil {
		return err
	}

	err = f()
	if outcome.after != nil {
		outcome.after()
	}
	if outcome.lost != nil {
		return outcome.lost
	}
	return err
}

func (j gatedJournal) Acquire(ctx context.Context, target, run, owner string) (lease journal.Lease, err error) {
	err = j.callWhenReleased(ctx, "acquire", target, run, "", "", func() error {
		lease, err = j.process.mem.Acquire(ctx, target, run, owner)
		return err
	})
	return lease, err
}

func (j gatedJournal) Append(ctx context.Context, lease journal.Lease, rec journal.Record) error {
	if rec.Type == journal.RecordWait { // no run reads wait records, so a fault here would test nothing
		return j.process.mem.Append(ctx, lease, rec)
	}

	what := string(rec.Type) + " " + string(rec.Outcome) + string(rec.State) + " " + string(rec.Kind)
	return j.callWhenReleased(ctx, "append", lease.Target, lease.Run, what, rec.Step, func() error {
		return j.process.mem.Append(ctx, lease, rec)
	})
}

func (j gatedJournal) Release(ctx context.Context, lease journal.Lease) error {
	return j.callWhenReleased(ctx, "release", lease.Target, lease.Run, "", "", func() error {
		return j.process.mem.Release(ctx, lease)
	})
}

func (j gatedJournal) Records(ctx context.Context, run string) (records []journal.Record, err error) {
	err = j.callWhenReleased(ctx, "records", "", run, "", "", func() error {
		records, err = j.process.mem.Records(ctx, run)
		return err
	})
	return records, err
}

func (j gatedJournal) CheckLease(ctx context.Context, lease journal.Lease) error {
	return j.callWhenReleased(ctx, "holds", "", lease.Run, "", "", func() error {
		return j.process.mem.CheckLease(ctx, lease)
	})
}

func (j gatedJournal) Owner(ctx context.Context, run string) (owner string, err error) {
	err = j.callWhenReleased(ctx, "owner", "", run, "", "", func() error {
		owner, err = j.process.mem.Owner(ctx, run)
		return err
	})
	return owner, err
}

func (j gatedJournal) Find(ctx context.Context, q journal.Query) (summaries []journal.RunSummary, err error) {
	err = j.callWhenReleased(ctx, "find", q.Target, "", q.Kind, "", func() error {
		summaries, err = j.process.mem.Find(ctx, q)
		return err
	})
	return summaries, err
}

func (j gatedJournal) Remove(ctx context.Context, h journal.RunSummary) error {
	return j.callWhenReleased(ctx, "remove", h.Target, h.Run, "", "", func() error {
		return j.process.mem.Remove(ctx, h)
	})
}

// Wait is not blocked: it returns no data, and the simulator blocks the read that follows.
func (j gatedJournal) Wait(ctx context.Context, run string, seen int64) (int64, error) {
	return j.process.mem.Wait(ctx, run, seen)
}

func (j gatedJournal) Signal(ctx context.Context, run string, req journal.Request) error {
	return j.callWhenReleased(ctx, "signal", "", run, req.Action, "", func() error {
		return j.process.mem.Signal(ctx, run, req)
	})
}

func (j gatedJournal) Signals(ctx context.Context, run string) (requests []journal.Request, err error) {
	err = j.callWhenReleased(ctx, "signals", "", run, "", "", func() error {
		requests, err = j.process.mem.Signals(ctx, run)
		return err
	})
	return requests, err
}

// Members returns none: the journal is in memory.
func (gatedJournal) Members(context.Context) ([]journal.Member, error) { return nil, nil }
