package reinstall_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestDisksOfACanceledRebuildAreNotErasedLater(t *testing.T) {
	for _, step := range []string{"backup", "arm", "install-request"} {
		t.Run("canceled after "+step, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				n.CancelAfter(step)
				err := n.Rebuild(ncn.EraseDisks(rig.WWNOf(n.System), rig.WWNOf(n.Data)), rig.AcceptData())
				require.ErrorIs(t, err, lifecycle.Canceled)
				n.LosePower()

				rig.RequireConsentError(t, n.RebuildDeadNode(), "disks")

				require.NoError(t, n.RebuildDeadNode(ncn.EraseDisks(rig.WWNOf(n.System))))
				n.RequireInService(rig.ReinstalledOnce)
			})
		})
	}
}

func TestDataDiskOfADeadNodeNeedsConsent(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		require.NoError(t, ncn.Backup(t.Context(), n.Host()))
		n.LosePower()
		both := ncn.EraseDisks(rig.WWNOf(n.System), rig.WWNOf(n.Data))

		require.ErrorIs(t, n.RebuildDeadNode(both), lifecycle.Precondition)
		n.RequireDataDiskKept()

		require.NoError(t, n.RebuildDeadNode(both, rig.AcceptData()))
		require.NotNil(t, n.Machine.BlockDevice("/dev/sda1"), "the first named disk has the system")
	})
}

func TestDeadNodeWithoutABMCMustHaveItsBoard(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithoutBMC, func(t *testing.T, n *rig.KubeadmNode) {
		require.NoError(t, ncn.Backup(t.Context(), n.Host()))
		n.LosePower()
		n.Machine.ReplaceBoard()
		disks := ncn.EraseDisks(rig.WWNOf(n.System))

		err := n.RebuildDeadNode(disks)

		require.ErrorIs(t, err, lifecycle.Incomplete)
		require.ErrorContains(t, err, "(loss ID: board)", "the only way to continue")
		require.Equal(t, rig.NeverReinstalled, n.Machine.Generation())

		time.Sleep(time.Hour) // until the old system is back
		n.LosePower()
		require.NoError(t, n.RebuildDeadNode(disks, ncn.Accept("board", "replaced today")))
		n.RequireInService(rig.ReinstalledOnce)
	})
}

// The order of the disks' IDs must not matter.
func TestNewSystemGoesToTheDiskOfTheOldOne(t *testing.T) {
	for name, wwn := range map[string]string{"lowest": "0x0000000000000001", "highest": "0xffff000000000001"} {
		t.Run("the data disk has the "+name+" WWN", func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				n.Machine.ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
					disks[1].WWN = wwn
					return disks
				})

				err := n.Rebuild(ncn.EraseDisks("wwn-"+wwn, rig.WWNOf(n.System)), rig.AcceptData())

				require.NoError(t, err)
				require.NotNil(t, n.Machine.BlockDevice("/dev/sda1"))
			})
		})
	}
}

func TestStateOfTheOldSystemIsNotMountedAgain(t *testing.T) {
	t.Run("container images need no consent", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			n.ChangeDataPartition(func(d *blockdev.Device) { d.Mount = "/var/lib/containerd" })

			require.NoError(t, n.Rebuild())

			require.False(t, n.IsMounted("/var/lib/containerd"))
			n.RequireDataDiskKept()
		})
	})

	t.Run("all of var needs consent", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			n.ChangeDataPartition(func(d *blockdev.Device) { d.Mount = "/var" })

			require.ErrorIs(t, n.Rebuild(), lifecycle.Precondition)
			require.NoError(t, n.Rebuild(ncn.Accept("mount:/var", "nothing of value")))

			require.False(t, n.IsMounted("/var"))
			n.RequireDataDiskKept()
		})
	})
}

func TestConsentSkipsOnlyTheMountsThatFail(t *testing.T) {
	consent := ncn.Accept("mount:/srv/data", "one disk has died")
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		// The consent does not drop a mount that works.
		require.NoError(t, n.Rebuild(consent))
		n.RequireInService(rig.ReinstalledOnce)

		n.AfterStep("install", func(lifecycle.Event) {
			n.ChangeDataPartition(func(d *blockdev.Device) { d.UUID = "damaged" })
		})
		require.NoError(t, n.Rebuild(consent))
		require.False(t, n.IsMounted("/srv/data"))
	})
}

func TestFilesOfAKeptDiskAreNotRestoredBeneathItsMount(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		require.NoError(t, n.Machine.PutFile("/srv/data/table", fakes.File{Mode: 0o600, Data: []byte("rows")}))
		require.NoError(t, n.Machine.PutFile("/srv/notes", fakes.File{Mode: 0o600, Data: []byte("notes")}))
		var restored []string
		n.AfterStep("restore", func(lifecycle.Event) { restored = n.Machine.ListPathsUnder("/srv") })

		err := n.Rebuild(ncn.Spec{Paths: []string{"srv"}})

		require.NoError(t, err)
		require.NotContains(t, restored, "/srv/data/table")
		require.Contains(t, restored, "/srv/notes")
		require.Equal(t, "rows", rig.ReadTable(n.Machine, "/srv/data"))
	})
}

func TestBackupThatWouldBreakTheNewSystemIsRefused(t *testing.T) {
	for _, path := range []string{"etc", "var/lib"} {
		t.Run(path, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				err := n.Rebuild(ncn.Spec{Paths: []string{path}})

				require.ErrorIs(t, err, lifecycle.Precondition)
				require.Empty(t, n.Cluster.Calls())
			})
		})
	}
}

func TestOldSystemKeepsItsNodeUntilTheInstallerIsAdmitted(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		steps := n.PlanSteps()
		require.Less(t, slices.Index(steps, "admit"), slices.Index(steps, "remove"))

		// A node that joins by itself could do so at any time after the admission.
		n.Site.Platform.Actions = []ncn.Action{ncn.JoinsByItself()}
		steps = n.PlanSteps()
		require.Less(t, slices.Index(steps, "remove"), slices.Index(steps, "admit"))
	})
}

func TestArmedNodeThatRebootsByItselfIsNotInstalled(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithoutBMC, func(t *testing.T, n *rig.KubeadmNode) {
		n.AfterStep("arm", func(lifecycle.Event) {
			n.Machine.Reboot()
			time.Sleep(10 * time.Minute) // until the node has booted
		})

		err := n.Rebuild()

		require.ErrorIs(t, err, lifecycle.Incomplete)
		n.RequireOldSystem()
	})
}
