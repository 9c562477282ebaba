package scheduler_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/scheduler"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

func TestConclusionsAreRecorded(t *testing.T) {
	conclusions := map[string]rollout.Conclusion{
		"noted": {Note: "stays out"}, "left": {Skipped: true, Note: "asleep"},
		"deferred": {Skipped: true, Note: "dead", Deferred: "no response"},
		"broken":   {Skipped: true, Note: "stays out", Halt: "not verified"},
	}
	r := scheduler.Rollout{Rollout: rollout.Rollout{Hosts: []string{"noted", "left", "deferred", "broken", "last"}}}
	r.Policy.Budget.Total.Count = 3
	r.Conclude = func(_ rollout.Progress, run journal.Status) rollout.Conclusion { return conclusions[run.Target] }
	r.Plan = func(_ context.Context, host string) (*lifecycle.Plan, error) {
		work := func(context.Context) error {
			if host == "broken" {
				return lifecycle.Precondition.Errorf("no disk")
			}
			return nil
		}
		steps := []lifecycle.Step{{ID: "work", Effect: lifecycle.Idempotent, Do: work}}
		return &lifecycle.Plan{Kind: "test", Target: host, Steps: steps}, nil
	}
	j := journal.NewMemory()
	require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(r.Run(t.Context(), engine.WithJournal(j))))

	status, err := scheduler.Load(t.Context(), j, r.ID)
	require.NoError(t, err)
	require.Equal(t, "not verified", status.Hosts.Halted)
	for i, want := range []struct {
		outcome lifecycle.Outcome
		message string
	}{
		{lifecycle.OutcomeDone, "^stays out$"}, {lifecycle.OutcomeSkipped, "^asleep$"},
		{lifecycle.OutcomeDeferred, "^no response; dead$"},
		{lifecycle.OutcomeFailed, "no disk; stays out$"}, {"", "^$"},
	} {
		require.Equal(t, want.outcome, status.Hosts.Hosts[i].Outcome)
		require.Regexp(t, want.message, status.Hosts.Hosts[i].Message)
	}
}

// The usual ID of the second run of "gpu" is that of the first run of "gpu_2".
func TestDeferredHostDoesNotTakeTheRunOfAnotherHost(t *testing.T) {
	runs := map[string]int{}
	r := scheduler.Rollout{Rollout: rollout.Rollout{Hosts: []string{"gpu", "gpu_2"}}}
	r.Conclude = func(_ rollout.Progress, run journal.Status) rollout.Conclusion {
		return rollout.Conclusion{Deferred: map[string]string{"gpu": "asleep"}[run.Target]}
	}
	r.Plan = func(_ context.Context, host string) (*lifecycle.Plan, error) {
		work := func(context.Context) error { runs[host]++; return nil }
		steps := []lifecycle.Step{{ID: "work", Effect: lifecycle.Idempotent, Do: work}}
		return &lifecycle.Plan{Kind: "test", Target: host, Steps: steps}, nil
	}
	j := journal.NewMemory()
	admit := func(scheduler.Status) error { return nil }
	for range 3 {
		require.ErrorIs(t, r.Run(t.Context(), engine.WithJournal(j)), lifecycle.Deferred)
		old, err := scheduler.Load(t.Context(), j, r.ID)
		require.NoError(t, err)
		require.NoError(t, scheduler.Reopen(t.Context(), old, scheduler.Reopening{}, admit, engine.WithJournal(j)))
	}
	require.Equal(t, map[string]int{"gpu": 3, "gpu_2": 1}, runs)
}

func TestIdleHostIsACanaryOnlyIfItWasVerified(t *testing.T) {
	for name, c := range map[string]struct {
		first          rollout.Conclusion
		wantBeforeSoak int // number of hosts
	}{
		"idle":     {rollout.Conclusion{Idle: true}, 2},
		"verified": {rollout.Conclusion{Idle: true, Verified: true}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var starts []time.Time
				r := scheduler.Rollout{Rollout: rollout.Rollout{Hosts: []string{"a", "b", "c"}}}
				r.Policy.Canary, r.Policy.Waves.Soak = 1, lifecycle.Duration(time.Hour)
				r.Conclude = func(_ rollout.Progress, run journal.Status) rollout.Conclusion {
					return map[string]rollout.Conclusion{"a": c.first}[run.Target]
				}
				r.Plan = func(_ context.Context, host string) (*lifecycle.Plan, error) {
					work := func(context.Context) error { starts = append(starts, time.Now()); return nil }
					steps := []lifecycle.Step{{ID: "work", Effect: lifecycle.Idempotent, Do: work}}
					return &lifecycle.Plan{Kind: "test", Target: host, Steps: steps}, nil
				}
				j := journal.NewMemory()

				require.NoError(t, r.Run(t.Context(), engine.WithJournal(j)))

				followsSoak := func(start time.Time) bool { return start.Sub(starts[0]) >= time.Hour }
				require.Equal(t, c.wantBeforeSoak, slices.IndexFunc(starts, followsSoak))
				status, err := scheduler.Load(t.Context(), j, r.ID)
				require.NoError(t, err)
				require.True(t, status.Hosts.Hosts[0].Idle)
			})
		})
	}
}
