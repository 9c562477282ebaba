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
		w := newFourStorageCluster(t)
		plan, err := rig.PlanHost(t.Context(), w.Site().Host("ncn-s001"), ncn.OpRebuild, ncn.Storage, rig.DestroyOSDs())
		require.NoError(t, err)
		_, err = engine.DryRun(t.Context(), plan)
		require.NoError(t, err)
		w.OnCall(func(c fakes.Call) error {
			if c.By.Step == "arm" && w.Machine("ncn-s001").IsUp() {
				t.Error("armed while the node was on")
			}
			return nil
		}, nil)
		require.NoError(t, ncn.Rebuild(t.Context(), w.Site().Host("ncn-s001"), ncn.Storage, rig.DestroyOSDs()))
		w.OnCall(nil, nil)
		require.Equal(t, 2, w.Machine("ncn-s001").Generation())
		require.False(t, rig.IsArmed(t, w, "ncn-s001"))
		require.Equal(t, "HEALTH_OK\n", cephHealth(w))
		osds, _, _ := w.RunCeph("osd", "ls-tree", "ncn-s001")
		require.Equal(t, "0\n1\n", osds)
	})
}

// OSDs that Ceph cannot do without, and disks that are no OSDs, are refused before anything is
// changed.
func TestDestroyOSDsRefuses(t *testing.T) {
	disk := func(change func(*blockdev.Device)) func(*testing.T, *fakes.Cluster) {
		return func(_ *testing.T, cluster *fakes.Cluster) {
			cluster.Machine("ncn-s001").ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
				change(disks[3])
				return disks
			})
		}
	}
	for name, c := range map[string]struct {
		spoil func(*testing.T, *fakes.Cluster)
		says  string
	}{
		"too few nodes": {
			func(_ *testing.T, cluster *fakes.Cluster) { cluster.RunCeph("osd", "out", "6", "7") },
			"the pool data has 3 copies on as many nodes, and 2 other nodes",
		},
		"an OSD of another cluster": {
			disk(func(d *blockdev.Device) { d.Children[0].Tags = "ceph.cluster_fsid=other,ceph.osd_id=1" }),
			"is not an OSD of this Ceph cluster",
		},
		"a file system": {
			disk(func(d *blockdev.Device) { d.Children, d.Signature = nil, "xfs" }), `carries "xfs"`,
		},
		"volumes that do not show": {
			disk(func(d *blockdev.Device) { d.Children, d.Owner = nil, "ceph-1" }), "not active",
		},
		"an OSD without a disk": {
			disk(func(d *blockdev.Device) { d.Children, d.Signature = nil, "" }), "none of its disks has that OSD",
		},
		"an OSD of another node": {func(_ *testing.T, cluster *fakes.Cluster) {
			cluster.Machine("ncn-s001").ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
				moved := *disks[3]
				volume := *moved.Children[0]
				volume.Name, volume.Tags = "/dev/mapper/ceph--2-osd",
					strings.Replace(volume.Tags, "osd_id=1", "osd_id=2", 1)
				moved.Name, moved.WWN, moved.Children = "/dev/sdi", "0x5000c500a1b2c3d4", []*blockdev.Device{&volume}
				return append(disks, &moved)
			})
		}, "osd.2, which Ceph lists on ncn-s002"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newFourStorageCluster(t)
				c.spoil(t, w)
				before := len(w.Calls())
				err := ncn.Rebuild(t.Context(), w.Site().Host("ncn-s001"), ncn.Storage, rig.DestroyOSDs())
				require.ErrorContains(t, err, c.says)
				require.ErrorIs(t, err, lifecycle.Precondition)
				require.Equal(t, lifecycle.StateRefused, lifecycle.StateOf(err))
				require.Len(t, w.Calls(), before)
			})
		})
	}
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 1, Storage: 3})
		require.ErrorIs(t, ncn.Wipe(t.Context(), cluster.Site().Host("ncn-s001"), ncn.Storage, rig.DestroyOSDs()),
			lifecycle.Invalid)
		require.ErrorIs(t, ncn.Rebuild(t.Context(), cluster.Site().Host("ncn-w001"), ncn.Worker, rig.DestroyOSDs()),
			lifecycle.Invalid)
		require.ErrorContains(
			t,
			ncn.Rebuild(t.Context(), cluster.Site().Host("ncn-s001"), ncn.Storage, rig.DestroyOSDs()),
			"cannot tolerate the loss of",
		)
	})
}

// A run that fails before the boot that destroys the OSDs gives them back to Ceph, and leaves the
// node disarmed.
func TestFailedDestroyOSDsReturnsOSDsToCeph(t *testing.T) {
	for _, step := range []string{"backup", "boot-device", "power-off"} {
		t.Run(step, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newFourStorageCluster(t)
				w.Journal().OnAppend(func(before bool, _ journal.Lease, r journal.Record) error {
					if !before && r.Type == journal.RecordResult && r.Step == step {
						w.RunCeph("osd", "in", "0") // somebody needs it
					}
					return nil
				})
				err := ncn.Rebuild(t.Context(), w.Site().Host("ncn-s001"), ncn.Storage, rig.DestroyOSDs())
				require.ErrorContains(t, err, "cannot yet determine") // Ceph's response for an OSD that is down
				require.Equal(t, 1, w.Machine("ncn-s001").Generation())
				require.False(t, rig.IsArmed(t, w, "ncn-s001"))
				dump, _, _ := w.RunCeph("osd", "dump")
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
		p, err := rig.PlanHost(t.Context(), site.Host("ncn-s001"), ncn.OpRebuild, ncn.Storage, rig.DestroyOSDs())
		require.NoError(t, err)
		ended := make(chan error, 1)
		go func() { ended <- rig.RunPlan(t.Context(), site, p) }()
		time.Sleep(time.Hour)
		asked := time.Now()
		require.NoError(t, engine.Cancel(t.Context(), p.ID, rig.PlannerOf(site), "not now",
			engine.WithJournal(cluster.Journal())))
		require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(<-ended))
		require.LessOrEqual(t, time.Since(asked), time.Minute)
		dump, _, _ := cluster.RunCeph("osd", "dump")
		require.NotContains(t, dump, " out ")
	})
}

// I3: a node that somebody else turned off may have other disks now, which an armed boot would
// erase.
func TestDestroyOSDsRefusesNodeThatIsOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFourStorageCluster(t)
		run := stopStorageRebuildAfter(t, w, "boot-device", rig.DestroyOSDs())
		rig.TurnOff(t, w, "ncn-s001")
		w.Machine("ncn-s001").ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
			added := *disks[3]
			added.Name, added.WWN, added.Children, added.Signature = "/dev/sdz", "0x5000c500a1b2c3d4", nil, "xfs"
			return append(disks, &added)
		})
		err := rig.ResumeRun(t.Context(), w.Site(), run)
		require.ErrorIs(t, err, lifecycle.Incomplete)
		require.ErrorContains(t, err, "turn it on")
		require.False(t, rig.IsArmed(t, w, "ncn-s001"))

		rig.TurnOn(t, w, "ncn-s001")
		require.Equal(t, 1, w.Machine("ncn-s001").Generation())
		require.NoError(t, ncn.PostRebuild(t.Context(), w.Site().Host("ncn-s001")))
		require.Equal(t, "HEALTH_OK\n", cephHealth(w))
		require.ErrorContains(t, ncn.Rebuild(t.Context(), w.Site().Host("ncn-s001"), ncn.Storage, rig.DestroyOSDs()),
			`/dev/sdz carries "xfs"`)
	})
}

// I1: a retry does not turn off a monitor that the failed run has started again.
func TestRetryOfDestroyOSDs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFourStorageCluster(t)
		removeOSDs(t, w, "ncn-s001") // else Ceph needs its OSDs again
		w.Fail(fakes.Exec.Command("ncn.backup"), lifecycle.Denied)
		var failed *lifecycle.StateError
		require.ErrorAs(t, ncn.Rebuild(t.Context(), w.Site().Host("ncn-s001"), ncn.Storage, rig.DestroyOSDs()), &failed)
		rig.TurnOff(t, w, "ncn-s002")
		w.OnCall(nil, newStorageQuorumCheck(t, w))
		err := engine.Retry(
			t.Context(),
			rollout.RunID(failed.Run, "ncn-s001"),
			rig.PlannerOf(w.Site()),
			engine.WithJournal(w.Journal()),
		)
		w.OnCall(nil, nil)
		require.ErrorContains(t, err, "started again")
	})
}

// A run that is killed while Ceph makes the new OSDs, and resumed, does not delete what they have
// on the node.
func TestResumedDestroyOSDsKeepsNewOSDFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFourStorageCluster(t)
		first := w.Journal().Process("first")
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		p, err := rig.PlanHost(ctx, w.Site().Host("ncn-s001"), ncn.OpRebuild, ncn.Storage, rig.DestroyOSDs())
		require.NoError(t, err)
		var returned bool
		w.OnCall(func(c fakes.Call) error {
			require.False(t, returned && c.Name == "ncn.osds-remove-files", "the new OSDs would lose their files")
			return nil
		}, func(c fakes.Call) error {
			if c.Name == "ncn.ceph-return" && !returned {
				returned = true
				first.Kill()
				cancel()
			}
			return nil
		})
		require.Error(t, engine.Run(ctx, p, engine.WithJournal(first)))
		// not all daemons run yet
		stop := lifecycle.Command{
			Name: "ncn.ceph-service", Script: ncn.Scripts()["ncn.ceph-service"], Args: []string{"disable"},
		}
		_, err = w.Exec().Run(t.Context(), lifecycle.Node{Name: "ncn-s001"}, stop)
		require.NoError(t, err)
		require.NoError(t, engine.Resume(t.Context(), p.ID, rig.PlannerOf(w.Site()),
			engine.WithJournal(w.Journal())))
		require.True(t, returned)
	})
}

// peeringCephRunner gives the response of Ceph while a node's OSDs are down and placement groups
// are peering, a few times.
type peeringCephRunner struct {
	lifecycle.Runner
	stopped *bool
	times   *int
}

func (r peeringCephRunner) Run(
	ctx context.Context, node lifecycle.Node, cmd lifecycle.Command,
) (lifecycle.Result, error) {
	*r.stopped = *r.stopped || cmd.Name == "ncn.ceph-service"
	if cmd.Name == "ncn.ceph-empty" && *r.stopped && *r.times < 3 {
		*r.times++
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
		w := newFourStorageCluster(t)
		site, times := w.Site(), 0
		site.Exec = peeringCephRunner{site.Exec, new(bool), &times}
		require.NoError(t, ncn.Rebuild(t.Context(), site.Host("ncn-s001"), ncn.Storage, rig.DestroyOSDs()))
		require.Equal(t, 3, times)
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
		w := newFourStorageCluster(t)
		site := w.Site()
		site.Exec = silentCephRunner{site.Exec}
		require.ErrorContains(t, ncn.Rebuild(t.Context(), site.Host("ncn-s001"), ncn.Storage, rig.DestroyOSDs()),
			"without a message")
		require.Equal(t, 1, w.Machine("ncn-s001").Generation())
	})
}
