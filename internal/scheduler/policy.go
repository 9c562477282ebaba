package scheduler

import (
	"github.com/ncnkit/lifecycle/internal/timewindow"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// parseWindows checks a policy and returns its windows.
func parseWindows(p rollout.Policy) (windows timewindow.Set, err error) {
	if err := p.Check(); err != nil {
		return nil, err
	}
	for _, w := range p.Windows {
		if err := windows.Add(timewindow.Window(w)); err != nil {
			return nil, err
		}
	}
	return windows, nil
}

// waveSize returns the size of each wave after the canaries, in a rollout of n hosts.
func waveSize(p rollout.Policy, n int) int {
	switch {
	case p.Waves.Size != (rollout.IntOrPercent{}):
		return p.Waves.Size.HostCount(n)
	case p.Waves.Soak > 0 && p.Canary == 0: // a single wave would never soak
		return max(1, p.MaxConcurrent)
	}
	return n
}
