package main

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/sitefile"
)

// The command starts a usable lab, reports violations, and exits cleanly when it is interrupted.
func TestLab(t *testing.T) {
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	dir := t.TempDir()
	flags := serveFlags{
		Dir: filepath.Join(dir, "lab"), ReadyFile: filepath.Join(dir, "ready"),
		Masters: new(0), Workers: new(1), Storage: new(0), Speed: 100,
	}

	read, write := io.Pipe()
	ended := make(chan error, 1)
	var log bytes.Buffer
	go func() {
		err := flags.serveLab(ctx, write, &log)
		ended <- err
		_ = write.CloseWithError(io.EOF)
	}()
	output := make([]byte, 1<<12)
	n, err := io.ReadAtLeast(read, output, 1)
	require.NoError(t, err, log.String())
	require.Contains(t, string(output[:n]), "The lab is up")
	go func() { _, _ = io.Copy(io.Discard, read) }()

	s, err := sitefile.Load(filepath.Join(flags.Dir, "site.yaml"))
	require.NoError(t, err)
	defer s.Close()
	nodes, err := s.NCN.Inventory.Nodes(ctx)
	require.NoError(t, err)
	require.Len(t, nodes, 1)

	check := controlFlags{Dir: flags.Dir}
	require.NoError(t, check.checkInvariants(ctx, io.Discard))
	require.NoError(t, bss.ArmDiskWipe(ctx, s.CSM.BSS, nodes[0].XName))
	var verdict bytes.Buffer
	require.Error(t, check.checkInvariants(ctx, &verdict), "the node was left armed")
	require.Contains(t, verdict.String(), "I7")

	interrupt()
	require.NoError(t, <-ended)
	require.Error(t, check.checkInvariants(t.Context(), io.Discard), "the lab has ended")
	ready, err := os.ReadFile(flags.ReadyFile)
	require.NoError(t, err)
	require.Equal(t, filepath.Join(flags.Dir, "site.yaml"), strings.TrimSpace(string(ready)))
}

func TestEachRoleDefaultsToThreeNodes(t *testing.T) {
	// The counts are masters, workers and storage nodes.
	tests := map[string][3]int{
		"":                        {3, 3, 3},
		"--workers 5":             {3, 5, 3},
		"--masters 1 --storage 0": {1, 3, 0},
		"--kubeadm --workers 5":   {3, 5, 0},
		"--sls main.go":           {},
	}
	for args, want := range tests {
		t.Run(cmp.Or(args, "no flags"), func(t *testing.T) {
			var flags serveFlags
			_, err := kong.Must(&flags).Parse(strings.Fields("--dir lab " + args))
			require.NoError(t, err)

			cfg, err := flags.buildConfig()

			require.NoError(t, err)
			require.Equal(t, want, [3]int{cfg.Masters, cfg.Workers, cfg.Storage}, args)
		})
	}

	t.Run("no nodes", func(t *testing.T) {
		_, err := (&serveFlags{Kubeadm: true, Masters: new(0), Workers: new(0)}).buildConfig()
		require.Error(t, err)
	})
}

func TestCommandsChangeOnlyTheNamedNodes(t *testing.T) {
	dir := t.TempDir()
	l, err := lab.Start(t.Context(), lab.Config{Dir: dir, Kubeadm: true})
	require.NoError(t, err)
	defer l.Close()
	post := func(path, node string) error {
		return (&nodeFlags{Lab: controlFlags{Dir: dir}, Nodes: []string{node}}).postNodes(t.Context(), path)
	}

	require.NoError(t, post("/lab/need-reboot", "worker1"))
	require.NoError(t, post("/lab/crash", "worker2"))
	require.ErrorContains(t, post("/lab/crash", "worker9"), "worker9")

	var needReboot, down []string
	for _, m := range l.Cluster().Machines() {
		if _, err := m.Stat("/run/reboot-required"); err == nil {
			needReboot = append(needReboot, m.Name())
		}
		if !m.IsUp() {
			down = append(down, m.Name())
		}
	}
	require.Equal(t, []string{"worker1"}, needReboot)
	require.Equal(t, []string{"worker2"}, down)
}
