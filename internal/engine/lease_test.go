package engine_test

import (
	"context"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/journal"
)

// An owner that has lost its lease has no effect, even if no other owner has written a record.
func TestFenceChecksTheLease(t *testing.T) {
	countEffects := func(j journal.Journal, meanwhile func()) (n int) {
		step := lifecycle.Step{ID: "power-off", Effect: lifecycle.OneShot, Do: func(ctx context.Context) error {
			meanwhile()
			err := lifecycle.CheckLease(ctx)
			if err == nil {
				n++
			}
			return err
		}}
		plan := &lifecycle.Plan{ID: "r1", Kind: "test", Target: "n1", Steps: []lifecycle.Step{step}}
		_ = engine.Run(t.Context(), plan, engine.WithJournal(j))
		return n
	}

	t.Run("the lease is intact", func(t *testing.T) {
		require.Equal(t, 1, countEffects(journal.NewDir(t.TempDir()), func() {}))
	})

	t.Run("another owner has the lease", func(t *testing.T) {
		shared := journal.NewMemory()
		old := shared.Process("old")
		takeOver := func() {
			old.ExpireLeases()
			_, err := shared.Acquire(t.Context(), "n1", "r1", "new")
			require.NoError(t, err)
		}

		require.Zero(t, countEffects(old, takeOver))
	})

	t.Run("the journal was moved", func(t *testing.T) {
		dir := filepath.Join(t.TempDir(), "journal")
		move := func() { require.NoError(t, os.Rename(dir, dir+"-moved")) }

		require.Zero(t, countEffects(journal.NewDir(dir), move))
	})
}
