package main

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/internal/test/level"
)

func TestRestartedLabHasNoPartiallyRebuiltNodes(t *testing.T) {
	level.SkipIfQuick(t, "waits for nodes in real time")

	first := startLab(t, lab.Config{Kubeadm: true, Speed: 300})
	requireExit(t, first, exitOK, "rebuild", "worker1", "--confirm", "worker1")
	requireExit(t, first, exitOK, "backup", "worker1")
	require.NoError(t, first.Close())

	// Restart the lab in the directory that the first lab left behind.
	second, err := lab.Start(t.Context(), lab.Config{Dir: filepath.Dir(first.SiteFile()), Kubeadm: true})
	require.NoError(t, err)
	defer second.Close()
	output := requireExit(t, second, exitOK, "nodes", "worker1")

	require.NotContains(t, output, "awaiting-restore")
}
