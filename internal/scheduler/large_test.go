package scheduler_test

import (
	"context"
	"encoding/json"
	"hash/fnv"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/scheduler"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// fakeMachines finish what they have begun even when the controller dies, like a node that boots.
type fakeMachines struct {
	mu      sync.Mutex
	begun   map[string]time.Time // by host and step
	redone  int
	active  map[string]bool
	peak    int
	perStep func(host string) time.Duration
}

func (m *fakeMachines) newPlan(host string) *lifecycle.Plan {
	args, _ := json.Marshal(host)
	p := &lifecycle.Plan{ID: "x", Kind: "toy", Target: host, Args: args}
	for _, id := range []string{"drain", "boot", "join"} {
		p.Steps = append(p.Steps, lifecycle.Step{
			ID: id, Effect: lifecycle.OneShot, Timeout: 2 * time.Hour,
			Done: func(context.Context) (bool, error) { return m.isDone(host, id), nil },
			Do:   func(ctx context.Context) error { return m.runStep(ctx, host, id) },
		})
	}
	return p
}

func (m *fakeMachines) isDone(host, id string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	begun, ok := m.begun[host+id]
	return ok && time.Since(begun) >= m.perStep(host)
}

func (m *fakeMachines) runStep(ctx context.Context, host, id string) error {
	m.mu.Lock()
	begun, ok := m.begun[host+id]
	if !ok {
		begun = time.Now()
		m.begun[host+id] = begun
	} else if time.Since(begun) >= m.perStep(host) {
		m.redone++
	}
	m.active[host] = true
	m.peak = max(m.peak, len(m.active))
	m.mu.Unlock()

	err := clock.Sleep(ctx, time.Until(begun.Add(m.perStep(host))))

	m.mu.Lock()
	delete(m.active, host)
	m.mu.Unlock()
	return err
}

// realTime returns the time outside of the synctest bubble.
func realTime() time.Duration {
	var tv syscall.Timeval
	_ = syscall.Gettimeofday(&tv)
	return time.Duration(tv.Nano())
}

// timedJournal measures the total real time of its calls.
type timedJournal struct {
	*journal.Process
	spent, calls *atomic.Int64
}

func (j timedJournal) startTimer() func() {
	began := realTime()
	return func() { j.spent.Add(int64(realTime() - began)); j.calls.Add(1) }
}

func (j timedJournal) Acquire(ctx context.Context, target, run, owner string) (journal.Lease, error) {
	defer j.startTimer()()
	return j.Process.Acquire(ctx, target, run, owner)
}

func (j timedJournal) Append(ctx context.Context, l journal.Lease, rec journal.Record) error {
	defer j.startTimer()()
	return j.Process.Append(ctx, l, rec)
}

func (j timedJournal) Records(ctx context.Context, run string) ([]journal.Record, error) {
	defer j.startTimer()()
	return j.Process.Records(ctx, run)
}

func (j timedJournal) Signals(ctx context.Context, run string) ([]journal.Request, error) {
	defer j.startTimer()()
	return j.Process.Signals(ctx, run)
}

// watchHeap measures the heap until the returned function is called, which returns the maximum in
// bytes.
func watchHeap() func() uint64 {
	stop, peak := make(chan struct{}), make(chan uint64)
	go func() {
		sample := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}}
		var highest uint64
		for {
			metrics.Read(sample)
			highest = max(highest, sample[0].Value.Uint64())
			select {
			case <-stop:
				peak <- highest
				return
			case <-time.After(5 * time.Millisecond):
			}
		}
	}()
	return func() uint64 { close(stop); return <-peak }
}

// A rollout of 10,000 hosts, whose controller is killed 20 times, takes the time that Preview
// computed, little memory, and a bounded number of journal calls per host.
func TestRolloutLarge(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(100)) // the bound on memory is for the default
	const width, kills = 100, 20
	hosts := hostNames(level.Size(1000, 1000, 10_000))
	takes := func(host string) time.Duration {
		h := fnv.New32()
		_, _ = h.Write([]byte(host))
		return time.Duration(10+h.Sum32()%20) * time.Minute
	}
	var work, longest time.Duration
	for _, h := range hosts {
		work += takes(h)
		longest = max(longest, takes(h))
	}

	var spent, calls atomic.Int64
	runtime.GC()
	peakHeap := watchHeap()
	began := realTime()
	var makespan, preview, previewTook time.Duration

	synctest.Test(t, func(t *testing.T) {
		m := &fakeMachines{
			begun: map[string]time.Time{}, active: map[string]bool{},
			perStep: func(h string) time.Duration { return takes(h) / 3 },
		}
		newRollout := func() *scheduler.Rollout {
			return &scheduler.Rollout{ID: "large", Rollout: rollout.Rollout{
				Policy: rollout.Policy{MaxConcurrent: width}, Hosts: hosts,
				Plan: func(_ context.Context, host string) (*lifecycle.Plan, error) { return m.newPlan(host), nil },
				Planner: func(_ context.Context, _ string, args, _ json.RawMessage) (*lifecycle.Plan, error) {
					var host string
					err := json.Unmarshal(args, &host)
					return m.newPlan(host), err
				},
			}}
		}

		previewTook = realTime()
		timeline, err := newRollout().Timeline(takes, time.Now())
		previewTook = realTime() - previewTook
		require.NoError(t, err)
		preview = time.Until(timeline.End)

		j := journal.NewMemory()
		start := time.Now()
		killed := 0
		for range kills {
			ctx, die := context.WithCancel(t.Context())
			c := j.Process("controller")
			timer := time.AfterFunc(preview/(kills+2), func() { c.Kill(); die() })
			if newRollout().Run(ctx, engine.WithJournal(timedJournal{c, &spent, &calls})) != nil {
				killed++
			}
			timer.Stop()
			die()
		}
		require.Equal(t, kills, killed)
		require.NoError(t, newRollout().Run(t.Context(),
			engine.WithJournal(timedJournal{j.Process("last"), &spent, &calls})))
		makespan = time.Since(start)

		require.Equal(t, width, m.peak)
		require.Zero(t, m.redone, "steps that ran again after they had finished")
		require.Len(t, m.begun, 3*len(hosts))
	})

	peak := peakHeap()
	took := realTime() - began
	t.Logf("makespan %v (work/width %v, longest %v), preview %v (computed in %v), real time %v, journal %v in %d "+
		"calls (%.2f%% of the run), peak heap %d MiB",
		makespan, work/width, longest, preview, previewTook, took, time.Duration(spent.Load()), calls.Load(),
		100*float64(spent.Load())/float64(makespan), peak>>20)
	require.LessOrEqual(t, makespan, work/width+longest)
	require.InEpsilon(t, preview, makespan, 0.02)
	require.Less(t, int(calls.Load()), 100*len(hosts))
	if !level.RaceEnabled {
		require.Less(t, peak, uint64(200<<20))
	}
}
