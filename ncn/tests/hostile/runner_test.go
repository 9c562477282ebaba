package hostile_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// untypedRunner fails with an error that has no kind, once it has run a number of commands.
type untypedRunner struct {
	lifecycle.Runner
	node string
	left atomic.Int64
}

var errAgent = errors.New("the agent's token has expired")

func (r *untypedRunner) Run(
	ctx context.Context, node lifecycle.Node, cmd lifecycle.Command,
) (lifecycle.Result, error) {
	if node.Name == r.node && r.left.Add(-1) < 0 {
		return lifecycle.Result{}, errAgent
	}
	return r.Runner.Run(ctx, node, cmd)
}

// The runner fails after more and more commands, until the reboot succeeds before the failure.
func TestUntypedErrorOfARunnerIsReportedAsItIs(t *testing.T) {
	stride := level.Sample[int64](7, 1)
	layout := fakes.Layout{Kubeadm: true, Masters: 1, Workers: 2}

	for name, hasBMC := range map[string]bool{"with a BMC": true, "without a BMC": false} {
		for commands, isOver := int64(0), false; !isOver; commands += stride {
			isOver = true // in case -run skips the subtest
			name := fmt.Sprintf("%s after %d commands", name, commands)
			rig.Subtest(t, name, layout, func(t *testing.T, f *rig.Fixture) {
				f.HandleCommand("action.own", succeed)
				f.HandleCommand("check.gpu", succeed)
				runner := &untypedRunner{Runner: f.Exec(), node: "worker1"}
				runner.left.Store(commands)
				f.Site.Exec = runner
				f.Site.Checks = []ncn.Check{{Name: "gpu", Script: "probe"}}
				f.Site.Actions = []ncn.Action{
					{Name: "own", Phase: ncn.Drained, Applies: ncn.Always, Do: ncn.Script{Run: "flash"}},
				}
				if !hasBMC {
					f.Site.Power = nil
				}

				err := ncn.Reboot(t.Context(), f.Site.Host("worker1"))

				isOver = err == nil && commands > 0
				if !isOver {
					require.ErrorIs(t, err, errAgent)
					require.NotErrorIs(t, err, lifecycle.Timeout)
					require.NotErrorIs(t, err, lifecycle.Unavailable)
					require.NotContains(t, err.Error(), "unreachable")
				}
			})
		}
	}
}

func TestUntypedErrorOfARunnerDoesNotShowThatANodeIsDown(t *testing.T) {
	rig.Run(t, fakes.Layout{Workers: 3}, func(t *testing.T, f *rig.Fixture) {
		require.NoError(t, ncn.Backup(t.Context(), f.Site.Host("ncn-w002"), ncn.Worker))
		f.Kubernetes().StopKubelet("ncn-w002")
		time.Sleep(10 * time.Minute) // until the node is NotReady
		f.Site.Exec = &untypedRunner{Runner: f.Site.Exec, node: "ncn-w002"}

		err := ncn.Rebuild(t.Context(), f.Site.Host("ncn-w002"), ncn.Worker, ncn.Unreachable())

		require.ErrorIs(t, err, errAgent)
		require.Equal(t, rig.NeverReinstalled, f.Machine("ncn-w002").Generation())
	})
}

func TestForcedPowerOffNeedsNoWorkingRunner(t *testing.T) {
	rig.Run(t, fakes.Layout{Workers: 3}, func(t *testing.T, f *rig.Fixture) {
		f.Site.Exec = &untypedRunner{Runner: f.Site.Exec, node: "ncn-w002"}

		require.NoError(t, ncn.PowerOff(t.Context(), f.Site.Host("ncn-w002"), ncn.Spec{Force: "it overheats"}))

		require.False(t, f.Machine("ncn-w002").IsUp())
	})
}
