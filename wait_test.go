package lifecycle_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

func TestWaitReportsOnlyTheCallersDeadlineAsDeadlineExceeded(t *testing.T) {
	tests := map[string]struct {
		deadline, timeout    time.Duration
		wantDeadlineExceeded bool
	}{
		"the caller's deadline expires": {deadline: time.Minute, timeout: time.Hour, wantDeadlineExceeded: true},
		"the wait's timeout expires":    {deadline: time.Hour, timeout: time.Minute},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), tt.deadline)
				defer cancel()
				never := func(context.Context) (bool, string, error) { return false, "still booting", nil }

				err := lifecycle.Wait(ctx, "the node", time.Second, tt.timeout, never)

				require.Equal(t, lifecycle.Timeout, lifecycle.KindOf(err))
				require.Equal(t, tt.wantDeadlineExceeded, errors.Is(err, context.DeadlineExceeded))
			})
		})
	}
}
