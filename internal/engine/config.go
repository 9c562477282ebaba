// Package engine runs one plan and records its progress in a journal, so that an interrupted run
// can be resumed. Programs reach the engine through package job.
package engine

import (
	"context"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/runenv"
	"github.com/ncnkit/lifecycle/journal"
)

// Config holds the values that the options set.
type Config struct {
	Journal   journal.Journal // never nil
	Observers []lifecycle.Observer
	Actor     string
	Request   string
	Owner     string
	Now       func() time.Time
	Stop      <-chan struct{} // when closed, the run stops at its next safe point
	WindDown  <-chan struct{} // used by the scheduler, which passes it on to its runs

	readJobRequests JobRequestReader // nil without a job
}

// NewConfig returns the defaults, changed by opts.
func NewConfig(opts ...lifecycle.Option) Config {
	set := runenv.Settings{Now: time.Now, Journal: noJournal{}}
	for _, o := range opts {
		if o != nil {
			o(&set)
		}
	}

	c := Config{
		Journal: set.Journal.(journal.Journal), Actor: set.Actor, Request: set.Request, Owner: set.Owner, Now: set.Now,
		Stop: set.Stop, WindDown: set.WindDown,
	}
	c.readJobRequests, _ = set.JobRequests.(JobRequestReader)
	for _, f := range set.Observers {
		c.Observers = append(c.Observers, f.(lifecycle.Observer))
	}
	if c.Owner == "" {
		c.Owner = lifecycle.DefaultOwner()
	}
	return c
}

// WithClock sets the clock for the timestamps of records and events. Default: [time.Now].
func WithClock(now func() time.Time) lifecycle.Option {
	return func(set *runenv.Settings) { set.Now = now }
}

// WithJournal records the run in j, so that the run can be resumed and locks its target against
// other runs. Default: no journal, no records and no lock.
func WithJournal(j journal.Journal) lifecycle.Option {
	return func(set *runenv.Settings) {
		if j != nil {
			set.Journal = j
		}
	}
}

// noJournal is the journal of a run that has none. It discards all records.
type noJournal struct{}

func (noJournal) Acquire(_ context.Context, target, run, owner string) (journal.Lease, error) {
	return journal.Lease{Target: target, Run: run, Owner: owner, Epoch: 1}, nil
}
func (noJournal) Append(context.Context, journal.Lease, journal.Record) error       { return nil }
func (noJournal) Release(context.Context, journal.Lease) error                      { return nil }
func (noJournal) CheckLease(context.Context, journal.Lease) error                   { return nil }
func (noJournal) Owner(context.Context, string) (string, error)                     { return "", nil }
func (noJournal) Find(context.Context, journal.Query) ([]journal.RunSummary, error) { return nil, nil }
func (noJournal) Signals(context.Context, string) ([]journal.Request, error)        { return nil, nil }
func (noJournal) Members(context.Context) ([]journal.Member, error)                 { return nil, nil }
func (noJournal) Records(_ context.Context, run string) ([]journal.Record, error) {
	return nil, errNoJournal(run)
}
func (noJournal) Remove(_ context.Context, h journal.RunSummary) error { return errNoJournal(h.Run) }
func (noJournal) Signal(_ context.Context, run string, _ journal.Request) error {
	return errNoJournal(run)
}

func (noJournal) Wait(ctx context.Context, _ string, seen int64) (int64, error) {
	<-ctx.Done()
	return seen, lifecycle.Wrap(ctx.Err(), "")
}

func errNoJournal(run string) error {
	return lifecycle.NotFound.Errorf("run %s: there is no journal", run)
}
