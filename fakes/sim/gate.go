package sim

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
)

// gate is a call that waits for the simulator.
type gate struct {
	p      *Process
	op     string // a fakes.Op, or "journal.append"
	host   string
	name   string // of a command; of a record
	run    string
	step   string
	detail string
	strand string
	writes bool // to a target other than the journal
	seq    int
	open   chan verdict
}

const journalOps = "journal."

func (g *gate) world() bool { return !strings.HasPrefix(g.op, journalOps) }

// verdict is the simulator's decision about a call.
type verdict struct {
	err    error  // the call's error, without effect
	after  func() // called after the call's effect
	lost   error  // the call's error after the effect
	repeat bool   // the call is executed twice
}

var errKilled = errors.New("this process was killed")

// passes is the context key of calls that do not wait, because the simulator makes them.
type passes struct{}

type processKey struct{}

// before makes each call of a process to the cluster wait for the simulator.
func (s *sim) before(c fakes.Call) error {
	ctx := c.Context()
	if ctx == nil || ctx.Value(passes{}) != nil {
		return nil
	}
	p, _ := ctx.Value(processKey{}).(*Process)
	if p == nil {
		return nil // an internal call of the cluster
	}
	g := &gate{p: p, op: string(c.Op), host: c.Host, name: c.Name, run: c.By.Run, step: c.By.Step, detail: c.Detail, writes: c.Writes}
	v, err := s.pass(ctx, g)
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

// after applies the rest of the verdict after the call's effect.
func (s *sim) after(c fakes.Call) error {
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

// mark returns and removes the verdict on the last call with ctx, for the adapters in this package.
func (s *sim) mark(ctx context.Context) verdict {
	s.mu.Lock()
	defer s.mu.Unlock()
	v := s.marked[ctx]
	delete(s.marked, ctx)
	return v
}

// pass waits until the simulator lets the call go on, its caller stops waiting, or the process dies.
func (s *sim) pass(ctx context.Context, g *gate) (verdict, error) {
	g.strand, _ = ctx.Value(strandKey{}).(string)
	s.mu.Lock()
	if g.p.dead {
		s.mu.Unlock()
		return verdict{}, errKilled
	}
	s.seq++
	g.seq = s.seq
	g.open = make(chan verdict, 1)
	s.parked = append(s.parked, g)
	s.mu.Unlock()
	if ctx.Err() == nil { // chance decides whether a wait makes one more call at its deadline
		s.ring()
	}
	select {
	case v := <-g.open:
		return v, nil
	case <-ctx.Done():
	}
	s.remove(g)
	kind := lifecycle.KindOf(ctx.Err())
	if g.writes {
		kind = lifecycle.Unknown
	}
	return verdict{}, lifecycle.Errorf(kind, g.op, g.host, "no answer: %w", ctx.Err())
}

func (s *sim) remove(g *gate) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.parked = slices.DeleteFunc(s.parked, func(other *gate) bool { return other == g })
}

func (s *sim) isParked(g *gate) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Contains(s.parked, g)
}

// ring wakes the simulator if it is waiting in letTimePass.
func (s *sim) ring() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// waiting returns the calls that can pass, in an order that does not depend on the order of goroutines.
func (s *sim) waiting() []*gate {
	s.mu.Lock()
	defer s.mu.Unlock()
	list := s.ready[:0]
	for _, g := range s.parked {
		if !g.p.paused {
			list = append(list, g)
		}
	}
	if len(list) > 1 {
		slices.SortFunc(list, compareGates)
	}
	s.ready = list
	return list
}

// alike reports whether the calls differ only in their order of arrival.
func alike(a, b *gate) bool {
	x, y := *a, *b
	x.seq, y.seq = 0, 0
	return compareGates(&x, &y) == 0
}

func compareGates(a, b *gate) int {
	if a.p.number != b.p.number {
		return a.p.number - b.p.number
	}
	for _, pair := range [...][2]string{{a.strand, b.strand}, {a.host, b.host}, {a.run, b.run}, {a.op, b.op}, {a.step, b.step}, {a.name, b.name}, {a.detail, b.detail}} {
		if c := strings.Compare(pair[0], pair[1]); c != 0 {
			return c
		}
	}
	return a.seq - b.seq
}
