package rebuild_test

import (
	"context"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// addTwoDisks gives ncn-w001 two more disks to erase. In the order of their IDs they are /dev/sdc,
// /dev/sdd, /dev/sde, or begin with the other two.
func addTwoDisks(cluster *fakes.Cluster) {
	rig.ChangeDisks(cluster, func(disks []*blockdev.Device) []*blockdev.Device {
		return append(disks,
			&blockdev.Device{
				Name: "/dev/sdd", Type: "disk", Size: 1 << 40, Tran: "sas", WWN: "0x5000c500a1b2c3d4", Signature: "xfs",
				Label: "CONLIB",
			},
			&blockdev.Device{Name: "/dev/sde", Type: "disk", Size: 1 << 40, Tran: "sas", WWN: "0x5000c500a1b2c3d5",
				Signature: "gpt", Children: []*blockdev.Device{
					{Name: "/dev/sde1", Type: "part", Size: 1 << 30, Signature: "ext4", Label: "CRAYS3CACHE"},
					{Name: "/dev/sde2", Type: "part", Size: 1 << 30},
				}})
	})()
}

// A disk, or a partition, that something holds without showing in any list stops the wipe before a
// byte of any disk is erased, whichever it is; and the node is not armed.
func TestWipeStopsAtAHeldDisk(t *testing.T) {
	for held, said := range map[string]string{
		"/dev/sdc": "/dev/sdc3", "/dev/sdd": "/dev/sdd", "/dev/sde": "/dev/sde2", "/dev/sde1": "/dev/sde1",
	} {
		t.Run(held, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Release: fakes.CSM12, Workers: 1})
				addTwoDisks(cluster)
				m := cluster.Machine("ncn-w001")
				rig.ChangeDisks(cluster, func(disks []*blockdev.Device) []*blockdev.Device {
					for _, d := range append(disks, disks[4].Children...) {
						d.Held = d.Held || d.Name == held
					}
					return disks
				})()
				before := rig.SignaturesOf(cluster)
				err := ncn.Wipe(t.Context(), rig.DrainByHand(t, cluster, cluster.Site().Host("ncn-w001")), ncn.Worker)
				require.ErrorContains(t, err, said+" is in use")
				require.ErrorContains(t, err, "no disk was erased")
				require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err))
				after := rig.SignaturesOf(cluster)
				for _, name := range []string{"/dev/sdc", "/dev/sdd", "/dev/sde", "/dev/sde1"} {
					require.NotEmpty(t, after[name], name)
					require.Equal(t, before[name], after[name], name)
				}
				require.False(t, rig.IsArmed(t, cluster, "ncn-w001"))
				require.True(t, m.ServiceEnabled("kubelet.service"))
				require.True(t, m.ServiceEnabled("containerd.service"))
				require.Equal(t, "/var/lib/containerd", m.BlockDevice("/dev/sdc2").Overlay)
				require.Equal(t, "/run/lib-containerd", m.BlockDevice("/dev/sdc2").Mount)
				_, marked := m.Stat("/var/lib/lifecycle/wiped")
				require.Error(t, marked)
			})
		})
	}
}

// A disk that is taken while another is being erased ends the rebuild there. It says which disks
// are erased, and the node stays as it is: cordoned, not armed, and running, so that nobody boots
// what is left of its system.
func TestRebuildStopsWhereADiskIsTaken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 2, Erase: time.Minute})
		addTwoDisks(cluster)
		cluster.OnCall(nil, func(c fakes.Call) error {
			if c.Name == "ncn.wipe-start" { // the first disk is erased after a minute, the last after three
				time.AfterFunc(
					90*time.Second,
					rig.ChangeDisks(cluster, func(disks []*blockdev.Device) []*blockdev.Device {
						disks[4].Held = true
						return disks
					}),
				)
			}
			return nil
		})
		err := rig.PlanAndRunRebuild(t.Context(), cluster, cluster.Site(), nil)
		require.ErrorContains(t, err, "/dev/sde2 is not erased")
		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err))
		left := rig.SignaturesOf(cluster)
		require.NotEmpty(t, left["/dev/sde"])
		require.Empty(t, left["/dev/sdd"])
		_, erased, _ := strings.Cut(err.Error(), "erased before that: ")
		for _, name := range []string{"/dev/sdc", "/dev/sdd"} {
			require.Equal(t, left[name] == "", strings.Contains(erased, name), "%s: %v", name, err)
		}
		require.True(t, rig.KubeNode(t, cluster.Kubernetes(), "ncn-w001").Unschedulable)
		require.False(t, rig.IsArmed(t, cluster, "ncn-w001"))
		require.Zero(t, rig.CountCalls(cluster, fakes.PowerSet, ""))
	})
}

// Without a holder the same disks are erased.
func TestWipeErasesAll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		addTwoDisks(cluster)
		require.NoError(
			t,
			ncn.Wipe(t.Context(), rig.DrainByHand(t, cluster, cluster.Site().Host("ncn-w001")), ncn.Worker),
		)
		for _, name := range []string{"/dev/sdc", "/dev/sdd", "/dev/sde", "/dev/sde1"} {
			require.Empty(t, rig.SignaturesOf(cluster)[name], name)
		}
	})
}

// A volume group on an array is removed while the array runs.
func TestWipeLVMOnArray(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		rig.ChangeDisks(cluster, func(disks []*blockdev.Device) []*blockdev.Device {
			array := &blockdev.Device{Name: "/dev/md1", Type: "raid1", Size: 1 << 40, Signature: "LVM2_member",
				Owner: "metalvg1", Children: []*blockdev.Device{
					{
						Name: "/dev/mapper/metalvg1-K8SLET", Type: "lvm", Size: 1 << 30, Signature: "xfs",
						Mount: "/var/lib/kubelet",
					},
				}}
			disks[2].Children = []*blockdev.Device{
				{
					Name: "/dev/sdc1", Type: "part", Size: 1 << 40, Signature: "linux_raid_member",
					Children: []*blockdev.Device{array},
				},
				{
					Name: "/dev/sdc2", Type: "part", Size: 1 << 40, Signature: "linux_raid_member",
					Children: []*blockdev.Device{array},
				},
			}
			return disks
		})()
		require.NoError(
			t,
			ncn.Wipe(t.Context(), rig.DrainByHand(t, cluster, cluster.Site().Host("ncn-w001")), ncn.Worker),
		)
		require.Empty(t, rig.SignaturesOf(cluster)["/dev/sdc"])
		require.NotContains(t, rig.SignaturesOf(cluster), "/dev/md1")
	})
}

// The last node of its role is refused before anything is changed, and so is a node whose role is
// not named.
func TestWipeRefusesTheLastNode(t *testing.T) {
	for _, c := range []struct {
		node, says string
		opts       []ncn.Option
	}{
		{"ncn-s001", "no other storage node", []ncn.Option{ncn.Storage}},
		{"ncn-s001", "specify the role that you expect", nil},
		{"ncn-m001", "last member", []ncn.Option{ncn.Master}},
		{"ncn-m001", "specify the role that you expect", nil},
		{"ncn-w001", "specify the role that you expect", nil},
	} {
		synctest.Test(t, func(t *testing.T) {
			cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 1, Storage: 1})
			err := ncn.Wipe(t.Context(), cluster.Site().Host(c.node), c.opts...)
			require.Equal(t, lifecycle.StateRefused, lifecycle.StateOf(err))
			require.ErrorContains(t, err, c.says)
			require.Empty(t, cluster.Calls())
		})
	}
}

// The disks of workers are unmounted and erased, those of CSM 1.2 to 1.5 and those of 1.6.
func TestWipeWorkersOfEachRelease(t *testing.T) {
	for _, release := range []fakes.Release{fakes.CSM14, fakes.CSM16} {
		t.Run(string(release), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1, Release: release})
				require.NoError(
					t,
					ncn.Wipe(t.Context(), rig.DrainByHand(t, cluster, cluster.Site().Host("ncn-w001")), ncn.Worker),
				)
				require.Empty(t, rig.SignaturesOf(cluster)["/dev/sdc"])
				require.NotContains(t, rig.SignaturesOf(cluster), "/dev/sdc1")
				require.NoError(t, rig.PlanAndRunRebuild(t.Context(), cluster, cluster.Site(), nil))
				require.Equal(t, "xfs", rig.SignaturesOf(cluster)["/dev/sdc2"])
			})
		})
	}
}

// A machine that is another one than the plan's, from some moment of its wipe on, ends the run at
// once: it is not polled until the wipe's half hour is over. The outcome of the wipe is
// unknown, and is not learned from that machine (I2, I9).
func TestAnotherMachineInTheMiddleOfAWipe(t *testing.T) {
	for name, c := range map[string]struct {
		change func(t *testing.T, cluster *fakes.Cluster)
		says   string
	}{
		"it says that it is another": {
			func(_ *testing.T, cluster *fakes.Cluster) {
				fakeaccess.MachineOf(cluster.Machine("ncn-w001")).SetXName("x9000c0s1b0n0")
			},
			"another machine responds as ncn-w001: it is x9000c0s1b0n0",
		},
		"another has its address and its host keys": {
			func(t *testing.T, cluster *fakes.Cluster) {
				keys := []string{cluster.Machine("ncn-w001").PublicHostKey(), cluster.Machine("ncn-w002").PublicHostKey()}
				n, err := cluster.Node(t.Context(), "ncn-w001")
				require.NoError(t, err)
				require.NoError(t, cluster.Exec().SetHostKeys(t.Context(), n, keys))
				cluster.Misroute("ncn-w001", "ncn-w002")
			},
			"another machine responds as ncn-w001: it is ",
		},
		"another has its address": {
			func(_ *testing.T, cluster *fakes.Cluster) { cluster.Misroute("ncn-w001", "ncn-w002") },
			"host key",
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Workers: 2, Erase: 10 * time.Minute})
				site := cluster.Site()
				site.NewID = func() string { return "run-1" }
				looks := 0
				cluster.OnCall(nil, func(call fakes.Call) error {
					if call.Name == "ncn.wipe-status" && rig.CountCalls(cluster, fakes.Exec, "ncn.wipe-start") == 1 {
						if looks++; looks == 2 { // the erasing is in progress
							c.change(t, cluster)
						}
					}
					return nil
				})
				began := time.Now()
				err := ncn.Wipe(t.Context(), rig.DrainByHand(t, cluster, site.Host("ncn-w001")), ncn.Worker)
				require.ErrorContains(t, err, c.says)
				require.ErrorContains(t, err, "its result is unknown")
				require.Equal(t, lifecycle.StateUnknown, lifecycle.StateOf(err))
				require.Less(t, time.Since(began), time.Minute)
				require.Equal(t, 1, rig.CountCalls(cluster, fakes.Exec, "ncn.wipe-start"))
				require.False(t, rig.IsArmed(t, cluster, "ncn-w001"))
			})
		})
	}
}

// Another machine that responds right before the wipe refuses it, and the run knows that nothing
// was erased.
func TestAnotherMachineRefusesItsWipe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		cluster.OnCall(func(call fakes.Call) error {
			if call.Name == "ncn.wipe-start" {
				fakeaccess.MachineOf(cluster.Machine("ncn-w001")).SetXName("x9000c0s1b0n0")
			}
			return nil
		}, nil)
		before := rig.SignaturesOf(cluster)
		err := ncn.Wipe(t.Context(), rig.DrainByHand(t, cluster, cluster.Site().Host("ncn-w001")), ncn.Worker)
		require.ErrorIs(t, err, lifecycle.Incomplete)
		require.ErrorContains(t, err, "nothing was erased: this machine's xname is x9000c0s1b0n0")
		require.Equal(t, before, rig.SignaturesOf(cluster))
		require.False(t, rig.IsArmed(t, cluster, "ncn-w001"))
	})
}

// The wipe continues when another machine responds only for a moment, for example because an
// address moves.
func TestWipeSurvivesBriefResponseOfAnotherMachine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1, Erase: 10 * time.Minute})
		looks, m := 0, cluster.Machine("ncn-w001")
		cluster.OnCall(nil, func(call fakes.Call) error {
			if call.Name == "ncn.wipe-status" && rig.CountCalls(cluster, fakes.Exec, "ncn.wipe-start") == 1 {
				looks++
				switch looks {
				case 2, 12:
					fakeaccess.MachineOf(m).SetXName("x9000c0s1b0n0")
				case 6, 16:
					fakeaccess.MachineOf(m).SetXName(m.XName())
				}
			}
			return nil
		})
		require.NoError(
			t,
			ncn.Wipe(t.Context(), rig.DrainByHand(t, cluster, cluster.Site().Host("ncn-w001")), ncn.Worker),
		)
		require.Greater(t, looks, 16)
	})
}

// As TestWipeSurvivesBriefResponseOfAnotherMachine, with another machine that has host keys of its
// own, as every machine has.
func TestWipeWithBrieflyChangedHostKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 2, Erase: 10 * time.Minute})
		began := false
		cluster.OnCall(nil, func(call fakes.Call) error {
			if call.Name == "ncn.wipe-start" && !began {
				began = true
				time.AfterFunc(10*time.Second, func() { cluster.Misroute("ncn-w001", "ncn-w002") })
				time.AfterFunc(12*time.Second, func() { cluster.Misroute("ncn-w001", "ncn-w001") })
			}
			return nil
		})
		require.NoError(
			t,
			ncn.Wipe(t.Context(), rig.DrainByHand(t, cluster, cluster.Site().Host("ncn-w001")), ncn.Worker),
		)
	})
}

// truncatingRunner is a Runner whose connection ends when that many lines of what a wipe reads have
// arrived: the node takes the end of its input for that of the list.
type truncatingRunner struct {
	lifecycle.Runner
	after int
	whole bool // no line was left
}

func (r *truncatingRunner) Run(
	ctx context.Context, node lifecycle.Node, cmd lifecycle.Command,
) (lifecycle.Result, error) {
	if cmd.Name == "ncn.wipe-start" {
		text, err := io.ReadAll(cmd.Stdin)
		if err != nil {
			return lifecycle.Result{}, err
		}
		lines := strings.SplitAfter(strings.TrimSuffix(string(text), "\n"), "\n")
		r.whole = r.after >= len(lines)
		cmd.Stdin = strings.NewReader(strings.Join(lines[:min(r.after, len(lines))], ""))
	}
	return r.Runner.Run(ctx, node, cmd)
}

// A list that was cut is refused, wherever: half of it would leave disks that count as erased (I3).
func TestWipeRefusesTruncatedDiskList(t *testing.T) {
	for lines, whole := 0, false; !whole; lines++ {
		synctest.Test(t, func(t *testing.T) {
			cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
			addTwoDisks(cluster)
			site := cluster.Site()
			cut := &truncatingRunner{Runner: site.Exec, after: lines}
			site.Exec = cut
			before := rig.SignaturesOf(cluster)
			err := ncn.Wipe(t.Context(), rig.DrainByHand(t, cluster, site.Host("ncn-w001")), ncn.Worker)
			if whole = cut.whole; whole || lines == 100 {
				require.NoError(t, err)
				return
			}
			require.ErrorIs(t, err, lifecycle.Incomplete, "%d lines", lines)
			require.Equal(t, before, rig.SignaturesOf(cluster), "%d lines", lines)
		})
	}
}
