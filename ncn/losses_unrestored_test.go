package ncn_test

import (
	"fmt"
	"io/fs"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

func (n *kubeadmNode) addVolumeWithoutAffinity(dir string) {
	require.NoError(n, n.w.Kubernetes().SetObject(kube.Object{JSON: fmt.Appendf(nil, `{
		"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "db"}, "status": {"phase": "Bound"},
		"spec": {"hostPath": {"path": %q}, "claimRef": {"namespace": "shop", "name": "orders"}}}`, dir)}))
}

func (n *kubeadmNode) backUpNow(opts ...ncn.Option) string {
	require.NoError(n, ncn.Backup(n.Context(), n.host(), opts...))
	prefix, err := n.site.FindBackup(n.Context(), n.name)
	require.NoError(n, err)
	return prefix
}

func TestVolumeOfAnotherNodeDoesNotBlockAFailedInstallation(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		writeTable(n, n.w.Machine("worker1"), claimDir, "rows")
		n.addVolumeWithoutAffinity(claimDir)
		n.m.BreakInstaller(fakes.InstallerFails)
		require.Error(n, n.startJob())
		time.Sleep(10 * time.Minute)
		requireAsks(n, n.continueJob(), "unreachable")
		err := n.followAdvice()
		require.NoError(n, err)
	})
}

func TestRestoreOfOtherFilesNamesTheVolumesThatItLeavesOut(t *testing.T) {
	for _, choice := range []string{ncn.NoFiles, ncn.CurrentFiles, "older"} {
		t.Run(choice, func(t *testing.T) {
			runWithVolume(t, func(n *kubeadmNode) {
				if older := n.backUpNow(); choice == "older" {
					choice = older
				}
				backUpOnAllNodes(n.site, provisionerDir)
				n.failJobAt("restore", n.spec())
				n.writeOwnFile("written to the new system")
				err := ncn.Restore(n.Context(), n.host(), ncn.FromBackup(choice))
				requireAsks(n, err, "volume:db")
				require.NoError(n, ncn.Restore(n.Context(), n.host(), ncn.FromBackup(choice), acceptVolume()))
			})
		})
	}
}

func TestBackupDoesNotKeepAFileSystemBeneathAKeptMount(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		n.putRootOnLVM("wal")
		n.changeBothDisks(func(system, _ *blockdev.Device) { system.Children[0].Children[2].Mount = "/srv/data/wal" })
		writeTable(n, n.m, "/srv/data/wal", "rows")
		backUpOnAllNodes(n.site, "/srv/data/wal")
		err := n.rebuild()
		n.requireRefusedFor(err, "data:/srv/data/wal")
		require.NoError(n, n.rebuild(ncn.Accept("data:/srv/data/wal", testReason)))
		require.Empty(n, readTable(n.m, "/srv/data/wal"), "the restore leaves out all beneath a kept mount")
	})
}

func TestOlderBackupDoesNotKeepTheVolumeOfANodeInService(t *testing.T) {
	runWithVolume(t, func(n *kubeadmNode) {
		backUpOnAllNodes(n.site, provisionerDir)
		older := n.backUpNow()
		writeTable(n, n.m, claimDir, "newer rows")
		err := n.rebuild(ncn.FromBackup(older))
		n.requireRefusedFor(err, "volume:db")
		require.NoError(n, n.rebuild(ncn.FromBackup(older), acceptVolume()))
	})
}

func TestBackupOfAnEmptyDirectoryDoesNotKeepALaterVolume(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		require.NoError(n, n.m.PutFile(claimDir, fakes.File{Mode: fs.ModeDir | 0o755}))
		backUpOnAllNodes(n.site, provisionerDir)
		n.backUpNow()
		addVolumeWithTable(n, n.m, "db", claimDir)
		n.die()
		err := n.rebuildDeadNode(ncn.EraseDisks(wwnOf(n.system)))
		n.requireRefusedFor(err, "volume:db")
	})
}

func TestChoiceOfNoFilesNamesAllThatOnlyTheBackupHas(t *testing.T) {
	for loss, prepare := range map[string]func(*kubeadmNode){
		"volume:db":      func(n *kubeadmNode) { n.addVolumeWithoutAffinity("/srv/db") },
		"volume:/srv/db": func(n *kubeadmNode) { n.putRootOnLVM("db") },
	} {
		t.Run(loss, func(t *testing.T) {
			runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
				prepare(n)
				writeTable(n, n.m, "/srv/db", "rows")
				backUpOnAllNodes(n.site, "/srv/db")
				n.failJobAt("restore", n.spec())
				choice := choosing(n.name, ncn.NoFiles)
				requireAsks(n, n.updateJob(n.spec().WithConsent(choice)), loss)
				require.NoError(n, n.updateJob(n.spec().WithConsent(accepting(n.name, loss)).WithConsent(choice)))
			})
		})
	}
}

func TestChoiceOfNoFilesIgnoresTheVolumeOfAnotherNode(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		n.addVolumeWithoutAffinity("/srv/db")
		backUpOnAllNodes(n.site, "/srv/db")
		n.failJobAt("restore", n.spec())
		require.NoError(n, n.updateJob(n.spec().WithConsent(choosing(n.name, ncn.NoFiles))))
	})
}
