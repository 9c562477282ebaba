//go:build mutant

package sim_test

import (
	"flag"
	"runtime"
	"sync"
	"testing"

	"github.com/ncnkit/lifecycle/fakes/sim"
	"github.com/ncnkit/lifecycle/internal/mutant"
)

var mutantFlag = flag.String("sim.mutant", "", "the one mutant that TestMutants looks for")

// mutants are the known bugs that seeds must find, and the invariant that each breaks. The museum
// has a scene for each other one: no-readback needs two lost writes in a row, which seeds find too
// late.
var mutants = []struct{ name, invariant string }{
	{"record-before-do", "I14"},
	{"delete-then-set", "I7"},
	{"drop-finally", "I7"},
	{"retry-unknown", "I9"},
	{"power-done-on-accept", "I9"},
	{"wipe-without-identity", "I2"},
	{"check-inside-loop", "I3"},
	{"replan-on-resume", "I3"},
	{"token-in-journal-only", "I5"},
	{"no-backup-readback", "I4"},
	{"no-fence", "I6"},
	{"disk-by-name", "I3"},
	{"unknown-signature-accepted", "I3"},
	{"old-boot-accepted", "I12"},
	{"cancel-mid-wipe", "I14"},
	{"uncordon-foreign", "I8"},
	{"delete-for-eviction", "I8"},
	{"force-delete-unproven", "I9"},
}

const maxMutantSeeds = 5000

// Each known bug is found by one of the first seeds, which break nothing of the kind without it.
func TestMutants(t *testing.T) {
	defer mutant.Set("")
	for _, m := range mutants {
		if *mutantFlag != "" && *mutantFlag != m.name {
			continue
		}
		t.Run(m.name, func(t *testing.T) {
			for next := uint64(1); ; {
				mutant.Set(m.name)
				found := findFailingSeed(t, next, m.invariant)
				mutant.Set("")
				if found.seed == 0 {
					t.Errorf("%s survived %s for %d seeds", m.name, m.invariant, maxMutantSeeds)
					return
				}
				if r := sim.Run(t, workerScenario(found.seed)); r.Violated(m.invariant) {
					t.Logf("seed %d breaks %s without the bug", found.seed, m.invariant)
					next = found.seed + 1
					continue
				}
				t.Logf("%s: seed %d: %s", m.name, found.seed, found.breach)
				return
			}
		})
	}
}

type failingSeed struct {
	seed   uint64
	breach string
}

// findFailingSeed returns the lowest seed from first on that breaks the invariant.
func findFailingSeed(t *testing.T, first uint64, invariant string) failingSeed {
	var mu sync.Mutex
	var lowest failingSeed
	next := first - 1
	take := func() uint64 {
		mu.Lock()
		defer mu.Unlock()
		if next++; next > maxMutantSeeds || lowest.seed != 0 {
			return 0
		}
		return next
	}
	t.Run("seeds", func(t *testing.T) {
		for range runtime.GOMAXPROCS(0) {
			t.Run("", func(t *testing.T) {
				t.Parallel()
				for seed := take(); seed != 0; seed = take() {
					for _, b := range sim.Run(t, workerScenario(seed)).Violations {
						if b.Invariant != invariant {
							continue
						}
						mu.Lock()
						if lowest.seed == 0 || seed < lowest.seed {
							lowest = failingSeed{seed, b.String()}
						}
						mu.Unlock()
					}
				}
			})
		}
	})
	return lowest
}

// One of the first sequences of TestRecovery ends with outdated files.
func TestMutantEditUnnoticed(t *testing.T) {
	mutant.Set("edit-unnoticed")
	defer mutant.Set("")
	for seed := uint64(1); seed <= 300; seed++ {
		if o := newSequence(seed).playActions(t); o.rule == "wrong files" {
			t.Log(o)
			return
		}
	}
	t.Error("edit-unnoticed survived")
}
