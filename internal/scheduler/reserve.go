package scheduler

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// turn is the state of the calls of [Rollout.Reserve] for one host.
type turn struct {
	host    string // "" before the first call
	refusal error
	isTaken bool     // Reserve has let the host start, or has refused it
	counted []string // the unavailable hosts of the last call
}

// reserveNextHost narrows a decision to its first host if Reserve grants that host's turn, and
// otherwise blocks the decision. It returns false if the decision is stale, because Reserve was
// slow or has just ended a wait.
func (d *coordinator) reserveNextHost(ctx context.Context, next *Decision) (isCurrent bool) {
	if len(next.Start) == 0 || next.Start[0] != d.turn.host || d.hasTurnMissedDisruption() {
		d.giveUpTurn(ctx)
	}
	if len(next.Start) == 0 || d.rollout.Reserve == nil {
		return true
	}
	next.Start = next.Start[:1]
	if d.turn.isTaken {
		return true
	}
	d.turn.host = next.Start[0]
	began := time.Now()
	blocker, hasResponded := d.callReserve(ctx)
	switch {
	case !hasResponded:
		return false
	case !d.turn.isTaken:
		next.Start = nil
		next.Blocked = len(d.running) == 0
		next.addBlockReason(BlockReason{Rule: "reserved", Detail: d.turn.host + " is waiting for its turn: " + blocker})
		d.rules.haltIfBlockedTooLong(&d.state, d.Now(), next)
	case time.Since(began) > d.pollInterval() || d.disruptions.read == readUnavailableHosts:
		d.drainHostResults(ctx)
		return false
	}
	return true
}

// hasTurnMissedDisruption reports whether Reserve has granted the turn without counting a host that
// is unavailable now.
func (d *coordinator) hasTurnMissedDisruption() bool {
	isNew := func(host string) bool { return !slices.Contains(d.turn.counted, host) }
	return d.turn.isTaken && d.turn.refusal == nil && slices.ContainsFunc(d.state.listUnavailableHosts(), isNew)
}

func (d *coordinator) callReserve(ctx context.Context) (blocker string, hasResponded bool) {
	input := d.describeTurn()
	meanwhile := []BlockReason{{Rule: "reserved", Detail: input.Host + " is requesting its turn"}}
	hasResponded, err := d.callSlowHook(ctx, "Reserve", meanwhile, func(ctx context.Context) (err error) {
		blocker, err = d.rollout.Reserve(ctx, input)
		return err
	})
	if !hasResponded || ctx.Err() != nil {
		return "", false
	}
	d.turn.refusal = err
	d.turn.counted = input.Unavailable
	d.turn.isTaken = err != nil || blocker == ""
	return blocker, true
}

func (d *coordinator) describeTurn() rollout.Turn {
	t := rollout.Turn{Host: d.turn.host, Actor: cmp.Or(d.submitter, d.Actor)}
	if h := &d.state.Hosts[d.index[t.Host]]; h.Attempts > 0 {
		t.Runs = append(slices.Clone(h.EarlierRuns), h.Run)
	}
	t.Unavailable = d.state.listUnavailableHosts()
	return t
}

func (d *coordinator) giveUpTurn(ctx context.Context) {
	d.unreserve(ctx, d.turn)
	d.turn = turn{}
}

// unreserve calls [Rollout.Unreserve]. It uses only the coordinator's immutable fields, so host
// goroutines may call it.
func (d *coordinator) unreserve(ctx context.Context, t turn) {
	if t.host == "" {
		return
	}
	_ = guard.CallContext(ctx, "Unreserve", func() error { // a panic must not change the host's result
		d.rollout.Unreserve(ctx, t.host)
		return nil
	})
}
