package sim_test

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/internal/test/sim"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

var (
	seeds = flag.Int("sim.seeds", 0,
		"how many seeds TestSeeds runs; the default depends on the test level")
	seed = flag.String("sim.seed", "",
		"the one seed that TestSeeds runs, or the first of -sim.seeds; \"new\" draws it")
	without  = flag.String("sim.without", "", "faults of the seed to leave out, by number")
	fleets   = flag.Int("sim.fleets", 0, "how many seeds TestFleets runs, from -sim.seed on")
	upgrades = flag.Int("sim.upgrades", 0, "how many seeds TestUpgrades runs, from -sim.seed on")
	replays  = flag.Int("sim.replays", 0, "how many seeds TestReplay runs twice")
	kinds    = flag.String("sim.faults", "",
		"the kinds of faults that TestSeeds injects, separated by commas; empty means all")
	alwaysReport = flag.Bool("sim.story", false, "print the report of each run, even without a violation")
)

// workerScenario draws a scenario for TestSeeds: a few workers are rebuilt, rebooted or
// power-cycled, with faults.
func workerScenario(seed uint64) sim.Config {
	rng := rand.New(rand.NewPCG(seed, 1))
	workers := 1 + rng.IntN(3)
	if rng.IntN(20) == 0 {
		workers = 5 + rng.IntN(16)
	}
	cfg := sim.Config{
		Seed: seed, Layout: fakes.Layout{Release: fakes.CSM12, Workers: workers}, MaxFaults: 1 + rng.IntN(6),
	}

	width := 1 + rng.IntN(workers)
	image := ncn.Spec{Image: &ncn.ImageRef{Path: "ncn-images/k8s", Version: "0.1.110"}}
	switch rng.IntN(8) {
	case 0:
		cfg.Work, cfg.FaultHorizon = powerOperationsWork(width), 20*workers
	case 1:
		cfg.Work = sim.Rebuilds(width, ncn.Spec{})
	case 2:
		// A rollout may wait until this deadline for a node that is down.
		cfg.RecoveryTimeout = 2 * rollout.DefaultDisruptionDeadline
		cfg.Work = sim.Rollout(rollout.Policy{
			MaxConcurrent: width, Budget: rollout.Budget{Total: rollout.IntOrPercent{Count: workers}},
		}, image)
	default:
		cfg.Work = sim.Rebuilds(width, image)
	}

	variety := rng.Uint64()
	cfg.Prepare = func(cluster *fakes.Cluster) { varyNodes(cluster, rand.New(rand.NewPCG(variety, 2))) }
	return cfg
}

// varyNodes gives some of the nodes unusual disks.
func varyNodes(cluster *fakes.Cluster, rng *rand.Rand) {
	for _, m := range cluster.Machines() {
		switch rng.IntN(7) {
		case 6:
			if rng.IntN(4) == 0 {
				sim.AddDisk(m, "gfs2")
			}
		case 0:
			sim.AddDisk(m, "xfs")
		case 1:
			sim.AddDisk(m, "")
		case 2: // a file system right on the data disk
			m.ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
				disks[2].Children = nil
				disks[2].Signature = "xfs"
				disks[2].Label = "CONLIB"
				return disks
			})
		}
	}
}

// powerOperationsWork power-cycles and resets each node a few times, without a journal.
func powerOperationsWork(width int) sim.Work {
	return func(ctx context.Context, p *sim.Process) error {
		var hosts []string
		for _, m := range p.Cluster.Machines() {
			hosts = append(hosts, m.Name())
		}

		return p.ForEachHost(ctx, hosts, width, func(ctx context.Context, host string) error {
			ctx = fakes.AllowUnsafe(ctx) // the nodes are not drained
			bmc := power.BMC{Host: p.Cluster.Machine(host).BMC()}
			rng := p.Rand(host)
			for range 3 {
				switch rng.IntN(4) {
				case 0, 1:
					_ = sendPowerCommand(ctx, p.Site.Power, bmc, power.ActionCycle)
				case 2:
					_ = sendPowerCommand(ctx, p.Site.Power, bmc, power.ActionReset)
				case 3:
					_ = power.Cycle(ctx, p.Site.Power, bmc)
				}
			}
			return ctx.Err()
		})
	}
}

// sendPowerCommand reads the state, and sends a command through two transports to the same BMC.
func sendPowerCommand(ctx context.Context, ctl power.Controller, bmc power.BMC, a power.Action) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if _, err := ctl.State(ctx, bmc); err != nil {
		return err
	}
	return power.Fallback(ctl, ctl).Do(ctx, bmc, a)
}

// runInParallel calls f with every number below n, in one parallel subtest per processor.
func runInParallel(t *testing.T, n int, f func(t *testing.T, i int)) {
	var next atomic.Int64
	for worker := range runtime.GOMAXPROCS(0) {
		t.Run(fmt.Sprint(worker), func(t *testing.T) {
			t.Parallel()
			for i := int(next.Add(1)) - 1; i < n; i = int(next.Add(1)) - 1 {
				f(t, i)
			}
		})
	}
}

// No seed breaks an invariant, and every run comes to an end.
func TestSeeds(t *testing.T) {
	first, n := uint64(1), *seeds
	switch {
	case *seed == "new":
		first = uint64(time.Now().UnixNano())
		t.Logf("first seed: %d", first)
	case *seed != "":
		var err error
		first, err = strconv.ParseUint(*seed, 10, 64)
		require.NoError(t, err)
		if !isFlagSet("sim.seeds") {
			n = 1
		}
	}

	var older, list []uint64
	if *seed == "" {
		older = readRegressionSeeds(t, "seeds.txt")
		list = slices.Concat(older, readRegressionSeeds(t, "newer.txt"))
	}
	for i := range n {
		list = append(list, first+uint64(i))
	}

	runSeeds(t, list, len(older), workerScenario)
}

// fleetScenario draws a scenario for TestFleets: a rollout rebuilds 5 to 20 workers.
func fleetScenario(seed uint64) sim.Config {
	rng := rand.New(rand.NewPCG(seed, 3))
	workers := 5 + rng.IntN(16)
	policy := rollout.Policy{
		MaxConcurrent: 1 + rng.IntN(6), Budget: rollout.Budget{Total: rollout.IntOrPercent{Count: workers}},
	}
	switch rng.IntN(4) { // half of the fleets have neither
	case 0:
		policy.MaxUnavailable = rollout.IntOrPercent{Count: 2 + rng.IntN(4)}
	case 1:
		policy.Waves = rollout.Waves{Size: rollout.IntOrPercent{Count: 2}, Soak: lifecycle.Duration(time.Minute)}
	}

	spec := ncn.Spec{Image: &ncn.ImageRef{Path: "ncn-images/k8s", Version: "0.1.110"}}
	return sim.Config{
		Seed:            seed,
		Layout:          fakes.Layout{Release: fakes.CSM12, Workers: workers},
		MaxFaults:       1 + rng.IntN(8),
		RecoveryTimeout: 2 * rollout.DefaultDisruptionDeadline,
		Work:            sim.Rollout(policy, spec),
	}
}

// No rollout of 5 to 20 nodes breaks an invariant, and every run comes to an end.
func TestFleets(t *testing.T) {
	var older []uint64
	if *seed == "" {
		older = readRegressionSeeds(t, "fleets.txt")
	}

	runSeeds(t, slices.Concat(older, selectSeeds("sim.fleets", *fleets)), len(older), fleetScenario)
}

// upgradeScenario draws a scenario for TestUpgrades: a whole cluster is upgraded. In two of three
// seeds, the faults only stop controllers.
func upgradeScenario(seed uint64) sim.Config {
	rng := rand.New(rand.NewPCG(seed, 5))
	cfg := sim.Config{
		Seed:      seed,
		Layout:    fakes.Layout{Release: fakes.CSM12, Masters: 3, Workers: 1 + rng.IntN(3), Storage: 3 * rng.IntN(2)},
		MaxFaults: 1 + rng.IntN(6),
	}

	spec := ncn.Spec{Image: &ncn.ImageRef{Path: "ncn-images/k8s", Version: "0.1.110"}}
	spec.Policy = rollout.Policy{MaxConcurrent: 1 + rng.IntN(2), DisruptionDeadline: lifecycle.Duration(time.Hour)}
	if cfg.Layout.Storage > 0 {
		spec.StorageImage = &ncn.ImageRef{Path: "ncn-images/ceph", Version: "0.1.113"}
	}
	cfg.Work = sim.Upgrade(spec)

	if rng.IntN(3) > 0 {
		cfg.Faults = []sim.Kind{
			sim.Crash, sim.CrashAfter, sim.JournalFull, sim.JournalLost, sim.JournalRead, sim.AcquireHeld,
			sim.StopAtEnd,
		}
	}
	return cfg
}

// No upgrade breaks an invariant, and each comes to an end.
func TestUpgrades(t *testing.T) {
	runSeeds(t, selectSeeds("sim.upgrades", *upgrades), 0, upgradeScenario)
}

// selectSeeds returns count seeds, starting at -sim.seed. If -sim.seed is set and countFlag is not,
// it returns only one.
func selectSeeds(countFlag string, count int) []uint64 {
	first := uint64(1)
	if n, err := strconv.ParseUint(*seed, 10, 64); err == nil {
		first = n
	}
	if *seed != "" && !isFlagSet(countFlag) {
		count = 1
	}

	var list []uint64
	for i := range count {
		list = append(list, first+uint64(i))
	}
	return list
}

// runSeeds runs the seeds. The first older seeds of the list predate the extra kinds of faults, and
// get none of those.
func runSeeds(t *testing.T, list []uint64, older int, scenario func(uint64) sim.Config) {
	var stats seedStats
	start := time.Now()
	t.Run("all", func(t *testing.T) {
		runInParallel(t, len(list), func(t *testing.T, i int) {
			cfg := scenario(list[i])
			cfg.SkipFaults = parseInts(t, *without)
			if i < older {
				cfg.SkipFaults = append(cfg.SkipFaults, cfg.MaxFaults, cfg.MaxFaults+1)
			}
			for kind := range strings.SplitSeq(*kinds, ",") {
				if kind != "" {
					cfg.Faults = append(cfg.Faults, sim.Kind(kind))
				}
			}

			r := sim.Check(t, cfg)
			if *alwaysReport {
				t.Log(r.Report())
			}
			if n := stats.addResult(r); n%1000 == 0 {
				t.Logf("so far: %s", &stats)
			}
		})
	})
	t.Logf("%s; %v", &stats, time.Since(start).Round(time.Millisecond))
}

// seedStats sums up the results of many runs.
type seedStats struct {
	mu     sync.Mutex
	runs   int
	calls  int
	broken int
	faults map[sim.Kind]int
	ends   map[lifecycle.State]int
}

// addResult adds a run, and returns the number of runs so far.
func (s *seedStats) addResult(r sim.Result) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.faults == nil {
		s.faults, s.ends = map[sim.Kind]int{}, map[lifecycle.State]int{}
		for _, kind := range sim.Kinds() {
			s.faults[kind] = 0
		}
	}

	s.runs++
	s.calls += r.Steps
	if len(r.Violations) > 0 {
		s.broken++
	}
	for _, f := range r.Faults {
		s.faults[f.Kind]++
	}
	for _, e := range r.Runs {
		s.ends[e.State]++
	}
	return s.runs
}

func (s *seedStats) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return fmt.Sprintf("%d seeds, %d calls, %d broken; faults %v; ends %v", s.runs, s.calls, s.broken, s.faults, s.ends)
}

// readRegressionSeeds returns the seeds that have found bugs in the past.
func readRegressionSeeds(t *testing.T, file string) []uint64 {
	data, err := os.ReadFile("testdata/" + file)
	require.NoError(t, err)

	var list []uint64
	for line := range strings.Lines(string(data)) {
		line, _, _ = strings.Cut(line, "#")
		if line = strings.TrimSpace(line); line != "" {
			n, err := strconv.ParseUint(line, 10, 64)
			require.NoError(t, err)
			list = append(list, n)
		}
	}
	return level.Sample(list[:1], list)
}

func parseInts(t *testing.T, text string) []int {
	var list []int
	for part := range strings.SplitSeq(text, ",") {
		if part != "" {
			n, err := strconv.Atoi(part)
			require.NoError(t, err)
			list = append(list, n)
		}
	}
	return list
}

func isFlagSet(name string) bool {
	set := false
	flag.Visit(func(f *flag.Flag) { set = set || f.Name == name })
	return set
}

// The same seed gives the same run, to the last call and its time.
func TestReplay(t *testing.T) {
	runInParallel(t, *replays, func(t *testing.T, i int) {
		scenario := workerScenario
		if i%20 == 19 {
			scenario = upgradeScenario
		}

		a, b := sim.Run(t, scenario(uint64(i))), sim.Run(t, scenario(uint64(i)))
		if a.Hash != b.Hash {
			t.Errorf("seed %d: %s", i, firstDifference(a, b))
		}
	})
}

// Probe pods have random names, and few of the random scenarios create one.
func TestRunWithAProbePodReplays(t *testing.T) {
	scenario := sim.Config{
		Seed: 1, Layout: fakes.Layout{Release: fakes.CSM12, Workers: 2},
		Work: sim.Rebuilds(1, ncn.Spec{Checks: []ncn.Use{{Name: "new-pods"}}}),
	}
	createsProbePod := func(e sim.Event) bool {
		return e.Op == string(fakes.KubeCreatePod) && e.PlanStep == "check-new-pods"
	}

	first := sim.Run(t, scenario)
	second := sim.Run(t, scenario)

	require.True(t, slices.ContainsFunc(first.Trace, createsProbePod), "no probe pod was created")
	require.Equal(t, first.Hash, second.Hash, firstDifference(first, second))
}

// The runs of a job that is stopped all wake at once, and queue for the lock table.
func TestWritersThatQueueAtOnceReplay(t *testing.T) {
	nodes := strings.Fields("a b c d e f g h")
	orderOfWrites := func() (order []string) {
		sim.Check(t, sim.Config{Seed: 1, Work: func(ctx context.Context, p *sim.Process) error {
			stop, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			return p.ForEachHost(jobscope.New(ctx), nodes, len(nodes), func(ctx context.Context, node string) error {
				<-stop.Done()
				_, err := disruption.Update(ctx, p.Cluster.Kube(), node, func(*disruption.Table) error {
					order = append(order, node)
					return nil
				})
				return err
			})
		}})
		return order
	}

	first := orderOfWrites()
	require.ElementsMatch(t, nodes, first)
	for range 20 {
		require.Equal(t, first, orderOfWrites())
	}
}

func firstDifference(a, b sim.Result) string {
	for i := range min(len(a.Trace), len(b.Trace)) {
		if a.Trace[i] != b.Trace[i] {
			return fmt.Sprintf("the runs differ from\n%v\n%v", a.Trace[i], b.Trace[i])
		}
	}
	return fmt.Sprintf("%d and %d calls, ends %v and %v, violations %v and %v", len(a.Trace), len(b.Trace), a.Runs,
		b.Runs, a.Violations, b.Violations)
}
