package ncn_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

func (n *kubeadmNode) changeDataPartition(change func(*blockdev.Device)) {
	n.m.ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
		change(disks[1].Children[0])
		return disks
	})
}

func (n *kubeadmNode) isMounted(at string) bool {
	return slices.ContainsFunc(
		fakeaccess.MachineOf(n.m).ListDevices(""),
		func(d blockdev.Device) bool { return d.Mount == at },
	)
}

func acceptData() ncn.Option { return ncn.Accept("data:/srv/data", testReason) }

func (n *kubeadmNode) die() {
	n.press(power.ActionOff)
	time.Sleep(10 * time.Minute)
}

func TestDisksOfACanceledRebuildAreNotErasedLater(t *testing.T) {
	for _, step := range []string{"backup", "arm", "install-request"} {
		runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
			n.cancelAfter(step)
			require.Error(n, n.rebuild(ncn.EraseDisks(wwnOf(n.system), wwnOf(n.data)), acceptData()))
			n.die()
			requireAsks(n, n.rebuildDeadNode(), "disks")
			require.NoError(n, n.rebuildDeadNode(ncn.EraseDisks(wwnOf(n.system))), step)
			n.requireInService(2)
		})
	}
}

func TestDataDiskOfADeadNodeNeedsConsent(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		require.NoError(n, ncn.Backup(n.Context(), n.host()))
		n.die()
		both := ncn.EraseDisks(wwnOf(n.system), wwnOf(n.data))
		require.ErrorIs(n, n.rebuildDeadNode(both), lifecycle.Precondition)
		n.requireDataDiskKept()

		require.NoError(n, n.rebuildDeadNode(both, acceptData()))
		require.NotNil(n, n.m.BlockDevice("/dev/sda1"), "the first named disk has the system")
	})
}

func TestDeadNodeWithoutABMCMustHaveItsBoard(t *testing.T) {
	runOnKubeadmNode(t, "worker2", false, func(n *kubeadmNode) {
		require.NoError(n, ncn.Backup(n.Context(), n.host()))
		n.die()
		n.m.ReplaceBoard()
		disks := ncn.EraseDisks(wwnOf(n.system))
		err := n.rebuildDeadNode(disks)
		require.ErrorIs(n, err, lifecycle.Incomplete)
		require.ErrorContains(n, err, "(accept: board)", "the only way on")
		require.Equal(n, 1, n.m.Generation())

		time.Sleep(time.Hour)
		n.die()
		require.NoError(n, n.rebuildDeadNode(disks, ncn.Accept("board", "replaced today")))
		n.requireInService(2)
	})
}

func TestNewSystemGoesToTheDiskOfTheOldOne(t *testing.T) {
	for _, wwn := range []string{"0x0000000000000001", "0xffff000000000001"} {
		runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
			n.m.ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
				disks[1].WWN = wwn
				return disks
			})
			require.NoError(n, n.rebuild(ncn.EraseDisks("wwn-"+wwn, wwnOf(n.system)), acceptData()))
			require.NotNil(n, n.m.BlockDevice("/dev/sda1"))
		})
	}
}

func TestStateOfTheOldSystemIsNotMountedAgain(t *testing.T) {
	for at, isRefused := range map[string]bool{"/var/lib/containerd": false, "/var": true} {
		runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
			n.changeDataPartition(func(d *blockdev.Device) { d.Mount = at })
			if isRefused {
				require.ErrorIs(n, n.rebuild(), lifecycle.Precondition)
				require.NoError(n, n.rebuild(ncn.Accept("mount:/var", "nothing of value")))
			} else {
				require.NoError(n, n.rebuild())
			}
			require.False(n, n.isMounted(at))
			n.requireDataDiskKept()
		})
	}
}

func TestConsentSkipsOnlyTheMountsThatFail(t *testing.T) {
	consent := ncn.Accept("mount:/srv/data", "one disk has died")
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		require.NoError(n, n.rebuild(consent))
		n.requireInService(2)

		n.afterStep("install", func(lifecycle.Event) {
			n.changeDataPartition(func(d *blockdev.Device) { d.UUID = "damaged" })
		})
		require.NoError(n, n.rebuild(consent))
		require.False(n, n.isMounted("/srv/data"))
	})
}

func TestFilesOfAKeptDiskAreNotRestoredBeneathItsMount(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		require.NoError(n, n.m.PutFile("/srv/data/table", fakes.File{Mode: 0o600, Data: []byte("rows")}))
		require.NoError(n, n.m.PutFile("/srv/notes", fakes.File{Mode: 0o600, Data: []byte("notes")}))
		var restored []string
		n.afterStep("restore", func(lifecycle.Event) { restored = n.m.ListPathsUnder("/srv") })
		require.NoError(n, n.rebuild(ncn.Spec{Paths: []string{"srv"}}))
		require.NotContains(n, restored, "/srv/data/table")
		require.Contains(n, restored, "/srv/notes")
		require.Equal(n, "rows", readTable(n.m, "/srv/data"))
	})
}

func TestBackupThatWouldBreakTheNewSystemIsRefused(t *testing.T) {
	for _, path := range []string{"etc", "var/lib"} {
		runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
			require.ErrorIs(n, n.rebuild(ncn.Spec{Paths: []string{path}}), lifecycle.Precondition)
			require.Empty(n, n.w.Calls())
		})
	}
}

func TestOldSystemKeepsItsNodeUntilTheInstallerIsAdmitted(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		steps := n.planSteps()
		require.Less(n, slices.Index(steps, "admit"), slices.Index(steps, "remove"))

		n.site.Platform.Actions = []ncn.Action{ncn.JoinsByItself()}
		steps = n.planSteps()
		require.Less(n, slices.Index(steps, "remove"), slices.Index(steps, "admit"))
	})
}

func TestArmedNodeThatRebootsByItselfIsNotInstalled(t *testing.T) {
	runOnKubeadmNode(t, "worker2", false, func(n *kubeadmNode) {
		n.afterStep("arm", func(lifecycle.Event) {
			n.m.Reboot()
			time.Sleep(10 * time.Minute)
		})
		require.ErrorIs(n, n.rebuild(), lifecycle.Incomplete)
		n.requireOldSystem()
	})
}
