package reinstall_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/power"
)

// After a cancel, the node has its old system or a new one, and the job can be continued.
func TestKubeadmRebuildCanceledAfterEachStep(t *testing.T) {
	rig.ForEachKubeadmNode(t, func(t *testing.T, name string, hasBMC bool) {
		var steps []string
		rig.RunOnKubeadmNode(t, name, hasBMC, func(t *testing.T, n *rig.KubeadmNode) { steps = n.PlanSteps() })

		stride := level.Size(9, 3, 1)
		for i, step := range steps[:len(steps)-1] {
			if i%stride != 0 && step != "remove" { // replacing the Node is tested at every level
				continue
			}

			t.Run(step, func(t *testing.T) {
				rig.RunOnKubeadmNode(t, name, hasBMC, func(t *testing.T, n *rig.KubeadmNode) {
					n.CancelAfter(step)

					err := n.RunRebuildJob()
					time.Sleep(2 * time.Hour) // long enough for an installation

					n.RequireDisarmed()
					if err != nil { // a late cancel lets the job finish
						if n.Machine.Generation() == rig.NeverReinstalled {
							require.Less(t, i, slices.Index(steps, "admit"), "an admitted installer finishes")
							require.True(t, n.Machine.IsUp(), "the old system runs")
						}
						require.NoError(t, n.ContinueJob())
					}
					n.RequireInService(rig.ReinstalledOnce)
				})
			})
		}
	})
}

func TestRebuildIsResumedDuringTheShutdown(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		ctx, kill := context.WithCancel(t.Context())
		defer kill()
		owner := n.Cluster.Journal().Process("first")
		n.Site.Journal = owner
		n.Site.PollInterval = time.Second
		n.Cluster.OnCall(nil, func(fakes.Call) error {
			if !n.Machine.IsUp() {
				owner.Kill()
				kill()
			}
			return nil
		})

		require.ErrorIs(t, rig.NewJobService(n.Site).Run(ctx, n.Spec(), job.WithID("job")), lifecycle.Canceled)

		n.Cluster.OnCall(nil, nil)
		n.RestartController()
		n.Site.PollInterval = time.Minute

		err := rig.NewJobService(n.Site).Execute(t.Context(), "job")

		require.NoError(t, err)
		n.RequireInService(rig.ReinstalledOnce)
	})
}

func TestDeadOwnerErasesNothing(t *testing.T) {
	for _, step := range []string{"arm", "boot-script", "install-request"} {
		t.Run(step, func(t *testing.T) {
			rig.RunOnKubeadmNodes(t, func(t *testing.T, n *rig.KubeadmNode) {
				n.KillJobAfter(step, n.Spec())

				// The node is power-cycled twice while the job has no owner.
				for range 2 {
					time.Sleep(24 * time.Hour)
					n.PressPowerButton(power.ActionOff)
					time.Sleep(time.Minute)
					n.PressPowerButton(power.ActionOn)
				}

				time.Sleep(time.Hour) // long enough for an installation
				require.Equal(t, rig.NeverReinstalled, n.Machine.Generation())
				require.True(t, n.Machine.IsUp(), "the first request has consumed the install order")

				n.RestartController()
				err := rig.NewJobService(n.Site).Execute(t.Context(), "job")
				require.ErrorIs(t, err, lifecycle.Incomplete, "the resumed run finds the old system running")
				require.Equal(t, rig.NeverReinstalled, n.Machine.Generation())

				require.NoError(t, n.ContinueJob())
				n.RequireInService(rig.ReinstalledOnce)
			})
		})
	}
}
