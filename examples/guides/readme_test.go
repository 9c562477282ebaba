package guides

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

func rebootWorker(ctx context.Context, site *ncn.Site) error {
	return ncn.Reboot(ctx, site.Host("worker1"))
}

func wipeStorageNode(ctx context.Context, site *ncn.Site) error {
	return ncn.Wipe(ctx, site.Host("ncn-s001"), ncn.Storage)
}

func rollOutComputeImage(ctx context.Context, hsm crus.Groups, bos crus.Boot, slurm crus.WLM, j journal.Journal) error {
	spec := crus.Spec{
		StartingLabel: "to-upgrade", UpgradingLabel: "upgrading", FailedLabel: "failed",
		UpgradeStepSize: 50, UpgradeTemplateID: "cos-2.5",
	}
	return crus.Run(ctx, crus.Session{Spec: spec, Groups: hsm, Boot: bos, WLM: slurm, Journal: j})
}

func TestRebuildSurvivesLostReply(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 3})
		cluster.LoseReply(fakes.PowerSet.On("worker2")) // the BMC obeys, but its reply is lost
		require.NoError(t, ncn.Rebuild(t.Context(), cluster.Site().Host("worker2"), ncn.Worker))
	})
}

func TestReadmeRebootsWorker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 2})
		before, _ := cluster.Kubernetes().Node("worker1")

		require.NoError(t, rebootWorker(t.Context(), cluster.Site()))

		after, _ := cluster.Kubernetes().Node("worker1")
		require.NotEqual(t, before.BootID, after.BootID)
	})
}

func TestReadmeWipesStorageNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Storage: 3})
		site := cluster.Site()

		require.NoError(t, wipeStorageNode(t.Context(), site))

		require.NoError(t, ncn.Reboot(t.Context(), site.Host("ncn-s001"), ncn.Storage))
		require.Equal(t, 2, cluster.Machine("ncn-s001").Generation(), "the boot after a wipe installs the node")
	})
}

func TestReadmeUpgradesComputeNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Compute: 5})
		compute := cluster.Compute()
		compute.CreateGroup("to-upgrade", compute.Nodes()...)
		compute.CreateGroup("upgrading")
		compute.CreateGroup("failed")
		compute.CreateBOSTemplate("cos-2.5", "to-upgrade")

		err := rollOutComputeImage(t.Context(), cluster.Groups(), cluster.BOS(), cluster.Slurm(), cluster.Journal())

		require.NoError(t, err)
		for _, node := range compute.Nodes() {
			require.Equal(t, "cos-2.5", compute.LastBootedImage(node))
		}
	})
}

func TestReadmeResumesAnInterruptedComputeUpgrade(t *testing.T) {
	tests := map[string]struct{ deadline, pause time.Duration }{
		"while draining":  {deadline: 10 * time.Minute},
		"while booting":   {deadline: 65 * time.Minute},
		"after a weekend": {deadline: 65 * time.Minute, pause: 72 * time.Hour},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Compute: 4})
				compute := cluster.Compute()
				compute.CreateGroup("to-upgrade", compute.Nodes()...)
				compute.CreateGroup("upgrading")
				compute.CreateGroup("failed")
				compute.CreateBOSTemplate("cos-2.5", "to-upgrade")
				for _, node := range compute.Nodes() {
					compute.RunJobs(node, time.Hour)
					compute.SetBootTime(node, 10*time.Minute)
				}
				rollOut := func(ctx context.Context) error {
					return rollOutComputeImage(ctx, cluster.Groups(), cluster.BOS(), cluster.Slurm(), cluster.Journal())
				}
				ctx, cancel := context.WithTimeout(t.Context(), tc.deadline)
				defer cancel()
				require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(rollOut(ctx)))
				time.Sleep(tc.pause)

				require.NoError(t, rollOut(t.Context()))

				nodes, err := cluster.Slurm().NodeStates(t.Context(), compute.Nodes())
				require.NoError(t, err)
				for _, node := range nodes {
					require.False(t, node.Drained, node.Name)
					require.Equal(t, "cos-2.5", compute.LastBootedImage(node.Name))
				}
			})
		})
	}
}
