package scheduler

import (
	"context"
	"sync"

	"github.com/ncnkit/lifecycle/internal/guard"
)

// preparations are the calls of [Rollout.Prepare].
type preparations struct {
	ctx     context.Context
	cancel  context.CancelFunc
	calls   sync.WaitGroup
	isBegun map[int]bool // by host
}

func newPreparations(ctx context.Context) *preparations {
	ctx, cancel := context.WithCancel(ctx)
	return &preparations{ctx: ctx, cancel: cancel, isBegun: map[int]bool{}}
}

func (p *preparations) stop() {
	p.cancel()
	p.calls.Wait()
}

// prepareNextHosts prepares as many waiting hosts as can run at once. A first success shows that
// the job's checks, such as that for a freeze, have let it begin.
func (c *coordinator) prepareNextHosts() {
	s, counts, p := &c.state, &c.rules.counts, c.preparations
	isInterrupted := s.Halted != "" || s.Paused != "" || s.Canceled != "" || s.RestDeferred != ""
	hasSucceeded := counts.all.hosts > counts.all.failed
	if c.rollout.Prepare == nil || isInterrupted || !hasSucceeded || len(c.running) == 0 {
		return
	}
	if isClosed, _ := c.rules.isOutsideTimeWindows(c.Now()); isClosed {
		return
	}

	left := c.rules.width
	for i := c.rules.first; i < c.rules.end && left > 0; i++ {
		h := &s.Hosts[i]
		isNext := h.isWaiting() && c.rules.wave[i] <= counts.lastOpenedWave
		if !isNext || h.isBlockedFromStarting() || h.Disruption != nil {
			continue
		}
		left--
		if host := h.Host; !p.isBegun[i] {
			p.isBegun[i] = true
			p.calls.Go(func() {
				_ = guard.Call("Prepare", func() error { // the host's run meets the same fault, and reports it
					c.rollout.Prepare(p.ctx, host)
					return nil
				})
			})
		}
	}
}
