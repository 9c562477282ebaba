package storage_test

import (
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
	"github.com/ncnkit/lifecycle/ncn"
)

const monitorKeyring = "/var/lib/ceph/8f54f12c-5fe1-4f4e-9cb0-8102f2134aee/mon.ncn-s001/keyring"

func laterImage() ncn.Option { return ncn.Image("boot-images", "8f54f12c-5fe1-4f4e-9cb0-8102f2134aee") }

// runOnStorageNode runs a subtest on ncn-s001, one of four storage nodes.
func runOnStorageNode(t *testing.T, name string, test func(*testing.T, *fakes.Cluster, ncn.Host)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			w := newFourStorageCluster(t)
			test(t, w, w.Site().Host("ncn-s001"))
		})
	})
}

// requireFileSurvivesReinstall changes a file, and requires that the new installation has the
// change.
func requireFileSurvivesReinstall(t *testing.T, m *fakes.Machine, name string, reinstall func()) {
	require.Equal(t, 1, m.Generation())
	require.NoError(t, m.WriteFile(name, fakes.File{Data: []byte("newer"), Mode: 0o600}))
	reinstall()
	require.Equal(t, 2, m.Generation())
	data, err := m.ReadFile(name)
	require.NoError(t, err)
	require.Equal(t, "newer", string(data))
}

// I4: a node that was disarmed in time still has its files, so the next rebuild makes a new backup.
func TestRebuildAfterABootThatErasedNothing(t *testing.T) {
	t.Run("worker that was off", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			cluster := fakes.NewCluster(t, fakes.Layout{Workers: 2})
			h, m := cluster.Site().Host("ncn-w001"), cluster.Machine("ncn-w001")
			require.NoError(t, ncn.Backup(t.Context(), rig.DrainByHand(t, cluster, h)))
			rig.TurnOff(t, cluster, h.Name)
			_, err := rig.CancelOpAfter(t, cluster, "arm", ncn.OpRebuild, h, ncn.Worker, ncn.Unreachable())
			require.Error(t, err)
			rig.TurnOn(t, cluster, h.Name)
			time.Sleep(time.Hour)
			requireFileSurvivesReinstall(t, m, "/root/.ssh/id_rsa", func() {
				require.NoError(t, ncn.Rebuild(t.Context(), h, ncn.Worker))
			})
		})
	})
	runOnStorageNode(t, "storage", func(t *testing.T, cluster *fakes.Cluster, h ncn.Host) {
		_, err := rig.CancelOpAfter(t, cluster, "power-on", ncn.OpRebuild, h, ncn.Storage, rig.DestroyOSDs())
		require.ErrorContains(t, err, "ceph osd in 0 1")
		require.NoError(t, ncn.PostRebuild(t.Context(), h))
		require.NoError(t, cluster.Machine(h.Name).WriteFile(monitorKeyring,
			fakes.File{Data: []byte("changed"), Mode: 0o600}))
		require.ErrorContains(t, ncn.Restore(t.Context(), h), "Ceph runs")
		requireFileSurvivesReinstall(t, cluster.Machine(h.Name), monitorKeyring, func() {
			require.NoError(t, ncn.Rebuild(t.Context(), h, ncn.Storage))
		})
	})
}

// I4: a restore can bring back the file that identifies the old installation. The node still is
// missing its other files.
func TestRebuildAfterHalfARestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const key = "/root/.ssh/id_rsa"
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 2})
		h, m := cluster.Site().Host("ncn-w001"), cluster.Machine("ncn-w001")
		require.NoError(t, m.WriteFile(key, fakes.File{Data: []byte("the site's"), Mode: 0o600}))
		cluster.OnCall(nil, func(c fakes.Call) error {
			if c.Name != "ncn.restore" {
				return nil
			}
			require.NoError(t, m.Remove(key))
			return lifecycle.Denied.Errorf("the restore was killed")
		})
		require.ErrorContains(t, ncn.Rebuild(t.Context(), h, ncn.Worker, ncn.Spec{Paths: []string{"/etc/cray"}}),
			"the restore was killed")
		cluster.OnCall(nil, nil)
		require.NoError(t, ncn.Rebuild(t.Context(), h, ncn.Worker))
		data, err := m.ReadFile(key)
		require.NoError(t, err)
		require.Equal(t, "the site's", string(data))
	})
}

// I4: Ceph changes its files until the wipe stops it, so the wipe makes the backup, with the paths
// of the backup before.
func TestWipeBacksUpAStorageNode(t *testing.T) {
	for _, name := range []string{monitorKeyring, "/etc/hostname"} {
		runOnStorageNode(t, name, func(t *testing.T, cluster *fakes.Cluster, h ncn.Host) {
			require.NoError(t, ncn.Backup(t.Context(), h, ncn.Spec{Paths: []string{"/etc/hostname"}}))
			time.Sleep(time.Minute)
			requireFileSurvivesReinstall(t, cluster.Machine(h.Name), name, func() {
				for _, operation := range []rig.Operation{ncn.Wipe, ncn.Reboot, ncn.Restore, ncn.PostRebuild} {
					require.NoError(t, operation(t.Context(), h, ncn.Storage))
				}
			})
		})
	}
}

// A failed reboot has disarmed the wiped node, so its retry installs nothing, and must say so.
func TestRebootThatInstallsNothingFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 2})
		h := cluster.Site().Host("ncn-w001")
		require.NoError(t, ncn.Wipe(t.Context(), rig.DrainByHand(t, cluster, h), ncn.Worker))
		cluster.OnCall(func(c fakes.Call) error {
			if c.Op == fakes.PowerSet && c.Detail == "on" {
				return lifecycle.Denied.Errorf("the BMC refuses")
			}
			return nil
		}, nil)
		var run *lifecycle.StateError
		require.ErrorAs(t, ncn.Reboot(t.Context(), h), &run)
		cluster.OnCall(nil, nil)
		require.ErrorContains(
			t,
			engine.Retry(t.Context(), rollout.RunID(run.Run, h.Name), rig.PlannerOf(cluster.Site()),
				engine.WithJournal(cluster.Journal())),
			"booted its old system",
		)
	})
}

// I1, I3, I7: a storage node is checked again after a pause.
func TestStorageNodeChangesDuringAPause(t *testing.T) {
	for name, opts := range map[string][]ncn.Option{"keep": nil, "destroy": {rig.DestroyOSDs()}} {
		runOnStorageNode(t, "Ceph runs again, "+name, func(t *testing.T, cluster *fakes.Cluster, h ncn.Host) {
			run := stopStorageRebuildAfter(t, cluster, "backup", opts...)
			cluster.Machine(h.Name).SetServiceEnabled("ceph.target", true)
			rig.TurnOff(t, cluster, "ncn-s002")
			cluster.OnCall(nil, newStorageQuorumCheck(t, cluster))
			require.ErrorContains(t, rig.ResumeRun(t.Context(), cluster.Site(), run), "started again")
		})
	}
	runOnStorageNode(t, "a small disk is added", func(t *testing.T, cluster *fakes.Cluster, h ncn.Host) {
		run := stopStorageRebuildAfter(t, cluster, "wipe")
		cluster.Machine(h.Name).ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
			small := *disks[3]
			small.Name, small.WWN, small.Size, small.Children, small.Signature = "/dev/sdi", "0x5000c500a1b2c3d4",
				disks[0].Size/2, nil, "xfs"
			return append(disks, &small)
		})
		require.ErrorContains(t, rig.ResumeRun(t.Context(), cluster.Site(), run), "/dev/sdi")
		require.ErrorContains(t, ncn.Reboot(t.Context(), h), "/dev/sdi")
	})
	runOnStorageNode(t, "the node is on again", func(t *testing.T, cluster *fakes.Cluster, h ncn.Host) {
		run := stopStorageRebuildAfter(t, cluster, "power-off", rig.DestroyOSDs())
		rig.TurnOn(t, cluster, h.Name)
		require.ErrorIs(t, rig.ResumeRun(t.Context(), cluster.Site(), run), lifecycle.Incomplete)
		for _, c := range cluster.Calls() {
			require.NotContains(t, c.Detail, "metal.no-wipe=0")
		}
	})
}

// A canceled upgrade takes the overlay reset back. Both ways to finish the upgrade must set the
// reset again.
func TestCanceledStorageUpgradeCanBeFinished(t *testing.T) {
	for _, step := range []string{"wipe", "arm-system"} {
		runOnStorageNode(t, "by operations after "+step, func(t *testing.T, cluster *fakes.Cluster, h ncn.Host) {
			requireFileSurvivesReinstall(t, cluster.Machine(h.Name), monitorKeyring, func() {
				_, err := rig.CancelOpAfter(t, cluster, step, ncn.OpRebuild, h, ncn.Storage, laterImage())
				require.ErrorContains(t, err, "rebuild the node")
				if step == "wipe" {
					require.ErrorContains(t, ncn.Reboot(t.Context(), h), "the boot parameters")
					require.NoError(t, ncn.SetBootParameters(t.Context(), h, laterImage()))
				}
				for _, operation := range []rig.Operation{ncn.Reboot, ncn.Restore, ncn.PostRebuild} {
					require.NoError(t, operation(t.Context(), h))
				}
			})
		})
	}
	for _, step := range []string{"arm-system", "restore"} {
		runOnStorageNode(t, "by a retry after "+step, func(t *testing.T, cluster *fakes.Cluster, h ncn.Host) {
			requireFileSurvivesReinstall(t, cluster.Machine(h.Name), monitorKeyring, func() {
				run, _ := rig.CancelOpAfter(t, cluster, step, ncn.OpRebuild, h, ncn.Storage, laterImage())
				before := len(cluster.Calls())
				require.NoError(t, engine.Retry(t.Context(), run, rig.PlannerOf(cluster.Site()),
					engine.WithJournal(cluster.Journal())))
				for _, c := range cluster.Calls()[before:] {
					require.False(t, step == "restore" && c.By.Step == "arm-system",
						"the reset is set for a node that has its files again")
				}
			})
		})
	}
}

// I4: a reboot does not reset the overlay of a storage node that has its files again.
func TestRebootKeepsARestoredStorageNode(t *testing.T) {
	for name, try := range map[string]func(*testing.T, *fakes.Cluster, ncn.Host){
		"an old plan": func(t *testing.T, cluster *fakes.Cluster, h ncn.Host) {
			p, err := rig.PlanHost(t.Context(), h, ncn.OpReboot)
			require.NoError(t, err)
			for _, operation := range []rig.Operation{ncn.Reboot, ncn.Restore, ncn.PostRebuild} {
				require.NoError(t, operation(t.Context(), h))
			}
			require.ErrorIs(t, rig.RunPlan(t.Context(), cluster.Site(), p), lifecycle.Precondition)
		},
		"Ceph runs on the old system": func(t *testing.T, cluster *fakes.Cluster, h ncn.Host) {
			require.ErrorIs(t, ncn.Restore(t.Context(), h), lifecycle.Precondition)
			for _, name := range []string{monitorKeyring, "/etc/ceph/ceph.conf"} { // by hand
				require.NoError(t, cluster.Machine(h.Name).PutFile(name, fakes.File{Mode: 0o600}))
			}
			cluster.Machine(h.Name).SetServiceEnabled("ceph.target", true)
			require.ErrorIs(t, ncn.Reboot(t.Context(), h), lifecycle.Precondition)
		},
		"after a canceled reboot": func(t *testing.T, cluster *fakes.Cluster, h ncn.Host) {
			_, err := rig.CancelOpAfter(t, cluster, "power-on", ncn.OpReboot, h)
			require.Error(t, err)
			require.NoError(t, ncn.Restore(t.Context(), h))
			rig.TurnOff(t, cluster, h.Name)
			require.ErrorIs(t, ncn.Reboot(t.Context(), h), ncn.ErrBootRisksOSDs)
			require.NoError(t, ncn.PowerOn(t.Context(), h, ncn.Force("both system disks are present")))
			time.Sleep(time.Hour)
			require.ErrorIs(t, ncn.Reboot(t.Context(), h), lifecycle.Timeout, "Ceph does not run on it yet")
		},
	} {
		runOnStorageNode(t, name, func(t *testing.T, cluster *fakes.Cluster, h ncn.Host) {
			_, err := rig.CancelOpAfter(t, cluster, "arm-system", ncn.OpRebuild, h, ncn.Storage, laterImage())
			require.Error(t, err)
			try(t, cluster, h)
			_, err = cluster.Machine(h.Name).ReadFile(monitorKeyring)
			require.NoError(t, err)
		})
	}
}
