package hostile_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/level"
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

func TestUntypedErrorOfARunnerIsReportedAsItIs(t *testing.T) {
	stride := level.Sample[int64](7, 1)
	for name, hasBMC := range map[string]bool{"with a BMC": true, "without a BMC": false} {
		for commands, isOver := int64(0), false; !isOver; commands += stride {
			isOver = true
			t.Run(fmt.Sprintf("%s after %d commands", name, commands), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 2})
					succeed := func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error { return nil }
					cluster.HandleCommand("action.own", succeed)
					cluster.HandleCommand("check.gpu", succeed)
					site, runner := cluster.Site(), &untypedRunner{Runner: cluster.Exec(), node: "worker1"}
					runner.left.Store(commands)
					site.Exec, site.Checks = runner, []ncn.Check{{Name: "gpu", Script: "probe"}}
					site.Actions = []ncn.Action{
						{Name: "own", Phase: ncn.Drained, Applies: ncn.Always, Do: ncn.Script{Run: "flash"}},
					}
					if !hasBMC {
						site.Power = nil
					}

					err := ncn.Reboot(t.Context(), site.Host("worker1"))

					if isOver = err == nil && commands > 0; !isOver {
						require.ErrorIs(t, err, errAgent)
						require.NotErrorIs(t, err, lifecycle.Timeout)
						require.NotErrorIs(t, err, lifecycle.Unavailable)
						require.NotContains(t, err.Error(), "unreachable")
					}
				})
			})
		}
	}
}

func TestUntypedErrorOfARunnerDoesNotShowThatANodeIsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 3})
		site := cluster.Site()
		require.NoError(t, ncn.Backup(t.Context(), site.Host("ncn-w002"), ncn.Worker))
		cluster.Kubernetes().StopKubelet("ncn-w002")
		time.Sleep(10 * time.Minute)
		site.Exec = &untypedRunner{Runner: site.Exec, node: "ncn-w002"}

		err := ncn.Rebuild(t.Context(), site.Host("ncn-w002"), ncn.Worker, ncn.Unreachable())

		require.ErrorIs(t, err, errAgent)
		require.Equal(t, 1, cluster.Machine("ncn-w002").Generation())
	})
}

func TestForcedPowerOffNeedsNoWorkingRunner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 3})
		site := cluster.Site()
		site.Exec = &untypedRunner{Runner: site.Exec, node: "ncn-w002"}

		require.NoError(t, ncn.PowerOff(t.Context(), site.Host("ncn-w002"), ncn.Spec{Force: "it overheats"}))

		require.False(t, cluster.Machine("ncn-w002").IsUp())
	})
}
