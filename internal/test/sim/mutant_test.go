//go:build mutant

package sim_test

import (
	"flag"
	"runtime"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/mutant"
	"github.com/ncnkit/lifecycle/internal/test/sim"
)

var mutantFlag = flag.String("sim.mutant", "", "the one mutant that TestMutants looks for")

// mutants are the known bugs that seeds must find, and the invariant that each breaks. The museum
// has a scene for each other one: no-readback needs two lost writes in a row, which seeds find too
// late. A bug that needs a rare fault within a few calls names the kinds to draw from.
var mutants = []knownBug{
	{"record-before-do", "I14", nil},
	{"delete-then-set", "I7", nil},
	{"drop-finally", "I7", nil},
	{"retry-unknown", "I9", []sim.Kind{sim.LoseReply}},
	{"power-done-on-accept", "I9", nil},
	{"wipe-without-identity", "I2", nil},
	{"check-inside-loop", "I3", []sim.Kind{sim.AdminMount}},
	{"replan-on-resume", "I3", []sim.Kind{sim.Crash, sim.CrashAfter, sim.AdminDisk}},
	{"token-in-journal-only", "I5", []sim.Kind{sim.Crash, sim.CrashAfter, sim.LoseReply}},
	{"no-backup-readback", "I4", []sim.Kind{sim.CorruptObject, sim.Ignore}},
	{"no-fence", "I6", nil},
	{"disk-by-name", "I3", nil},
	{"unknown-signature-accepted", "I3", nil},
	{"old-boot-accepted", "I12", []sim.Kind{sim.AdminDisarm}},
	{"cancel-mid-wipe", "I14", []sim.Kind{sim.Cancel, sim.Slow}},
	{"uncordon-foreign", "I8", nil},
	{"delete-for-eviction", "I8", nil},
	{"force-delete-unverified", "I9", nil},
}

type knownBug struct {
	name, invariant string
	faults          []sim.Kind // nil: all
}

func (b knownBug) scenario(seed uint64) sim.Config {
	cfg := workerScenario(seed)
	cfg.Faults = b.faults
	return cfg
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
				found := findFailingSeed(t, next, m)
				mutant.Set("")
				if found.seed == 0 {
					t.Errorf("%s survived %s for %d seeds", m.name, m.invariant, maxMutantSeeds)
					return
				}
				if r := sim.Run(t, m.scenario(found.seed)); r.Violated(m.invariant) {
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

// findFailingSeed returns the lowest seed from first on that breaks the bug's invariant.
func findFailingSeed(t *testing.T, first uint64, bug knownBug) failingSeed {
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
					for _, b := range sim.Run(t, bug.scenario(seed)).Violations {
						if b.Invariant != bug.invariant {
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
		if o := newBasicSequence(seed).playActions(t); o.rule == "wrong files" {
			t.Log(o)
			return
		}
	}
	t.Error("edit-unnoticed survived")
}

// A sequence of TestRecovery breaks I21 if any one step that erases, arms or powers does not check
// the permit. The wipe and the power-off of masters and storage nodes have no row: these steps also
// refuse if a later run has changed the node.
func TestMutantPermitUnchecked(t *testing.T) {
	for _, row := range []struct {
		step string
		role lifecycle.Role
		seed uint64
	}{
		{"wipe", lifecycle.Worker, 45},
		{"arm", lifecycle.Worker, 24},
		{"arm", lifecycle.Master, 52},
		{"arm-system", lifecycle.Storage, 59},
		{"power-off", lifecycle.Worker, 129},
		{"power-on", lifecycle.Worker, 3},
		{"power-on", lifecycle.Master, 136},
		{"power-on", lifecycle.Storage, 38},
	} {
		t.Run(row.step+" of a "+string(row.role), func(t *testing.T) {
			s := newBasicSequence(row.seed)
			s.losesLockTable = true // the record would stop the overtaken run first
			require.Equal(t, row.role, s.role)
			sound := s.playActions(t)
			require.Empty(t, sound.rule, "without the bug: %s", sound)
			mutant.Set("permit-unchecked in " + row.step)
			defer mutant.Set("")
			o := s.playActions(t)
			require.Equal(t, "I21", o.rule, "%s", o)
		})
	}
}

// The oracle of TestRecovery notices each loss that nobody was asked about. A change of newSequence
// gives the seeds another meaning.
func TestMutantsOfLosses(t *testing.T) {
	for _, row := range []struct {
		bug, rule string
		seed      uint64
	}{
		{"volumes-unlisted", "volume lost", kubeadmSeeds + 5},
		{"consent-outlasts-service", "file destroyed", 117},
		{"vanished-backup-unnoticed", "wrong files", kubeadmSeeds + 9},
	} {
		t.Run(row.bug, func(t *testing.T) {
			s := newSequence(row.seed)
			sound := s.playActions(t)
			require.Empty(t, sound.rule, "without the bug: %s", sound)
			mutant.Set(row.bug)
			defer mutant.Set("")
			o := s.playActions(t)
			require.Equal(t, row.rule, o.rule, "%s", o)
		})
	}
}
