package power

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ncnkit/lifecycle"
)

// wait is one wait for a state of one BMC, with the observations so far.
type wait struct {
	op  string
	ctl Controller
	bmc BMC
	o   options

	caller context.Context // the caller's context, to tell its end from our deadline
	start  time.Time
	pause  time.Duration

	last    State // "" until the BMC has answered
	lastErr error // of the last question or write, nil when it was answered
	refusal error // of the last command, nil when it was accepted
	sends   int   // commands that may have reached the BMC
}

// within runs f under the deadline of one wait.
func within(ctx context.Context, op string, ctl Controller, bmc BMC, o options, f func(context.Context, *wait) error) error {
	w := &wait{op: op, ctl: ctl, bmc: bmc, o: o, caller: ctx, start: time.Now(), pause: o.first}
	ctx, cancel := context.WithTimeout(ctx, o.timeout)
	defer cancel()
	return f(ctx, w)
}

// look reads the state once. A temporary failure is stored in w.lastErr, and the state is "".
func (w *wait) look(ctx context.Context) (State, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	s, err := w.ctl.State(ctx, w.bmc)
	w.lastErr = err
	if err == nil {
		w.last = s
		return s, nil
	}
	if final(err) {
		return "", lifecycle.Wrap(err, w.op, w.bmc.String())
	}
	return "", nil
}

// send sends one command, and reports whether the BMC may have received it. After false and a nil error, the command can be sent
// again at the next poll.
func (w *wait) send(ctx context.Context, a Action) (had bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	err = w.ctl.Do(ctx, w.bmc, a)
	w.refusal = err
	switch {
	case err != nil && final(err):
		return false, lifecycle.Wrap(err, w.op, w.bmc.String())
	case notNow(err):
		return false, nil
	}
	w.sends++
	return true, nil
}

// sleep waits until the next poll and reports progress. When the wait is over, sleep returns an error.
func (w *wait) sleep(ctx context.Context, want string) error {
	w.o.progress(w.bmc.String()+" "+want, w.why())
	t := time.NewTimer(w.pause)
	defer t.Stop()
	w.pause = min(2*w.pause, max(w.o.max, w.o.first))
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return w.expired(want)
	}
}

// expired returns the error for a wait that has ended, with the last observations.
func (w *wait) expired(want string) error {
	kind, how := lifecycle.Timeout, fmt.Sprintf("waited %v", time.Since(w.start).Round(time.Millisecond))
	cause := cmp.Or(w.lastErr, w.refusal)
	if err := w.caller.Err(); err != nil {
		kind, how, cause = lifecycle.KindOf(err), "was told to stop waiting", err
	}
	if cause == nil {
		cause = errors.New("look at the machine's console and at the BMC's event log")
	}
	return lifecycle.Errorf(kind, w.op, w.bmc.String(), "%s for the machine of the BMC at %s %s; %s: %w",
		how, w.bmc.Host, want, w.known(), cause)
}

func (w *wait) why() string {
	s := w.known()
	if err := cmp.Or(w.lastErr, w.refusal); err != nil {
		s += ": " + err.Error()
	}
	return s
}

func (w *wait) known() string {
	state := "it never reported its state"
	if w.last != "" {
		state = "last seen " + string(w.last)
	}
	return fmt.Sprintf("%s, commands sent: %d", state, w.sends)
}

// final reports whether a retry is useless.
func final(err error) bool {
	switch lifecycle.KindOf(err) {
	case lifecycle.Invalid, lifecycle.Unauthenticated, lifecycle.Denied, lifecycle.NotFound, lifecycle.Conflict:
		return true
	}
	return false
}

// notNow reports whether a command was refused because of a state of the machine or BMC that may pass.
func notNow(err error) bool {
	kind := lifecycle.KindOf(err)
	return kind == lifecycle.Unavailable || kind == lifecycle.Precondition
}

// effectless reports whether err proves that the command had no effect. After any other error, the command may have taken effect.
func effectless(err error) bool { return notNow(err) || final(err) }
