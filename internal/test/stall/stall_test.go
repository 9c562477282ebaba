package stall_test

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/test/stall"
)

func TestSlowGuestGetsTimeUntilItStalls(t *testing.T) {
	tests := map[string]func(file string, n int) error{
		"a console grows": func(file string, n int) error { return os.Truncate(file, int64(n)) },
		"a disk is overwritten": func(file string, n int) error {
			return os.Chtimes(file, time.Time{}, time.Unix(int64(n), 0))
		},
	}
	for name, write := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dir := t.TempDir()
				pattern := filepath.Join(dir, "guest*")
				ctx := stall.Watch(t.Context(), pattern)
				file := filepath.Join(dir, "guest1")
				require.NoError(t, os.WriteFile(file, nil, 0o600))

				// The guest writes just often enough, for two hours.
				for n := range 12 {
					time.Sleep(10 * time.Minute)
					synctest.Wait()
					require.NoError(t, ctx.Err())
					require.NoError(t, write(file, n+1))
				}

				// It then stalls. A file that does not match the pattern is not progress.
				lastWrite := time.Now()
				time.Sleep(time.Minute)
				require.NoError(t, os.WriteFile(filepath.Join(dir, "other"), nil, 0o600))
				<-ctx.Done()

				require.Equal(t, 11*time.Minute+time.Second, time.Since(lastWrite), "one poll sees the write")
				require.ErrorContains(t, context.Cause(ctx), pattern)
			})
		})
	}
}
