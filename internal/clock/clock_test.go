package clock_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/clock"
)

func TestSleepEndsWithItsTimeOrItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), 90*time.Second)
		defer cancel()

		require.NoError(t, clock.Sleep(ctx, time.Minute))
		require.Equal(t, time.Minute, time.Since(began))

		require.ErrorIs(t, clock.Sleep(ctx, time.Minute), context.DeadlineExceeded)
		require.Equal(t, 90*time.Second, time.Since(began))
	})
}
