package sim

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
)

// Config configures a simulation. The same Config gives the same run, as long as the code does not
// change.
type Config struct {
	Seed   uint64
	Layout fakes.Layout // used for a site with CSM

	// Work is the main function of the program under test. Required.
	Work Work
	// Prepare changes the cluster before the first controller starts, and may be nil.
	Prepare func(cluster *fakes.Cluster)

	// Faults are the kinds of faults to inject; nil means [Kinds]. The seed determines the number
	// of faults, up to MaxFaults, and their times. If Faults is nil, there are up to two more of
	// the kinds from [AcquireHeld] on. A MaxFaults of 0 means no faults.
	Faults    []Kind
	MaxFaults int
	// FaultHorizon is the number of calls within which all faults begin. Default: 1200 for each
	// node of the layout, which is about the number of calls of a rebuild.
	FaultHorizon int
	// SkipFaults has the numbers of faults to leave out. [Shrink] sets SkipFaults to the irrelevant
	// faults.
	SkipFaults []int

	// PollInterval is the polling interval of the site. Default: 30 s.
	PollInterval time.Duration
	// RecoveryTimeout is the simulated time within which all runs must end after the last fault.
	// Default: 24 h.
	RecoveryTimeout time.Duration
	// MaxSteps is the maximum number of calls. Default: 50,000.
	MaxSteps int
	// CheckEvery is the number of calls between two checks of all invariants. Default: 100.
	// Invariants that a single call can violate are checked at each call anyway.
	CheckEvery int
}

// Work is the main function of a controller. Work resumes open runs, starts missing ones, and
// returns when all have ended. ctx ends when the controller is killed. Several processes may run
// Work at the same time.
type Work func(ctx context.Context, p *Process) error

// RunResult is the final state of a run in the journal.
type RunResult struct {
	Run, Target string
	State       lifecycle.State
	Message     string
}

func (r RunResult) String() string {
	return fmt.Sprintf("%s of %s: %s %s", r.Run, r.Target, r.State, r.Message)
}

// Result is the result of a simulation.
type Result struct {
	Config         Config
	Hash           uint64 // digest of the trace; equal for equal runs
	Trace          []Event
	Faults         []Fault // the injected faults
	Violations     []fakes.Violation
	FirstViolation int // number of calls before the first violation
	Runs           []RunResult
	Err            error // errors returned by Work in processes that were not killed
	Steps          int
	Elapsed        time.Duration // simulated time

	test string // name of the test, for the replay command
}

// Violated reports whether the invariant, such as "I7", was violated; "" means any invariant.
func (r Result) Violated(invariant string) bool {
	for _, v := range r.Violations {
		if invariant == "" || v.Invariant == invariant {
			return true
		}
	}
	return false
}

// Run runs a simulation in a new synctest bubble, and returns the result. Run fails t only if the
// simulation cannot run. t must not be in a bubble.
func Run(t *testing.T, cfg Config) Result {
	t.Helper()
	if cfg.Work == nil {
		t.Fatalf("sim.Run: Config.Work is nil; set it to the controller's main function")
	}
	if cfg.Layout.Kubeadm {
		t.Fatalf("sim.Run: the simulator cannot schedule the requests of installers; unset Layout.Kubeadm")
	}

	var r Result
	synctest.Test(t, func(t *testing.T) {
		s := newSimulator(cfg)
		s.run(t.Context())
		r = s.buildResult()
	})
	r.test, _, _ = strings.Cut(t.Name(), "/")
	return r
}

// Check calls [Run]. If an invariant is violated, Check calls [Shrink], and fails the test with the
// [Result.Report] of the smallest run.
func Check(t *testing.T, cfg Config) Result {
	t.Helper()
	r := Run(t, cfg)
	if len(r.Violations) > 0 {
		t.Errorf("%s", Shrink(t, r).Report())
	}
	return r
}

func (c Config) withDefaults() Config {
	if c.Faults == nil {
		c.Faults = defaultFaultKinds()
	}
	if c.FaultHorizon == 0 {
		c.FaultHorizon = 1200 * max(1, c.Layout.Masters+c.Layout.Workers+c.Layout.Storage+len(c.Layout.Nodes))
	}

	c.MaxSteps = cmp.Or(c.MaxSteps, 50_000)
	c.CheckEvery = cmp.Or(c.CheckEvery, 100)
	c.PollInterval = cmp.Or(c.PollInterval, 30*time.Second)
	c.RecoveryTimeout = cmp.Or(c.RecoveryTimeout, 24*time.Hour)
	return c
}

// buildResult returns the Result. Call buildResult at the end of the simulation.
func (s *simulator) buildResult() Result {
	r := Result{
		Config: s.original, Hash: s.hash.Sum64(), Trace: s.trace, Steps: s.step, Elapsed: s.elapsed,
		Violations: s.violations, FirstViolation: s.firstViolation, Runs: s.ends, Err: s.workErr,
	}
	for _, f := range s.faults {
		if f.Fired {
			r.Faults = append(r.Faults, *f)
		}
	}
	return r
}
