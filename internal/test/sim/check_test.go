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

// singleStepWork returns a Work that runs one step on every worker, under a journal.
func singleStepWork(step lifecycle.Step) sim.Work {
	planner := func(p *sim.Process, host string) *lifecycle.Plan {
		s := step
		s.ID = "only"
		do := s.Do
		s.Do = func(ctx context.Context) error { return do(context.WithValue(ctx, hostKey{}, p.Site.Host(host))) }
		return &lifecycle.Plan{
			Kind: "test", Target: host, Args: fmt.Appendf(nil, "%q", host), Steps: []lifecycle.Step{s},
		}
	}
	return sim.Plans(1, func(_ context.Context, p *sim.Process, host string) (*lifecycle.Plan, error) {
		plan := planner(p, host)
		plan.ID = p.Site.NewID()
		return plan, nil
	}, func(p *sim.Process) lifecycle.Planner {
		return func(_ context.Context, _ string, args, _ json.RawMessage) (*lifecycle.Plan, error) {
			return planner(p, string(args[1:len(args)-1])), nil
		}
	})
}

type hostKey struct{}

// A program that waits for ever is found, and the story names what it waited for.
func TestFindsSilentWait(t *testing.T) {
	r := sim.Run(t, sim.Config{
		Layout: fakes.Layout{Release: fakes.CSM12, Workers: 1},
		Work: singleStepWork(lifecycle.Step{Effect: lifecycle.Idempotent, Timeout: 1000 * time.Hour,
			Do: func(ctx context.Context) error {
				return lifecycle.Wait(ctx, "the cows to come home", time.Minute, 1000*time.Hour,
					func(context.Context) (bool, string, error) {
						return false, "none is in sight", nil
					})
			}}),
	})
	require.True(t, r.Violated("I11"), "%v", r.Violations)
	require.Contains(t, r.Report(), "the cows to come home: none is in sight")
}

// A panic is reported as a violation with its seed, and does not abort the test.
func TestFindsPanic(t *testing.T) {
	r := sim.Run(t, sim.Config{
		Layout: fakes.Layout{Release: fakes.CSM12, Workers: 1},
		Work: singleStepWork(lifecycle.Step{Effect: lifecycle.Read, Do: func(context.Context) error {
			return errors.New(strings.Repeat("x", -1))
		}}),
	})
	require.True(t, r.Violated("panic"), "%v", r.Violations)
}

// A step that leaves a node armed after an error is found, and Shrink reduces the faults to the one
// that matters.
func TestShrink(t *testing.T) {
	cfg := sim.Config{
		Layout: fakes.Layout{Release: fakes.CSM12, Workers: 3}, MaxFaults: 8, FaultHorizon: 30,
		Faults: []sim.Kind{sim.Slow, sim.Refuse, sim.AdminParam, sim.ClockStep},
		Work: singleStepWork(lifecycle.Step{Effect: lifecycle.Idempotent, Do: func(ctx context.Context) error {
			h := ctx.Value(hostKey{}).(ncn.Host)
			api := clusterFromContext(ctx)
			if err := bss.ArmDiskWipe(ctx, api.BSS(), api.Machine(h.Name).XName()); err != nil {
				return err
			}
			if _, err := api.BSS().LastFetchTime(ctx, api.Machine(h.Name).XName(), bss.BootScript); err != nil {
				return err // it stays armed
			}
			return bss.DisarmDiskWipe(ctx, api.BSS(), api.Machine(h.Name).XName())
		}}),
	}
	work := cfg.Work
	cfg.Work = func(ctx context.Context, p *sim.Process) error {
		return work(context.WithValue(ctx, clusterKey{}, p.Cluster), p)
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
		require.Equal(t, small.Hash, again.Hash, "what is printed can be replayed")
		return
	}
	t.Fatal("no seed breaks I7 with three faults")
}

type clusterKey struct{}

func clusterFromContext(ctx context.Context) *fakes.Cluster {
	return ctx.Value(clusterKey{}).(*fakes.Cluster)
}

// A killed controller makes no further calls.
func TestKilledControllerMakesNoCalls(t *testing.T) {
	kills := 0
	runs := level.Size(5, 5, 50)
	for seed := range uint64(runs) {
		r := sim.Run(t, sim.Config{
			Seed: seed, Layout: fakes.Layout{Release: fakes.CSM12, Workers: 2}, MaxFaults: 4,
			Faults: []sim.Kind{sim.Crash, sim.CrashAfter}, Work: sim.Rebuilds(2, ncn.Spec{}),
		})
		dead := map[string]int{}
		for _, f := range r.Faults {
			kills++
			dead[f.Detail[:2]] = f.Step
		}
		for _, e := range r.Trace {
			if at, ok := dead[e.Process]; ok && e.Step > at {
				t.Fatalf("seed %d: %v, killed at call %d", seed, e, at)
			}
		}
	}
	require.Positive(t, kills)
}

// The error of a Work is in the result.
func TestWorkErrorIsInResult(t *testing.T) {
	r := sim.Run(t, sim.Config{Layout: fakes.Layout{Release: fakes.CSM12, Workers: 1},
		Work: func(ctx context.Context, p *sim.Process) error {
			return errors.New("not today")
		}})
	require.Empty(t, r.Runs)
	require.ErrorContains(t, r.Err, "not today")
}
