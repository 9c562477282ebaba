package scheduler

import (
	"time"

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

// assignWaves returns the wave of each of n hosts, from 0. Canaries, if any, are the first wave.
func assignWaves(p rollout.Policy, n int) []int {
	out := make([]int, n)
	wave, next := 0, 0
	fill := func(size int) {
		for end := min(n, next+max(1, size)); next < end; next++ {
			out[next] = wave
		}
		wave++
	}
	if p.Canary > 0 {
		fill(p.Canary)
	}
	size := p.Waves.Size.HostCount(n)
	switch {
	case p.Waves.Size != (rollout.IntOrPercent{}):
	case p.Waves.Soak > 0 && p.Canary == 0:
		size = max(1, p.MaxConcurrent)
	default:
		fill(n)
	}
	for next < n {
		fill(size)
	}
	return out
}

func orDefault(d, def time.Duration) time.Duration {
	if d == 0 {
		return def
	}
	return d
}
