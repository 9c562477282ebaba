package losses_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

const (
	nfsEntry  = "filer.example.org:/export/projects /mnt/projects nfs rw,noatime 0 0\n"
	cifsEntry = "//filer/scans /mnt/scans cifs username=a,password=hunter2 0 0\n"
)

// onEachKindOfNode runs the test on a kubeadm worker, and on each role of CSM.
func onEachKindOfNode(t *testing.T, test func(t *testing.T, f *rig.Fixture, node string)) {
	t.Helper()
	for _, node := range append(rig.NodeOfEachRole(), "worker2") {
		rig.Subtest(t, node, rig.LayoutWith(node), func(t *testing.T, f *rig.Fixture) { test(t, f, node) })
	}
}

// Pods with a hostPath in the share would write to the root disk.
func TestRebuildDoesNotDropAnNFSMountSilently(t *testing.T) {
	onEachKindOfNode(t, func(t *testing.T, f *rig.Fixture, node string) {
		rig.PutFile(t, f.Cluster, node, "/etc/fstab", nfsEntry)

		require.NoError(t, f.Run(ncn.OpRebuild, node))

		require.Equal(t, "\n"+nfsEntry, rig.ReadFile(t, f.Cluster, node, "/etc/fstab"))
	})
}

func TestSeparateOperationsCarryOverAnNFSMount(t *testing.T) {
	for _, node := range []string{"ncn-w002", "ncn-s002"} {
		rig.Subtest(t, node, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
			rig.PutFile(t, f.Cluster, node, "/etc/fstab", nfsEntry)

			f.RunAll(node, f.RebuildOperations(node)...)

			require.Equal(t, "\n"+nfsEntry, rig.ReadFile(t, f.Cluster, node, "/etc/fstab"))
		})
	}
}

func TestOtherNetworkMountsNeedConsent(t *testing.T) {
	onEachKindOfNode(t, func(t *testing.T, f *rig.Fixture, node string) {
		rig.PutFile(t, f.Cluster, node, "/etc/fstab", cifsEntry)

		err := f.Run(ncn.OpRebuild, node)

		require.ErrorContains(t, err, "mount:/mnt/scans")
		require.False(t, f.IsCordoned(node))
		rig.RequireNotErased(t, f.Cluster, node)

		accept := ncn.Accept("mount:/mnt/scans", rig.Reason)
		require.NoError(t, ncn.Rebuild(t.Context(), f.Site.Host(node), f.RoleOf(node), accept))
	})
}

func TestBucketsOfCSMAreNoLoss(t *testing.T) {
	rig.Run(t, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
		const entry = "boot-images /var/lib/cps-local/boot-images fuse.s3fs _netdev,allow_other 0 0\n"
		rig.PutFile(t, f.Cluster, "ncn-w002", "/etc/fstab", entry)

		require.NoError(t, f.Run(ncn.OpRebuild, "ncn-w002"))
	})
}

func TestCephFSShareOfCSMIsNoLoss(t *testing.T) {
	for _, node := range []string{"ncn-m002", "ncn-w002"} {
		rig.Subtest(t, node, rig.CSM(fakes.CSM16), func(t *testing.T, f *rig.Fixture) {
			// The first boot adds this entry (node-images, configure-csm-share).
			rig.PutFile(t, f.Cluster, node, "/etc/fstab", "admin-tools@.admin-tools=/ /etc/cray/upgrade/csm ceph\n")

			require.NoError(t, f.Run(ncn.OpRebuild, node))
		})
	}
}

func TestWipeNeedsConsentForANetworkMount(t *testing.T) {
	rig.Run(t, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
		f.PrepareFor(ncn.OpWipe, "ncn-w002")
		rig.PutFile(t, f.Cluster, "ncn-w002", "/etc/fstab", cifsEntry)

		err := f.Run(ncn.OpWipe, "ncn-w002")

		require.ErrorContains(t, err, "mount:/mnt/scans")
		rig.RequireNotErased(t, f.Cluster, "ncn-w002")
	})
}

func TestShareAddedDuringTheDrainStopsTheRebuild(t *testing.T) {
	for name, entry := range map[string]string{"NFS": nfsEntry, "CIFS": cifsEntry} {
		rig.Subtest(t, name, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
			f.After("drain", func() { rig.PutFile(t, f.Cluster, "ncn-w002", "/etc/fstab", entry) })

			err := f.Run(ncn.OpRebuild, "ncn-w002")

			require.ErrorContains(t, err, "/mnt/")
			rig.RequireNotErased(t, f.Cluster, "ncn-w002")
		})
	}
}

func TestUnreachableNodeHasTheSharesOfItsBackup(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		rig.PutFile(t, n.Cluster, n.Node, "/etc/fstab", nfsEntry+cifsEntry)
		require.NoError(t, ncn.Backup(t.Context(), n.Host()))
		n.LosePower()
		disks := ncn.EraseDisks(rig.WWNOf(n.System))

		require.ErrorContains(t, n.RebuildDeadNode(disks), "mount:/mnt/scans")
		require.NoError(t, n.RebuildDeadNode(disks, ncn.Accept("mount:/mnt/scans", rig.Reason)))

		require.Equal(t, "\n"+nfsEntry, rig.ReadFile(t, n.Cluster, n.Node, "/etc/fstab"))
	})
}

func TestVolumeOnAnNFSMountIsNoLoss(t *testing.T) {
	for _, node := range []string{"ncn-w002", "worker2"} {
		rig.Subtest(t, node, rig.LayoutWith(node), func(t *testing.T, f *rig.Fixture) {
			rig.PutFile(t, f.Cluster, node, "/etc/fstab", nfsEntry)
			rig.AddVolumeWithTable(t, f.Cluster.Machine(node), "db", "/mnt/projects/db")

			err := ncn.Rebuild(t.Context(), f.Site.Host(node), ncn.Worker)

			require.NoError(t, err)
		})
	}
}

func TestNodeStaysOutUntilItsShareIsMounted(t *testing.T) {
	rig.Run(t, rig.CSM(fakes.CSM16), func(t *testing.T, f *rig.Fixture) {
		rig.PutFile(t, f.Cluster, "ncn-w002", "/etc/fstab", nfsEntry)
		repair := rig.FailCommand(f.Cluster, "ncn.mount", &lifecycle.ExitError{Status: 65})

		require.ErrorContains(t, f.Run(ncn.OpRebuild, "ncn-w002"), "mount:/mnt/projects")
		require.True(t, f.IsCordoned("ncn-w002"))

		repair()
		require.NoError(t, f.Run(ncn.OpRebuild, "ncn-w002"))
		require.Equal(t, "\n"+nfsEntry, rig.ReadFile(t, f.Cluster, "ncn-w002", "/etc/fstab"))
	})
}
