package losses_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// A database on the root file system that Kubernetes knows nothing about.
const (
	databaseDir  = "/var/lib/postgresql"
	databaseLoss = "data:" + databaseDir
)

func TestUnsavedFilesAreBackedUpDisposableOrAccepted(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		rig.WriteTable(t, n.Machine, databaseDir, "rows")
		n.WriteFile("/home/ann/.npm/index", "cache")
		n.WriteFile("/srv/www[1]/page", "text")
		n.WriteFile("/srv/data/kept", "on another disk")
		n.WriteFile("/opt/lock", "")

		requireRefusedFor(n, n.Rebuild(), databaseLoss, "data:/home/ann", "data:/srv/www[1]")
		require.Equal(t, []string{"/home/ann", `/srv/www\[1]`, databaseDir}, n.PreviewDetails(n.Spec()).UnsavedPaths)

		rig.SetBackupPaths(n.Site, databaseDir)
		n.Site.DisposablePaths = []string{"~/.npm"}
		require.NoError(t, n.Rebuild(ncn.Accept("data:/srv/www[1]", rig.Reason)))
		require.Equal(t, "rows", rig.ReadTable(n.Machine, databaseDir))
		require.Empty(t, listLossIDs(n))
	})
}

func TestUpgradeKeepsTheDataOfADaemonSet(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		addWriter(n, "DaemonSet", hostDir)

		err := ncn.Upgrade(t.Context(), n.Site, []string{"worker1", "worker2"}, ncn.Image("debian", "13"))

		requireRefusedFor(n, err, "data:"+hostDir)
	})
}

func TestVolumeExportedByNFSIsNotErasedWithoutConsent(t *testing.T) {
	sources := map[string]map[string]any{
		"in-tree driver": {"nfs": map[string]string{"server": "worker2", "path": "/srv/nfs/shop"}},
		"CSI driver":     {"csi": map[string]string{"driver": "nfs.csi.k8s.io", "volumeHandle": "shop"}},
	}

	for name, source := range sources {
		t.Run(name, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				addVolumeOfSource(n, source)
				rig.WriteTable(t, n.Machine, "/srv/nfs/shop", "rows")

				requireRefusedFor(n, n.Rebuild(), "data:/srv/nfs")
			})
		})
	}
}

func TestAcceptedLocationMayGrowButANewOneStopsTheRun(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		rig.WriteTable(t, n.Machine, databaseDir, "rows")
		n.AfterStep("backup", func(lifecycle.Event) {
			n.WriteFile(databaseDir+"/wal/1", "more rows")
			n.WriteFile("/opt/late/table", "rows")
		})
		spec := n.Spec().WithConsent(rig.ConsentToLosses(n.Node, databaseLoss))

		requireRefusedFor(n, n.RunAsJob(spec), "data:/opt/late")

		err := n.UpdateJob(spec.WithConsent(rig.ConsentToLosses(n.Node, "data:/opt/late", "data:/srv/empty")))

		require.NoError(t, err)
		n.RequireInService(rig.ReinstalledOnce)
	})
}

func TestDisposablePathHidesNoVolume(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		rig.WriteTable(t, n.Machine, databaseDir, "rows")
		rig.AddVolumeWithTable(t, n.Machine, "db", rig.ClaimDir)
		addWriter(n, "Deployment", hostDir)

		requireRefusedFor(n, n.Rebuild(), "volume:db", "volume:"+hostDir, databaseLoss)

		n.Site.DisposablePaths = []string{"/"}
		requireRefusedFor(n, n.Rebuild(), "volume:db", "volume:"+hostDir)
	})
}

func TestInvalidDisposablePathIsRejected(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		rig.WriteTable(t, n.Machine, databaseDir, "rows")
		n.Site.DisposablePaths = []string{"/srv/.."}

		require.ErrorIs(t, n.Site.Check(), lifecycle.Invalid)
		require.ErrorIs(t, n.Rebuild(), lifecycle.Invalid)
		require.ErrorIs(t, ncn.Backup(t.Context(), n.Host()), lifecycle.Invalid)
	})
}

func TestEtcdDataIsDisposableOnlyOnAMember(t *testing.T) {
	lossesByNode := map[string][]string{
		"master2": {"data:/opt/etcd"},
		"worker2": {"data:/opt/etcd", "data:/var/lib/etcd"},
	}

	for node, want := range lossesByNode {
		t.Run(node, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, node, rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				n.WriteFile("/var/lib/etcd/member/snap/db", "keys")
				n.WriteFile("/opt/etcd/member/snap/db", "keys")

				require.Equal(t, want, listLossIDs(n))

				if n.Role() == ncn.Master {
					n.WriteFile("/etc/kubernetes/manifests/etcd.yaml",
						"{metadata: {name: etcd}, spec: {containers: [{command: [etcd, --data-dir=/opt/etcd]}]}}")
					require.NotContains(t, listLossIDs(n), "data:/opt/etcd")
				}
			})
		})
	}
}

func TestOlderBackupDoesNotCoverAPathThatWasAddedLater(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		rig.WriteTable(t, n.Machine, databaseDir, "rows")
		n.WriteFile("/srv/www/page", "text")
		rig.SetBackupPaths(n.Site, "/srv/www")
		older := backUpNow(n)

		rig.SetBackupPaths(n.Site, databaseDir)
		requireRefusedFor(n, n.Rebuild(ncn.FromBackup(older)), databaseLoss)

		dead := n.PrepareDeadNode()
		require.Empty(t, n.PreviewDetails(dead).Losses)
		requireRefusedFor(n, n.RunAsJob(dead.WithConsent(rig.ConsentToBackup(n.Node, older))), databaseLoss)
	})
}

// brokenScan ends each scan with the result of fail.
type brokenScan struct {
	lifecycle.Runner
	fail func(context.Context) error
}

func (s brokenScan) Run(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	out, err := s.Runner.Run(ctx, node, cmd)
	if cmd.Name == "ncn.unsaved" {
		return out, s.fail(ctx)
	}
	return out, err
}

func TestIncompleteScanIsALoss(t *testing.T) {
	exit := func(context.Context) error { return &lifecycle.ExitError{Status: 1} }
	hang := func(ctx context.Context) error {
		<-ctx.Done()
		return ctx.Err()
	}

	for name, fail := range map[string]func(context.Context) error{"scan fails": exit, "scan hangs": hang} {
		t.Run(name, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				rig.WriteTable(t, n.Machine, databaseDir, "rows")
				n.Site.Exec = brokenScan{n.Site.Exec, fail}

				requireRefusedFor(n, n.Rebuild(), databaseLoss, "data:unknown")

				err := n.RunAsJob(n.Spec().WithConsent(rig.ConsentToLosses(n.Node, databaseLoss, "data:unknown")))

				require.NoError(t, err)

				rig.RequireConsentError(t, n.PreviewDetails(n.PrepareDeadNode()).Err, "data:unknown")
			})
		})
	}
}

func TestLostConnectionDuringTheScanIsNotALoss(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		rig.WriteTable(t, n.Machine, databaseDir, "rows")
		n.Site.Exec = brokenScan{n.Site.Exec, func(context.Context) error { return lifecycle.Unavailable }}

		require.ErrorIs(t, n.Rebuild(), lifecycle.Unavailable)
	})
}

func TestDeadNodeIsJudgedByItsLastScanAndTheCurrentSettings(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		rig.WriteTable(t, n.Machine, databaseDir, "rows")
		rig.AddVolumeWithTable(t, n.Machine, "db", rig.ClaimDir)
		n.WriteFile("/srv/www/page", "text")
		n.Site.DisposablePaths = []string{"/srv/www"}
		spec := n.PrepareDeadNode()
		rig.SetBackupPaths(n.Site, databaseDir) // too late for the last backup

		requireRefusedFor(n, n.PreviewDetails(spec).Err, databaseLoss, "volume:db")

		n.Site.DisposablePaths = []string{"/var/lib/postgres*"}
		n.Cluster.Kubernetes().RemoveObjects(kube.ObjectQuery{Version: "v1", Resource: "persistentvolumes"})
		requireRefusedFor(n, n.PreviewDetails(spec).Err, "data:/srv/www", "data:"+rig.ProvisionerDir)
	})
}

func TestDeadNodeNeedsConsentOnlyUntilItsFilesAreErased(t *testing.T) {
	rebuildAfterFailureAt := func(n *rig.KubeadmNode, step string) error {
		rig.WriteTable(n, n.Machine, databaseDir, "rows")
		n.FailJobAt(step, n.Spec().WithConsent(rig.ConsentToLosses(n.Node, databaseLoss)))
		n.LosePower()
		return n.RebuildDeadNode(ncn.EraseDisks(rig.WWNOf(n.System)))
	}

	t.Run("the first job failed before erasing", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(_ *testing.T, n *rig.KubeadmNode) {
			requireRefusedFor(n, rebuildAfterFailureAt(n, "power-on"), databaseLoss)
		})
	})

	t.Run("the first job failed after erasing", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			require.NoError(t, rebuildAfterFailureAt(n, "restore"))
		})
	})
}

func TestDeadNodeMayHaveRefilledAnErasedLocation(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		rig.WriteTable(t, n.Machine, databaseDir, "rows")
		require.NoError(t, n.Rebuild(ncn.Accept(databaseLoss, rig.Reason)))
		n.LosePower()

		err := n.RebuildDeadNode(ncn.EraseDisks(rig.WWNOf(n.System)))

		rig.RequireConsentError(t, err, databaseLoss)
	})
}

func TestPartiallyRebuiltNodeIsScannedBeforeASecondErase(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		n.FailJobAt("restore", n.Spec())
		time.Sleep(time.Hour) // so that the file is newer than the installation
		rig.WriteTable(t, n.Machine, databaseDir, "copied by hand")

		err := n.Rebuild(ncn.Image("debian", "13"))

		rig.RequireConsentError(t, err, databaseLoss)
	})
}

func TestCSMScansOnlyIfTheSiteHasAList(t *testing.T) {
	rig.RunOnNodes(t, rig.NodeOfEachRole(), func(t *testing.T, n *rig.NodeFixture) {
		n.Site.DisposablePaths = []string{"/root", "/srv/cray", "/opt/cray"}
		n.Site.Observer = func(e lifecycle.Event) {
			if e.Step == "backup" {
				rig.WriteTable(t, n.Machine, databaseDir, "rows")
			}
		}

		rig.RequireConsentError(t, n.RunOp(ncn.Rebuild), databaseLoss)
		require.Equal(t, rig.NeverReinstalled, n.Machine.Generation())

		n.Site.DisposablePaths = nil
		require.NoError(t, n.RunOp(ncn.Rebuild))
	})
}

func TestEditorAndViewerStateNeedsNoConsent(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		for _, name := range []string{
			".viminfo", ".config/htop/htoprc", ".selected_editor", ".local/share/nano/search_history",
		} {
			n.WriteFile("/root/"+name, "state\n")
		}

		require.NoError(t, n.Rebuild())
	})
}
