package storage_test

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

func newFourStorageCluster(t *testing.T) *fakes.Cluster {
	return fakes.NewCluster(t, fakes.Layout{Release: fakes.CSM12, Masters: 1, Storage: 4})
}

// A full rebuild moves the data of the OSDs away, destroys them, and has new ones at its end.
func TestDestroyOSDs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newFourStorageCluster(t)
		host := cluster.Site().Host("ncn-s001")
		plan, err := rig.PlanHost(t.Context(), host, ncn.OpRebuild, ncn.Storage, rig.DestroyOSDs())
		require.NoError(t, err)
		_, err = engine.DryRun(t.Context(), plan)
		require.NoError(t, err)

		cluster.OnCall(func(c fakes.Call) error {
			if c.By.Step == "arm" && cluster.Machine("ncn-s001").IsUp() {
				t.Error("armed while the node was on")
			}
			return nil
		}, nil)

		require.NoError(t, ncn.Rebuild(t.Context(), cluster.Site().Host("ncn-s001"), ncn.Storage, rig.DestroyOSDs()))
		cluster.OnCall(nil, nil)

		require.Equal(t, rig.ReinstalledOnce, cluster.Machine("ncn-s001").Generation())
		require.False(t, rig.IsArmed(t, cluster, "ncn-s001"))
		require.Equal(t, "HEALTH_OK\n", cephHealth(cluster))
		osds, _, _ := cluster.RunCeph("osd", "ls-tree", "ncn-s001")
		require.Equal(t, "0\n1\n", osds)
	})
}

// A rebuild is refused before any change if Ceph needs the OSDs, or if a disk is not one of the
// node's OSDs.
func TestDestroyOSDsRefuses(t *testing.T) {
	changeOSDDisk := func(change func(*blockdev.Device)) func(*testing.T, *fakes.Cluster) {
		return func(_ *testing.T, cluster *fakes.Cluster) {
			cluster.Machine("ncn-s001").ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
				change(disks[3])
				return disks
			})
		}
	}
	tests := map[string]struct {
		arrange func(*testing.T, *fakes.Cluster)
		wantErr string
	}{
		"too few nodes": {
			arrange: func(_ *testing.T, cluster *fakes.Cluster) { cluster.RunCeph("osd", "out", "6", "7") },
			wantErr: "the pool data has 3 copies on as many nodes, and too few other nodes (2)",
		},
		"an OSD of another cluster": {
			arrange: changeOSDDisk(func(d *blockdev.Device) {
				d.Children[0].Tags = "ceph.cluster_fsid=other,ceph.osd_id=1"
			}),
			wantErr: "is not an OSD of this Ceph cluster",
		},
		"a file system": {
			arrange: changeOSDDisk(func(d *blockdev.Device) { d.Children, d.Signature = nil, "xfs" }),
			wantErr: `carries "xfs"`,
		},
		"inactive volumes": {
			arrange: changeOSDDisk(func(d *blockdev.Device) { d.Children, d.Owner = nil, "ceph-1" }),
			wantErr: "not active",
		},
		"an OSD without a disk": {
			arrange: changeOSDDisk(func(d *blockdev.Device) { d.Children, d.Signature = nil, "" }),
			wantErr: "none of its disks has that OSD",
		},
		"an OSD of another node": {
			arrange: func(_ *testing.T, cluster *fakes.Cluster) {
				cluster.Machine("ncn-s001").ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
					volume := *disks[3].Children[0]
					volume.Name = "/dev/mapper/ceph--2-osd"
					volume.Tags = strings.Replace(volume.Tags, "osd_id=1", "osd_id=2", 1)

					moved := *disks[3]
					moved.Name, moved.WWN = "/dev/sdi", "0x5000c500a1b2c3d4"
					moved.Children = []*blockdev.Device{&volume}
					return append(disks, &moved)
				})
			},
			wantErr: "osd.2, which Ceph lists on ncn-s002",
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newFourStorageCluster(t)
				tt.arrange(t, cluster)
				before := len(cluster.Calls())

				err := ncn.Rebuild(t.Context(), cluster.Site().Host("ncn-s001"), ncn.Storage, rig.DestroyOSDs())

				require.ErrorContains(t, err, tt.wantErr)
				require.ErrorIs(t, err, lifecycle.Precondition)
				require.Equal(t, lifecycle.StateRefused, lifecycle.StateOf(err))
				require.Len(t, cluster.Calls(), before)
			})
		})
	}

	t.Run("unsuitable requests", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 1, Storage: 3})

			err := ncn.Wipe(t.Context(), cluster.Site().Host("ncn-s001"), ncn.Storage, rig.DestroyOSDs())
			require.ErrorIs(t, err, lifecycle.Invalid, "only a rebuild destroys OSDs")

			err = ncn.Rebuild(t.Context(), cluster.Site().Host("ncn-w001"), ncn.Worker, rig.DestroyOSDs())
			require.ErrorIs(t, err, lifecycle.Invalid, "a worker has no OSDs")

			err = ncn.Rebuild(t.Context(), cluster.Site().Host("ncn-s001"), ncn.Storage, rig.DestroyOSDs())
			require.ErrorContains(t, err, "cannot tolerate the loss of", "two nodes cannot hold three copies")
		})
	})
}

// A run that fails before the boot that destroys the OSDs gives them back to Ceph, and leaves the
// node disarmed.
func TestFailedDestroyOSDsReturnsOSDsToCeph(t *testing.T) {
	for _, step := range []string{"backup", "boot-device", "power-off"} {
		t.Run(step, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newFourStorageCluster(t)
				cluster.Journal().OnAppend(func(before bool, _ journal.Lease, r journal.Record) error {
					if !before && r.Type == journal.RecordResult && r.Step == step {
						cluster.RunCeph("osd", "in", "0") // an administrator puts the OSD back in use
					}
					return nil
				})

				err := ncn.Rebuild(t.Context(), cluster.Site().Host("ncn-s001"), ncn.Storage, rig.DestroyOSDs())

				require.ErrorContains(t, err, "cannot yet determine") // Ceph's response for an OSD that is down
				require.Equal(t, rig.NeverReinstalled, cluster.Machine("ncn-s001").Generation())
				require.False(t, rig.IsArmed(t, cluster, "ncn-s001"))
				dump, _, _ := cluster.RunCeph("osd", "dump")
				require.NotContains(t, dump, " out ")
			})
		})
	}
}

// I1: another storage node fails while Ceph moves the data, which takes hours. Ceph keeps its
// quorum.
func TestStorageNodeFailsDuringTheMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Storage: 5})
		check := newStorageQuorumCheck(t, cluster)
		cluster.OnCall(nil, func(c fakes.Call) error {
			if c.Name == "ncn.ceph-osd" && cluster.Machine("ncn-s002").IsUp() {
				rig.TurnOff(t, cluster, "ncn-s002")
			}
			return check(c)
		})

		err := ncn.Rebuild(t.Context(), cluster.Site().Host("ncn-s001"), ncn.Storage, rig.DestroyOSDs())
		cluster.OnCall(nil, nil)

		require.ErrorContains(t, err, "Ceph cannot lose")
		dump, _, _ := cluster.RunCeph("osd", "dump")
		require.NotContains(t, dump, " out ")
	})
}

// A run that waits until Ceph has moved the data is canceled at once, and Ceph uses the OSDs again.
func TestCancelDuringTheMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Storage: 4, Boot: 5 * time.Hour})
		site := cluster.Site()
		plan, err := rig.PlanHost(t.Context(), site.Host("ncn-s001"), ncn.OpRebuild, ncn.Storage, rig.DestroyOSDs())
		require.NoError(t, err)
		ended := make(chan error, 1)
		go func() { ended <- rig.RunPlan(t.Context(), site, plan) }()
		time.Sleep(time.Hour) // until Ceph is moving the data

		asked := time.Now()
		require.NoError(t, engine.Cancel(t.Context(), plan.ID, rig.PlannerOf(site), "not now",
			engine.WithJournal(cluster.Journal())))

		require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(<-ended))
		require.LessOrEqual(t, time.Since(asked), time.Minute)
		dump, _, _ := cluster.RunCeph("osd", "dump")
		require.NotContains(t, dump, " out ")
	})
}

// I3: a node that was turned off outside the run may have different disks now, which an armed boot
// would erase.
func TestDestroyOSDsRefusesNodeThatIsOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newFourStorageCluster(t)
		run := stopStorageRebuildAfter(t, cluster, "boot-device", rig.DestroyOSDs())
		rig.TurnOff(t, cluster, "ncn-s001")
		cluster.Machine("ncn-s001").ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
			added := *disks[3]
			added.Name = "/dev/sdz"
			added.WWN = "0x5000c500a1b2c3d4"
			added.Children = nil
			added.Signature = "xfs"
			return append(disks, &added)
		})

		err := rig.ResumeRun(t.Context(), cluster.Site(), run)

		require.ErrorIs(t, err, lifecycle.Incomplete)
		require.ErrorContains(t, err, "turn it on")
		require.False(t, rig.IsArmed(t, cluster, "ncn-s001"))

		rig.TurnOn(t, cluster, "ncn-s001")
		require.Equal(t, rig.NeverReinstalled, cluster.Machine("ncn-s001").Generation())
		require.NoError(t, ncn.PostRebuild(t.Context(), cluster.Site().Host("ncn-s001")))
		require.Equal(t, "HEALTH_OK\n", cephHealth(cluster))

		err = ncn.Rebuild(t.Context(), cluster.Site().Host("ncn-s001"), ncn.Storage, rig.DestroyOSDs())

		require.ErrorContains(t, err, `/dev/sdz carries "xfs"`)
	})
}

// I1: a retry does not turn off a monitor that the failed run has started again.
func TestRetryOfDestroyOSDs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newFourStorageCluster(t)
		removeOSDs(t, cluster, "ncn-s001") // otherwise Ceph would need them again
		cluster.Fail(fakes.Exec.Command("ncn.backup"), lifecycle.Denied)
		var failed *lifecycle.StateError
		host := cluster.Site().Host("ncn-s001")
		require.ErrorAs(t, ncn.Rebuild(t.Context(), host, ncn.Storage, rig.DestroyOSDs()), &failed)

		rig.TurnOff(t, cluster, "ncn-s002")
		cluster.OnCall(nil, newStorageQuorumCheck(t, cluster))

		run := rollout.RunID(failed.Run, "ncn-s001")
		err := engine.Retry(t.Context(), run, rig.PlannerOf(cluster.Site()), engine.WithJournal(cluster.Journal()))
		cluster.OnCall(nil, nil)

		require.ErrorContains(t, err, "started again")
	})
}

// If a run is killed while Ceph is creating the new OSDs, the resumed run does not delete their
// files.
func TestResumedDestroyOSDsKeepsNewOSDFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newFourStorageCluster(t)
		first := cluster.Journal().Process("first")
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		plan, err := rig.PlanHost(ctx, cluster.Site().Host("ncn-s001"), ncn.OpRebuild, ncn.Storage, rig.DestroyOSDs())
		require.NoError(t, err)

		var returned bool
		cluster.OnCall(func(c fakes.Call) error {
			if returned {
				require.NotEqual(t, "ncn.osds-remove-files", c.Name, "the new OSDs would lose their files")
			}
			return nil
		}, func(c fakes.Call) error {
			if c.Name == "ncn.ceph-return" && !returned {
				returned = true
				first.Kill()
				cancel()
			}
			return nil
		})

		require.ErrorIs(t, engine.Run(ctx, plan, engine.WithJournal(first)), lifecycle.Canceled)

		// Stop Ceph, so that the resumed run finds that not all daemons are running yet.
		stop := lifecycle.Command{
			Name: "ncn.ceph-service", Script: ncn.Scripts()["ncn.ceph-service"], Args: []string{"disable"},
		}
		_, err = cluster.Exec().Run(t.Context(), lifecycle.Node{Name: "ncn-s001"}, stop)
		require.NoError(t, err)

		require.NoError(t, engine.Resume(t.Context(), plan.ID, rig.PlannerOf(cluster.Site()),
			engine.WithJournal(cluster.Journal())))
		require.True(t, returned)
	})
}

// peeringCephRunner simulates placement groups that are peering after the node's OSDs have stopped:
// the first three times, Ceph cannot say whether the OSDs are empty.
type peeringCephRunner struct {
	lifecycle.Runner
	isStopped    bool
	inconclusive int // the number of such responses so far
}

func (r *peeringCephRunner) Run(
	ctx context.Context, node lifecycle.Node, cmd lifecycle.Command,
) (lifecycle.Result, error) {
	if cmd.Name == "ncn.ceph-service" {
		r.isStopped = true
	}

	if cmd.Name == "ncn.ceph-empty" && r.isStopped && r.inconclusive < 3 {
		r.inconclusive++
		return lifecycle.Result{
			Stdout: []byte("Error EAGAIN: OSD(s) 0,1 have no reported stats, and not all PGs are active+clean; we " +
				"cannot draw any conclusions.\n"),
		}, nil
	}
	return r.Runner.Run(ctx, node, cmd)
}

// Ceph cannot always tell at once whether stopped OSDs are empty. That does not end a rebuild whose
// data took hours to move.
func TestDestroyOSDsRechecksCeph(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newFourStorageCluster(t)
		site := cluster.Site()
		runner := &peeringCephRunner{Runner: site.Exec}
		site.Exec = runner

		err := ncn.Rebuild(t.Context(), site.Host("ncn-s001"), ncn.Storage, rig.DestroyOSDs())

		require.NoError(t, err)
		require.Equal(t, 3, runner.inconclusive)
	})
}

// silentCephRunner prints nothing about empty OSDs, like a ceph command that is killed.
type silentCephRunner struct {
	lifecycle.Runner
}

func (r silentCephRunner) Run(
	ctx context.Context, node lifecycle.Node, cmd lifecycle.Command,
) (lifecycle.Result, error) {
	if cmd.Name == "ncn.ceph-empty" {
		return lifecycle.Result{Stdout: []byte("\n")}, nil
	}
	return r.Runner.Run(ctx, node, cmd)
}

// I9: OSDs are empty only when Ceph says so.
func TestDestroyOSDsNeedsAResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newFourStorageCluster(t)
		site := cluster.Site()
		site.Exec = silentCephRunner{site.Exec}

		err := ncn.Rebuild(t.Context(), site.Host("ncn-s001"), ncn.Storage, rig.DestroyOSDs())

		require.ErrorContains(t, err, "without a message")
		require.Equal(t, rig.NeverReinstalled, cluster.Machine("ncn-s001").Generation())
	})
}
