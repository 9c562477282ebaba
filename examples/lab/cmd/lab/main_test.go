package main

import (
	"bytes"
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/examples/site"
)

// A lab says where its site file is, and ends without an error when it is interrupted.
func TestLab(t *testing.T) {
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	dir := t.TempDir()
	f := serveFlags{Dir: filepath.Join(dir, "lab"), Workers: 1, Speed: 100, ReadyFile: filepath.Join(dir, "ready")}
	read, write := io.Pipe()
	ended := make(chan error, 1)
	var log bytes.Buffer
	go func() {
		err := f.serveLab(ctx, write, &log)
		ended <- err
		_ = write.CloseWithError(io.EOF)
	}()
	said := make([]byte, 1<<12)
	n, err := io.ReadAtLeast(read, said, 1)
	require.NoError(t, err, log.String())
	require.Contains(t, string(said[:n]), "The lab is up")
	go func() { _, _ = io.Copy(io.Discard, read) }()

	s, err := site.Load(filepath.Join(f.Dir, "site.yaml"))
	require.NoError(t, err)
	defer s.Close()
	nodes, err := s.NCN.Inventory.Nodes(ctx)
	require.NoError(t, err)
	require.Len(t, nodes, 1)

	check := checkFlags{Dir: f.Dir}
	require.NoError(t, check.checkInvariants(ctx, io.Discard))
	require.NoError(t, bss.ArmDiskWipe(ctx, s.CSM.BSS, nodes[0].XName))
	var verdict bytes.Buffer
	require.Error(t, check.checkInvariants(ctx, &verdict), "the node was left armed")
	require.Contains(t, verdict.String(), "I7")

	interrupt()
	require.NoError(t, <-ended)
	require.Error(t, check.checkInvariants(t.Context(), io.Discard), "the lab has ended")
	ready, err := os.ReadFile(f.ReadyFile)
	require.NoError(t, err)
	require.Equal(t, filepath.Join(f.Dir, "site.yaml"), strings.TrimSpace(string(ready)))
}
