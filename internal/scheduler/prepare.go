package scheduler

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/guard"
)

// preparations are the calls of [Rollout.Prepare].
type preparations struct {
	ctx    context.Context
	cancel context.CancelFunc
	calls  sync.WaitGroup
	ended  map[int]chan struct{} // by host: closed when its call has returned; nil before the call
}

func newPreparations(ctx context.Context) *preparations {
	ctx, cancel := context.WithCancel(ctx)
	return &preparations{ctx: ctx, cancel: cancel, ended: map[int]chan struct{}{}}
}

func (p *preparations) stop() {
	p.cancel()
	p.calls.Wait()
}

// prepareNextHosts prepares as many waiting hosts as can run at once.
func (c *coordinator) prepareNextHosts() {
	if !c.mayPrepare() {
		return
	}

	p, left := c.preparations, c.rules.width
	for i := c.rules.first; i < c.rules.end && left > 0; i++ {
		h := &c.state.Hosts[i]
		isNext := h.isWaiting() && c.rules.wave[i] <= c.rules.counts.lastOpenedWave
		if !isNext || h.isBlockedFromStarting() || h.Disruption != nil || c.state.deferrals[h.Host] != nil {
			continue
		}
		left--
		if p.ended[i] != nil {
			continue
		}

		host, ended := h.Host, make(chan struct{})
		p.ended[i] = ended
		p.calls.Go(func() {
			defer close(ended)
			_ = guard.Call("Prepare", func() error { // the host's run meets the same fault, and reports it
				c.rollout.Prepare(p.ctx, host)
				return nil
			})
		})
	}
}

// mayPrepare reports whether the rollout is under way, and would start another host now if it had
// room. Only a host that was changed shows that checks such as that for a freeze have let it begin.
func (c *coordinator) mayPrepare() bool {
	s, now := &c.state, c.Now()
	isInterrupted := s.Halted != "" || s.Paused != "" || s.Canceled != "" || s.RestDeferred != ""
	if c.rollout.Prepare == nil || isInterrupted || len(c.running) == 0 {
		return false
	}

	isClosed, _ := c.rules.isOutsideTimeWindows(now)
	isTooLate := !c.rules.NotAfter.IsZero() && !now.Before(c.rules.NotAfter)
	wasChanged := func(h HostState) bool { return h.Outcome == lifecycle.OutcomeDone && !h.Idle && IsNode(h.Host) }
	return !isClosed && !isTooLate && slices.ContainsFunc(s.Hosts, wasChanged)
}

// awaitPreparation waits until [Rollout.Prepare] has returned for the host, and then checks that
// the host may start. Planning would otherwise spend its timeout behind a download that holds the
// package manager's lock.
func (h *hostRun) awaitPreparation(ctx context.Context) error {
	for {
		if err := h.checkMayStart(ctx); err != nil || h.prepared == nil {
			return err
		}

		select {
		case <-h.prepared:
			h.prepared = nil
			h.blockers.EndAll()
		case <-ctx.Done():
			return errInterrupted(ctx)
		case <-h.coord.stopHosts:
			return errAskedToStop()
		case <-time.After(h.coord.pollInterval()):
			h.blockers.Set(waitForStart, "the work that has begun ahead, such as a download")
		}
	}
}
