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
	ctl     Controller
	bmc     BMC
	options options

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
	p := &poller{ctl: ctl, bmc: bmc, options: o, caller: ctx, start: time.Now(), interval: o.initialPoll}
	ctx, cancel := context.WithTimeout(ctx, o.timeout)
	defer cancel()
	return f(ctx, p)
}

// pollState reads the state once. A temporary failure is stored in p.lastErr, and the state is "".
func (p *poller) pollState(ctx context.Context) (State, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	state, err := p.ctl.State(ctx, p.bmc)
	p.lastErr = err
	switch {
	case isPermanent(err):
		return "", lifecycle.Wrap(err, p.bmc.String())
	case err != nil:
		return "", nil
	}

	p.lastState = state
	return state, nil
}

// sendCommand sends one command, and reports whether the BMC may have received it. After false and
// a nil error, the command can be sent again at the next poll.
func (p *poller) sendCommand(ctx context.Context, a Action) (sent bool, err error) {
	callCtx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	err = p.ctl.Do(callCtx, p.bmc, a)
	p.lastCommandErr = err

	lacksSoftOff := a == ActionSoftOff && lifecycle.KindOf(err) == lifecycle.Invalid
	isCanceledByWrapper := lifecycle.KindOf(err) == lifecycle.Canceled && callCtx.Err() == nil
	switch {
	case lacksSoftOff && p.options.shutdownFallback != nil:
		p.lastCommandErr = nil
		if err := p.options.shutdownFallback(ctx); err != nil {
			return false, err
		}
	case isPermanent(err), isCanceledByWrapper:
		return false, lifecycle.Wrap(err, p.bmc.String())
	case isTemporaryRefusal(err):
		return false, nil
	}

	p.sends++
	return true, nil
}

// waitForNextPoll waits until the next poll and reports progress. When the wait is over, it returns
// an error.
func (p *poller) waitForNextPoll(ctx context.Context, want string) error {
	p.options.progress(p.bmc.String()+" "+want, p.describeProgress())

	interval := p.interval
	p.interval = min(2*p.interval, max(p.options.maxPoll, p.options.initialPoll))
	if clock.Sleep(ctx, interval) != nil {
		return p.timeoutError(want)
	}
	return nil
}

// timeoutError returns the error for a wait that has ended, with the last observations.
func (p *poller) timeoutError(want string) error {
	kind := lifecycle.Timeout
	how := fmt.Sprintf("waited %v", time.Since(p.start).Round(time.Millisecond))
	cause := cmp.Or(p.lastErr, p.lastCommandErr)
	if err := p.caller.Err(); err != nil {
		kind = lifecycle.KindOf(err)
		how = "stopped waiting"
		cause = err
	}
	if cause == nil {
		cause = errors.New("look at the machine's console and at the BMC's event log")
	}

	return lifecycle.Wrap(kind.Errorf("%s for the machine of the BMC at %s %s; %s: %w",
		how, p.bmc.Host, want, p.describeLastState(), cause), p.bmc.String())
}

func (p *poller) describeProgress() string {
	s := p.describeLastState()
	if err := cmp.Or(p.lastErr, p.lastCommandErr); err != nil {
		s += ": " + err.Error()
	}
	return s
}

func (p *poller) describeLastState() string {
	state := "it never reported its state"
	if p.lastState != "" {
		state = "last seen " + string(p.lastState)
	}
	return fmt.Sprintf("%s, commands sent: %d", state, p.sends)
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
