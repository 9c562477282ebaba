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

var mutantFlag = flag.String("sim.mutant", "", "run TestMutants for this bug only")

// mutants lists the known bugs that random seeds must find, and the invariant that each violates.
// Package mutant has scripted scenarios for the others. For example, no-readback needs two lost
// writes in a row, which takes too many seeds. A bug that needs a rare fault lists its kinds.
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

// For each known bug, one of the first seeds violates the invariant with the bug, and not without.
func TestMutants(t *testing.T) {
	defer mutant.Set("")
	for _, bug := range mutants {
		if *mutantFlag != "" && *mutantFlag != bug.name {
			continue
		}
		t.Run(bug.name, func(t *testing.T) {
			for next := uint64(1); ; {
				mutant.Set(bug.name)
				found := findFailingSeed(t, next, bug)
				mutant.Set("")
				if found.seed == 0 {
					t.Errorf("%s survived %s for %d seeds", bug.name, bug.invariant, maxMutantSeeds)
					return
				}

				if r := sim.Run(t, bug.scenario(found.seed)); r.Violated(bug.invariant) {
					t.Logf("seed %d breaks %s without the bug", found.seed, bug.invariant)
					next = found.seed + 1
					continue
				}
				t.Logf("%s: seed %d: %s", bug.name, found.seed, found.violation)
				return
			}
		})
	}
}

type failingSeed struct {
	seed      uint64
	violation string
}

// findFailingSeed returns the lowest seed from first on that breaks the bug's invariant.
func findFailingSeed(t *testing.T, first uint64, bug knownBug) failingSeed {
	var mu sync.Mutex
	var lowest failingSeed
	next := first - 1
	take := func() uint64 {
		mu.Lock()
		defer mu.Unlock()
		next++
		if next > maxMutantSeeds || lowest.seed != 0 {
			return 0
		}
		return next
	}

	t.Run("seeds", func(t *testing.T) {
		for range runtime.GOMAXPROCS(0) {
			t.Run("", func(t *testing.T) {
				t.Parallel()
				for seed := take(); seed != 0; seed = take() {
					for _, v := range sim.Run(t, bug.scenario(seed)).Violations {
						if v.Invariant != bug.invariant {
							continue
						}
						mu.Lock()
						if lowest.seed == 0 || seed < lowest.seed {
							lowest = failingSeed{seed, v.String()}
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
	tests := []struct {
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
	}
	for _, tt := range tests {
		t.Run(tt.step+" of a "+string(tt.role), func(t *testing.T) {
			s := newBasicSequence(tt.seed)
			s.losesLockTable = true // otherwise the node lock would stop the overtaken run first
			require.Equal(t, tt.role, s.role)
			withoutBug := s.playActions(t)
			require.Empty(t, withoutBug.rule, "without the bug: %s", withoutBug)

			mutant.Set("permit-unchecked in " + tt.step)
			defer mutant.Set("")
			o := s.playActions(t)

			require.Equal(t, "I21", o.rule, "%s", o)
		})
	}
}

// The oracle of TestRecovery detects each loss of data without consent. Changing newSequence
// invalidates these seeds.
func TestMutantsOfLosses(t *testing.T) {
	tests := []struct {
		bug, rule string
		seed      uint64
	}{
		{"volumes-unlisted", "volume lost", kubeadmSeeds + 5},
		{"consent-outlasts-service", "file destroyed", 117},
		{"vanished-backup-unnoticed", "wrong files", kubeadmSeeds + 9},
	}
	for _, tt := range tests {
		t.Run(tt.bug, func(t *testing.T) {
			s := newSequence(tt.seed)
			withoutBug := s.playActions(t)
			require.Empty(t, withoutBug.rule, "without the bug: %s", withoutBug)

			mutant.Set(tt.bug)
			defer mutant.Set("")
			o := s.playActions(t)

			require.Equal(t, tt.rule, o.rule, "%s", o)
		})
	}
}
