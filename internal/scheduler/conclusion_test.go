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

// oneStepPlan returns a plan whose only step calls work.
func oneStepPlan(host string, work func(context.Context) error) *lifecycle.Plan {
	steps := []lifecycle.Step{{ID: "work", Effect: lifecycle.Idempotent, Timeout: 2 * time.Hour, Do: work}}
	return &lifecycle.Plan{Kind: "test", Target: host, Steps: steps}
}

func TestConclusionsAreRecorded(t *testing.T) {
	conclusions := map[string]rollout.Conclusion{
		"noted":    {Note: "stays out"},
		"left":     {Skipped: true, Note: "asleep"},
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
		return oneStepPlan(host, work), nil
	}
	j := journal.NewMemory()

	require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(r.Run(t.Context(), engine.WithJournal(j))))

	status, err := scheduler.Load(t.Context(), j, r.ID)
	require.NoError(t, err)
	require.Equal(t, "not verified", status.Hosts.Halted)
	wantHosts := []struct {
		outcome lifecycle.Outcome
		message string
	}{
		{lifecycle.OutcomeDone, "^stays out$"},
		{lifecycle.OutcomeSkipped, "^asleep$"},
		{lifecycle.OutcomeDeferred, "^no response; dead$"},
		{lifecycle.OutcomeFailed, "no disk; stays out$"},
		{"", "^$"}, // never started
	}
	for i, want := range wantHosts {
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
		return oneStepPlan(host, work), nil
	}
	j := journal.NewMemory()

	for range 3 {
		require.ErrorIs(t, r.Run(t.Context(), engine.WithJournal(j)), lifecycle.Deferred)
		reopen(t, j, r.ID)
	}

	require.Equal(t, map[string]int{"gpu": 3, "gpu_2": 1}, runs)
}

func TestIdleHostIsACanaryOnlyIfItWasVerified(t *testing.T) {
	tests := map[string]struct {
		first          rollout.Conclusion
		wantBeforeSoak int // number of hosts
	}{
		"idle":     {first: rollout.Conclusion{Idle: true}, wantBeforeSoak: 2},
		"verified": {first: rollout.Conclusion{Idle: true, Verified: true}, wantBeforeSoak: 1},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var starts []time.Time
				r := scheduler.Rollout{Rollout: rollout.Rollout{Hosts: []string{"a", "b", "c"}}}
				r.Policy.Canary, r.Policy.Waves.Soak = 1, lifecycle.Duration(time.Hour)
				r.Conclude = func(_ rollout.Progress, run journal.Status) rollout.Conclusion {
					return map[string]rollout.Conclusion{"a": tt.first}[run.Target]
				}
				r.Plan = func(_ context.Context, host string) (*lifecycle.Plan, error) {
					work := func(context.Context) error { starts = append(starts, time.Now()); return nil }
					return oneStepPlan(host, work), nil
				}
				j := journal.NewMemory()

				require.NoError(t, r.Run(t.Context(), engine.WithJournal(j)))

				followsSoak := func(start time.Time) bool { return start.Sub(starts[0]) >= time.Hour }
				require.Equal(t, tt.wantBeforeSoak, slices.IndexFunc(starts, followsSoak))
				status, err := scheduler.Load(t.Context(), j, r.ID)
				require.NoError(t, err)
				require.True(t, status.Hosts.Hosts[0].Idle)
			})
		})
	}
}
