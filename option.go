package lifecycle

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"os/user"
	"syscall"
	"time"

	"github.com/ncnkit/lifecycle/internal/runenv"
)

// Option configures the runs of a job service: see job.Service.With.
type Option runenv.Option

// WithObserver sends the run's events to f.
func WithObserver(f Observer) Option {
	return func(c *runenv.Settings) {
		if f != nil {
			c.Observers = append(c.Observers, f)
		}
	}
}

// WithActor records the person or program that requested the run. Default: none.
func WithActor(actor string) Option { return func(c *runenv.Settings) { c.Actor = actor } }

// WithRequestID records an ID for tracing, which does not identify a retry: see job.WithID.
// Default: none.
func WithRequestID(id string) Option { return func(c *runenv.Settings) { c.Request = id } }

// WithOwner sets the name under which this process appears in a [LockedError]. Default:
// [DefaultOwner].
func WithOwner(owner string) Option { return func(c *runenv.Settings) { c.Owner = owner } }

// WithClock sets the clock for the timestamps of records and events. Default: [time.Now].
func WithClock(now func() time.Time) Option { return func(c *runenv.Settings) { c.Now = now } }

// WithStop stops the run at its next safe point, between two steps, once stop is closed. A stopped
// run stays open and can be resumed. Canceling the context, in contrast, interrupts the current
// step.
func WithStop(stop <-chan struct{}) Option { return func(c *runenv.Settings) { c.Stop = stop } }

// StopOnInterrupt returns a channel for [WithStop], which the first SIGINT, SIGTERM or SIGHUP
// closes. Another SIGINT or SIGTERM more than a second later cancels ctx, which interrupts the
// current step. SIGPIPE is ignored, so writes to a closed pipe fail instead of ending the program.
// Call done to restore the default handling of signals.
func StopOnInterrupt(parent context.Context) (ctx context.Context, stop <-chan struct{}, done func()) {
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
	return ctx, stopped, cancel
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

// DefaultOwner names this process, for the Owner of a lease and of [LockedError]: "root@ncn-m002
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
