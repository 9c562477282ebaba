package sim_test

import (
	"flag"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/ncn"
)

var (
	recoveries   = flag.Int("sim.recoveries", 0, "how many sequences TestRecovery plays with CSM; half as many without")
	recoverySeed = flag.Uint64("sim.recovery", 0, "the one seed that TestRecovery plays and prints")
)

// Whatever operations, faults and people have done to a node and its peer, one rebuild returns each
// to service with its newest files, labels and taints. The operator resolves refusals as they
// advise. See oracle for the rules. The counts that begin with "stuck" are the nodes that do not
// come back.
func TestRecovery(t *testing.T) {
	if *recoverySeed != 0 {
		s := newSequence(*recoverySeed)
		o := s.playActions(t)
		t.Log(o)
		requireRecovered(t, s, o)
		return
	}

	t.Run("CSM", func(t *testing.T) { testRecovery(t, 0, *recoveries) })
	t.Run("kubeadm", func(t *testing.T) { testRecovery(t, kubeadmSeeds, *recoveries/2) })
}

// kubeadmSeeds is added to the seeds of the sequences at a site without CSM.
const kubeadmSeeds = 1_000_000

func testRecovery(t *testing.T, offset, count int) {
	var mu sync.Mutex
	counts := map[string]int{}
	playSeeds(t, offset, offset+count, func(t *testing.T, s sequence, o outcome) {
		mu.Lock()
		for name, n := range o.counts {
			counts[name] += n
		}
		mu.Unlock()
		if o.rule != "" {
			t.Run(fmt.Sprint("seed ", s.seed), func(t *testing.T) { requireRecovered(t, s, o) })
		}
	})

	for _, name := range slices.Sorted(maps.Keys(counts)) {
		t.Logf("%6d %s", counts[name], name)
	}
}

// These sequences have found bugs. Changing the random draws of newBasicSequence invalidates them.
func TestRecoveryOfEarlierBugs(t *testing.T) {
	seedsByBug := map[string]uint64{
		"consent outlasts an installation by hand":                         37,
		"OSDs that an unfinished rebuild has destroyed stay in Ceph":       1538,
		"a wiped storage node is offered a rebuild without files":          1793,
		"a new job refuses a node whose boot came late":                    82,
		"an old job finishes the node of a later job that is still open":   211,
		"a wiped node that runs and refuses the login is erased unasked":   271,
		"an old job erases a node that was finished after its new consent": 853,
		"a resumed rebuild restores a label that an operator has removed":  1021,
		"a resumed run waits for a dead node until its step times out":     900,
		"a healthy node gets no files, as was chosen for a dead one":       1747,
		"a chosen backup outlasts a wipe by another job":                   1514,
		"a continued job leaves the claim of its failed run":               1451,
		"two masters that failed runs have cordoned":                       1951,
		"an unreachable node's only backup names no board":                 kubeadmSeeds + 710,
		"an admitted installer outlives the command":                       kubeadmSeeds + 722,
	}
	sample := level.SampleNamed(t, seedsByBug, "an old job erases a node that was finished after its new consent")

	for bug, seed := range sample {
		t.Run(bug, func(t *testing.T) {
			s := newBasicSequence(seed)
			requireRecovered(t, s, s.playActions(t))
		})
	}
}

// These sequences have found bugs, with the events that newSequence adds.
func TestRecoveryOfEarlierLosses(t *testing.T) {
	seedsByBug := map[string]uint64{
		"a loss that was accepted for an unreachable node outlasts its repair": 1479,
		"a second attempt removes the backup that a choice has passed over":    1845,
		"a second attempt forgets that the wipe has erased the files of Ceph":  1880,
		"another job's unused permit passes for consent to erase files":        kubeadmSeeds + 233,
	}
	for bug, seed := range seedsByBug {
		t.Run(bug, func(t *testing.T) {
			s := newSequence(seed)
			requireRecovered(t, s, s.playActions(t))
		})
	}
}

// In these sequences, an old run is resumed after another job has rebuilt its node.
func TestOvertakenRunLeavesNodeAloneWithoutLockTable(t *testing.T) {
	for _, seed := range []uint64{3, 136} {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			s := newBasicSequence(seed)
			s.losesLockTable = true

			requireRecovered(t, s, s.playActions(t))
		})
	}
}

// A run is killed before its first change, and resumed after another job has rebuilt its node.
func TestOvertakenRunDoesNotReviveItsInheritedLock(t *testing.T) {
	s := newSequence(kubeadmSeeds + 540)
	requireRecovered(t, s, s.playActions(t))
}

// The operator keeps the files of an ncn-m001 that was never restored, and the backup that records
// this choice is then deleted.
func TestRebuildSucceedsOnceARequiredFileIsRecreated(t *testing.T) {
	s := newSequence(505) // for its site; a drawn fault would move whenever a plan gains a step
	s.actions = nil
	for _, op := range []ncn.Op{
		ncn.OpPreRebuild, ncn.OpDrain, ncn.OpPrepareEtcd, ncn.OpWipe, ncn.OpReboot, ncn.OpPostRebuild,
	} {
		s.actions = append(s.actions, request{op: op}.sendTo)
	}
	s.actions = append(s.actions, editFile(1), request{op: ncn.OpBackup}.sendTo, editFile(0),
		request{op: ncn.OpRebuild, asJob: true}.sendTo, loseBackups(false))

	o := s.playActions(t)

	requireRecovered(t, s, o)
	require.Equal(t, 1, o.counts[siteNetworkRecreated], o)
}

func TestRecoverySequencesReplay(t *testing.T) {
	seeds := []uint64{1, 2, 3, kubeadmSeeds + 1, kubeadmSeeds + 2}
	for _, seed := range level.Sample(seeds[:1], seeds) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			first := newSequence(seed).playActions(t)
			second := newSequence(seed).playActions(t)

			require.Equal(t, first.log, second.log)
		})
	}
}

// playSeeds plays the seeds from offset+1 to last in parallel, and returns when all have ended.
func playSeeds(t *testing.T, offset, last int, report func(*testing.T, sequence, outcome)) {
	t.Run("seeds", func(t *testing.T) {
		runInParallel(t, last-offset, func(t *testing.T, i int) {
			s := newSequence(uint64(offset + 1 + i))
			report(t, s, s.playActions(t))
		})
	})
}

// requireRecovered fails the test if a rule was broken. It prints the sequence without the actions
// that do not matter.
func requireRecovered(t *testing.T, s sequence, o outcome) {
	if o.rule == "" {
		return
	}

	for i := len(s.actions) - 1; i >= 0; i-- {
		shorter := s
		shorter.actions = slices.Delete(slices.Clone(s.actions), i, i+1)
		if again := shorter.playActions(t); again.rule == o.rule {
			s, o = shorter, again
		}
	}

	if s.isBasic {
		t.Fatal(o)
	}
	t.Fatalf("%s\nreplay: go test ./internal/test/sim -v -run 'TestRecovery$' -sim.recovery=%d", o, s.seed)
}
