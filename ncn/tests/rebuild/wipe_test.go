package rebuild_test

import (
	"context"
	"io"
	"io/fs"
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

// addTwoDisks gives ncn-w001 two more disks to erase besides /dev/sdc: /dev/sdd with a file system,
// and /dev/sde with two partitions.
func addTwoDisks(cluster *fakes.Cluster) {
	cluster.Machine("ncn-w001").ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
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
	})
}

// If any disk or partition is held open, the wipe stops before it erases anything. The node gets
// its services and mounts back, and is not armed.
func TestWipeStopsAtAHeldDisk(t *testing.T) {
	reportedDevices := map[string]string{
		"/dev/sdc": "/dev/sdc3", "/dev/sdd": "/dev/sdd", "/dev/sde": "/dev/sde2", "/dev/sde1": "/dev/sde1",
	}

	for held, reported := range reportedDevices {
		t.Run(held, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Release: fakes.CSM12, Workers: 1})
				addTwoDisks(cluster)
				machine := cluster.Machine("ncn-w001")
				cluster.Machine("ncn-w001").ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
					for _, d := range append(disks, disks[4].Children...) {
						d.Held = d.Held || d.Name == held
					}
					return disks
				})
				before := rig.SignaturesOf(cluster, "ncn-w001")
				host := rig.DrainByHand(t, cluster, cluster.Site().Host("ncn-w001"))

				err := ncn.Wipe(t.Context(), host, ncn.Worker)

				require.ErrorContains(t, err, reported+" is in use")
				require.ErrorContains(t, err, "no disk was erased")
				require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err))

				after := rig.SignaturesOf(cluster, "ncn-w001")
				for _, name := range []string{"/dev/sdc", "/dev/sdd", "/dev/sde", "/dev/sde1"} {
					require.NotEmpty(t, after[name], name)
					require.Equal(t, before[name], after[name], name)
				}

				require.False(t, rig.IsArmed(t, cluster, "ncn-w001"))
				require.True(t, machine.ServiceEnabled("kubelet.service"))
				require.True(t, machine.ServiceEnabled("containerd.service"))
				require.Equal(t, "/var/lib/containerd", machine.BlockDevice("/dev/sdc2").Overlay)
				require.Equal(t, "/run/lib-containerd", machine.BlockDevice("/dev/sdc2").Mount)
				_, err = machine.Stat("/var/lib/lifecycle/wiped")
				require.ErrorIs(t, err, fs.ErrNotExist, "the node is not marked as wiped")
			})
		})
	}
}

// If a disk is opened while another is being erased, the rebuild fails and lists the erased disks.
// The node stays cordoned, disarmed and running, so that it does not boot its incomplete system.
func TestRebuildStopsAtADiskThatBecomesBusy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 2, Erase: time.Minute})
		addTwoDisks(cluster)
		holdLastDisk := func() {
			cluster.Machine("ncn-w001").ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
				disks[4].Held = true
				return disks
			})
		}
		cluster.OnCall(nil, func(c fakes.Call) error {
			if c.Name == "ncn.wipe-start" { // after the wipe has begun, but before it reaches /dev/sde
				time.AfterFunc(90*time.Second, holdLastDisk)
			}
			return nil
		})

		err := rig.PlanAndRunRebuild(t.Context(), cluster, cluster.Site().Host("ncn-w001"), nil)

		require.ErrorContains(t, err, "/dev/sde2 is not erased")
		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err))

		left := rig.SignaturesOf(cluster, "ncn-w001")
		require.NotEmpty(t, left["/dev/sde"])
		require.Empty(t, left["/dev/sdd"])
		require.NotEmpty(t, left["/dev/sdc"], "the wipe stops before it reaches this disk")
		_, erased, _ := strings.Cut(err.Error(), "erased before that: ")
		require.NotContains(t, erased, "/dev/sdc")
		require.Contains(t, erased, "/dev/sdd")

		require.True(t, rig.KubeNode(t, cluster.Kubernetes(), "ncn-w001").Unschedulable)
		require.False(t, rig.IsArmed(t, cluster, "ncn-w001"))
		require.Zero(t, rig.CountCalls(cluster, fakes.PowerSet, ""))
	})
}

// If nothing holds them open, the same disks are erased.
func TestWipeErasesAll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		addTwoDisks(cluster)
		host := rig.DrainByHand(t, cluster, cluster.Site().Host("ncn-w001"))

		err := ncn.Wipe(t.Context(), host, ncn.Worker)

		require.NoError(t, err)
		for _, name := range []string{"/dev/sdc", "/dev/sdd", "/dev/sde", "/dev/sde1"} {
			require.Empty(t, rig.SignaturesOf(cluster, "ncn-w001")[name], name)
		}
	})
}

// A volume group on an array is removed while the array runs.
func TestWipeLVMOnArray(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		cluster.Machine("ncn-w001").ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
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
		})
		host := rig.DrainByHand(t, cluster, cluster.Site().Host("ncn-w001"))

		err := ncn.Wipe(t.Context(), host, ncn.Worker)

		require.NoError(t, err)
		require.Empty(t, rig.SignaturesOf(cluster, "ncn-w001")["/dev/sdc"])
		require.NotContains(t, rig.SignaturesOf(cluster, "ncn-w001"), "/dev/md1")
	})
}

// The last node of its role is refused before anything is changed, and so is a node whose role is
// not named.
func TestWipeRefusesTheLastNode(t *testing.T) {
	const needsRole = "specify the role that you expect"
	tests := map[string]struct {
		node    string
		opts    []ncn.Option
		wantErr string
	}{
		"last storage node": {node: "ncn-s001", opts: []ncn.Option{ncn.Storage}, wantErr: "no other storage node"},
		"last master":       {node: "ncn-m001", opts: []ncn.Option{ncn.Master}, wantErr: "last member"},

		"storage node without a role": {node: "ncn-s001", wantErr: needsRole},
		"master without a role":       {node: "ncn-m001", wantErr: needsRole},
		"worker without a role":       {node: "ncn-w001", wantErr: needsRole},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 1, Storage: 1})

				err := ncn.Wipe(t.Context(), cluster.Site().Host(tt.node), tt.opts...)

				require.Equal(t, lifecycle.StateRefused, lifecycle.StateOf(err))
				require.ErrorContains(t, err, tt.wantErr)
				require.Empty(t, cluster.Calls())
			})
		})
	}
}

// Workers have one disk layout in CSM 1.2 to 1.5, and another in 1.6. Both are unmounted and
// erased.
func TestWipeWorkersOfEachRelease(t *testing.T) {
	for _, release := range []fakes.Release{fakes.CSM14, fakes.CSM16} {
		t.Run(string(release), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1, Release: release})
				host := rig.DrainByHand(t, cluster, cluster.Site().Host("ncn-w001"))

				err := ncn.Wipe(t.Context(), host, ncn.Worker)

				require.NoError(t, err)
				require.Empty(t, rig.SignaturesOf(cluster, "ncn-w001")["/dev/sdc"])
				require.NotContains(t, rig.SignaturesOf(cluster, "ncn-w001"), "/dev/sdc1")

				require.NoError(t, rig.PlanAndRunRebuild(t.Context(), cluster, cluster.Site().Host("ncn-w001"), nil))
				require.Equal(t, "xfs", rig.SignaturesOf(cluster, "ncn-w001")["/dev/sdc2"])
			})
		})
	}
}

// If a different machine starts responding during a wipe, the run ends without waiting for the
// wipe's timeout. It does not trust that machine, so the outcome is unknown (I2, I9).
func TestAnotherMachineInTheMiddleOfAWipe(t *testing.T) {
	tests := map[string]struct {
		change  func(t *testing.T, cluster *fakes.Cluster)
		wantErr string
	}{
		"it reports another xname": {
			change: func(_ *testing.T, cluster *fakes.Cluster) {
				fakeaccess.MachineOf(cluster.Machine("ncn-w001")).SetXName("x9000c0s1b0n0")
			},
			wantErr: "another machine responds as ncn-w001: it is x9000c0s1b0n0",
		},
		"another has its address and its host keys": {
			change: func(t *testing.T, cluster *fakes.Cluster) {
				keys := []string{
					cluster.Machine("ncn-w001").PublicHostKey(), cluster.Machine("ncn-w002").PublicHostKey(),
				}
				n, err := cluster.Node(t.Context(), "ncn-w001")
				require.NoError(t, err)
				require.NoError(t, cluster.Exec().SetHostKeys(t.Context(), n, keys))
				cluster.Misroute("ncn-w001", "ncn-w002")
			},
			wantErr: "another machine responds as ncn-w001: it is ",
		},
		"another has its address": {
			change:  func(_ *testing.T, cluster *fakes.Cluster) { cluster.Misroute("ncn-w001", "ncn-w002") },
			wantErr: "host key",
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Workers: 2, Erase: 10 * time.Minute})
				site := cluster.Site()
				site.NewID = func() string { return "run-1" }
				polls := 0
				cluster.OnCall(nil, func(call fakes.Call) error {
					if call.Name == "ncn.wipe-status" && rig.CountCalls(cluster, fakes.Exec, "ncn.wipe-start") == 1 {
						polls++
						if polls == 2 { // the erasing is in progress
							tt.change(t, cluster)
						}
					}
					return nil
				})
				began := time.Now()
				host := rig.DrainByHand(t, cluster, site.Host("ncn-w001"))

				err := ncn.Wipe(t.Context(), host, ncn.Worker)

				require.ErrorContains(t, err, tt.wantErr)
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
		before := rig.SignaturesOf(cluster, "ncn-w001")
		host := rig.DrainByHand(t, cluster, cluster.Site().Host("ncn-w001"))

		err := ncn.Wipe(t.Context(), host, ncn.Worker)

		require.ErrorIs(t, err, lifecycle.Incomplete)
		require.ErrorContains(t, err, "nothing was erased: this machine's xname is x9000c0s1b0n0")
		require.Equal(t, before, rig.SignaturesOf(cluster, "ncn-w001"))
		require.False(t, rig.IsArmed(t, cluster, "ncn-w001"))
	})
}

// The wipe continues when another machine responds only for a moment, for example because an
// address moves.
func TestWipeSurvivesBriefResponseOfAnotherMachine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1, Erase: 10 * time.Minute})
		polls := 0
		machine := cluster.Machine("ncn-w001")
		cluster.OnCall(nil, func(call fakes.Call) error {
			if call.Name == "ncn.wipe-status" && rig.CountCalls(cluster, fakes.Exec, "ncn.wipe-start") == 1 {
				polls++
				switch polls { // twice, for four polls each
				case 2, 12:
					fakeaccess.MachineOf(machine).SetXName("x9000c0s1b0n0")
				case 6, 16:
					fakeaccess.MachineOf(machine).SetXName(machine.XName())
				}
			}
			return nil
		})
		host := rig.DrainByHand(t, cluster, cluster.Site().Host("ncn-w001"))

		err := ncn.Wipe(t.Context(), host, ncn.Worker)

		require.NoError(t, err)
		require.Greater(t, polls, 16)
	})
}

// Like TestWipeSurvivesBriefResponseOfAnotherMachine, but the other machine has its own host keys.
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
		host := rig.DrainByHand(t, cluster, cluster.Site().Host("ncn-w001"))

		err := ncn.Wipe(t.Context(), host, ncn.Worker)

		require.NoError(t, err)
	})
}

// truncatingRunner simulates a connection that ends partway through the list of disks to wipe.
type truncatingRunner struct {
	lifecycle.Runner
	after int  // the number of lines that arrive
	whole bool // set if the whole list arrived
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

// I3: the list is refused wherever it is cut off. Otherwise, disks would count as erased although
// they are not.
func TestWipeRefusesTruncatedDiskList(t *testing.T) {
	const maxLines = 100 // ends the loop if the wipe never starts

	for lines, whole := 0, false; !whole; lines++ {
		synctest.Test(t, func(t *testing.T) {
			cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
			addTwoDisks(cluster)
			site := cluster.Site()
			cut := &truncatingRunner{Runner: site.Exec, after: lines}
			site.Exec = cut
			before := rig.SignaturesOf(cluster, "ncn-w001")
			host := rig.DrainByHand(t, cluster, site.Host("ncn-w001"))

			err := ncn.Wipe(t.Context(), host, ncn.Worker)

			whole = cut.whole
			if whole || lines == maxLines {
				require.NoError(t, err)
				return
			}
			require.ErrorIs(t, err, lifecycle.Incomplete, "%d lines", lines)
			require.Equal(t, before, rig.SignaturesOf(cluster, "ncn-w001"), "%d lines", lines)
		})
	}
}
