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
				w := newRolloutModel(seed, 1)
				if w.run(); w.problem != "" {
					t.Logf("seed %d: %s", seed, w.problem)
					return
				}
			}
			require.Fail(t, "the mutant survived")
		})
	}
}

// A resumed rollout keeps the MaxConcurrent of its policy.
func TestMutantResumeLosesWidth(t *testing.T) {
	for name, want := range map[string]int{"": 2, "resume-loses-width": 6} {
		mutant.Set(name)
		defer mutant.Set("")
		synctest.Test(t, func(t *testing.T) {
			f, j := newTestFleet(), journal.NewMemory()
			stop := make(chan struct{})
			time.AfterFunc(15*time.Minute, func() { close(stop) })
			r := f.newRollout(rollout.Policy{MaxConcurrent: 2}, hostNames(6))
			require.Error(t, r.Run(t.Context(), engine.WithJournal(j), lifecycle.WithStop(stop)))
			require.NoError(t, r.Run(t.Context(), engine.WithJournal(j)))
			require.Equal(t, want, f.peak, name)
		})
	}
}
