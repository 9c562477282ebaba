//go:build mutant

package crowdtest

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ncnkit/lifecycle/internal/test/mutant"
)

// One of the first crowds finds each known bug without the help of a journal.
func TestMutants(t *testing.T) {
	defer mutant.Set("")
	for bug, invariant := range map[string]string{
		"no-reservation":         "I22",
		"failed-node-untainted":  "I20",
		"verification-unwatched": "I20",
		"pending-forgotten":      "I20",
	} {
		t.Run(bug, func(t *testing.T) {
			mutant.Set(bug)
			for seed := 3; seed <= 300; seed += 3 { // these seeds have no journal
				var violations []string
				synctest.Test(t, func(t *testing.T) {
					sim := newSimulation(t, seed)
					sim.runCrowd()
					violations = sim.listViolations()
				})

				isExpected := func(violation string) bool { return strings.HasPrefix(violation, invariant) }
				if at := slices.IndexFunc(violations, isExpected); at >= 0 {
					t.Logf("seed %d: %s", seed, violations[at])
					return
				}
			}
			t.Errorf("no crowd breaks %s", invariant)
		})
	}
}
