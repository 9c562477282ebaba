package crowdtest

import (
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

const (
	callers      = 8
	pollInterval = 15 * time.Second
	faultyTime   = 25 * time.Minute // in which faults begin
)

// simulation is the cluster and the shared state of one crowd.
type simulation struct {
	t         *testing.T
	dice      dice // only for the test's own goroutine
	began     time.Time
	cluster   *fakes.Cluster
	site      *ncn.Site // which each process copies
	isKubeadm bool
	nodes     []lifecycle.Node
	journals  []*journal.Memory
	favorite  lifecycle.Node // which many callers want
	apiDown   period

	mu         sync.Mutex
	limits     map[string]int // of unavailable nodes, by process
	notReady   notReadyWorkers
	violations []string // that package fakes does not look for
	log        []string
	counts     map[string]int
}

// dice is a seeded source of random choices.
type dice struct{ *rand.Rand }

func (d dice) oneIn(n int) bool                      { return d.IntN(n) == 0 }
func (d dice) upTo(most time.Duration) time.Duration { return time.Duration(d.Int64N(int64(most))) }
func (d dice) fork() dice                            { return dice{rand.New(rand.NewPCG(d.Uint64(), 0))} }
func pick[T any](d dice, among ...T) T               { return among[d.IntN(len(among))] }

type period struct{ from, until time.Time }

func (p period) isNow() bool { return time.Now().After(p.from) && time.Now().Before(p.until) }

// periodOneIn returns the time of a fault, or more often the empty period.
func (d dice) periodOneIn(n int, within time.Duration) period {
	if !d.oneIn(n) {
		return period{}
	}
	from := time.Now().Add(d.upTo(within))
	return period{from, from.Add(d.upTo(8 * time.Minute))}
}

// newSimulation derives the platform and the number of journals from the seed, so that consecutive
// seeds cover all combinations.
func newSimulation(t *testing.T, seed int) *simulation {
	sim := &simulation{
		t: t, dice: dice{rand.New(rand.NewPCG(uint64(seed), 0))}, began: time.Now(), isKubeadm: seed%2 == 0,
		limits: map[string]int{}, counts: map[string]int{"crowds": 1, "forced requests": 0},
	}
	sim.notReady = notReadyWorkers{boots: map[string]string{}, repairs: map[string]*process{}, seen: map[string]bool{}}
	sim.cluster = fakes.New(fakes.Layout{
		Masters: 3, Workers: 4, Storage: 3, Kubeadm: sim.isKubeadm, POST: 20 * time.Second, Boot: time.Minute,
	})
	t.Cleanup(func() { sim.cluster.ServeBoot(nil) })

	sim.site = sim.cluster.Site()
	sim.site.Journal = nil
	sim.site.PollInterval = pollInterval
	sim.site.Limits.DisruptionDeadline = 15 * time.Minute
	sim.journals = []*journal.Memory{sim.cluster.Journal(), journal.NewMemory()}[:seed%3]
	if len(sim.journals) > 1 { // half of the runs would mislead the checks that read a journal
		sim.cluster.SetStoresForChecks(journal.NewMemory(), nil)
	}

	var err error
	sim.nodes, err = sim.cluster.Nodes(t.Context())
	require.NoError(t, err)
	sim.apiDown = sim.dice.periodOneIn(3, faultyTime)
	sim.favorite = pick(sim.dice, sim.nodes...)
	sim.addScripts()

	sim.cluster.OnCall(sim.beforeCall, sim.afterCall)
	fakeaccess.ClusterOf(sim.cluster).WatchDisruptions(sim.limitOf, pollInterval)
	sim.logf("kubeadm: %v, journals: %d, API down: %s", sim.isKubeadm, len(sim.journals), sim.apiDown)
	return sim
}

func (p period) String() string {
	return p.from.UTC().Format(time.TimeOnly) + " to " + p.until.UTC().Format(time.TimeOnly)
}

func (sim *simulation) addScripts() {
	script := ncn.Script{Run: "true", Timeout: 5 * time.Minute}
	sim.site.Actions = []ncn.Action{
		{Name: "flash", Phase: ncn.Drained, Applies: ncn.OnRequest, Do: script},
		{Name: "tune", Phase: ncn.Booted, Applies: ncn.OnRequest, Do: script},
	}
	sim.site.Checks = []ncn.Check{
		{Name: "fit", Script: "true", Timeout: time.Minute},
		{Name: "burn-in", Script: "true", Timeout: time.Minute, Applies: ncn.OnRequest},
		{Name: "settled", Script: "true", Timeout: time.Minute, Before: ncn.NextNode},
	}

	for _, name := range []string{"action.flash", "action.tune", "check.fit", "check.burn-in", "check.settled"} {
		broken := sim.dice.periodOneIn(2, faultyTime)
		takes := sim.dice.upTo(30 * time.Second)
		sim.cluster.HandleCommand(name, func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error {
			time.Sleep(takes)
			if broken.isNow() {
				sim.count("faults: failed scripts")
				return &lifecycle.ExitError{Status: 1}
			}
			return nil
		})
	}
}

// limitOf returns a job's limit of unavailable nodes. A job's ID begins with the name of its
// submitter. Another owner of the job applies its own default.
func (sim *simulation) limitOf(by lifecycle.Execution) int {
	sim.mu.Lock()
	defer sim.mu.Unlock()
	submitter, _, _ := strings.Cut(by.Run, "-")
	return max(sim.limits[submitter], sim.site.Limits.MaxUnavailable, 1)
}

func (sim *simulation) logf(format string, args ...any) {
	sim.mu.Lock()
	defer sim.mu.Unlock()
	sim.log = append(sim.log, time.Now().UTC().Format("15:04:05 ")+fmt.Sprintf(format, args...))
}

func (sim *simulation) count(what string) {
	sim.mu.Lock()
	defer sim.mu.Unlock()
	sim.counts[what]++
}

// runCrowd returns when all callers and all faults have ended.
func (sim *simulation) runCrowd() {
	sim.site.Limits.MaxUnavailable = pick(sim.dice, 0, 0, 2, 3)
	var crowd sync.WaitGroup
	for i := range callers {
		d := sim.dice.fork()
		crowd.Go(func() {
			time.Sleep(d.upTo(pick(d, time.Second, faultyTime)))
			sim.call(fmt.Sprint("caller", i), d)
		})
	}

	if d := sim.dice.fork(); d.oneIn(2) {
		crowd.Go(func() { sim.uncordonAtRandom(d) })
	}
	if d := sim.dice.fork(); d.oneIn(3) {
		crowd.Go(func() { sim.stopKubelets(d, crowd.Go) })
	}

	crowd.Wait()
	time.Sleep(max(faultyTime-time.Since(sim.began), 0) + 10*time.Minute) // until the faults are over
}

// uncordonAtRandom simulates an operator who uncordons nodes with kubectl.
func (sim *simulation) uncordonAtRandom(d dice) {
	for time.Since(sim.began) < faultyTime {
		time.Sleep(d.upTo(5 * time.Minute))
		for _, node := range sim.nodes {
			if n, _ := sim.cluster.Kubernetes().Node(node.Name); n.Unschedulable && d.oneIn(2) {
				sim.logf("an operator uncordons %s", n.Name)
				sim.count("faults: uncordons by an operator")
				sim.cluster.Kubernetes().Uncordon(n.Name)
			}
		}
	}
}

// listViolations leaves out the invariants that need a journal, unless one journal has all runs.
func (sim *simulation) listViolations() (all []string) {
	for _, v := range sim.cluster.Check() {
		if len(sim.journals) == 1 || slices.Contains([]string{"I1", "I2", "I8", "I17", "I20", "I22"}, v.Invariant) {
			all = append(all, v.String())
		}
	}
	return append(all, sim.violations...)
}

func (sim *simulation) takesPods(node string) bool {
	n, _ := sim.cluster.Kubernetes().Node(node)
	isReady, _ := n.Ready()
	isTainted := slices.ContainsFunc(n.Taints, func(t kube.Taint) bool { return t.Key == ncn.UnverifiedTaint })
	return isReady && !n.Unschedulable && !isTainted
}

// listLeftovers returns the nodes that are out of service, and the contents of the lock table.
func (sim *simulation) listLeftovers() (all []string) {
	locks, err := sim.site.MaintenanceLocks(sim.t.Context())
	require.NoError(sim.t, err)
	for _, lock := range locks {
		all = append(all, fmt.Sprintf("the lock table has %s: %s, job %s", lock.Node, lock.State, lock.Job))
	}

	for _, node := range sim.nodes {
		rejectsPods := node.Role != lifecycle.Storage && !sim.takesPods(node.Name)
		if !sim.cluster.Machine(node.Name).IsUp() || rejectsPods {
			all = append(all, node.Name+" is out of service")
		}
	}

	masters, storage := sim.cluster.FailureTolerance()
	isCephDegraded := !sim.isKubeadm && storage < 1
	if masters < 1 || isCephDegraded {
		all = append(all, "etcd or Ceph is missing a node")
	}
	return all
}
