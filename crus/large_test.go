package crus_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes/memcompute"
	"github.com/ncnkit/lifecycle/internal/test/level"
)

// TestTenThousandNodes upgrades 10,000 nodes, 500 at a time, and logs the time and memory of the
// process.
func TestTenThousandNodes(t *testing.T) {
	level.SkipUnlessFull(t, "simulates a large cluster")

	// The peak is about 200 MiB, and varies by 20 MiB with the timing of the garbage collector.
	// More than half of it is the history in journal.Memory.
	const limitMiB uint64 = 256

	for _, order := range []crus.Order{crus.OrderSteps, crus.OrderAsFree} {
		t.Run(string(order), func(t *testing.T) {
			const noJobs = 0
			peakMiB := upgradeTenThousandNodes(t, order, noJobs)

			require.Less(t, peakMiB, limitMiB)
		})
	}
}

// TestCostOfDrainingAllNodes logs the figures for the worst case: 10,000 runs are open at once,
// because all nodes have jobs, and MaxDraining lets all of them drain.
func TestCostOfDrainingAllNodes(t *testing.T) {
	level.SkipUnlessFull(t, "simulates a large cluster")

	upgradeTenThousandNodes(t, crus.OrderAsFree, 10*time.Minute)
}

// upgradeTenThousandNodes returns the most memory that was in use, in MiB.
func upgradeTenThousandNodes(t *testing.T, order crus.Order, jobs time.Duration) uint64 {
	defer debug.SetGCPercent(debug.SetGCPercent(100)) // the bound on memory is for the default
	runtime.GC()
	start := time.Now()
	var most uint64
	synctest.Test(t, func(t *testing.T) {
		cluster, compute := newTestCluster(t, 10_000)
		session := newTestSession(cluster)
		session.UpgradeStepSize = 500
		session.Order = order
		if jobs > 0 {
			session.MaxDraining = 10_000
		}
		compute.KeepAllNodesBusy(jobs)

		sample := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/heap/stacks:bytes"}}
		require.NoError(t, runSession(t, cluster, session, lifecycle.WithObserver(func(e lifecycle.Event) {
			if e.Type == lifecycle.EventEnd {
				metrics.Read(sample)
				most = max(most, sample[0].Value.Uint64()+sample[1].Value.Uint64())
			}
		})))

		require.Empty(t, compute.KilledJobs())
	})

	t.Logf("%s: %v, at most %d MiB of live heap and stacks", t.Name(), time.Since(start), most>>20)
	return most >> 20
}

const costNodes, costStep = 256, 32

// jobEnds has, for each node, the hours at which its jobs end. They follow each other without a
// break.
type jobEnds [][]float64

// generateJobMix is an assumed load: 50% of jobs take up to 1 h, 30% up to 6 h, 17% up to 24 h, 3%
// up to 72 h. Each is cut at limit, and has width nodes.
func generateJobMix(seed uint64, limit float64, width int) (all jobEnds) {
	r := rand.New(rand.NewPCG(seed, 1))
	edges := []float64{.1, 1, 6, 24, 72}
	for range costNodes / width {
		var ends []float64
		for at := -500.0; at < 1000; {
			i, _ := slices.BinarySearch([]float64{.5, .8, .97}, r.Float64())
			at += min(limit, edges[i]+r.Float64()*(edges[i+1]-edges[i]))
			if at > 0 {
				ends = append(ends, at)
			}
		}
		all = append(all, slices.Repeat(jobEnds{ends}, width)...)
	}
	return all
}

// rebootTime is the time of a reboot in the simulated loads: the default POST of fakes.Layout, and
// the rest for the operating system.
const rebootTime, postTime = 10 * time.Minute, 90 * time.Second

// idleMeter sums the hours for which nodes are drained and have no job. A node that is resumed
// takes its next jobs.
type idleMeter struct {
	crus.WLM
	compute memcompute.Admin
	began   time.Time

	mu      sync.Mutex
	ends    map[string][]float64
	hours   float64
	returns int // of nodes to service, before their reboots
}

// startJobs runs jobs on a node that end at these hours.
func (m *idleMeter) startJobs(node string, ends []float64) {
	var lengths []time.Duration
	last := time.Since(m.began).Hours()
	for _, end := range ends {
		lengths = append(lengths, time.Duration((end-last)*float64(time.Hour)))
		last = end
	}
	m.ends[node] = ends
	m.compute.RunJobs(node, lengths...)
}

func (m *idleMeter) Drain(ctx context.Context, nodes []string, reason string) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	for _, node := range nodes {
		freeAt := time.Since(m.began).Hours()
		if i, _ := slices.BinarySearch(m.ends[node], freeAt); i < len(m.ends[node]) {
			freeAt = m.ends[node][i]
		}
		m.hours -= freeAt
	}
	return m.WLM.Drain(ctx, nodes, reason)
}

func (m *idleMeter) Resume(ctx context.Context, nodes []string) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.hours += time.Since(m.began).Hours() * float64(len(nodes))
	for _, node := range nodes {
		if m.compute.BootCount(node) > 0 {
			continue
		}
		m.returns++
		time.AfterFunc(2*time.Second, func() { // when the node responds again
			m.mu.Lock()
			defer m.mu.Unlock()
			next, _ := slices.BinarySearch(m.ends[node], time.Since(m.began).Hours())
			m.startJobs(node, m.ends[node][next:])
		})
	}
	return m.WLM.Resume(ctx, nodes)
}

// measureUpgrade returns the hours that a session takes under a load, its idle node-hours, and how
// often it returns a node to service for lack of room.
func measureUpgrade(t *testing.T, load jobEnds, maxDraining int) (makespan, idle float64, returns int) {
	runWithBMCs(t, size{nodes: costNodes, step: costStep}, func(t *testing.T, sc *scenario) {
		meter := &idleMeter{WLM: sc.session.WLM, compute: sc.Admin, began: time.Now(), ends: map[string][]float64{}}
		for i, node := range sc.nodes {
			sc.SetBootTime(node, rebootTime-postTime)
			meter.startJobs(node, load[i])
		}
		sc.session.WLM = meter
		sc.session.MaxDraining = maxDraining
		sc.session.PollInterval = time.Minute

		require.NoError(t, sc.runSession())

		require.Empty(t, sc.KilledJobs())
		makespan = time.Since(meter.began).Hours()
		idle = meter.hours
		returns = meter.returns
	})
	return makespan, idle, returns
}

// TestCost compares a session on a full machine with an ideal: all nodes drain at once, and each
// reboots in rebootTime when its job ends, without a limit or a verification. The second run of
// each load drains all nodes right after the verification.
func TestCost(t *testing.T) {
	level.SkipUnlessFull(t, "simulates a large cluster")

	oneJob := make(jobEnds, costNodes)
	oneJob[0] = []float64{72}
	tests := []struct {
		name string
		ends jobEnds
	}{
		{"one 3-day job", oneJob},
		{"72 h limit, seed 1", generateJobMix(1, 72, 1)},
		{"72 h limit, seed 2", generateJobMix(2, 72, 1)},
		{"72 h limit, seed 3", generateJobMix(3, 72, 1)},
		{"24 h limit, 8 nodes a job", generateJobMix(1, 24, 8)},
		{"24 h limit, 128 nodes a job", generateJobMix(1, 24, 128)},
	}
	for _, load := range tests {
		idealTime := 0.0
		idealIdle := costNodes * rebootTime.Hours()
		for _, ends := range load.ends {
			if len(ends) > 0 {
				idealTime = max(idealTime, ends[0]+rebootTime.Hours())
			}
		}

		for _, maxDraining := range []int{0, costNodes} {
			t.Run(fmt.Sprintf("%s, max_draining %d", load.name, maxDraining), func(t *testing.T) {
				makespan, idle, returns := measureUpgrade(t, load.ends, maxDraining)

				t.Logf("makespan %.1f h, %.2f times the ideal; %.1f idle node-hours, %.2f times the ideal; %d returns",
					makespan, makespan/idealTime, idle, idle/idealIdle, returns)
				require.Less(t, idle, 2.5*idealIdle, "a node waits for at most one boot of others")
				require.Less(t, makespan, 1.15*idealTime, load.name)
			})
		}
	}
}
