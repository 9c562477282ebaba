//go:build mutant

package scheduler_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/test/mutant"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// The oracle finds each known bug of Decide within 5,000 seeds.
func TestMutantsOfDecide(t *testing.T) {
	for _, name := range []string{"budget-counts-only-own", "percent-before-minimum", "window-end-starts"} {
		t.Run(name, func(t *testing.T) {
			mutant.Set(name)
			defer mutant.Set("")

			for seed := uint64(1); seed <= 5000; seed++ {
				m := newRolloutModel(seed, 1)
				m.run()
				if m.problem != "" {
					t.Logf("seed %d: %s", seed, m.problem)
					return
				}
			}
			require.Fail(t, "the mutant survived")
		})
	}
}

// A resumed rollout keeps the MaxConcurrent of its policy.
func TestMutantResumeLosesWidth(t *testing.T) {
	tests := map[string]struct {
		bug      string
		wantPeak int
	}{
		"without the bug": {wantPeak: 2},
		"with the bug":    {bug: "resume-loses-width", wantPeak: 6},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			mutant.Set(tt.bug)
			defer mutant.Set("")
			synctest.Test(t, func(t *testing.T) {
				fleet := newTestFleet()
				j := journal.NewMemory()
				r := fleet.newRollout(rollout.Policy{MaxConcurrent: 2}, hostNames(6))
				stopErr := r.Run(t.Context(), engine.WithJournal(j), stopAfter(15*time.Minute))
				require.ErrorIs(t, stopErr, lifecycle.Canceled)

				require.NoError(t, r.Run(t.Context(), engine.WithJournal(j)))

				require.Equal(t, tt.wantPeak, fleet.peak)
			})
		})
	}
}
