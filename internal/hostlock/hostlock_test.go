package hostlock_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/hostlock"
)

func TestHostLocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var locks hostlock.Locks
		unlock, err := locks.Lock(t.Context(), "a")
		require.NoError(t, err)

		other, err := locks.Lock(t.Context(), "b")
		require.NoError(t, err, "another host is free")
		other()

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err = locks.Lock(ctx, "a")
		require.ErrorIs(t, err, lifecycle.Timeout)

		unlock()
		unlock() // harmless
		unlock, err = locks.Lock(t.Context(), "a")
		require.NoError(t, err)
		unlock()
	})
}
