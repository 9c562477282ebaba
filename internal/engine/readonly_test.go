package engine_test

import (
	"context"
	"encoding/json"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/journal"
)

func TestReadOnlyPlanTakesNoLock(t *testing.T) {
	plan := func(id string, effect lifecycle.Effect, during func()) *lifecycle.Plan {
		step := lifecycle.Step{ID: "step", Effect: effect, Do: func(ctx context.Context) error {
			during()
			return lifecycle.CheckLease(ctx)
		}}
		return &lifecycle.Plan{ID: id, Kind: string(effect), Target: "ncn-w001", Steps: []lifecycle.Step{step}}
	}
	idle := func() {}
	replan := func(context.Context, string, json.RawMessage, json.RawMessage) (*lifecycle.Plan, error) {
		return plan("", lifecycle.Read, idle), nil
	}
	stop := make(chan struct{})
	close(stop)

	tests := map[string]journal.Journal{
		"memory": &journal.Memory{}, "directory": journal.NewDir(t.TempDir()),
	}
	for name, j := range tests {
		t.Run(name, func(t *testing.T) {
			ctx := t.Context()
			withJournal := engine.WithJournal(j)

			// A run that changes the node can start during a read-only run.
			require.NoError(t, engine.Run(ctx, plan("r1", lifecycle.Read, func() {
				require.NoError(t, engine.Run(ctx, plan("w1", lifecycle.Idempotent, idle), withJournal))
				require.ErrorIs(t, engine.Resume(ctx, "r1", replan, withJournal), lifecycle.Conflict,
					"one owner for each run")
			}), withJournal))

			// A read-only run can be canceled and retried while another run has the lock.
			err := engine.Run(ctx, plan("r2", lifecycle.Read, idle), withJournal, lifecycle.WithStop(stop))
			require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))
			require.NoError(t, engine.Run(ctx, plan("w2", lifecycle.Idempotent, func() {
				require.NoError(t, engine.Cancel(ctx, "r2", replan, "a test", withJournal))
				require.NoError(t, engine.Retry(ctx, "r2", replan, withJournal))

				// A plan does need the lock if it is exclusive, or if a Finally step writes.
				exclusive, cleaning := plan("x1", lifecycle.Read, idle), plan("x2", lifecycle.Read, idle)
				exclusive.Exclusive = true
				cleaning.Finally = []lifecycle.Step{
					{ID: "clean", Effect: lifecycle.Idempotent, Do: lifecycle.CheckLease},
				}
				require.ErrorIs(t, engine.Run(ctx, exclusive, withJournal), lifecycle.Conflict)
				require.ErrorIs(t, engine.Run(ctx, cleaning, withJournal), lifecycle.Conflict)
			}), withJournal))

			pruned, err := journal.Prune(ctx, j, time.Now().Add(time.Hour))
			require.NoError(t, err)
			require.ElementsMatch(t, []string{"r1", "w1"}, pruned)
		})
	}
}
