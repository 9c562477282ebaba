package scheduler

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// The hosts a1 to a4 and b1 to b4 take a minute each, and a soak takes 100 minutes.
func TestEstimateBeforeTheStart(t *testing.T) {
	soak := rollout.Waves{Soak: lifecycle.Duration(100 * time.Minute)}
	tests := map[string]struct {
		policy   rollout.Policy
		minutes  time.Duration
		isNarrow bool
	}{
		"one at a time":           {rollout.Policy{}, 8, true},
		"three at a time":         {rollout.Policy{MaxConcurrent: 3}, 3, true},
		"all at once":             {rollout.Policy{MaxConcurrent: 8}, 1, false},
		"the groups are narrower": {rollout.Policy{MaxConcurrent: 2, MaxPerGroup: 1}, 4, false},
		"group by group":          {rollout.Policy{MaxConcurrent: 8, Serial: true}, 2, false},
		"a slow group goes first": {
			rollout.Policy{
				MaxConcurrent: 4, MaxByGroup: map[string]int{"a": 1}, After: map[string][]string{"b": {"a"}},
			},
			5, false,
		},
		"a canary for each group": {rollout.Policy{MaxConcurrent: 3, Canary: 1, Waves: soak}, 304, false},
		"a soak between nodes":    {rollout.Policy{Waves: soak}, 708, true},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			r := &Rollout{Rollout: rollout.Rollout{
				Hosts: []string{"a1", "a2", "a3", "a4", "b1", "b2", "b3", "b4"}, Policy: tt.policy,
				Group: func(host string) string { return host[:1] }, CanaryPerGroup: true,
			}}

			total, isNarrow := r.Estimate(func(string) time.Duration { return time.Minute })

			require.Equal(t, tt.minutes*time.Minute, total)
			require.Equal(t, tt.isNarrow, isNarrow)
		})
	}
}
