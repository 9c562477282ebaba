package hostile_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/output"
	"github.com/ncnkit/lifecycle/internal/test/rig"
)

// respondWith replaces the node's response to one command.
func respondWith(n *rig.KubeadmNode, command string, respond func(lifecycle.Command) error) {
	honest := n.Site.Exec
	n.Site.Exec = rig.ExecFunc(
		func(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
			if node.Name != n.Node || cmd.Name != command {
				return honest.Run(ctx, node, cmd)
			}
			return lifecycle.Result{}, respond(cmd)
		})
}

// The controller runs other nodes too, so one node must not exhaust its memory.
func TestEndlessOutputOfAWorkerIsCutOff(t *testing.T) {
	const floodBytes = 512 << 20
	chunk := bytes.Repeat([]byte("x"), 1<<20)
	commands := []string{
		"ncn.pod-files", "ncn.changed-files", "ncn.checksums", "ncn.volumes", "ncn.unsaved", "ncn.rescue-list",
	}

	for _, command := range commands {
		t.Run(command, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				n.WriteFile("/etc/kubernetes/manifests/proxy.yaml", "kind: Pod")
				if command == "ncn.volumes" {
					require.NoError(t, n.Machine.AddLocalVolume("data", "/srv/data"))
				}
				respondWith(n, command, func(cmd lifecycle.Command) error {
					for range floodBytes / len(chunk) {
						if _, err := cmd.Stdout.Write(chunk); err != nil {
							return err
						}
					}
					return nil
				})

				require.ErrorIs(t, n.Rebuild(), output.ErrTooLarge)

				n.RequireOldSystem()
			})
		})
	}
}

// Each response is small, but leads to a further file.
func TestEndlessChainOfLinksIsCutOff(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		padding := strings.Repeat("x", 1<<20)
		links := 0
		respondWith(n, "ncn.pod-files", func(cmd lifecycle.Command) error {
			links++
			if links > 512 { // ends the test if the limit is missing
				return lifecycle.Precondition
			}
			name := cmd.Args[len(cmd.Args)-1]
			_, err := fmt.Fprintf(cmd.Stdout, "file %s\nlink /opt/%d\nreal %s\nend\n", name, links, padding)
			return err
		})

		require.ErrorIs(t, n.Rebuild(), output.ErrTooLarge)
	})
}

// The controller joins the directory's name with each child.
func TestShortListingOfLongPathsIsCutOff(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		listing := "dir /" + strings.Repeat("x", 1<<20) + "\n" + strings.Repeat("child a\n", 300) + "end\n"
		respondWith(n, "ncn.pod-files", func(cmd lifecycle.Command) error {
			_, err := io.WriteString(cmd.Stdout, listing)
			return err
		})

		require.ErrorIs(t, n.Rebuild(), output.ErrTooLarge)
	})
}
