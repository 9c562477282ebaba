package sim

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/runenv"
	"github.com/ncnkit/lifecycle/journal"
)

// blockedCall is a call that waits at the gate until the simulator releases it.
type blockedCall struct {
	process     *Process
	op          string // a fakes.Op, or "journal.append"
	host        string
	name        string // of the command or journal record
	run         string
	step        string
	detail      string
	caller      string
	reservation string           // the node for which the call accesses the lock table
	writes      bool             // to a target other than the journal
	seq         int              // order of arrival
	open        chan callOutcome // receives the outcome when the call is released
}

const journalOps = "journal."

func (c *blockedCall) isClusterCall() bool { return !strings.HasPrefix(c.op, journalOps) }

// isIntent reports whether the call records in the journal that a step is about to begin.
func (c *blockedCall) isIntent() bool {
	return c.op == "journal.append" && strings.HasPrefix(c.name, string(journal.RecordIntent))
}

// match selects the call for the fault injection of the fakes.
func (c *blockedCall) match() fakes.Match {
	return fakes.Match{Op: fakes.Op(c.op), Host: c.host, Name: c.name}
}

// callOutcome is the simulator's decision about a call.
type callOutcome struct {
	err    error  // the call's error, without effect
	after  func() // called after the call's effect
	lost   error  // the call's error after the effect
	repeat bool   // the call is executed twice
}

var errKilled = errors.New("this process was killed")

// bypassKey is the context key of calls that do not wait, because the simulator makes them.
type bypassKey struct{}

type processKey struct{}

// blockCallUntilReleased makes each call of a process to the cluster wait for the simulator.
func (s *simulator) blockCallUntilReleased(c fakes.Call) error {
	ctx := c.Context()
	if ctx == nil || ctx.Value(bypassKey{}) != nil {
		return nil
	}
	p, _ := ctx.Value(processKey{}).(*Process)
	if p == nil {
		return nil // an internal call of the cluster
	}

	call := &blockedCall{
		process: p, op: string(c.Op), host: c.Host, name: c.Name, run: c.By.Run, step: c.By.Step, detail: c.Detail,
		writes: c.Writes,
	}
	outcome, err := s.waitForRelease(ctx, call)
	if err != nil {
		return err
	}

	if outcome.after != nil || outcome.lost != nil {
		s.mu.Lock()
		s.outstanding[callKey{ctx, c.Op, c.Host, c.Name}] = outcome
		s.mu.Unlock()
	}
	if outcome.repeat {
		s.mu.Lock()
		s.toRepeat[ctx] = outcome
		s.mu.Unlock()
	}
	return outcome.err
}

// callKey identifies one of several concurrent calls.
type callKey struct {
	ctx        context.Context
	op         fakes.Op
	host, name string
}

// applyOutcomeAfterCall applies the rest of the outcome after the call has had its effect.
func (s *simulator) applyOutcomeAfterCall(c fakes.Call) error {
	key := callKey{c.Context(), c.Op, c.Host, c.Name}
	s.mu.Lock()
	outcome, ok := s.outstanding[key]
	delete(s.outstanding, key)
	s.mu.Unlock()
	if !ok {
		return nil
	}

	if outcome.after != nil {
		outcome.after()
	}
	return outcome.lost
}

// takeLastCallOutcome returns and removes the outcome of the last call with ctx, for the adapters
// in this package.
func (s *simulator) takeLastCallOutcome(ctx context.Context) callOutcome {
	s.mu.Lock()
	defer s.mu.Unlock()
	outcome := s.toRepeat[ctx]
	delete(s.toRepeat, ctx)
	return outcome
}

// waitForRelease waits until the simulator lets the call continue, its caller stops waiting, or the
// process dies.
func (s *simulator) waitForRelease(ctx context.Context, call *blockedCall) (callOutcome, error) {
	call.caller, _ = ctx.Value(callerNameKey{}).(string)
	call.reservation, _ = ctx.Value(runenv.ReservationKey{}).(string)
	if ctx.Value(runenv.InterruptKey{}) == (runenv.ConcurrentWithStep{}) { // the step may read the same Node
		call.caller += " in the background"
	}

	s.mu.Lock()
	if call.process.dead {
		s.mu.Unlock()
		return callOutcome{}, errKilled
	}
	s.seq++
	call.seq = s.seq
	call.open = make(chan callOutcome, 1)
	s.blocked = append(s.blocked, call)
	s.mu.Unlock()

	// An expired call must not wake the simulator: whether a wait makes such a last call depends on
	// goroutine scheduling.
	if ctx.Err() == nil {
		s.wakeSimulationLoop()
	}
	select {
	case outcome := <-call.open:
		return outcome, nil
	case <-ctx.Done():
	}

	s.removeBlockedCall(call)
	kind := lifecycle.KindOf(ctx.Err())
	if call.writes {
		kind = lifecycle.Unknown
	}
	return callOutcome{}, lifecycle.Wrap(kind.Errorf("no response: %w", ctx.Err()), call.host)
}

// staggerWriter delays each writer of the lock table by a different time. Otherwise, the order of
// goroutines would decide between those that queue at once.
func (s *simulator) staggerWriter(writer string) {
	time.Sleep(time.Duration(s.randFor("queue " + writer).Int64N(int64(time.Millisecond))))
}

func (s *simulator) removeBlockedCall(call *blockedCall) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.blocked = slices.DeleteFunc(s.blocked, func(other *blockedCall) bool { return other == call })
}

func (s *simulator) isCallBlocked(call *blockedCall) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Contains(s.blocked, call)
}

// wakeSimulationLoop wakes the simulator if it is in waitForEvent.
func (s *simulator) wakeSimulationLoop() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// releasableCalls returns the calls that can pass, in an order that does not depend on the order of
// goroutines.
func (s *simulator) releasableCalls() []*blockedCall {
	s.mu.Lock()
	defer s.mu.Unlock()

	list := s.ready[:0]
	for _, call := range s.blocked {
		if !call.process.paused {
			list = append(list, call)
		}
	}
	if len(list) > 1 {
		slices.SortFunc(list, compareCalls)
	}
	s.ready = list
	return list
}

// isSameCall reports whether the calls differ only in their order of arrival.
func isSameCall(a, b *blockedCall) bool {
	x, y := *a, *b
	x.seq, y.seq = 0, 0
	return compareCalls(&x, &y) == 0
}

func compareCalls(a, b *blockedCall) int {
	if a.process.number != b.process.number {
		return a.process.number - b.process.number
	}
	for _, pair := range [...][2]string{
		{a.caller, b.caller}, {a.host, b.host}, {a.run, b.run}, {a.op, b.op}, {a.step, b.step}, {a.name, b.name},
		{a.detail, b.detail}, {a.reservation, b.reservation},
	} {
		if c := strings.Compare(pair[0], pair[1]); c != 0 {
			return c
		}
	}
	return a.seq - b.seq
}
