package guides

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
)

func rebootWorker(ctx context.Context, site *ncn.Site) error {
	return ncn.Reboot(ctx, site.Host("ncn-w001"))
}

func wipeStorageNode(ctx context.Context, site *ncn.Site) error {
	return ncn.Wipe(ctx, site.Host("ncn-s001"), ncn.Storage)
}

func rollOutComputeImage(ctx context.Context, hsm crus.Groups, bos crus.Boot, slurm crus.WLM) error {
	spec := crus.Spec{
		StartingLabel: "to-upgrade", UpgradingLabel: "upgrading", FailedLabel: "failed",
		UpgradeStepSize: 50, UpgradeTemplateID: "cos-2.5", WorkloadManagerType: "slurm",
	}
	return crus.Run(ctx, crus.Session{Spec: spec, Groups: hsm, Boot: bos, WLM: slurm})
}

func TestRebuildSurvivesLostReply(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 3})
		cluster.LoseReply(fakes.PowerSet.On("ncn-w002")) // the BMC obeys, but its reply is lost
		require.NoError(t, ncn.Rebuild(t.Context(), cluster.Site().Host("ncn-w002"), ncn.Worker))
	})
}

func TestReadmeRebootsWorker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 2})
		before, _ := cluster.Kubernetes().Node("ncn-w001")

		require.NoError(t, rebootWorker(t.Context(), cluster.Site()))

		after, _ := cluster.Kubernetes().Node("ncn-w001")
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

		require.NoError(t, rollOutComputeImage(t.Context(), cluster.Groups(), cluster.BOS(), cluster.Slurm()))

		for _, node := range compute.Nodes() {
			require.Equal(t, "cos-2.5", compute.LastBootedImage(node))
		}
	})
}
