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

// answerWith replaces the node's answer to one command.
func answerWith(n *rig.KubeadmNode, command string, answer func(lifecycle.Command) error) {
	honest := n.Site.Exec
	n.Site.Exec = rig.ExecFunc(
		func(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
			if node.Name != n.Node || cmd.Name != command {
				return honest.Run(ctx, node, cmd)
			}
			return lifecycle.Result{}, answer(cmd)
		})
}

// The controller runs other nodes too, so one node must not exhaust its memory.
func TestEndlessOutputOfAWorkerIsCutOff(t *testing.T) {
	const floodBytes = 512 << 20
	chunk := bytes.Repeat([]byte("x"), 1<<20)
	for _, command := range []string{
		"ncn.pod-files", "ncn.changed-files", "ncn.checksums", "ncn.volumes", "ncn.unsaved",
	} {
		t.Run(command, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", true, func(n *rig.KubeadmNode) {
				t := n.T
				n.PutText("/etc/kubernetes/manifests/proxy.yaml", "kind: Pod")
				if command == "ncn.volumes" {
					require.NoError(t, n.Machine.AddLocalVolume("data", "/srv/data"))
				}
				answerWith(n, command, func(cmd lifecycle.Command) error {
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

// Each answer is small, but leads to a further file.
func TestEndlessChainOfLinksIsCutOff(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", true, func(n *rig.KubeadmNode) {
		t := n.T
		padding, links := strings.Repeat("x", 1<<20), 0
		answerWith(n, "ncn.pod-files", func(cmd lifecycle.Command) error {
			if links++; links > 512 {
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
	rig.RunOnKubeadmNode(t, "worker2", true, func(n *rig.KubeadmNode) {
		t := n.T
		listing := "dir /" + strings.Repeat("x", 1<<20) + "\n" + strings.Repeat("child a\n", 300) + "end\n"
		answerWith(n, "ncn.pod-files", func(cmd lifecycle.Command) error {
			_, err := io.WriteString(cmd.Stdout, listing)
			return err
		})

		require.ErrorIs(t, n.Rebuild(), output.ErrTooLarge)
	})
}
