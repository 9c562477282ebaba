package crus_test

import (
	"context"
	"math/rand/v2"
	"runtime"
	"runtime/metrics"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
)

// TestTenThousandNodes upgrades 10,000 nodes, 500 at a time, and logs the time and memory of the
// process.
func TestTenThousandNodes(t *testing.T) {
	if raceDetector || testing.Short() {
		t.Skip("too slow for -short and for the race detector")
	}
	for _, order := range []crus.Order{crus.InSteps, crus.AsFree} {
		t.Run(string(order), func(t *testing.T) { require.Less(t, upgradeTenThousandNodes(t, order, 0), uint64(200)) })
	}
}

// TestCostOfDrainingAllNodes tells the figures for the worst case: 10,000 runs are open at once,
// because all nodes have jobs, and these end long before the nodes can boot.
func TestCostOfDrainingAllNodes(t *testing.T) {
	if raceDetector || testing.Short() {
		t.Skip("too slow for -short and for the race detector")
	}
	upgradeTenThousandNodes(t, crus.AsFree, 10*time.Minute)
}

// upgradeTenThousandNodes returns the most memory that was in use, in MiB.
func upgradeTenThousandNodes(t *testing.T, order crus.Order, jobs time.Duration) uint64 {
	runtime.GC()
	start := time.Now()
	var most uint64
	synctest.Test(t, func(t *testing.T) {
		w, c := newTestCluster(t, 10_000)
		s := newTestSession(w)
		s.UpgradeStepSize, s.Order = 500, order
		c.KeepAllNodesBusy(jobs)
		sample := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/heap/stacks:bytes"}}
		require.NoError(t, runSession(t, w, s, lifecycle.WithObserver(func(e lifecycle.Event) {
			if e.Type == lifecycle.EventEnd {
				metrics.Read(sample)
				most = max(most, sample[0].Value.Uint64()+sample[1].Value.Uint64())
			}
		})))
		require.Empty(t, c.KilledJobs())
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
			if at += min(limit, edges[i]+r.Float64()*(edges[i+1]-edges[i])); at > 0 {
				ends = append(ends, at)
			}
		}
		all = append(all, slices.Repeat(jobEnds{ends}, width)...)
	}
	return all
}

// idleMeter sums the hours for which nodes are drained and have no job.
type idleMeter struct {
	crus.WLM
	began time.Time
	ends  map[string][]float64

	mu    sync.Mutex
	hours float64
}

func (m *idleMeter) Drain(ctx context.Context, nodes []string, reason string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, x := range nodes {
		freeAt := time.Since(m.began).Hours()
		if i, _ := slices.BinarySearch(m.ends[x], freeAt); i < len(m.ends[x]) {
			freeAt = m.ends[x][i]
		}
		m.hours -= freeAt
	}
	return m.WLM.Drain(ctx, nodes, reason)
}

func (m *idleMeter) Resume(ctx context.Context, nodes []string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.hours += time.Since(m.began).Hours() * float64(len(nodes))
	return m.WLM.Resume(ctx, nodes)
}

// measureUpgrade returns the hours that a session takes under a load, and its idle node-hours.
func measureUpgrade(t *testing.T, load jobEnds, order crus.Order) (makespan, idle float64) {
	synctest.Test(t, func(t *testing.T) {
		w, c := newTestCluster(t, costNodes)
		meter := &idleMeter{WLM: w.Slurm(), began: time.Now(), ends: map[string][]float64{}}
		for i, x := range c.Nodes() {
			meter.ends[x] = load[i]
			var lengths []time.Duration
			last := 0.0
			for _, end := range load[i] {
				lengths, last = append(lengths, time.Duration((end-last)*float64(time.Hour))), end
			}
			c.RunJobs(x, lengths...)
		}
		s := newTestSession(w)
		s.WLM, s.UpgradeStepSize, s.Order, s.PollInterval = meter, costStep, order, time.Minute
		require.NoError(t, runSession(t, w, s))
		require.Empty(t, c.KilledJobs())
		makespan, idle = time.Since(meter.began).Hours(), meter.hours
	})
	return makespan, idle
}

// TestCost compares a session on a full machine with a lower bound: each node reboots when its job
// ends, without a limit, and in the time that a session needs on an empty machine. The bound comes
// from our own run, so it says nothing about Slurm's `scontrol reboot`.
func TestCost(t *testing.T) {
	if raceDetector || testing.Short() {
		t.Skip("too slow for -short and for the race detector")
	}
	_, least := measureUpgrade(t, make(jobEnds, costNodes), crus.InSteps)
	oneJob := make(jobEnds, costNodes)
	oneJob[0] = []float64{72}
	for _, load := range []struct {
		name string
		ends jobEnds
	}{
		{"one 3-day job", oneJob}, {"72 h limit, seed 1", generateJobMix(1, 72, 1)},
		{"72 h limit, seed 2", generateJobMix(2, 72, 1)},
		{"72 h limit, seed 3", generateJobMix(3, 72, 1)}, {"24 h limit, 8 nodes a job", generateJobMix(1, 24, 8)},
	} {
		bound := 0.0
		for _, ends := range load.ends {
			if len(ends) > 0 {
				bound = max(bound, ends[0]+least/costNodes)
			}
		}
		makespan, idle := measureUpgrade(t, load.ends, crus.AsFree)
		t.Logf("%s: makespan %.1f h, %.3f times the bound; %.1f idle node-hours, %.2f times the bound",
			load.name, makespan, makespan/bound, idle, idle/least)
		require.LessOrEqual(t, idle, 1.5*least, load.name)
		require.LessOrEqual(t, makespan, 1.1*bound, load.name)
	}
}
