package deadline_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/deadline"
)

// A transfer makes progress for an hour inside a 10-minute timeout, and then ends in various ways.
func TestTimeoutAroundATransfer(t *testing.T) {
	succeed := func(context.Context) error { return nil }
	fail := func(context.Context) error { return lifecycle.Unavailable }
	stall := func(ctx context.Context) error {
		<-ctx.Done()
		return ctx.Err()
	}
	tests := map[string]struct {
		end         func(context.Context) error
		callerLimit time.Duration
		want        lifecycle.Kind
		expires     time.Duration // when the enclosing timeout ends
	}{
		"success does not count": {end: succeed, callerLimit: 9 * time.Hour, expires: 70 * time.Minute},
		"temporary failure counts": {
			end: fail, callerLimit: 9 * time.Hour, want: lifecycle.Unavailable, expires: time.Hour,
		},
		"stall": {end: stall, callerLimit: 9 * time.Hour, want: lifecycle.Timeout, expires: 90 * time.Minute},
		"caller's deadline": {
			end: stall, callerLimit: 65 * time.Minute, want: lifecycle.Timeout, expires: 65 * time.Minute,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				ctx, cancel := context.WithTimeout(t.Context(), tt.callerLimit)
				defer cancel()
				ctx, cancel = deadline.WithTimeout(ctx, 10*time.Minute)
				defer cancel()
				ctx, cancel = context.WithCancel(ctx)
				defer cancel()

				err := deadline.Transfer(ctx, "copying", 30*time.Minute, func(ctx context.Context) error {
					end, _ := ctx.Deadline()
					require.Equal(t, tt.callerLimit, end.Sub(began))
					for range 3 {
						time.Sleep(20 * time.Minute) // each pause is within the limit, but their sum is not
						deadline.ReportProgress(ctx)
					}
					return tt.end(ctx)
				})

				require.Equal(t, tt.want, lifecycle.KindOf(err))
				require.ErrorIs(t, stall(ctx), context.DeadlineExceeded)
				require.Equal(t, tt.expires, time.Since(began))
			})
		})
	}
}

func TestCancellationIsVisibleAtOnce(t *testing.T) {
	parent, cancel := context.WithCancelCause(t.Context())
	ctx, stop := deadline.WithTimeout(parent, time.Hour)
	defer stop()

	cancel(lifecycle.Conflict)

	require.ErrorIs(t, ctx.Err(), context.Canceled)
	require.ErrorIs(t, context.Cause(ctx), lifecycle.Conflict)
}
