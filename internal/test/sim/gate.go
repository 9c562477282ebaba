package sim

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/runenv"
)

// blockedCall is a call that waits at the gate until the simulator releases it.
type blockedCall struct {
	p      *Process
	op     string // a fakes.Op, or "journal.append"
	host   string
	name   string // of a command; of a record
	run    string
	step   string
	detail string
	caller string
	claim  string // see runenv.ReservationKey
	writes bool   // to a target other than the journal
	seq    int
	open   chan callOutcome
}

const journalOps = "journal."

func (c *blockedCall) isClusterCall() bool { return !strings.HasPrefix(c.op, journalOps) }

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
	g := &blockedCall{
		p: p, op: string(c.Op), host: c.Host, name: c.Name, run: c.By.Run, step: c.By.Step, detail: c.Detail,
		writes: c.Writes,
	}
	v, err := s.waitForRelease(ctx, g)
	if err != nil {
		return err
	}
	if v.after != nil || v.lost != nil {
		s.mu.Lock()
		s.outstanding[callKey{ctx, c.Op, c.Host, c.Name}] = v
		s.mu.Unlock()
	}
	if v.repeat {
		s.mu.Lock()
		s.marked[ctx] = v
		s.mu.Unlock()
	}
	return v.err
}

// callKey identifies one of several concurrent calls.
type callKey struct {
	ctx        context.Context
	op         fakes.Op
	host, name string
}

// applyOutcomeAfterCall applies the rest of the verdict after the call's effect.
func (s *simulator) applyOutcomeAfterCall(c fakes.Call) error {
	key := callKey{c.Context(), c.Op, c.Host, c.Name}
	s.mu.Lock()
	v, ok := s.outstanding[key]
	delete(s.outstanding, key)
	s.mu.Unlock()
	if !ok {
		return nil
	}
	if v.after != nil {
		v.after()
	}
	return v.lost
}

// takeLastCallOutcome returns and removes the outcome of the last call with ctx, for the adapters
// in this package.
func (s *simulator) takeLastCallOutcome(ctx context.Context) callOutcome {
	s.mu.Lock()
	defer s.mu.Unlock()
	v := s.marked[ctx]
	delete(s.marked, ctx)
	return v
}

// waitForRelease waits until the simulator lets the call continue, its caller stops waiting, or the
// process dies.
func (s *simulator) waitForRelease(ctx context.Context, g *blockedCall) (callOutcome, error) {
	g.caller, _ = ctx.Value(callerNameKey{}).(string)
	g.claim, _ = ctx.Value(runenv.ReservationKey{}).(string)
	if ctx.Value(runenv.InterruptKey{}) == (runenv.ConcurrentWithStep{}) { // the step may read the same Node
		g.caller += " in the background"
	}
	s.mu.Lock()
	if g.p.dead {
		s.mu.Unlock()
		return callOutcome{}, errKilled
	}
	s.seq++
	g.seq = s.seq
	g.open = make(chan callOutcome, 1)
	s.parked = append(s.parked, g)
	s.mu.Unlock()
	if ctx.Err() == nil { // an expired call is not announced, because such a last call of a wait depends on timing
		s.wakeSimulationLoop()
	}
	select {
	case v := <-g.open:
		return v, nil
	case <-ctx.Done():
	}
	s.removeBlockedCall(g)
	kind := lifecycle.KindOf(ctx.Err())
	if g.writes {
		kind = lifecycle.Unknown
	}
	return callOutcome{}, lifecycle.Wrap(kind.Errorf("no response: %w", ctx.Err()), g.host)
}

func (s *simulator) removeBlockedCall(g *blockedCall) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.parked = slices.DeleteFunc(s.parked, func(other *blockedCall) bool { return other == g })
}

func (s *simulator) isCallBlocked(g *blockedCall) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Contains(s.parked, g)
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
	for _, g := range s.parked {
		if !g.p.paused {
			list = append(list, g)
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
	if a.p.number != b.p.number {
		return a.p.number - b.p.number
	}
	for _, pair := range [...][2]string{
		{a.caller, b.caller}, {a.host, b.host}, {a.run, b.run}, {a.op, b.op}, {a.step, b.step}, {a.name, b.name},
		{a.detail, b.detail}, {a.claim, b.claim},
	} {
		if c := strings.Compare(pair[0], pair[1]); c != 0 {
			return c
		}
	}
	return a.seq - b.seq
}
