package sim_test

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

var (
	recoveries   = flag.Int("sim.recoveries", 12, "the number of sequences of TestRecovery")
	recoverySeed = flag.Uint64("sim.recovery", 0, "the one seed that TestRecovery plays and prints")
)

// Whatever verbs, faults and people have done to a node, one rebuild returns it to service with its
// newest files, labels and taints. The operator answers only typed refusals. See oracle for the
// rules.
func TestRecovery(t *testing.T) {
	if *recoverySeed != 0 {
		s := newSequence(*recoverySeed)
		o := s.playActions(t)
		t.Log(o)
		requireRecovered(t, s, o)
		return
	}
	var mu sync.Mutex
	counts := map[string]int{}
	playSeeds(t, *recoveries, func(t *testing.T, s sequence, o outcome) bool {
		mu.Lock()
		for name, n := range o.counts {
			counts[name] += n
		}
		mu.Unlock()
		if o.rule != "" {
			t.Run(fmt.Sprint("seed ", s.seed), func(t *testing.T) { requireRecovered(t, s, o) })
		}
		return true
	})
	for _, name := range slices.Sorted(maps.Keys(counts)) {
		t.Logf("%6d %s", counts[name], name)
	}
}

func TestRecoverySequencesReplay(t *testing.T) {
	for seed := range uint64(3) {
		first := newSequence(seed + 1).playActions(t)
		require.Equal(t, first.log, newSequence(seed+1).playActions(t).log)
	}
}

// playSeeds plays the seeds from 1 to last on all processors, until report returns false.
func playSeeds(t *testing.T, last int, report func(*testing.T, sequence, outcome) bool) {
	var next atomic.Int64
	t.Run("seeds", func(t *testing.T) {
		for range runtime.GOMAXPROCS(0) {
			t.Run("", func(t *testing.T) {
				t.Parallel()
				for seed := next.Add(1); seed <= int64(last); seed = next.Add(1) {
					if s := newSequence(uint64(seed)); !report(t, s, s.playActions(t)) {
						next.Store(int64(last))
					}
				}
			})
		}
	})
}

// requireRecovered prints a sequence that breaks a rule, without the actions that do not matter.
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
	t.Fatalf("%s\nreplay: go test ./fakes/sim -v -run 'TestRecovery$' -sim.recovery=%d", o, s.seed)
}

// sequence is what happens to one node. All random choices are made before it is played.
type sequence struct {
	seed    uint64
	node    string
	role    lifecycle.Role
	images  [3]bss.Image // the last one does not boot
	retain  *backup.RetentionPolicy
	actions []action
	last    request // the rebuild at the end
}

type action func(*recoveryModel)

// outcome is the result of a sequence.
type outcome struct {
	log    []string
	rule   string // the first rule that was broken, or ""
	counts map[string]int
}

func (o outcome) String() string { return strings.Join(o.log, "\n") }

func (s sequence) playActions(t *testing.T) (o outcome) {
	synctest.Test(t, func(t *testing.T) {
		w := newRecoveryModel(t, s)
		for _, act := range s.actions {
			if act(w); w.rule != "" {
				break
			}
		}
		if w.rule == "" {
			w.recoverNode(s.last)
		}
		o = w.outcome
	})
	return o
}

func pickOne[T any](rng *rand.Rand, from ...T) T { return from[rng.IntN(len(from))] }

func newSequence(seed uint64) sequence {
	rng := rand.New(rand.NewPCG(seed, 29))
	s := sequence{seed: seed, role: []lifecycle.Role{lifecycle.Worker, lifecycle.Master, lifecycle.Storage}[seed%3]}
	s.node = fmt.Sprintf("ncn-%c00%d", s.role[0], pickOne(rng, 1, 2)) // the first of a role has duties of its own
	s.retain = pickOne(rng, nil, &backup.RetentionPolicy{KeepLast: 1},
		&backup.RetentionPolicy{KeepLast: 2, DropUnfinished: true})
	path := "ncn-images/k8s"
	if s.role == lifecycle.Storage {
		path = "ncn-images/ceph"
	}
	s.images = [3]bss.Image{
		{Path: path, Version: "0.1.110"}, {Path: path, Version: "0.1.113"}, {Path: path, Version: "9.9.9"},
	}
	if seed/3%2 == 1 { // a new cluster runs the older generation of images
		s.images = [3]bss.Image{
			{Path: "boot-images", Version: "11111111-1111-4111-8111-111111111111"},
			{Path: "boot-images", Version: "aaaaaaaa-bbbb-4ccc-8ddd-eeeeeeeeeeee"},
			{Path: "boot-images", Version: "22222222-2222-4222-8222-222222222222"},
		}
		if rng.IntN(3) > 0 {
			s.actions = append(s.actions, request{op: ncn.OpRebuild, image: &s.images[0]}.sendTo)
		}
	}
	for range 2 + rng.IntN(7) {
		s.actions = append(s.actions, s.drawActions(rng)...)
	}
	s.last = request{op: ncn.OpRebuild, image: &s.images[rng.IntN(2)], consents: true, cancelsOpen: rng.IntN(2) == 0}
	return s
}

// drawActions returns one action, or several that people do in a row.
func (s sequence) drawActions(rng *rand.Rand) []action {
	switch n := rng.IntN(100); {
	case n < 14:
		return []action{s.drawRequest(rng, ncn.OpRebuild).sendTo}
	case n < 26: // an interruption, and its continuation much later
		r := s.drawRequest(rng, pickOne(rng, ncn.OpRebuild, ncn.OpRebuild, ncn.OpRebuild, ncn.OpWipe, ncn.OpRollback))
		r.fault = drawFault(rng)
		r.asJob = r.asJob || r.fault.kind != killBefore && r.fault.kind != killWithin
		return []action{r.sendTo, passTime(7 * day), drawManualAction(rng), (*recoveryModel).continueLast}
	case n < 30:
		return []action{s.drawRequest(rng, ncn.OpRollback).sendTo}
	case n < 40: // the first verbs of a rebuild by hand
		ops := []ncn.Op{ncn.OpWipe, ncn.OpReboot, ncn.OpRestore, ncn.OpPostRebuild, ncn.OpPostRebuildKube}
		ops = ops[:1+rng.IntN(len(ops))]
		if s.role != lifecycle.Storage {
			ops = append([]ncn.Op{ncn.OpPreRebuild, ncn.OpDrain, ncn.OpPrepareEtcd}, ops...)
		}
		var all []action
		for _, op := range ops {
			if op != ncn.OpRestore || rng.IntN(2) == 0 {
				all = append(all, request{op: op}.sendTo)
			}
			if rng.IntN(8) == 0 {
				all = append(all, drawManualAction(rng))
			}
		}
		return all
	case n < 62:
		return []action{s.drawRequest(rng,
			pickOne(rng, ncn.OpBackup, ncn.OpBackup, ncn.OpRestore, ncn.OpRestore, ncn.OpDrain,
				ncn.OpPrepareEtcd, ncn.OpWipe, ncn.OpReboot, ncn.OpReboot, ncn.OpPostRebuild, ncn.OpPostRebuildKube,
				ncn.OpDisarm, ncn.OpUncordon, ncn.OpPowerOn, ncn.OpPowerOff, ncn.OpPowerCycle)).sendTo}
	case n < 65:
		return []action{(*recoveryModel).continueLast}
	case n < 67:
		return []action{(*recoveryModel).rebootPeer}
	}
	return []action{drawManualAction(rng)}
}

func (s sequence) drawRequest(rng *rand.Rand, op ncn.Op) request {
	r := request{op: op, asJob: rng.IntN(4) == 0, consents: rng.IntN(4) > 0, cancelsOpen: rng.IntN(2) == 0}
	if op == ncn.OpRebuild {
		r.image = pickOne(rng, nil, &s.images[0], &s.images[0], &s.images[1], &s.images[1], &s.images[2])
	}
	if rng.IntN(2) == 0 {
		r.fault = drawFault(rng)
	}
	if rng.IntN(5) == 0 {
		r.guess = 1 + rng.IntN(6)
	}
	return r
}

func drawFault(rng *rand.Rand) fault {
	return fault{
		pickOne(rng, cancelAfter, cancelAfter, refuse, refuse, loseReply, killBefore, killWithin), rng.Float64(),
	}
}

const day = 24 * time.Hour

func drawManualAction(rng *rand.Rand) action {
	return pickOne(rng,
		editFile(0), editFile(0), editFile(0), editFile(0), editFile(1), editFile(1),
		editNode(true), editNode(true), editNode(false),
		powerAction(power.ActionOff), powerAction(power.ActionOff, power.ActionOn),
		powerAction(power.ActionOff, power.ActionOn),
		(*recoveryModel).replaceDisks, (*recoveryModel).replaceDisks, (*recoveryModel).replaceBoard,
		passTime(time.Hour), passTime(180*day),
		(*recoveryModel).pruneJournal, (*recoveryModel).switchJournal, (*recoveryModel).switchJournal,
	)
}
