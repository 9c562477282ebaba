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
		return &lifecycle.Plan{ID: id, Kind: string(effect), Target: "ncn-w001", Steps: []lifecycle.Step{
			{
				ID: "step", Effect: effect, Do: func(ctx context.Context) error {
					during()
					return lifecycle.CheckLease(ctx)
				},
			},
		}}
	}
	idle := func() {}
	replan := func(context.Context, string, json.RawMessage, json.RawMessage) (*lifecycle.Plan, error) {
		return plan("", lifecycle.Read, idle), nil
	}
	stop := make(chan struct{})
	close(stop)
	for name, j := range map[string]journal.Journal{
		"memory": &journal.Memory{}, "directory": journal.NewDir(t.TempDir()),
	} {
		t.Run(name, func(t *testing.T) {
			ctx, in := t.Context(), engine.WithJournal(j)
			require.NoError(t, engine.Run(ctx, plan("r1", lifecycle.Read, func() {
				require.NoError(t, engine.Run(ctx, plan("w1", lifecycle.Idempotent, idle), in))
				require.ErrorIs(t, engine.Resume(ctx, "r1", replan, in), lifecycle.Conflict,
					"one owner for each run")
			}), in))

			err := engine.Run(ctx, plan("r2", lifecycle.Read, idle), in, lifecycle.WithStop(stop))
			require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))
			require.NoError(t, engine.Run(ctx, plan("w2", lifecycle.Idempotent, func() {
				require.NoError(t, engine.Cancel(ctx, "r2", replan, "a test", in))
				require.NoError(t, engine.Retry(ctx, "r2", replan, in))

				exclusive, cleaning := plan("x1", lifecycle.Read, idle), plan("x2", lifecycle.Read, idle)
				exclusive.Exclusive = true
				cleaning.Finally = []lifecycle.Step{
					{ID: "clean", Effect: lifecycle.Idempotent, Do: lifecycle.CheckLease},
				}
				require.ErrorIs(t, engine.Run(ctx, exclusive, in), lifecycle.Conflict)
				require.ErrorIs(t, engine.Run(ctx, cleaning, in), lifecycle.Conflict)
			}), in))

			pruned, err := journal.Prune(ctx, j, time.Now().Add(time.Hour))
			require.NoError(t, err)
			require.ElementsMatch(t, []string{"r1", "w1"}, pruned)
		})
	}
}
