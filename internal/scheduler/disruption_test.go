package scheduler_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/scheduler"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// Unavailable lists the whole cluster. A rollout calls Unavailable right before each start, and not
// while it is full or waits for its time.
func TestUnavailableIsCalledOnlyWhenAHostCouldStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls, starts []time.Time
		r := scheduler.Rollout{
			Rollout: rollout.Rollout{
				Hosts:  hostNames(3),
				Policy: rollout.Policy{NotBefore: time.Now().Add(24 * time.Hour)},
			},
		}
		r.Unavailable = func(context.Context) ([]lifecycle.Disruption, error) {
			calls = append(calls, time.Now())
			return nil, nil
		}
		r.Plan = func(_ context.Context, host string) (*lifecycle.Plan, error) {
			starts = append(starts, time.Now())
			work := func(context.Context) error { time.Sleep(time.Hour); return nil }
			return oneStepPlan(host, work), nil
		}

		require.NoError(t, r.Run(t.Context()))

		require.Len(t, starts, 3)
		require.Equal(t, starts, calls)
	})
}
