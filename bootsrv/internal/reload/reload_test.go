package reload_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv/internal/reload"
)

// After a failure, Periodically retries early and then backs off.
func TestReloadPeriodically(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		var loadedAt []int // seconds since start
		var reports int
		ctx, cancel := context.WithTimeout(t.Context(), 60*time.Second)
		defer cancel()
		load := func(context.Context) error {
			now := time.Since(start)
			loadedAt = append(loadedAt, int(now/time.Second))
			if now < 20*time.Second {
				return errors.New("not yet")
			}
			return nil
		}

		err := reload.Periodically(ctx, 10*time.Second, load, func(error) { reports++ })

		require.NoError(t, err)
		require.Equal(t, []int{0, 1, 3, 7, 15, 25, 35, 45, 55}, loadedAt)
		require.Equal(t, 5, reports)
	})
}

// A hanging load times out. A load that is canceled with ctx is not reported as a failure.
func TestReloadPeriodicallyDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var reports []error
		ctx, cancel := context.WithTimeout(t.Context(), 90*time.Second)
		defer cancel()
		hang := func(ctx context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		}

		err := reload.Periodically(ctx, time.Second, hang, func(err error) { reports = append(reports, err) })

		require.NoError(t, err)
		require.Len(t, reports, 1)
		require.ErrorIs(t, reports[0], context.DeadlineExceeded)
	})
}

func TestReloadPeriodicallyRefuses(t *testing.T) {
	load := func(context.Context) error { t.Error("loaded"); return nil }

	require.ErrorIs(t, reload.Periodically(t.Context(), 0, load, nil), lifecycle.Invalid)
	require.ErrorIs(t, reload.Periodically(t.Context(), time.Second, nil, nil), lifecycle.Invalid)
}
