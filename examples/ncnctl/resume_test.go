package main

import (
	"context"
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// Resume leaves the run of a host to its rollout, which may have been canceled, also while another rollout waits for the same host.
func TestResumeOfAHostInTwoRollouts(t *testing.T) {
	s := &site.Site{Journal: journal.NewDir(t.TempDir())}
	for _, id := range []string{"a", "b"} {
		ctx, interrupt := context.WithCancel(t.Context())
		plan := &lifecycle.Plan{Kind: "test", Target: "ncn-w001", Steps: []lifecycle.Step{{ID: "test", Effect: lifecycle.Idempotent, Do: func(context.Context) error {
			interrupt()
			return ctx.Err()
		}}}}
		r := &rollout.Rollout{ID: id, Hosts: []string{"ncn-w001"}, Plan: func(context.Context, string) (*lifecycle.Plan, error) { return plan, nil },
			Planner: func(context.Context, string, json.RawMessage, json.RawMessage) (*lifecycle.Plan, error) {
				return plan, nil
			}}
		waits := lifecycle.WithObserver(func(e lifecycle.Event) {
			if e.Run == "b-ncn-w001" && e.Type == lifecycle.EventWait {
				interrupt()
			}
		})
		require.Equal(t, lifecycle.Open, lifecycle.StateOf(r.Run(ctx, lifecycle.WithJournal(s.Journal), waits)))
	}
	open, err := site.OpenRuns(t.Context(), s.Journal, nil)
	require.NoError(t, err)
	require.Len(t, open, 3)
	rollouts, others := rolloutsOf(open)
	require.Len(t, rollouts, 2)
	require.Empty(t, others)
}
