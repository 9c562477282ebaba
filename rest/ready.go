package rest

import (
	"context"
	"errors"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/journal"
)

// probeGap is the least time between two probes. A request may have to wait that long, and the
// kubelet by default gives up after a second.
const probeGap = 250 * time.Millisecond

// journalProbe tests whether a journal can be written. /readyz needs no token, so concurrent
// requests share a probe.
type journalProbe struct {
	lock  chan struct{} // has a capacity of 1
	began time.Time
	err   error
}

// run returns the result of a probe that began after the call.
func (p *journalProbe) run(ctx context.Context, j journal.Journal) error {
	called := time.Now()
	select {
	case p.lock <- struct{}{}:
		defer func() { <-p.lock }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if j == nil || p.began.After(called) {
		return p.err
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second) // others use the result
	defer cancel()
	_ = clock.Sleep(ctx, time.Until(p.began.Add(probeGap)))
	p.began = time.Now()
	p.err = writeLease(ctx, j)
	return p.err
}

// writeLease takes and releases a lock, which is a durable write that adds no run.
func writeLease(ctx context.Context, j journal.Journal) error {
	const name = "readiness_probe" // cannot collide: host names have no underscore
	lease, err := j.Acquire(ctx, name, name, name)
	if _, isLocked := errors.AsType[*lifecycle.LockedError](err); isLocked {
		return nil // another server has just written it
	}
	if err != nil {
		return err
	}
	return j.Release(ctx, lease)
}
