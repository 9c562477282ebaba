package ncn_test

import (
	"fmt"
	"io/fs"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

const (
	provisionerDir = "/opt/local-path-provisioner"
	claimDir       = provisionerDir + "/pvc-1"
)

func writeTable(t testing.TB, m *fakes.Machine, dir, rows string) {
	require.NoError(t, m.PutFile(dir+"/table", fakes.File{Mode: 0o660, Data: []byte(rows), UID: 999, GID: 2000}))
}

func readTable(m *fakes.Machine, dir string) string {
	rows, _ := m.ReadFile(dir + "/table")
	return string(rows)
}

func addVolumeWithTable(t testing.TB, m *fakes.Machine, name, dir string) {
	require.NoError(t, m.AddLocalVolume(name, dir))
	writeTable(t, m, dir, "rows")
}

func backUpOnAllNodes(site *ncn.Site, paths ...string) {
	site.BackupPaths = map[lifecycle.Role][]string{ncn.Worker: paths, ncn.Master: paths}
}

// runWithVolume runs the test on a worker with the volume db on its root.
func runWithVolume(t *testing.T, test func(*kubeadmNode)) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		addVolumeWithTable(n, n.m, "db", claimDir)
		test(n)
	})
}

func acceptVolume() ncn.Option { return ncn.Accept("volume:db", testReason) }

func TestBoundLocalVolumesAreNotErasedUnasked(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		workers := []string{"worker1", "worker2", "worker3"}
		for _, name := range workers {
			addVolumeWithTable(n, n.w.Machine(name), "db-"+name, claimDir)
		}
		err := ncn.Upgrade(n.Context(), n.site, workers, ncn.Image("debian", "13"))
		require.Len(n, requireAsks(n, err, "volume:db-worker1").Losses, 1)
		for _, name := range workers {
			require.Equal(n, "rows", readTable(n.w.Machine(name), claimDir))
		}
	})
}

func TestBoundLocalVolumeOnTheRootIsNotErasedUnasked(t *testing.T) {
	runOnKubeadmNodes(t, func(n *kubeadmNode) {
		writeTable(n, n.m, claimDir, "rows")
		require.NoError(n, n.w.Kubernetes().SetObject(kube.Object{JSON: fmt.Appendf(nil, `{
			"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "db"}, "status": {"phase": "Bound"},
			"spec": {"hostPath": {"path": %q}, "claimRef": {"namespace": "shop", "name": "orders"},
			"nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [
			{"key": "kubernetes.io/hostname", "operator": "In", "values": [%q]}]}]}}}}`, claimDir, n.name)}))
		require.ErrorContains(n, requireAsks(n, n.rebuild(), "volume:db"), "shop/orders")
		require.Equal(n, "rows", readTable(n.m, claimDir))

		require.NoError(n, n.rebuild(acceptVolume()))
		n.requireInService(2)
		require.Empty(n, readTable(n.m, claimDir))
	})
}

func TestVolumeUnderABackupPathKeepsItsLastWrites(t *testing.T) {
	runWithVolume(t, func(n *kubeadmNode) {
		backUpOnAllNodes(n.site, provisionerDir)
		n.afterStep("drain", func(lifecycle.Event) { writeTable(n, n.m, claimDir, "flushed") })
		require.NoError(n, n.rebuild())
		n.requireInService(2)
		require.Equal(n, "flushed", readTable(n.m, claimDir))
	})
}

func TestVolumeThatNoBackupTakesIsRefusedWhileTheNodeIsIntact(t *testing.T) {
	runWithVolume(t, func(n *kubeadmNode) {
		backUpOnAllNodes(n.site, provisionerDir)
		link := fakes.File{Mode: fs.ModeSymlink | 0o777, Link: "/var/run/mysqld/mysqld.sock"} // as in MySQL's image
		require.NoError(n, n.m.PutFile(claimDir+"/mysql.sock", link))
		require.ErrorContains(n, n.rebuild(), "AllowLinksTo")
		n.requireInService(1)

		n.site.BackupOptions = []backup.Option{backup.AllowLinksTo("/var/run/mysqld")}
		require.NoError(n, n.rebuild())
		require.Equal(n, "rows", readTable(n.m, claimDir))
	})
}

func TestVolumeOnAKeptDiskNeedsNoConsent(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		addVolumeWithTable(n, n.m, "db", "/srv/data/db")
		requireAsks(n, n.rebuild(ncn.EraseDisks(wwnOf(n.system), wwnOf(n.data)), acceptData()), "volume:db")
		require.NoError(n, n.rebuild())
		n.die()
		require.NoError(n, n.rebuildDeadNode(ncn.EraseDisks(wwnOf(n.system))))
		n.requireInService(3)
		require.Equal(n, "rows", readTable(n.m, "/srv/data/db"))
	})
}

func TestLinkToAVolumeIsKeptOrAskedFor(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		writeTable(n, n.m, "/srv/data/db", "rows")
		require.NoError(n, n.m.PutFile("/mnt/db", fakes.File{Mode: fs.ModeSymlink | 0o777, Link: "/srv/data/db"}))
		require.NoError(n, n.m.AddLocalVolume("db", "/mnt/db"))
		requireAsks(n, n.rebuild(), "volume:db")

		backUpOnAllNodes(n.site, "/mnt/db")
		n.site.BackupOptions = []backup.Option{backup.AllowLinksTo("/srv/data")}
		require.NoError(n, n.rebuild())
		_, err := n.m.Stat("/mnt/db")
		require.NoError(n, err)
	})
}

func TestBackupOfALinkDoesNotKeepTheVolumeOfADeadNode(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		writeTable(n, n.m, claimDir, "rows")
		require.NoError(n, n.m.PutFile("/mnt/db", fakes.File{Mode: fs.ModeSymlink | 0o777, Link: claimDir}))
		require.NoError(n, n.m.AddLocalVolume("db", "/mnt/db"))
		backUpOnAllNodes(n.site, "/mnt/db")
		n.site.BackupOptions = []backup.Option{backup.AllowLinksTo(provisionerDir)}
		requireAsks(n, n.runAsJob(n.prepareDeadNode()), "volume:db")
	})
}

func TestVolumeOfACSMNodeIsKeptOrAskedFor(t *testing.T) {
	runOnKubeRoles(t, func(t *testing.T, p *nodeFixture) {
		host := p.site.Host(p.name)
		node, err := p.Node(t.Context(), p.name)
		require.NoError(t, err)
		addVolumeWithTable(t, p.machine, "db", claimDir)
		requireAsks(t, ncn.Wipe(t.Context(), host, node.Role), "volume:db")
		requireAsks(t, ncn.Rebuild(t.Context(), host, node.Role), "volume:db")

		backUpOnAllNodes(p.site, provisionerDir)
		require.NoError(t, ncn.Rebuild(t.Context(), host, node.Role))
		require.Equal(t, 2, p.machine.Generation())
		require.Equal(t, "rows", readTable(p.machine, claimDir))
		require.Empty(t, p.Check())
	})
}

func TestVolumeOfADeadNodeIsKeptOrAskedFor(t *testing.T) {
	runWithVolume(t, func(n *kubeadmNode) {
		n.prepareDeadNode()
		backUpOnAllNodes(n.site, provisionerDir) // too late
		disks := ncn.EraseDisks(wwnOf(n.system))
		requireAsks(n, n.rebuild(), "unreachable", "volume:db")
		requireAsks(n, n.rebuildDeadNode(disks), "volume:db")
		require.NoError(n, n.rebuildDeadNode(disks, acceptVolume()))
	})
	runWithVolume(t, func(n *kubeadmNode) {
		backUpOnAllNodes(n.site, provisionerDir)
		require.NoError(n, n.runAsJob(n.prepareDeadNode()))
		require.Equal(n, "rows", readTable(n.m, claimDir))
	})
}

func TestVolumeThatAppearsAfterPlanningIsNotErased(t *testing.T) {
	for _, step := range []string{"drain", "backup"} {
		runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
			n.afterStep(step, func(lifecycle.Event) { addVolumeWithTable(n, n.m, "db", claimDir) })
			requireAsks(n, n.startJob(), "volume:db")
			n.requireOldSystem()
		})
		runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
			p.site.Observer = func(e lifecycle.Event) {
				if e.Type == lifecycle.EventResult && e.Step == step {
					addVolumeWithTable(t, p.machine, "db", claimDir)
				}
			}
			requireAsks(t, ncn.Rebuild(t.Context(), p.site.Host(p.name), ncn.Worker), "volume:db")
			require.Empty(t, p.Check())
		})
	}
}

func TestChoiceOfOtherFilesDoesNotKeepAVolume(t *testing.T) {
	runWithVolume(t, func(n *kubeadmNode) {
		require.NoError(n, ncn.Backup(n.Context(), n.host()))
		older, err := n.site.FindBackup(n.Context(), n.name)
		require.NoError(n, err)
		backUpOnAllNodes(n.site, provisionerDir)
		requireAsks(n, n.rebuild(ncn.FromBackup(older)), "volume:db")
		require.NoError(n, ncn.Backup(n.Context(), n.host()))
		n.die()
		requireAsks(n, n.rebuildDeadNode(ncn.EraseDisks(wwnOf(n.system)), ncn.FromBackup(ncn.NoFiles)), "volume:db")
	})
}

func TestFailedInstallationDoesNotAskForAVolumeAgain(t *testing.T) {
	runWithVolume(t, func(n *kubeadmNode) {
		addVolumeWithTable(n, n.m, "saved", "/opt/saved")
		backUpOnAllNodes(n.site, "/opt/saved")
		n.m.BreakInstaller(fakes.InstallerFails)
		require.Error(n, n.runAsJob(n.spec().WithConsent(accepting(n.name, "volume:db"))))
		time.Sleep(10 * time.Minute)
		losses := requireAsks(n, n.continueJob(), "unreachable").Losses
		require.Len(n, losses, 1)
		require.NotEmpty(n, losses[0].Accepted)
		require.NoError(n, n.followAdvice())
		require.Equal(n, "rows", readTable(n.m, "/opt/saved"))
	})
}

func TestDeadNodeNamesTheClaimsThatGoBackToItsBackup(t *testing.T) {
	runWithVolume(t, func(n *kubeadmNode) {
		addVolumeWithTable(n, n.m, "kept", "/srv/data/kept")
		backUpOnAllNodes(n.site, provisionerDir, "/srv/data/kept")
		n.prepareDeadNode()
		refusal := requireAsks(n, n.rebuild(ncn.EraseDisks(wwnOf(n.system))), "unreachable")
		require.Len(n, refusal.Unreachable.Reverted, 1)
		require.Contains(n, refusal.Unreachable.Reverted[0], "db")
		require.ErrorContains(n, refusal, refusal.Unreachable.Reverted[0])
	})
}
