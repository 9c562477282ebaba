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
func TestFenceAsksForTheLease(t *testing.T) {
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
	require.Equal(t, 1, countEffects(journal.NewDir(t.TempDir()), func() {}))

	shared := journal.NewMemory()
	old := shared.Process("old")
	require.Zero(t, countEffects(old, func() {
		old.ExpireLeases()
		_, err := shared.Acquire(t.Context(), "n1", "r1", "new")
		require.NoError(t, err)
	}), "effects while another owner has the lease")

	dir := filepath.Join(t.TempDir(), "journal")
	require.Zero(t, countEffects(journal.NewDir(dir), func() {
		require.NoError(t, os.Rename(dir, dir+"-moved"))
	}), "effects after the journal was moved away")
}
