package job_test

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// bootTime is how long the step boot takes.
const bootTime = 5 * time.Minute

// flashSpec is a job that flashes each host in a one-shot step, and then boots it.
type flashSpec struct {
	Hosts    []string  `json:"hosts"`
	Version  string    `json:"version,omitempty"`
	Groups   []string  `json:"groups,omitempty"` // further claims
	Start    time.Time `json:"start,omitzero"`
	ReadOnly bool      `json:"readOnly,omitempty"`
	NoClaims bool      `json:"noClaims,omitempty"`
}

func (flashSpec) JobKind() string { return "flash" }

func newFlashSpec(hosts ...string) flashSpec { return flashSpec{Hosts: hosts} }

// testSite is a simulated site with one journal.
type testSite struct {
	mu            sync.Mutex
	store         *journal.Memory
	flashed       map[string]int  // by run
	broken        map[string]bool // hosts that do not boot
	processes     int
	failsPlanning bool // no host can be planned
	unavailable   func(context.Context) ([]lifecycle.Disruption, error)
}

// newTestSite returns a site on which the named hosts do not boot.
func newTestSite(broken ...string) *testSite {
	s := &testSite{store: journal.NewMemory(), flashed: map[string]int{}, broken: map[string]bool{}}
	for _, h := range broken {
		s.broken[h] = true
	}
	return s
}

func (s *testSite) withLock(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

func (s *testSite) repairHosts() {
	s.withLock(func() {
		clear(s.broken)
		s.failsPlanning = false
	})
}

func (s *testSite) newPlan(host string) *lifecycle.Plan {
	args, _ := json.Marshal(host)
	run := func(ctx context.Context) string {
		execution, _ := lifecycle.ExecutionFrom(ctx)
		return execution.Run
	}

	flash := lifecycle.Step{
		ID: "flash", Effect: lifecycle.OneShot,
		Done: func(ctx context.Context) (done bool, _ error) {
			s.withLock(func() { done = s.flashed[run(ctx)] > 0 })
			return done, nil
		},
		Do: func(ctx context.Context) error {
			s.withLock(func() {
				if isDead, ok := ctx.Value(isDeadKey{}).(*bool); !ok || !*isDead {
					s.flashed[run(ctx)]++
				}
			})
			return nil
		},
	}

	boot := lifecycle.Step{ID: "boot", Effect: lifecycle.Idempotent, Help: "check DHCP",
		Do: func(ctx context.Context) error {
			var broken bool
			s.withLock(func() { broken = s.broken[host] })
			if broken {
				return lifecycle.Precondition.Errorf("no DHCP")
			}
			select {
			case <-time.After(bootTime):
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		}}

	tidy := lifecycle.Step{ID: "tidy", Effect: lifecycle.Idempotent, Do: func(context.Context) error { return nil }}
	return &lifecycle.Plan{
		ID: "single-run", Kind: "flash.host", Target: host, Args: args,
		Steps: []lifecycle.Step{flash, boot}, Finally: []lifecycle.Step{tidy},
	}
}

func (s *testSite) planHost(_ context.Context, host string) (*lifecycle.Plan, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failsPlanning {
		return nil, lifecycle.Precondition.Errorf("no plan")
	}
	return s.newPlan(host), nil
}

func (s *testSite) restorePlan(_ context.Context, _ string, args, _ json.RawMessage) (*lifecycle.Plan, error) {
	var host string
	err := json.Unmarshal(args, &host)
	return s.newPlan(host), err
}

func (s *testSite) jobKind() job.Kind { return job.Define(s.jobDefinition()) }

func (s *testSite) jobDefinition() job.Definition[flashSpec, struct{}] {
	return job.Definition[flashSpec, struct{}]{
		Update: func(context.Context, job.Status, *flashSpec, struct{}) (struct{}, error) { return struct{}{}, nil },
		Claims: func(spec flashSpec, _ struct{}) []string {
			if spec.NoClaims {
				return nil
			}
			return append(spec.Groups, spec.Hosts...)
		},
		Rollout: func(_ string, spec flashSpec, _ struct{}) (*rollout.Rollout, error) {
			return &rollout.Rollout{
				Hosts: spec.Hosts, ReadOnly: spec.ReadOnly, Planner: s.restorePlan, Unavailable: s.unavailable,
				Policy: rollout.Policy{MaxConcurrent: 2, NotBefore: spec.Start},
				Plan:   s.planHost,
			}, nil
		},
	}
}

// testProcess is a simulated process that uses the journal until it is killed.
type testProcess struct {
	*job.Service
	name string
	ctx  context.Context
	kill func()
}

// isDeadKey is the context key for a killed process's flag. The process's goroutines keep running,
// and must have no effect.
type isDeadKey struct{}

// startClient returns a process that runs nothing by itself.
func (s *testSite) startClient(t *testing.T) testProcess {
	var name string
	s.withLock(func() {
		s.processes++
		name = fmt.Sprintf("p%d", s.processes)
	})
	process := s.store.Process(name)

	isDead := false
	ctx, cancel := context.WithCancel(context.WithValue(t.Context(), isDeadKey{}, &isDead))
	kill := func() {
		s.withLock(func() { isDead = true })
		process.Kill()
		cancel()
	}

	service := job.New(process, s.jobKind()).With(lifecycle.WithOwner(name))
	return testProcess{Service: service, name: name, ctx: ctx, kill: kill}
}

// startServer returns a process that executes all jobs in the journal.
func (s *testSite) startServer(t *testing.T) testProcess {
	p := s.startClient(t)
	go func() { _ = p.Serve(p.ctx) }()
	return p
}

func (p testProcess) mustSubmit(t *testing.T, spec job.Spec, opts ...job.Option) string {
	t.Helper()
	id, err := p.Submit(t.Context(), spec, opts...)
	require.NoError(t, err)
	return id
}

func (p testProcess) waitForJob(t *testing.T, id string) job.Status {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 24*time.Hour)
	defer cancel()
	status, err := p.Wait(ctx, id)
	require.NoError(t, err)
	return status
}

// requireFlashedRuns requires that the given number of runs have flashed their host, each exactly
// once.
func (s *testSite) requireFlashedRuns(t *testing.T, runs int) {
	t.Helper()
	s.withLock(func() {
		require.Len(t, s.flashed, runs)
		for run, n := range s.flashed {
			require.Equal(t, 1, n, run)
		}
	})
}

func hostStates(s job.Status) (states []job.HostState) {
	for _, h := range s.Hosts {
		states = append(states, h.State)
	}
	return states
}

func requireLockedBy(t *testing.T, id string, err error) {
	t.Helper()
	require.ErrorIs(t, err, lifecycle.Conflict)
	var locked *lifecycle.LockedError
	require.ErrorAs(t, err, &locked)
	require.Equal(t, id, locked.Run)
}

// hookedJournal calls afterRecords or afterFind once, right after the next read of a run or of the
// open runs.
type hookedJournal struct {
	journal.Journal
	afterRecords, afterFind func()
}

func callOnce(f *func()) {
	if act := *f; act != nil {
		*f = nil
		act()
	}
}

func (j *hookedJournal) Records(ctx context.Context, id string) ([]journal.Record, error) {
	defer callOnce(&j.afterRecords)
	return j.Journal.Records(ctx, id)
}

func (j *hookedJournal) Find(ctx context.Context, q journal.Query) ([]journal.RunSummary, error) {
	defer callOnce(&j.afterFind)
	return j.Journal.Find(ctx, q)
}

// kindWith returns the site's job kind, with its rollouts changed by edit.
func (s *testSite) kindWith(edit func(*rollout.Rollout)) job.Kind {
	d := s.jobDefinition()
	build := d.Rollout
	d.Rollout = func(id string, spec flashSpec, facts struct{}) (*rollout.Rollout, error) {
		r, err := build(id, spec, facts)
		edit(r)
		return r, err
	}
	return job.Define(d)
}

// serviceWith returns a service whose rollouts are changed by edit.
func (s *testSite) serviceWith(edit func(*rollout.Rollout)) *job.Service {
	return job.New(s.store, s.kindWith(edit))
}
