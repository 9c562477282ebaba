package losses_test

import (
	"fmt"
	"io/fs"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

func addVolumeWithoutAffinity(n *rig.KubeadmNode, dir string) {
	require.NoError(n, n.Cluster.Kubernetes().SetObject(kube.Object{JSON: fmt.Appendf(nil, `{
		"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "db"}, "status": {"phase": "Bound"},
		"spec": {"hostPath": {"path": %q}, "claimRef": {"namespace": "shop", "name": "orders"}}}`, dir)}))
}

// backUpNow takes a backup, and returns its prefix.
func backUpNow(n *rig.KubeadmNode, opts ...ncn.Option) string {
	require.NoError(n, ncn.Backup(n.Context(), n.Host(), opts...))
	prefix, err := n.Site.FindBackup(n.Context(), n.Node)
	require.NoError(n, err)
	return prefix
}

func TestVolumeOfAnotherNodeDoesNotBlockAFailedInstallation(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		rig.WriteTable(t, n.Cluster.Machine("worker1"), rig.ClaimDir, "rows")
		addVolumeWithoutAffinity(n, rig.ClaimDir)
		n.Machine.BreakInstaller(fakes.InstallerFails)
		require.ErrorIs(t, n.RunRebuildJob(), lifecycle.Incomplete)
		time.Sleep(10 * time.Minute) // until the cluster has noticed

		rig.RequireConsentError(t, n.ContinueJob(), "unreachable")
		require.NoError(t, n.FollowAdvice())
	})
}

func TestRestoreOfOtherFilesNamesTheVolumesThatItLeavesOut(t *testing.T) {
	for _, choice := range []string{ncn.NoFiles, ncn.CurrentFiles, "older"} {
		t.Run(choice, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				rig.AddVolumeWithTable(t, n.Machine, "db", rig.ClaimDir)
				if older := backUpNow(n); choice == "older" {
					choice = older
				}
				rig.SetBackupPaths(n.Site, rig.ProvisionerDir)
				n.FailJobAt("restore", n.Spec())
				n.WriteCustomFile("written to the new system")

				err := ncn.Restore(t.Context(), n.Host(), ncn.FromBackup(choice))
				rig.RequireConsentError(t, err, "volume:db")

				require.NoError(t, ncn.Restore(t.Context(), n.Host(), ncn.FromBackup(choice), rig.AcceptVolume()))
			})
		})
	}
}

func TestBackupDoesNotKeepAFileSystemBeneathAKeptMount(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		putRootOnLVM(n, "wal")
		changeBothDisks(n, func(system, _ *blockdev.Device) { system.Children[0].Children[2].Mount = "/srv/data/wal" })
		rig.WriteTable(t, n.Machine, "/srv/data/wal", "rows")
		rig.SetBackupPaths(n.Site, "/srv/data/wal")

		err := n.Rebuild()
		requireRefusedFor(n, err, "data:/srv/data/wal")

		require.NoError(t, n.Rebuild(ncn.Accept("data:/srv/data/wal", rig.Reason)))
		require.Empty(t, rig.ReadTable(n.Machine, "/srv/data/wal"), "the restore skips files beneath a kept mount")
	})
}

func TestOlderBackupDoesNotKeepTheVolumeOfANodeInService(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		rig.AddVolumeWithTable(t, n.Machine, "db", rig.ClaimDir)
		rig.SetBackupPaths(n.Site, rig.ProvisionerDir)
		older := backUpNow(n)
		rig.WriteTable(t, n.Machine, rig.ClaimDir, "newer rows")

		err := n.Rebuild(ncn.FromBackup(older))
		requireRefusedFor(n, err, "volume:db")

		require.NoError(t, n.Rebuild(ncn.FromBackup(older), rig.AcceptVolume()))
	})
}

func TestBackupOfAnEmptyDirectoryDoesNotKeepALaterVolume(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		require.NoError(t, n.Machine.PutFile(rig.ClaimDir, fakes.File{Mode: fs.ModeDir | 0o755}))
		rig.SetBackupPaths(n.Site, rig.ProvisionerDir)
		backUpNow(n)
		rig.AddVolumeWithTable(t, n.Machine, "db", rig.ClaimDir)
		n.LosePower()

		err := n.RebuildDeadNode(ncn.EraseDisks(rig.WWNOf(n.System)))

		requireRefusedFor(n, err, "volume:db")
	})
}

func TestChoiceOfNoFilesNamesAllThatOnlyTheBackupHas(t *testing.T) {
	tests := map[string]func(*rig.KubeadmNode){
		"volume:db":      func(n *rig.KubeadmNode) { addVolumeWithoutAffinity(n, "/srv/db") },
		"volume:/srv/db": func(n *rig.KubeadmNode) { putRootOnLVM(n, "db") },
	}

	for loss, prepare := range tests {
		t.Run(loss, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				prepare(n)
				rig.WriteTable(t, n.Machine, "/srv/db", "rows")
				rig.SetBackupPaths(n.Site, "/srv/db")
				n.FailJobAt("restore", n.Spec())

				choice := rig.ConsentToBackup(n.Node, ncn.NoFiles)
				rig.RequireConsentError(t, n.UpdateJob(n.Spec().WithConsent(choice)), loss)

				accepted := n.Spec().WithConsent(rig.ConsentToLosses(n.Node, loss)).WithConsent(choice)
				require.NoError(t, n.UpdateJob(accepted))
			})
		})
	}
}

func TestChoiceOfNoFilesIgnoresTheVolumeOfAnotherNode(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		addVolumeWithoutAffinity(n, "/srv/db")
		rig.SetBackupPaths(n.Site, "/srv/db")
		n.FailJobAt("restore", n.Spec())

		err := n.UpdateJob(n.Spec().WithConsent(rig.ConsentToBackup(n.Node, ncn.NoFiles)))

		require.NoError(t, err)
	})
}
