package sim

import (
	"bytes"
	"context"
	"io"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/power"
)

// repeatingRunner runs commands on nodes for a process.
type repeatingRunner struct {
	lifecycle.Runner
	sim *simulator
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
	if r.sim.takeLastCallOutcome(ctx).repeat {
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
	sim *simulator
}

// Do executes a power command, twice for the fault [Repeat].
func (p repeatingPower) Do(ctx context.Context, bmc power.BMC, a power.Action) error {
	err := p.Controller.Do(ctx, bmc, a)
	if p.sim.takeLastCallOutcome(ctx).repeat {
		_ = p.Controller.Do(context.WithValue(ctx, bypassKey{}, true), bmc, a)
	}
	return err
}

// deterministicBSS is the boot script service for a process.
type deterministicBSS struct {
	bss.API
	sim   *simulator
	turns map[attemptKey]*attempts // guarded by sim.mu
}

type attemptKey struct {
	ctx  context.Context
	host string
}

// attempts counts how often one caller has locked one host.
type attempts struct {
	made int
	last time.Time // end of the last attempt
}

func newDeterministicBSS(api bss.API, s *simulator) *deterministicBSS {
	return &deterministicBSS{API: api, sim: s, turns: map[attemptKey]*attempts{}}
}

// Lock removes the randomness of the pauses in bss.Update, which the caller cannot set. Lock delays
// the next attempt until the longest possible pause is over.
func (b *deterministicBSS) Lock(ctx context.Context, host string) (func(), error) {
	b.sim.mu.Lock()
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
	b.sim.mu.Unlock()

	if pause > 0 {
		time.Sleep(pause)
	}

	unlock, err := b.API.Lock(ctx, host)
	if err != nil {
		return nil, err
	}

	return func() {
		b.sim.mu.Lock()
		a.last = time.Now()
		b.sim.mu.Unlock()
		unlock()
	}, nil
}
