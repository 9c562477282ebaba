package ncn_test

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/ncn"
)

func (n *kubeadmNode) changeBothDisks(change func(system, data *blockdev.Device)) {
	n.m.ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
		change(disks[0], disks[1])
		return disks
	})
}

func (n *kubeadmNode) putRootOnArray(level string) {
	n.changeBothDisks(func(system, data *blockdev.Device) {
		array := *system.Children[0]
		array.Name, array.Type = "/dev/md0", level
		for _, d := range []*blockdev.Device{system, data} {
			d.Children = []*blockdev.Device{{
				Name: d.Name + "1", Type: "part", Size: array.Size, Signature: "linux_raid_member", Owner: "any:root",
				Children: []*blockdev.Device{&array},
			}}
		}
	})
}

// putRootOnLVM makes the group vg with the root, swap, and volumes that are mounted under /srv.
func (n *kubeadmNode) putRootOnLVM(volumes ...string) {
	n.changeBothDisks(func(system, _ *blockdev.Device) {
		member := &blockdev.Device{Name: "/dev/sda1", Type: "part", Size: 400 << 30, Signature: "LVM2_member"}
		add := func(name, signature, uuid, mount string) {
			member.Children = append(member.Children, &blockdev.Device{
				Name: "/dev/mapper/vg-" + name, Type: "lvm", Size: 50 << 30,
				Signature: signature, UUID: uuid, Mount: mount,
			})
		}
		add("root", "ext4", system.Children[0].UUID, "/")
		add("swap", "swap", "swap", "[SWAP]")
		for _, name := range volumes {
			add(name, "xfs", name, "/srv/"+name)
		}
		system.Children[0] = member
	})
}

func (n *kubeadmNode) addInactiveVolume() {
	n.changeBothDisks(func(system, _ *blockdev.Device) { system.Children[0].InactiveVolumes = []string{"old-db"} })
}

// requireRefusedFor requires that the node is intact, and that exactly these losses are open.
func (n *kubeadmNode) requireRefusedFor(err error, losses ...string) {
	n.Helper()
	var open []string
	for _, loss := range requireAsks(n, err).Losses {
		if loss.Accepted == "" {
			open = append(open, loss.ID)
		}
	}
	require.ElementsMatch(n, losses, open)
	require.Equal(n, 1, n.m.Generation())
}

func (n *kubeadmNode) disksUnderRoot() (names []string) {
	for _, name := range []string{"/dev/sda", "/dev/sdb"} {
		n.m.BlockDevice(name).WalkTree(func(d *blockdev.Device) {
			if d.Mount == "/" {
				names = append(names, name)
			}
		})
	}
	return names
}

// singleDiskInstaller answers as netboot does for a template that builds no mirror.
type singleDiskInstaller struct{ ncn.Installer }

func (i singleDiskInstaller) Check(ctx context.Context, o ncn.Order) error {
	if o.Mirror > 0 {
		return lifecycle.Precondition.Errorf("%w", ncn.ErrCannotMirror)
	}
	return i.Installer.Check(ctx, o)
}

func TestLayoutsThatNeedConsent(t *testing.T) {
	for name, test := range map[string]func(*kubeadmNode){
		"the shipped template keeps the mirror": func(n *kubeadmNode) {
			n.putRootOnArray("raid1")
			require.NoError(n, n.rebuild())
			require.Equal(n, []string{"/dev/sda", "/dev/sdb"}, n.disksUnderRoot())
		},
		"an installer that does not ask may drop the mirror": func(n *kubeadmNode) {
			n.site.Installer = &flagInstaller{w: n.w}
			n.putRootOnArray("raid1")
			n.requireRefusedFor(n.rebuild(), "mirror")
			require.NoError(n, n.rebuild(ncn.Accept("mirror", testReason)))
		},
		"the site's template drops the mirror": func(n *kubeadmNode) {
			n.site.Installer = singleDiskInstaller{n.site.Installer}
			n.putRootOnArray("raid1")
			n.requireRefusedFor(n.rebuild(), "mirror")
			require.NoError(n, n.rebuild(ncn.Accept("mirror", testReason)))
			require.Equal(n, []string{"/dev/sda"}, n.disksUnderRoot())
		},
		"no template builds a RAID10": func(n *kubeadmNode) {
			n.putRootOnArray("raid10")
			n.requireRefusedFor(n.rebuild(), "mirror")
			require.NoError(n, n.rebuild(ncn.Accept("mirror", testReason)))
		},
		"the disk that the firmware boots gets the system": func(n *kubeadmNode) {
			n.changeDataPartition(func(d *blockdev.Device) { d.Mount, d.Label = "/boot", "" })
			require.NoError(n, n.rebuild())
			require.Equal(n, []string{"/dev/sdb"}, n.disksUnderRoot())
		},
		"the boot disk has data": func(n *kubeadmNode) {
			n.changeBothDisks(func(_, data *blockdev.Device) {
				data.Children = append(data.Children, &blockdev.Device{
					Name: "/dev/sdb2", Type: "part", Size: 1 << 29, Signature: "vfat", UUID: "efi", Mount: "/boot/efi",
				})
			})
			n.requireRefusedFor(n.rebuild(), "data:/srv/data")
			require.NoError(n, n.rebuild(acceptData()))
		},
		"a root on LVM is plain": func(n *kubeadmNode) {
			n.putRootOnLVM()
			require.NoError(n, n.rebuild())
		},
	} {
		t.Run(name, func(t *testing.T) {
			runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
				test(n)
				require.Equal(n, 2, n.m.Generation())
			})
		})
	}
}

func TestEachVolumeInTheGroupOfTheRootNeedsConsent(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		n.putRootOnLVM("a", "b")
		a, b := ncn.Accept("data:/srv/a", testReason), ncn.Accept("data:/srv/b", testReason)
		n.requireRefusedFor(n.rebuild(), "data:/srv/a", "data:/srv/b")
		n.requireRefusedFor(n.rebuild(a, ncn.EraseDisks(wwnOf(n.system))), "data:/srv/b")
		require.Empty(n, n.w.Calls())
		require.NoError(n, n.rebuild(a, b))
		n.requireInService(2)
	})
}

func TestInactiveVolumeNeedsConsentAlsoAfterPlanning(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		n.putRootOnLVM()
		n.afterStep("backup", func(lifecycle.Event) { n.addInactiveVolume() })
		require.ErrorContains(n, n.rebuild(), "data:vg/old-db")
		n.requireOldSystem()
		n.requireRefusedFor(n.rebuild(), "data:vg/old-db")
		require.NoError(n, n.rebuild(ncn.Accept("data:vg/old-db", testReason)))
		n.requireInService(2)
	})
}

func TestDeadNodeIsJudgedByItsRecordedSurvey(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		n.putRootOnLVM("a")
		n.addInactiveVolume()
		n.changeBothDisks(func(system, data *blockdev.Device) { data.WWN = system.WWN })
		n.prepareDeadNode()
		const a, old = "data:/srv/a", "data:vg/old-db"
		disk := ncn.EraseDisks("serial-" + n.system.Serial)
		n.requireRefusedFor(n.rebuildDeadNode(), a, old)
		n.requireRefusedFor(n.rebuildDeadNode(disk), a, old)
		require.NoError(n, n.rebuildDeadNode(disk, ncn.Accept(a, testReason), ncn.Accept(old, testReason)))
		n.requireInService(2)
	})
}

func TestNamedDiskOfADeadNodeNeedsConsentUnlessItHadOnlyState(t *testing.T) {
	for at, hasData := range map[string]bool{"/var": true, "/var/log": false} {
		runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
			n.changeDataPartition(func(d *blockdev.Device) { d.Mount, d.Label = at, "" })
			n.prepareDeadNode()
			if err := n.rebuildDeadNode(ncn.EraseDisks(wwnOf(n.system), wwnOf(n.data))); hasData {
				n.requireRefusedFor(err, "data:"+at)
			} else {
				require.NoError(n, err)
			}
		})
	}
}

func TestDeadNodeGetsItsRecordedMirror(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		n.putRootOnArray("raid1")
		n.prepareDeadNode()
		n.requireRefusedFor(n.rebuildDeadNode(ncn.EraseDisks(wwnOf(n.system))), "mirror")
		require.NoError(n, n.rebuildDeadNode(ncn.EraseDisks(wwnOf(n.system), wwnOf(n.data))))
		require.Equal(n, 2, n.m.Generation())
		require.Len(n, n.disksUnderRoot(), 2)
	})
}

func TestDisksWithOneWWNAreToldApartBySerialNumber(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		n.changeBothDisks(func(system, data *blockdev.Device) { data.WWN = system.WWN })
		require.NoError(n, n.rebuild())
		n.requireInService(2)
	})
	synctest.Test(t, func(t *testing.T) {
		w := fakes.NewCluster(t, fakes.Layout{Release: fakes.CSM12, Workers: 1})
		w.Machine("ncn-w001").ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
			disks[2].WWN = disks[0].WWN
			return disks
		})
		require.NoError(t, ncn.Wipe(t.Context(), drainByHand(t, w, w.Site().Host("ncn-w001")), ncn.Worker))
		require.Empty(t, signaturesOf(w)["/dev/sdc"])
		require.NotEmpty(t, signaturesOf(w)["/dev/sda"])
	})
}
