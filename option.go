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

// Option configures [Run], [Resume], [Retry], [Cancel] and [DryRun].
type Option func(*Config)

// Config holds the values that the options set. Packages that run several plans, such as rollout,
// take the same options.
type Config struct {
	Journal   Journal // never nil
	Observers []Observer
	Actor     string
	Request   string
	Owner     string
	Now       func() time.Time
	Stop      <-chan struct{} // when closed, the run stops at its next safe point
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

// WithJournal records the run in j, so that the run can be resumed and locks its target against
// other runs. Default: no journal, no records and no lock.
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

// WithActor records the person or program that requested the run. Default: none.
func WithActor(actor string) Option { return func(c *Config) { c.Actor = actor } }

// WithRequestID records the caller's request ID. Default: none.
func WithRequestID(id string) Option { return func(c *Config) { c.Request = id } }

// WithOwner sets the name under which this process appears in a [LockedError]. Default:
// [DefaultOwner].
func WithOwner(owner string) Option { return func(c *Config) { c.Owner = owner } }

// WithClock sets the clock for the timestamps of records and events. Default: [time.Now].
func WithClock(now func() time.Time) Option { return func(c *Config) { c.Now = now } }

// WithStop stops the run at its next safe point, between two steps, once stop is closed. A stopped
// run stays open and can be resumed. Canceling the context, in contrast, interrupts the current
// step.
func WithStop(stop <-chan struct{}) Option { return func(c *Config) { c.Stop = stop } }

// StopOnInterrupt returns an option that stops runs at their next safe point on the first SIGINT,
// SIGTERM or SIGHUP. Another SIGINT or SIGTERM more than a second later cancels ctx, which
// interrupts the current step. SIGPIPE is ignored, so writes to a closed pipe fail instead of
// ending the program. Call done to restore the default handling of signals.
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
		handleInterrupts(ctx, signals, stopped, cancel)
	}()
	return ctx, WithStop(stopped), cancel
}

// handleInterrupts closes stopped at the first signal, and calls cancel at a later one.
func handleInterrupts(ctx context.Context, signals <-chan os.Signal, stopped chan<- struct{}, cancel func()) {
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
		} else if s != syscall.SIGHUP && time.Since(first) > time.Second {
			// programs such as timeout(1) send one signal to the process and one to its group
			cancel()
		}
	}
}

// noJournal drops the records of a run without a journal.
type noJournal struct{}

func (noJournal) Acquire(_ context.Context, target, run, owner string) (Lease, error) {
	return Lease{Target: target, Run: run, Owner: owner, Epoch: 1}, nil
}
func (noJournal) Append(context.Context, Lease, Record) error        { return nil }
func (noJournal) Release(context.Context, Lease) error               { return nil }
func (noJournal) CheckLease(context.Context, Lease) error            { return nil }
func (noJournal) Find(context.Context, Query) ([]RunSummary, error)  { return nil, nil }
func (noJournal) Signals(context.Context, string) ([]Request, error) { return nil, nil }
func (noJournal) Records(_ context.Context, run string) ([]Record, error) {
	return nil, errNoJournal(run)
}
func (noJournal) Remove(_ context.Context, h RunSummary) error          { return errNoJournal(h.Run) }
func (noJournal) Signal(_ context.Context, run string, _ Request) error { return errNoJournal(run) }

func (noJournal) Wait(ctx context.Context, _ string, seen int64) (int64, error) {
	<-ctx.Done()
	return seen, Wrap(ctx.Err(), "")
}

func errNoJournal(run string) error {
	return NotFound.Errorf("run %s: there is no journal", run)
}

// DefaultOwner names this process, for the Owner of a [Lease] and of [LockedError]: "root@ncn-m002
// pid 4711".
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
