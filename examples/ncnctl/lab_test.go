package main

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/examples/lab"
	"github.com/ncnkit/lifecycle/internal/test/level"
)

func TestRestartedLabHasNoPartiallyRebuiltNodes(t *testing.T) {
	level.SkipIfQuick(t, "waits for nodes in real time")

	first := startLab(t, lab.Config{Kubeadm: true, Speed: 300})
	requireExit(t, first, exitOK, "rebuild", "worker1", "--confirm", "worker1")
	requireExit(t, first, exitOK, "step", "backup", "worker1")
	require.NoError(t, first.Close())

	second, err := lab.Start(t.Context(), lab.Config{Dir: filepath.Dir(first.SiteFile()), Kubeadm: true})
	require.NoError(t, err)
	defer second.Close()

	require.NotContains(t, requireExit(t, second, exitOK, "nodes", "worker1"), "awaiting-restore")
}
