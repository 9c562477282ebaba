package patching_test

import (
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestOutputThatWasCutSaysSo(t *testing.T) {
	tests := map[string]struct {
		on    string
		size  int
		isCut bool
	}{
		"fits on a node":             {"", 4096, false},
		"too long on a node":         {"", 4097, true},
		"fits on the controller":     {ncn.Controller, 500, false},
		"too long on the controller": {ncn.Controller, 501, true},
	}
	for name, tt := range tests {
		rig.Subtest(t, name, twoHosts, func(t *testing.T, f *rig.Fixture) {
			p := newPatchRun(f, "host1")
			f.Site.Actions[0].Do = ncn.Script{On: tt.on, Run: "apt-get -y upgrade"}
			p.handle("action.patch", func(_ *fakes.Machine, out io.Writer) error {
				_, err := io.WriteString(out, strings.Repeat("x", tt.size-3)+"end")
				return err
			})

			require.NoError(t, p.run())

			message := stepsByID(p.status().Hosts[0].Steps)["action-patch"].Message
			require.True(t, strings.HasSuffix(message, "xend"), message)
			require.Equal(t, tt.isCut, strings.Contains(message, "[earlier output truncated]"))
		})
	}
}

func TestScriptOnTheControllerGetsTheJobID(t *testing.T) {
	rig.Run(t, twoHosts, func(t *testing.T, f *rig.Fixture) {
		p := newPatchRun(f, "host1")
		f.Site.ControllerExec = nil // run real processes
		f.Site.Actions[0].Do = ncn.Script{On: ncn.Controller, Run: "#!/bin/sh\necho \"$JOB on $NODE\""}
		f.Site.Checks = []ncn.Check{{Name: "ticket", On: ncn.Controller, Script: `test "$JOB" = january`}}

		require.NoError(t, p.run())

		require.Equal(t, "january on host1", stepsByID(p.status().Hosts[0].Steps)["action-patch"].Message)
	})
}

func TestScriptOnTheControllerGetsTheNodesAddress(t *testing.T) {
	rig.Run(t, twoHosts, func(t *testing.T, f *rig.Fixture) {
		p := newPatchRun(f, "host1")
		f.Site.ControllerExec = nil // run real processes
		f.Site.Actions[0].Do = ncn.Script{On: ncn.Controller, Run: "printenv NODE_ADDR"}
		node, err := f.Site.Inventory.Node(t.Context(), "host1")
		require.NoError(t, err)
		require.NotEmpty(t, node.Addr)

		require.NoError(t, p.run())

		require.Equal(t, node.Addr, stepsByID(p.status().Hosts[0].Steps)["action-patch"].Message)
	})
}
