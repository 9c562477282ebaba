package scheduler_test

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/internal/scheduler"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// testFleet is a set of simulated hosts. A host's plan has three steps that take time, of which the
// second is one-shot, and a Finally step.
type testFleet struct {
	takes func(host string) time.Duration // all steps together; nil means 30 minutes
	fail  map[string]error                // by host: the error of its second step

	mu      sync.Mutex
	active  map[string]bool // hosts that are being worked on
	peak    int             // the most hosts that were worked on at once
	started map[string]time.Time
	wiped   map[string]int         // how often the second step happened
	tidied  map[string]int         // how often the Finally step did
	out     []lifecycle.Disruption // what Unavailable returns, with outErr
	outErr  error
	events  []lifecycle.Event
}

func newTestFleet() *testFleet {
	return &testFleet{
		fail:    map[string]error{},
		active:  map[string]bool{},
		started: map[string]time.Time{},
		wiped:   map[string]int{},
		tidied:  map[string]int{},
	}
}

// hostNames returns w001, w002 and so on.
func hostNames(n int) []string {
	out := make([]string, n)
	for i := range out {
		out[i] = fmt.Sprintf("w%03d", i+1)
	}
	return out
}

func (f *testFleet) hostDuration(host string) time.Duration {
	if f.takes == nil {
		return 30 * time.Minute
	}
	return f.takes(host)
}

func (f *testFleet) markWorkStarted(host string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if _, ok := f.started[host]; !ok {
		f.started[host] = time.Now()
	}
	f.active[host] = true
	f.peak = max(f.peak, len(f.active))
}

func (f *testFleet) markWorkEnded(host string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.active, host)
}

func (f *testFleet) newPlan(host string) *lifecycle.Plan {
	third := f.hostDuration(host) / 3
	work := func(ctx context.Context) error {
		f.markWorkStarted(host)
		defer f.markWorkEnded(host)
		return clock.Sleep(ctx, third)
	}

	args, _ := json.Marshal(host)
	return &lifecycle.Plan{
		ID: "x", Kind: "toy", Target: host, Args: args,
		Steps: []lifecycle.Step{
			{ID: "prepare", Effect: lifecycle.Idempotent, Timeout: time.Hour, Do: work},
			{
				ID: "wipe", Effect: lifecycle.OneShot, Timeout: time.Hour,
				Done: func(context.Context) (bool, error) {
					f.mu.Lock()
					defer f.mu.Unlock()
					return f.wiped[host] > 0, nil
				},
				Do: func(ctx context.Context) error {
					if err := work(ctx); err != nil {
						return err
					}
					f.mu.Lock()
					defer f.mu.Unlock()
					if err := f.fail[host]; err != nil {
						return err
					}
					f.wiped[host]++
					return nil
				},
			},
			{ID: "join", Effect: lifecycle.Idempotent, Timeout: time.Hour, Do: work},
		},
		Finally: []lifecycle.Step{{ID: "tidy", Effect: lifecycle.Idempotent, Do: func(context.Context) error {
			f.mu.Lock()
			defer f.mu.Unlock()
			f.tidied[host]++
			return nil
		}}},
	}
}

func (f *testFleet) restorePlan(_ context.Context, _ string, args, _ json.RawMessage) (*lifecycle.Plan, error) {
	var host string
	if err := json.Unmarshal(args, &host); err != nil {
		return nil, err
	}
	return f.newPlan(host), nil
}

// newRollout returns a rollout with the ID "r1".
func (f *testFleet) newRollout(p rollout.Policy, hosts []string) *scheduler.Rollout {
	return &scheduler.Rollout{ID: "r1", Rollout: rollout.Rollout{
		Policy: p, Hosts: hosts, Planner: f.restorePlan,
		Plan: func(_ context.Context, host string) (*lifecycle.Plan, error) { return f.newPlan(host), nil },
		Unavailable: func(context.Context) ([]lifecycle.Disruption, error) {
			f.mu.Lock()
			defer f.mu.Unlock()
			return f.out, f.outErr
		},
	}}
}

// markUnavailable replaces the list of unavailable hosts.
func (f *testFleet) markUnavailable(by, why string, hosts ...string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.out = nil
	for _, h := range hosts {
		f.out = append(f.out, lifecycle.Disruption{Host: h, By: by, Reason: why})
	}
}

// runningHosts returns the hosts that are being worked on.
func (f *testFleet) runningHosts() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Sorted(maps.Keys(f.active))
}

// countStartedHosts returns the number of hosts that have been worked on.
func (f *testFleet) countStartedHosts() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.started)
}

func (f *testFleet) recordEvent(e lifecycle.Event) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.events = append(f.events, e)
}

// requireEvent fails the test unless an event so far contains the text.
func (f *testFleet) requireEvent(t *testing.T, text string) {
	t.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()

	var details []string
	for _, e := range f.events {
		details = append(details, e.Detail)
	}
	require.Contains(t, strings.Join(details, "\n"), text)
}

// runRollout runs the rollout to its end, and records its events.
func (f *testFleet) runRollout(t *testing.T, r *scheduler.Rollout, opts ...lifecycle.Option) error {
	return r.Run(t.Context(), append(opts, lifecycle.WithObserver(f.recordEvent))...)
}

// stopAfter returns an option that stops a rollout after d, and leaves it open.
func stopAfter(d time.Duration) lifecycle.Option {
	stop := make(chan struct{})
	time.AfterFunc(d, func() { close(stop) })
	return lifecycle.WithStop(stop)
}

// startRollout runs the rollout in a new goroutine. The returned function waits for the end.
func (f *testFleet) startRollout(t *testing.T, r *scheduler.Rollout, opts ...lifecycle.Option) func() error {
	t.Helper()
	ended := make(chan error, 1)
	go func() { ended <- f.runRollout(t, r, opts...) }()
	return func() error { return <-ended }
}

func (f *testFleet) assertEachHostRanOnce(t *testing.T, hosts []string) {
	t.Helper()
	for _, h := range hosts {
		require.Equal(t, 1, f.wiped[h], "%s was wiped %d times", h, f.wiped[h])
	}
}

// faultyJournal is a journal with optional hooks that inject errors.
type faultyJournal struct {
	*journal.Memory
	acquire func(target string) error
	records func(run string) error // for reads of records and of requests
}

func (j *faultyJournal) Records(ctx context.Context, run string) ([]journal.Record, error) {
	if j.records != nil {
		if err := j.records(run); err != nil {
			return nil, err
		}
	}
	return j.Memory.Records(ctx, run)
}

func (j *faultyJournal) Signals(ctx context.Context, run string) ([]journal.Request, error) {
	if j.records != nil {
		if err := j.records(run); err != nil {
			return nil, err
		}
	}
	return j.Memory.Signals(ctx, run)
}

func (j *faultyJournal) Acquire(ctx context.Context, target, run, owner string) (journal.Lease, error) {
	if j.acquire != nil {
		if err := j.acquire(target); err != nil {
			return journal.Lease{}, err
		}
	}
	return j.Memory.Acquire(ctx, target, run, owner)
}
