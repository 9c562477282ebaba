package lifecycle

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"os/user"
	"syscall"
	"time"
)

// Option changes how [Run], [Resume], [Cancel] and [DryRun] work.
type Option func(*Config)

// Config holds the values that the options set. Packages that run several plans, such as rollout, take the same options.
type Config struct {
	Journal   Journal // never nil
	Observers []Observer
	Actor     string
	Request   string
	Owner     string
	Now       func() time.Time
	Stop      <-chan struct{} // closed: stop at the next safe point
}

// NewConfig returns the defaults, changed by opts.
func NewConfig(opts ...Option) Config {
	c := Config{Now: time.Now, Journal: noJournal{}}
	for _, o := range opts {
		o(&c)
	}
	if c.Owner == "" {
		c.Owner = DefaultOwner()
	}
	return c
}

// WithJournal keeps the run in j: the run is durable, can be resumed, and excludes other runs on its target. Default: no
// journal, and no record.
func WithJournal(j Journal) Option {
	return func(c *Config) {
		if j != nil {
			c.Journal = j
		}
	}
}

// WithObserver sends the run's events to f.
func WithObserver(f Observer) Option {
	return func(c *Config) {
		if f != nil {
			c.Observers = append(c.Observers, f)
		}
	}
}

// WithActor names the person or program that asked for the run, for the records.
func WithActor(actor string) Option { return func(c *Config) { c.Actor = actor } }

// WithRequestID puts the caller's request ID into the records.
func WithRequestID(id string) Option { return func(c *Config) { c.Request = id } }

// WithOwner names this driver to others that find the target held. Default: [DefaultOwner].
func WithOwner(owner string) Option { return func(c *Config) { c.Owner = owner } }

// WithClock sets the wall clock that stamps records and events; the default is [time.Now].
func WithClock(now func() time.Time) Option { return func(c *Config) { c.Now = now } }

// WithStop makes the run stop at the next safe point, which is between two steps, once stop is closed. A stopped run is
// open and can be resumed. Canceling the context instead interrupts the step that is under way.
func WithStop(stop <-chan struct{}) Option { return func(c *Config) { c.Stop = stop } }

// StopOnInterrupt returns an option that stops runs at their next safe point on the first SIGINT, SIGTERM or SIGHUP. A SIGINT or
// SIGTERM more than a second later cancels ctx, which interrupts the current step. Writes to a pipe that nobody reads fail, and do
// not end the program. After done, signals end the program again.
func StopOnInterrupt(parent context.Context) (ctx context.Context, stop Option, done func()) {
	ctx, cancel := context.WithCancel(parent)
	signals, stopped := make(chan os.Signal, 8), make(chan struct{})
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	if !signal.Ignored(syscall.SIGHUP) { // nohup(1) ignores SIGHUP
		signal.Notify(signals, syscall.SIGHUP)
	}
	pipes := make(chan os.Signal, 1) // never read: broken network connections send SIGPIPE too
	signal.Notify(pipes, syscall.SIGPIPE)
	go func() {
		defer signal.Stop(signals)
		defer signal.Stop(pipes)
		var first time.Time
		for {
			var s os.Signal
			select {
			case s = <-signals:
			case <-ctx.Done():
				return
			}
			if first.IsZero() {
				first = time.Now()
				close(stopped)
			} else if s != syscall.SIGHUP && time.Since(first) > time.Second { // programs such as timeout(1) send one signal to the process and one to its group
				cancel()
			}
		}
	}()
	return ctx, WithStop(stopped), cancel
}

// noJournal drops the records of a run without a journal.
type noJournal struct{}

func (noJournal) Acquire(_ context.Context, target, run, owner string) (Lease, error) {
	return Lease{Target: target, Run: run, Owner: owner, Epoch: 1}, nil
}
func (noJournal) Append(context.Context, Lease, Record) error        { return nil }
func (noJournal) Release(context.Context, Lease) error               { return nil }
func (noJournal) Holds(context.Context, Lease) error                 { return nil }
func (noJournal) Find(context.Context, Query) ([]Head, error)        { return nil, nil }
func (noJournal) Signals(context.Context, string) ([]Request, error) { return nil, nil }
func (noJournal) Records(_ context.Context, run string) ([]Record, error) {
	return nil, errNoJournal(run)
}
func (noJournal) Remove(_ context.Context, h Head) error                { return errNoJournal(h.Run) }
func (noJournal) Signal(_ context.Context, run string, _ Request) error { return errNoJournal(run) }

func (noJournal) Wait(ctx context.Context, _ string, seen int64) (int64, error) {
	<-ctx.Done()
	return seen, Wrap(ctx.Err(), "lifecycle.Journal", "")
}

func errNoJournal(run string) error {
	return Errorf(NotFound, "lifecycle.Journal", "", "run %s: there is no journal", run)
}

// DefaultOwner names this process, for the Owner of a [Lease] and of [LockedError]: "root@ncn-m002 pid 4711".
func DefaultOwner() string {
	name := fmt.Sprintf("uid %d", os.Getuid())
	if u, err := user.Current(); err == nil && u.Username != "" {
		name = u.Username
	}
	host, err := os.Hostname()
	if err != nil {
		host = "unknown host"
	}
	return fmt.Sprintf("%s@%s pid %d", name, host, os.Getpid())
}
