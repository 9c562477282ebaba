package sim_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/internal/test/sim"
	"github.com/ncnkit/lifecycle/ncn"
)

// singleStepWork returns a Work that runs one step on every worker, with a journal.
func singleStepWork(newStep func(cluster *fakes.Cluster, host string) lifecycle.Step) sim.Work {
	buildPlan := func(p *sim.Process, host string) *lifecycle.Plan {
		step := newStep(p.Cluster, host)
		step.ID = "only"
		return &lifecycle.Plan{
			Kind: "test", Target: host, Args: fmt.Appendf(nil, "%q", host), Steps: []lifecycle.Step{step},
		}
	}

	planNewRun := func(_ context.Context, p *sim.Process, host string) (*lifecycle.Plan, error) {
		plan := buildPlan(p, host)
		plan.ID = p.Site.NewID()
		return plan, nil
	}
	planResumedRun := func(p *sim.Process) lifecycle.Planner {
		return func(_ context.Context, _ string, args, _ json.RawMessage) (*lifecycle.Plan, error) {
			return buildPlan(p, strings.Trim(string(args), `"`)), nil
		}
	}
	return sim.Plans(1, planNewRun, planResumedRun)
}

// A program that waits forever violates I11, and the report says what it was waiting for.
func TestFindsSilentWait(t *testing.T) {
	const forever = 1000 * time.Hour
	neverDone := func(context.Context) (bool, string, error) { return false, "none is in sight", nil }
	waitForever := func(*fakes.Cluster, string) lifecycle.Step {
		return lifecycle.Step{Effect: lifecycle.Idempotent, Timeout: forever, Do: func(ctx context.Context) error {
			return lifecycle.Wait(ctx, "the cows to come home", time.Minute, forever, neverDone)
		}}
	}

	r := sim.Run(t, sim.Config{
		Layout: fakes.Layout{Release: fakes.CSM12, Workers: 1},
		Work:   singleStepWork(waitForever),
	})

	require.True(t, r.Violated("I11"), "%v", r.Violations)
	require.Contains(t, r.Report(), "the cows to come home: none is in sight")
}

// A panic is reported as a violation with its seed, and does not abort the test.
func TestFindsPanic(t *testing.T) {
	panickingStep := func(*fakes.Cluster, string) lifecycle.Step {
		return lifecycle.Step{Effect: lifecycle.Read, Do: func(context.Context) error {
			return errors.New(strings.Repeat("x", -1)) // panics on the negative count
		}}
	}

	r := sim.Run(t, sim.Config{
		Layout: fakes.Layout{Release: fakes.CSM12, Workers: 1},
		Work:   singleStepWork(panickingStep),
	})

	require.True(t, r.Violated("panic"), "%v", r.Violations)
}

// A step that leaves a node armed after an error is found, and Shrink reduces the faults to the one
// that matters.
func TestShrink(t *testing.T) {
	armAndDisarm := func(cluster *fakes.Cluster, host string) lifecycle.Step {
		xname := cluster.Machine(host).XName()
		return lifecycle.Step{Effect: lifecycle.Idempotent, Do: func(ctx context.Context) error {
			if err := bss.ArmDiskWipe(ctx, cluster.BSS(), xname); err != nil {
				return err
			}
			if _, err := cluster.BSS().LastFetchTime(ctx, xname, bss.BootScript); err != nil {
				return err // the bug: the node stays armed
			}
			return bss.DisarmDiskWipe(ctx, cluster.BSS(), xname)
		}}
	}
	cfg := sim.Config{
		Layout: fakes.Layout{Release: fakes.CSM12, Workers: 3}, MaxFaults: 8, FaultHorizon: 30,
		Faults: []sim.Kind{sim.Slow, sim.Refuse, sim.AdminParam, sim.ClockStep},
		Work:   singleStepWork(armAndDisarm),
	}

	for cfg.Seed = 1; cfg.Seed < 200; cfg.Seed++ {
		r := sim.Run(t, cfg)
		if !r.Violated("I7") || len(r.Faults) < 3 {
			continue
		}

		small := sim.Shrink(t, r)

		require.True(t, small.Violated("I7"))
		require.Len(t, small.Faults, 1, "%s", small.Report())
		require.Equal(t, sim.Refuse, small.Faults[0].Kind)

		again := sim.Run(t, small.Config)
		require.Equal(t, small.Hash, again.Hash, "the reported Config replays the same run")
		return
	}
	t.Fatal("no seed breaks I7 with three faults")
}

func TestKilledControllerMakesNoCalls(t *testing.T) {
	kills := 0
	runs := level.Size(5, 5, 50)
	for seed := range uint64(runs) {
		r := sim.Run(t, sim.Config{
			Seed: seed, Layout: fakes.Layout{Release: fakes.CSM12, Workers: 2}, MaxFaults: 4,
			Faults: []sim.Kind{sim.Crash, sim.CrashAfter}, Work: sim.Rebuilds(2, ncn.Spec{}),
		})

		killedAt := map[string]int{} // by process
		for _, f := range r.Faults {
			kills++
			process, _, _ := strings.Cut(f.Detail, ",")
			killedAt[process] = f.Step
		}
		for _, e := range r.Trace {
			if at, ok := killedAt[e.Process]; ok && e.Step > at {
				t.Fatalf("seed %d: %v, killed at call %d", seed, e, at)
			}
		}
	}

	require.Positive(t, kills)
}

func TestWorkErrorIsInResult(t *testing.T) {
	failingWork := func(context.Context, *sim.Process) error { return errors.New("not today") }

	r := sim.Run(t, sim.Config{Layout: fakes.Layout{Release: fakes.CSM12, Workers: 1}, Work: failingWork})

	require.Empty(t, r.Runs)
	require.ErrorContains(t, r.Err, "not today")
}
