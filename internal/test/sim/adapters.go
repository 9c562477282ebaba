package sim

import (
	"bytes"
	"context"
	"io"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/power"
)

// repeatingRunner runs commands on nodes for a process.
type repeatingRunner struct {
	lifecycle.Runner
	s *simulator
}

// Run runs a command, twice for the fault [Repeat].
func (r repeatingRunner) Run(
	ctx context.Context, node lifecycle.Node, cmd lifecycle.Command,
) (lifecycle.Result, error) {
	var stdin []byte
	if cmd.Stdin != nil {
		var err error
		if stdin, err = io.ReadAll(cmd.Stdin); err != nil {
			return lifecycle.Result{}, lifecycle.Wrap(lifecycle.Unknown.Errorf("standard input: %w", err), node.Name)
		}
		cmd.Stdin = bytes.NewReader(stdin)
	}
	result, err := r.Runner.Run(ctx, node, cmd)
	if r.s.takeLastCallOutcome(ctx).repeat {
		if stdin != nil {
			cmd.Stdin = bytes.NewReader(stdin)
		}
		_, _ = r.Runner.Run(context.WithValue(ctx, bypassKey{}, true), node, cmd)
	}
	return result, err
}

// repeatingPower controls the BMCs for a process.
type repeatingPower struct {
	power.Controller
	s *simulator
}

// Do executes a power command, twice for the fault [Repeat].
func (p repeatingPower) Do(ctx context.Context, bmc power.BMC, a power.Action) error {
	err := p.Controller.Do(ctx, bmc, a)
	if p.s.takeLastCallOutcome(ctx).repeat {
		_ = p.Controller.Do(context.WithValue(ctx, bypassKey{}, true), bmc, a)
	}
	return err
}

// deterministicBSS is the boot script service for a process.
type deterministicBSS struct {
	bss.API
	s     *simulator
	turns map[attemptKey]*attempts // guarded by s.mu
}

type attemptKey struct {
	ctx  context.Context
	host string
}

type attempts struct {
	made int
	last time.Time // end of the last attempt
}

func newDeterministicBSS(api bss.API, s *simulator) *deterministicBSS {
	return &deterministicBSS{api, s, map[attemptKey]*attempts{}}
}

// Lock removes the randomness of the pauses in bss.Update, which the caller cannot set. Lock delays
// the next attempt until the longest possible pause is over.
func (b *deterministicBSS) Lock(ctx context.Context, host string) (func(), error) {
	b.s.mu.Lock()
	a := b.turns[attemptKey{ctx, host}]
	if a == nil {
		a = &attempts{}
		b.turns[attemptKey{ctx, host}] = a
	}
	var pause time.Duration
	if a.made > 0 {
		pause = time.Until(a.last.Add(min(100*time.Millisecond<<min(a.made-1, 16), 5*time.Second)))
	}
	a.made++
	b.s.mu.Unlock()
	if pause > 0 {
		time.Sleep(pause)
	}
	unlock, err := b.API.Lock(ctx, host)
	if err != nil {
		return nil, err
	}
	return func() {
		b.s.mu.Lock()
		a.last = time.Now()
		b.s.mu.Unlock()
		unlock()
	}, nil
}

// gatedJournal is the journal for a process. Each call waits at a gate.
type gatedJournal struct{ p *Process }

// callWhenReleased waits at a gate, and then calls the journal.
func (j gatedJournal) callWhenReleased(
	ctx context.Context, name, target, run, what, step string, f func() error,
) error {
	g := &blockedCall{p: j.p, op: journalOps + name, host: target, name: what, run: run, step: step}
	v, err := j.p.s.waitForRelease(ctx, g)
	if err == nil {
		err = v.err
	}
	if err != nil {
		return err
	}
	err = f()
	if v.after != nil {
		v.after()
	}
	if v.lost != nil {
		return v.lost
	}
	return err
}

func (j gatedJournal) Acquire(ctx context.Context, target, run, owner string) (lease journal.Lease, err error) {
	err = j.callWhenReleased(ctx, "acquire", target, run, "", "", func() error {
		lease, err = j.p.mem.Acquire(ctx, target, run, owner)
		return err
	})
	return lease, err
}

func (j gatedJournal) Append(ctx context.Context, lease journal.Lease, rec journal.Record) error {
	if rec.Type == journal.RecordWait { // no run reads a blocker, so a fault here would show nothing new
		return j.p.mem.Append(ctx, lease, rec)
	}
	what := string(rec.Type) + " " + string(rec.Outcome) + string(rec.State) + " " + string(rec.Kind)
	return j.callWhenReleased(ctx, "append", lease.Target, lease.Run, what, rec.Step, func() error {
		return j.p.mem.Append(ctx, lease, rec)
	})
}

func (j gatedJournal) Release(ctx context.Context, lease journal.Lease) error {
	return j.callWhenReleased(ctx, "release", lease.Target, lease.Run, "", "", func() error {
		return j.p.mem.Release(ctx, lease)
	})
}

func (j gatedJournal) Records(ctx context.Context, run string) (records []journal.Record, err error) {
	err = j.callWhenReleased(ctx, "records", "", run, "", "", func() error {
		records, err = j.p.mem.Records(ctx, run)
		return err
	})
	return records, err
}

func (j gatedJournal) CheckLease(ctx context.Context, lease journal.Lease) error {
	return j.callWhenReleased(ctx, "holds", "", lease.Run, "", "", func() error {
		return j.p.mem.CheckLease(ctx, lease)
	})
}

func (j gatedJournal) Owner(ctx context.Context, run string) (owner string, err error) {
	err = j.callWhenReleased(ctx, "owner", "", run, "", "", func() error {
		owner, err = j.p.mem.Owner(ctx, run)
		return err
	})
	return owner, err
}

func (j gatedJournal) Find(ctx context.Context, q journal.Query) (heads []journal.RunSummary, err error) {
	err = j.callWhenReleased(ctx, "find", q.Target, "", q.Kind, "", func() error {
		heads, err = j.p.mem.Find(ctx, q)
		return err
	})
	return heads, err
}

func (j gatedJournal) Remove(ctx context.Context, h journal.RunSummary) error {
	return j.callWhenReleased(ctx, "remove", h.Target, h.Run, "", "", func() error { return j.p.mem.Remove(ctx, h) })
}

// Wait is not blocked: it returns no data, and the simulator blocks the read that follows.
func (j gatedJournal) Wait(ctx context.Context, run string, seen int64) (int64, error) {
	return j.p.mem.Wait(ctx, run, seen)
}

func (j gatedJournal) Signal(ctx context.Context, run string, req journal.Request) error {
	return j.callWhenReleased(ctx, "signal", "", run, req.Action, "", func() error {
		return j.p.mem.Signal(ctx, run, req)
	})
}

func (j gatedJournal) Signals(ctx context.Context, run string) (asked []journal.Request, err error) {
	err = j.callWhenReleased(ctx, "signals", "", run, "", "", func() error {
		asked, err = j.p.mem.Signals(ctx, run)
		return err
	})
	return asked, err
}

// Members returns none: the journal is in memory.
func (gatedJournal) Members(context.Context) ([]journal.Member, error) { return nil, nil }
