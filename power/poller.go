package power

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
)

// poller polls one BMC until it reaches a state, and holds the observations so far.
type poller struct {
	ctl Controller
	bmc BMC
	o   options

	caller   context.Context // distinguishes the caller's cancellation from our own deadline
	start    time.Time
	interval time.Duration

	lastState      State // "" until the BMC has responded
	lastErr        error // error of the last read or write; nil if it succeeded
	lastCommandErr error // nil if the last command was accepted
	sends          int   // commands that may have reached the BMC
}

// runWithPoller runs f with a new poller, under the timeout of one wait.
func runWithPoller(
	ctx context.Context, ctl Controller, bmc BMC, o options, f func(context.Context, *poller) error,
) error {
	w := &poller{ctl: ctl, bmc: bmc, o: o, caller: ctx, start: time.Now(), interval: o.initialPoll}
	ctx, cancel := context.WithTimeout(ctx, o.timeout)
	defer cancel()
	return f(ctx, w)
}

// pollState reads the state once. A temporary failure is stored in w.lastErr, and the state is "".
func (w *poller) pollState(ctx context.Context) (State, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	s, err := w.ctl.State(ctx, w.bmc)
	w.lastErr = err
	if err == nil {
		w.lastState = s
		return s, nil
	}
	if isPermanent(err) {
		return "", lifecycle.Wrap(err, w.bmc.String())
	}
	return "", nil
}

// sendCommand sends one command, and reports whether the BMC may have received it. After false and
// a nil error, the command can be sent again at the next poll.
func (w *poller) sendCommand(ctx context.Context, a Action) (had bool, err error) {
	call, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	err = w.ctl.Do(call, w.bmc, a)
	w.lastCommandErr = err
	lacksSoftOff := a == ActionSoftOff && lifecycle.KindOf(err) == lifecycle.Invalid
	switch {
	case lacksSoftOff && w.o.shutdownFallback != nil:
		w.lastCommandErr = nil
		if err := w.o.shutdownFallback(ctx); err != nil {
			return false, err
		}
	case isPermanent(err), lifecycle.KindOf(err) == lifecycle.Canceled && call.Err() == nil: // canceled by a wrapper
		return false, lifecycle.Wrap(err, w.bmc.String())
	case isTemporaryRefusal(err):
		return false, nil
	}
	w.sends++
	return true, nil
}

// waitForNextPoll waits until the next poll and reports progress. When the wait is over, it returns
// an error.
func (w *poller) waitForNextPoll(ctx context.Context, want string) error {
	w.o.progress(w.bmc.String()+" "+want, w.describeProgress())
	interval := w.interval
	w.interval = min(2*w.interval, max(w.o.maxPoll, w.o.initialPoll))
	if clock.Sleep(ctx, interval) != nil {
		return w.timeoutError(want)
	}
	return nil
}

// timeoutError returns the error for a wait that has ended, with the last observations.
func (w *poller) timeoutError(want string) error {
	kind, how := lifecycle.Timeout, fmt.Sprintf("waited %v", time.Since(w.start).Round(time.Millisecond))
	cause := cmp.Or(w.lastErr, w.lastCommandErr)
	if err := w.caller.Err(); err != nil {
		kind, how, cause = lifecycle.KindOf(err), "stopped waiting", err
	}
	if cause == nil {
		cause = errors.New("look at the machine's console and at the BMC's event log")
	}
	return lifecycle.Wrap(kind.Errorf("%s for the machine of the BMC at %s %s; %s: %w",
		how, w.bmc.Host, want, w.describeLastState(), cause), w.bmc.String())
}

func (w *poller) describeProgress() string {
	s := w.describeLastState()
	if err := cmp.Or(w.lastErr, w.lastCommandErr); err != nil {
		s += ": " + err.Error()
	}
	return s
}

func (w *poller) describeLastState() string {
	state := "it never reported its state"
	if w.lastState != "" {
		state = "last seen " + string(w.lastState)
	}
	return fmt.Sprintf("%s, commands sent: %d", state, w.sends)
}

// isPermanent reports whether a retry is useless.
func isPermanent(err error) bool {
	switch lifecycle.KindOf(err) {
	case lifecycle.Invalid, lifecycle.Unauthenticated, lifecycle.Denied, lifecycle.NotFound, lifecycle.Conflict:
		return true
	}
	return false
}

// isTemporaryRefusal reports whether a command was refused because of a state of the machine or BMC
// that may pass.
func isTemporaryRefusal(err error) bool {
	kind := lifecycle.KindOf(err)
	return kind == lifecycle.Unavailable || kind == lifecycle.Precondition
}

// errorProvesNoEffect reports whether err proves that the command had no effect. After any other
// error, the command may have taken effect.
func errorProvesNoEffect(err error) bool { return isTemporaryRefusal(err) || isPermanent(err) }
