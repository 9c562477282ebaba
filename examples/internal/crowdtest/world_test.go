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

// world is the cluster of one crowd.
type world struct {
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

	mu       sync.Mutex
	limits   map[string]int // of unavailable nodes, by process
	notReady notReadyWorkers
	breaches []string // that package fakes does not look for
	story    []string
	counts   map[string]int
}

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

func newWorld(t *testing.T, seed int) *world {
	w := &world{
		t: t, dice: dice{rand.New(rand.NewPCG(uint64(seed), 0))}, began: time.Now(), isKubeadm: seed%2 == 0,
		limits: map[string]int{}, counts: map[string]int{"crowds": 1, "forced requests": 0},
	}
	w.notReady = notReadyWorkers{boots: map[string]string{}, repairs: map[string]*process{}, seen: map[string]bool{}}
	w.cluster = fakes.New(fakes.Layout{
		Masters: 3, Workers: 4, Storage: 3, Kubeadm: w.isKubeadm, POST: 20 * time.Second, Boot: time.Minute,
	})
	t.Cleanup(func() { w.cluster.ServeBoot(nil) })
	w.site = w.cluster.Site()
	w.site.Journal, w.site.PollInterval, w.site.Limits.DisruptionDeadline = nil, pollInterval, 15*time.Minute
	w.journals = []*journal.Memory{w.cluster.Journal(), journal.NewMemory()}[:seed%3]
	if len(w.journals) > 1 { // half of the runs would mislead the checks that read a journal
		w.cluster.SetStoresForChecks(journal.NewMemory(), nil)
	}
	var err error
	w.nodes, err = w.cluster.Nodes(t.Context())
	require.NoError(t, err)
	w.apiDown = w.dice.periodOneIn(3, faultyTime)
	w.favorite = pick(w.dice, w.nodes...)
	w.addScripts()
	w.cluster.OnCall(w.beforeCall, w.afterCall)
	fakeaccess.ClusterOf(w.cluster).WatchDisruptions(w.limitOf, pollInterval)
	w.logf("kubeadm: %v, journals: %d, API down: %s", w.isKubeadm, len(w.journals), w.apiDown)
	return w
}

func (p period) String() string {
	return p.from.UTC().Format(time.TimeOnly) + " to " + p.until.UTC().Format(time.TimeOnly)
}

func (w *world) addScripts() {
	script := ncn.Script{Run: "true", Timeout: 5 * time.Minute}
	w.site.Actions = []ncn.Action{
		{Name: "flash", Phase: ncn.Drained, Applies: ncn.OnRequest, Do: script},
		{Name: "tune", Phase: ncn.Booted, Applies: ncn.OnRequest, Do: script},
	}
	w.site.Checks = []ncn.Check{
		{Name: "fit", Script: "true", Timeout: time.Minute},
		{Name: "burn-in", Script: "true", Timeout: time.Minute, Applies: ncn.OnRequest},
		{Name: "settled", Script: "true", Timeout: time.Minute, Before: ncn.NextNode},
	}
	for _, name := range []string{"action.flash", "action.tune", "check.fit", "check.burn-in", "check.settled"} {
		broken, takes := w.dice.periodOneIn(2, faultyTime), w.dice.upTo(30*time.Second)
		w.cluster.HandleCommand(name, func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error {
			time.Sleep(takes)
			if broken.isNow() {
				w.count("faults: failed scripts")
				return &lifecycle.ExitError{Status: 1}
			}
			return nil
		})
	}
}

// limitOf knows the limit of a job by its ID, which begins with the name of its submitter. Another
// owner of the job applies its own default.
func (w *world) limitOf(by lifecycle.Execution) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	submitter, _, _ := strings.Cut(by.Run, "-")
	return max(w.limits[submitter], w.site.Limits.MaxUnavailable, 1)
}

func (w *world) logf(format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.story = append(w.story, time.Now().UTC().Format("15:04:05 ")+fmt.Sprintf(format, args...))
}

func (w *world) count(what string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.counts[what]++
}

// runCrowd returns when all callers and all faults have ended.
func (w *world) runCrowd() {
	w.site.Limits.MaxUnavailable = pick(w.dice, 0, 0, 2, 3)
	var crowd sync.WaitGroup
	for i := range callers {
		d := w.dice.fork()
		crowd.Go(func() {
			time.Sleep(d.upTo(pick(d, time.Second, faultyTime)))
			w.call(fmt.Sprint("caller", i), d)
		})
	}
	if d := w.dice.fork(); d.oneIn(2) {
		crowd.Go(func() { w.uncordonAtRandom(d) })
	}
	if d := w.dice.fork(); d.oneIn(3) {
		crowd.Go(func() { w.stopKubelets(d, crowd.Go) })
	}
	crowd.Wait()
	time.Sleep(max(faultyTime-time.Since(w.began), 0) + 10*time.Minute)
}

// uncordonAtRandom is an operator with kubectl.
func (w *world) uncordonAtRandom(d dice) {
	for time.Since(w.began) < faultyTime {
		time.Sleep(d.upTo(5 * time.Minute))
		for _, node := range w.nodes {
			if n, _ := w.cluster.Kubernetes().Node(node.Name); n.Unschedulable && d.oneIn(2) {
				w.logf("an operator uncordons %s", n.Name)
				w.count("faults: uncordons by an operator")
				w.cluster.Kubernetes().Uncordon(n.Name)
			}
		}
	}
}

// listBreaches leaves out the invariants that need a journal, unless one journal has all runs.
func (w *world) listBreaches() (all []string) {
	for _, v := range w.cluster.Check() {
		if len(w.journals) == 1 || slices.Contains([]string{"I1", "I2", "I8", "I17", "I20", "I22"}, v.Invariant) {
			all = append(all, v.String())
		}
	}
	return append(all, w.breaches...)
}

func (w *world) takesPods(node string) bool {
	n, _ := w.cluster.Kubernetes().Node(node)
	isReady, _ := n.Ready()
	isTainted := slices.ContainsFunc(n.Taints, func(t kube.Taint) bool { return t.Key == ncn.UnverifiedTaint })
	return isReady && !n.Unschedulable && !isTainted
}

// listLeftovers returns the nodes that do not serve, and the contents of the lock table.
func (w *world) listLeftovers() (all []string) {
	locks, err := w.site.MaintenanceLocks(w.t.Context())
	require.NoError(w.t, err)
	for _, e := range locks {
		all = append(all, fmt.Sprintf("the lock table has %s: %s, job %s", e.Node, e.State, e.Job))
	}
	for _, node := range w.nodes {
		takesPods := w.takesPods(node.Name)
		if !w.cluster.Machine(node.Name).IsUp() || node.Role != lifecycle.Storage && !takesPods {
			all = append(all, node.Name+" does not serve")
		}
	}
	if masters, storage := w.cluster.FailureTolerance(); masters < 1 || !w.isKubeadm && storage < 1 {
		all = append(all, "etcd or Ceph is missing a node")
	}
	return all
}
