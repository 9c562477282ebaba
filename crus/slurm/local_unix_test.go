//go:build unix

package slurm_test

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus/slurm"
)

// A child that survives its script could reboot a node after the reboot was given up.
func TestLocalEndsTheChildrenOfAScript(t *testing.T) {
	fifo := filepath.Join(t.TempDir(), "fifo")
	require.NoError(t, syscall.Mkfifo(fifo, 0o600))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	ended := make(chan error, 1)
	go func() {
		_, err := slurm.Local{}.Run(ctx, lifecycle.Node{}, lifecycle.Command{
			Name: "test", Args: []string{fifo}, Stdout: io.Discard,
			Script: `read -r fifo; (sleep 20; echo survived) >"$fifo"; true`,
		})
		ended <- err
	}()
	child, err := os.Open(fifo) // returns when the child runs
	require.NoError(t, err)
	defer child.Close()

	cancel()

	output, err := io.ReadAll(child)
	require.NoError(t, err)
	require.Empty(t, string(output))
	require.ErrorIs(t, <-ended, lifecycle.Unknown)
}
