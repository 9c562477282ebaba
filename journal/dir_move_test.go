package journal_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
)

func TestMovedJournalRefusesWork(t *testing.T) {
	ctx, dir := t.Context(), t.TempDir()
	j, other := journal.NewDir(dir), journal.NewDir(dir)
	var began []time.Time
	// move moves the journal with a transfer that returns result.
	move := func(to string, result error) error {
		return j.Move(ctx, to, func(_ context.Context, at time.Time) error {
			_, err := other.Acquire(ctx, "n2", "r2", "other")
			require.ErrorAs(t, err, new(*journal.MovedError), "no run begins during the transfer")
			began = append(began, at)
			return result
		})
	}

	// A journal that is in use cannot be moved.
	lease, err := other.Acquire(ctx, "n1", "r1", "other")
	require.NoError(t, err)
	plan := &journal.PlanRecord{Kind: "test", Target: "n1"}
	require.NoError(t, other.Append(ctx, lease, journal.Record{Type: journal.RecordPlan, Plan: plan}))
	require.ErrorAs(t, move("there", nil), new(*lifecycle.LockedError))
	require.Empty(t, began)
	require.NoError(t, other.Release(ctx, lease))

	// A transfer that has certainly failed is undone.
	require.ErrorIs(t, move("there", lifecycle.Unavailable.Errorf("no route")), lifecycle.Unavailable)
	require.NoError(t, other.CheckNotMoved(), "no copy exists")

	// After a transfer with an unknown outcome, the move can only be finished.
	require.ErrorIs(t, move("there", lifecycle.Unknown.Errorf("no response")), lifecycle.Unknown)
	require.ErrorIs(t, move("there", lifecycle.Unavailable.Errorf("no route")), lifecycle.Unknown)
	require.ErrorAs(t, move("elsewhere", nil), new(*journal.MovedError), "a copy may exist")
	require.NoError(t, move("there", nil))
	require.True(t, began[1].Equal(began[3]), "a repeated transfer gets the time of the first attempt")

	// The old location accepts no runs and no requests.
	_, err = other.Acquire(ctx, "n1", "r1", "other")
	require.ErrorAs(t, err, new(*journal.MovedError))
	require.ErrorAs(t, other.Signal(ctx, "r1", journal.Request{Action: journal.ActionCancel}),
		new(*journal.MovedError))
}
