package storage_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

func newThreeStorageCluster(t *testing.T) *fakes.Cluster {
	return fakes.NewCluster(t, fakes.Layout{Release: fakes.CSM12, Masters: 1, Storage: 3})
}

func cephHealth(cluster *fakes.Cluster) string {
	out, _, _ := cluster.RunCeph("health")
	return out
}

// A storage node gets a new system of either generation of images, and keeps its OSDs; it is never
// armed.
func TestRebuildStorage(t *testing.T) {
	for name, image := range map[string]ncn.Option{
		"CSM 1.2": ncn.Image("ncn-images/ceph", "0.1.110"),
		"later":   ncn.Image("boot-images", "8f54f12c-5fe1-4f4e-9cb0-8102f2134aee"),
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newThreeStorageCluster(t)
				before := rig.ListOSDs(w)
				state, err := w.Machine("ncn-s001").ReadFile(
					"/var/lib/ceph/8f54f12c-5fe1-4f4e-9cb0-8102f2134aee/osd.0/keyring")
				require.NoError(t, err)
				w.OnCall(nil, func(c fakes.Call) error {
					if strings.Contains(c.Detail, "metal.no-wipe=0") {
						t.Error("the node was armed")
					}
					return nil
				})
				require.NoError(t, ncn.Rebuild(t.Context(), w.Site().Host("ncn-s001"), ncn.Storage, image))
				w.OnCall(nil, nil)
				require.Equal(t, 2, w.Machine("ncn-s001").Generation())
				require.Equal(t, before, rig.ListOSDs(w))
				require.Equal(t, "HEALTH_OK\n", cephHealth(w))
				now, err := w.Machine("ncn-s001").ReadFile(
					"/var/lib/ceph/8f54f12c-5fe1-4f4e-9cb0-8102f2134aee/osd.0/keyring")
				require.NoError(t, err)
				require.Equal(t, state, now)
				require.NotContains(t, rig.GetBSSEntry(t, w, w.Machine("ncn-s001").XName()).Params, "overlay.reset")
			})
		})
	}
}

// The operations one by one, in the order of the lifecycle API, do the same.
func TestOperationsOfAStorageNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newThreeStorageCluster(t)
		h := w.Site().Host("ncn-s002")
		require.NoError(t, ncn.Backup(t.Context(), h))
		require.NoError(t, ncn.Wipe(t.Context(), h, ncn.Storage))
		require.False(t, rig.IsArmed(t, w, "ncn-s002"))
		require.ErrorAs(
			t,
			ncn.Wipe(t.Context(), w.Site().Host("ncn-s003"), ncn.Storage),
			new(*ncn.DisruptionLimitError),
		)
		require.NoError(t, ncn.SetBootParameters(t.Context(), h, ncn.Image("ncn-images/ceph", "0.1.110")))
		require.NoError(t, ncn.Reboot(t.Context(), h))
		require.NoError(t, ncn.Restore(t.Context(), h))
		require.NoError(t, ncn.PostRebuild(t.Context(), h))
		require.NoError(t, ncn.Validate(t.Context(), h))
		require.Equal(t, 2, w.Machine("ncn-s002").Generation())
		require.Equal(t, "HEALTH_OK\n", cephHealth(w))
	})
}

// A restore does not replace the database of a monitor that runs: the monitor could not start
// again.
func TestRestoreIsRefusedWhileCephRuns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const keyring = "/var/lib/ceph/8f54f12c-5fe1-4f4e-9cb0-8102f2134aee/mon.ncn-s002/keyring"
		w := newThreeStorageCluster(t)
		m, h := w.Machine("ncn-s002"), w.Site().Host("ncn-s002")
		require.NoError(t, ncn.Backup(t.Context(), h))
		require.NoError(t, m.WriteFile(keyring, fakes.File{Data: []byte("newer"), Mode: 0o600}))
		err := ncn.Restore(t.Context(), h)
		require.Equal(t, lifecycle.StateRefused, lifecycle.StateOf(err), "%v", err)
		require.ErrorContains(t, err, "systemctl stop ceph.target")
		rig.RequireNoCall(t, w, "ncn.restore")

		m.SetServiceEnabled("ceph.target", false)
		require.NoError(t, ncn.Restore(t.Context(), h))
		now, err := m.ReadFile(keyring)
		require.NoError(t, err)
		require.NotEqual(t, "newer", string(now))
	})
}

// I3, I7: whatever might cost OSDs is refused before anything is changed.
func TestStorageRefusals(t *testing.T) {
	edit := func(host string, change func(*bss.Entry) error) func(*testing.T, *fakes.Cluster) {
		return func(t *testing.T, cluster *fakes.Cluster) {
			if m := cluster.Machine(host); m != nil {
				host = m.XName()
			}
			require.NoError(t, bss.Update(t.Context(), cluster.BSS(), host, change))
		}
	}
	for name, c := range map[string]struct {
		spoil func(*testing.T, *fakes.Cluster)
		says  string
	}{
		"an armed node": {func(t *testing.T, cluster *fakes.Cluster) {
			cluster.AllowArmed("ncn-s001")
			require.NoError(t, bss.ArmDiskWipe(t.Context(), cluster.BSS(), cluster.Machine("ncn-s001").XName()))
		}, "disarm it"},
		"an image of an unknown generation": {func(t *testing.T, cluster *fakes.Cluster) {
			cluster.AddBootImage("other-images/ceph/1", "")
			edit("ncn-s001", func(e *bss.Entry) error {
				p := bss.ParseParams(e.Params)
				err := p.Set("metal.server", "http://rgw-vip.nmn/other-images/ceph/1")
				e.Params = p.String()
				return err
			})(t, cluster)
		}, `the generation of the image "other-images/ceph/1" is unknown`},
		"an OSD disk as small as the system's": {func(_ *testing.T, cluster *fakes.Cluster) {
			cluster.Machine("ncn-s001").ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
				disks[2].Size = disks[0].Size
				return disks
			})
		}, "not larger"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newThreeStorageCluster(t)
				c.spoil(t, w)
				before := len(w.Calls())
				err := ncn.Rebuild(t.Context(), w.Site().Host("ncn-s001"), ncn.Storage)
				require.ErrorIs(t, err, lifecycle.Precondition)
				require.Equal(t, lifecycle.StateRefused, lifecycle.StateOf(err))
				require.ErrorContains(t, err, c.says)
				require.Len(t, w.Calls(), before)
			})
		})
	}
	synctest.Test(t, func(t *testing.T) {
		w := newThreeStorageCluster(t)
		err := ncn.Rebuild(t.Context(), w.Site().Host("ncn-s001"), ncn.Storage, ncn.Image("elsewhere/ceph", "1"))
		require.ErrorContains(t, err, "not an image path")
		rig.TurnOff(t, w, "ncn-s003")
		require.ErrorContains(t, ncn.Rebuild(t.Context(), w.Site().Host("ncn-s001"), ncn.Storage),
			"host ncn-s003 (root=default) (2 osds) is down")
		require.Equal(t, 1, w.Machine("ncn-s001").Generation())
	})
}

// After a wipe, the first boot installs a new system. Another reboot must not do so again: it would
// erase the restored files.
func TestSecondRebootAfterAWipe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newThreeStorageCluster(t)
		h := w.Site().Host("ncn-s001")
		require.NoError(t, ncn.Backup(t.Context(), h))
		require.NoError(t, ncn.SetBootParameters(t.Context(), h,
			ncn.Image("boot-images", "8f54f12c-5fe1-4f4e-9cb0-8102f2134aee")))
		require.NoError(t, ncn.Wipe(t.Context(), h, ncn.Storage))
		require.NoError(t, ncn.Reboot(t.Context(), h))
		require.NoError(t, ncn.Restore(t.Context(), h))
		rig.TurnOff(t, w, "ncn-s001")
		require.NoError(t, ncn.PowerOn(t.Context(), h, ncn.Force("both system disks are present")))
		time.Sleep(time.Hour)
		require.ErrorIs(t, ncn.Reboot(t.Context(), h), lifecycle.Timeout, "Ceph does not run on it yet")
		require.Equal(t, 2, w.Machine("ncn-s001").Generation())

		require.NoError(t, bss.Update(t.Context(), w.BSS(), w.Machine("ncn-s001").XName(), func(e *bss.Entry) error {
			p := bss.ParseParams(e.Params)
			err := p.Set("rd.live.overlay.reset", "1") // as after a first boot by hand
			e.Params = p.String()
			return err
		}))
		require.ErrorContains(t, ncn.Reboot(t.Context(), h), "disarm it")
		require.NoError(t, ncn.Disarm(t.Context(), h))
		require.NoError(t, ncn.PostRebuild(t.Context(), h))
		require.NoError(t, ncn.Reboot(t.Context(), h))
		require.Equal(t, 2, w.Machine("ncn-s001").Generation())
	})
}

// I7: not even a wipe permits the boot of a storage node that would erase its OSDs.
func TestRebootOfAnArmedStorageNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newThreeStorageCluster(t)
		h := w.Site().Host("ncn-s001")
		require.NoError(t, ncn.Wipe(t.Context(), h, ncn.Storage))
		w.AllowArmed("ncn-s001")
		require.NoError(t, bss.ArmDiskWipe(t.Context(), w.BSS(), w.Machine("ncn-s001").XName()))
		require.ErrorContains(t, ncn.Reboot(t.Context(), h), "destroy its OSDs")
		require.Equal(t, 1, w.Machine("ncn-s001").Generation())
	})
}

// One storage node is out at a time, even when two runs begin together, and for operations that do
// not look at the other's run.
func TestOneStorageNodeAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newThreeStorageCluster(t)
		w.OnCall(func(c fakes.Call) error {
			if c.Name == "ncn.ceph-noout" {
				time.Sleep(2 * time.Second)
			}
			if c.Op == fakes.PowerSet && c.Detail == "off" {
				for _, m := range w.Machines() {
					if !m.IsUp() {
						t.Errorf("%s is turned off while %s is out", c.Host, m.Name())
					}
				}
			}
			return nil
		}, nil)
		ends := make(chan error, 2)
		for _, host := range []string{"ncn-s001", "ncn-s002"} {
			go func() { ends <- ncn.Rebuild(t.Context(), w.Site().Host(host), ncn.Storage) }()
		}
		for range 2 {
			if err := <-ends; err != nil {
				rig.RequireUnmetCondition(t, err)
			}
		}
		w.OnCall(nil, nil)
		require.Equal(t, "HEALTH_OK\n", cephHealth(w))
	})
	synctest.Test(t, func(t *testing.T) {
		w := newThreeStorageCluster(t)
		var second error
		w.OnCall(func(c fakes.Call) error {
			if c.Host == "ncn-s001" && c.Op == fakes.PowerSet && c.Detail == "off" {
				second = ncn.Rebuild(t.Context(), rig.ImpatientSite(w).Host("ncn-s002"), ncn.Storage)
			}
			return nil
		}, nil)
		require.NoError(t, ncn.Rebuild(t.Context(), w.Site().Host("ncn-s001"), ncn.Storage))
		require.ErrorIs(t, second, lifecycle.Precondition)
		require.ErrorContains(t, second, "ncn-s001")
		require.Equal(t, 1, w.Machine("ncn-s002").Generation())
	})
	synctest.Test(t, func(t *testing.T) {
		w := newThreeStorageCluster(t)
		require.NoError(t, ncn.Wipe(t.Context(), w.Site().Host("ncn-s001"), ncn.Storage))
		require.NoError(t, ncn.Unlock(t.Context(), w.Site().Host("ncn-s001"), ncn.Force("it is written off")))
		require.ErrorContains(t, ncn.Reboot(t.Context(), w.Site().Host("ncn-s002")), "Ceph cannot lose")
		require.ErrorContains(t, ncn.PostRebuild(t.Context(), w.Site().Host("ncn-s003")), "Ceph to be healthy")
		rig.RequireNoCall(t, w, "ncn.ceph-return")
	})
}

// Storage nodes are rebooted one after the other, although Ceph needs minutes to recover after
// each.
func TestRebootStorageNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newThreeStorageCluster(t)
		w.OnCall(nil, func(c fakes.Call) error {
			if c.Op == fakes.SetHostKeys {
				m := w.Machine(c.Host)
				m.SetServiceEnabled("ceph.target", false)
				time.AfterFunc(5*time.Minute, func() { m.SetServiceEnabled("ceph.target", true) })
			}
			return nil
		})
		require.NoError(t, rig.RunRebootJob(t.Context(), w.Site(), 1, "ncn-s001", "ncn-s002", "ncn-s003"))
	})
}

// A wipe that is refused after Ceph was stopped starts it again; a retry does not erase behind its
// back.
func TestRefusedWipeOfAStorageNode(t *testing.T) {
	for name, operation := range map[string]rig.Operation{"wipe": ncn.Wipe, "rebuild": ncn.Rebuild} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newThreeStorageCluster(t)
				var size int64
				resize := func(to int64) {
					w.Machine("ncn-s001").ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
						size, disks[2].Size = disks[2].Size, to
						return disks
					})
				}
				w.OnCall(func(c fakes.Call) error {
					if c.Name == "ncn.ceph-service" && size == 0 {
						resize(1)
					}
					return nil
				}, nil)
				err := operation(t.Context(), w.Site().Host("ncn-s001"), ncn.Storage)
				require.ErrorContains(t, err, "not larger")
				require.Equal(t, "HEALTH_OK\n", cephHealth(w))
				resize(size)
				rig.TurnOff(t, w, "ncn-s003")
				var run *lifecycle.StateError
				require.ErrorAs(t, err, &run)
				require.Error(t, engine.Retry(t.Context(), rollout.RunID(run.Run, "ncn-s001"), rig.PlannerOf(w.Site()),
					engine.WithJournal(w.Journal())))
				rig.RequireNoCall(t, w, "ncn.wipe-start")
			})
		})
	}
}

// I1: another storage node fails while the run is stopped. Ceph keeps its quorum, because the
// resumed run does not stop the second monitor.
func TestStorageNodeFailsBeforeResume(t *testing.T) {
	for _, after := range []string{"ceph-ready", "ceph-noout"} {
		t.Run(after, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newThreeStorageCluster(t)
				run := stopStorageRebuildAfter(t, w, after)
				rig.TurnOff(t, w, "ncn-s002")
				w.OnCall(nil, newStorageQuorumCheck(t, w))
				err := engine.Resume(t.Context(), run, rig.PlannerOf(w.Site()), engine.WithJournal(w.Journal()))
				w.OnCall(nil, nil)
				require.ErrorContains(t, err, "Ceph cannot lose")
				require.NotContains(t, cephHealth(w), "noout")
			})
		})
	}
}

// newStorageQuorumCheck checks after each call that at most one storage node is out.
func newStorageQuorumCheck(t *testing.T, cluster *fakes.Cluster) func(fakes.Call) error {
	lost := false
	return func(c fakes.Call) error {
		if _, storage := cluster.FailureTolerance(); storage < 0 && !lost {
			lost = true
			t.Errorf("Ceph has lost its quorum after %s %s on %s", c.Op, c.Name, c.Host)
		}
		return nil
	}
}

// stopStorageRebuildAfter begins to rebuild ncn-s001, stops the run after a step, and returns the
// run.
func stopStorageRebuildAfter(t *testing.T, cluster *fakes.Cluster, step string, opts ...ncn.Option) (run string) {
	return rig.StopOpAfter(t, step, ncn.Rebuild, cluster.Site().Host("ncn-s001"), append(opts, ncn.Storage)...)
}

// A storage node that has a monitor and no OSDs gets its monitor back.
func TestRebuildStorageWithoutOSDs(t *testing.T) {
	for _, host := range []string{"ncn-s001", "ncn-s004"} { // the latter has no monitor either
		for name, opts := range map[string][]ncn.Option{
			"keep": {ncn.Storage}, "destroy": {ncn.Storage, rig.DestroyOSDs()},
		} {
			t.Run(host+" "+name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					w := newFourStorageCluster(t)
					removeOSDs(t, w, host)
					require.NoError(t, ncn.Rebuild(t.Context(), w.Site().Host(host), opts...))
					require.Equal(t, 2, w.Machine(host).Generation())
					require.Equal(t, "HEALTH_OK\n", cephHealth(w))
					_, tolerance := w.FailureTolerance()
					require.Equal(t, 1, tolerance)
				})
			})
		}
	}
}

// removeOSDs removes the OSDs of a node, and empties their disks.
func removeOSDs(t *testing.T, cluster *fakes.Cluster, host string) {
	list, _, _ := cluster.RunCeph("osd", "ls-tree", host)
	osds := strings.Fields(list)
	cluster.RunCeph(append([]string{"osd", "out"}, osds...)...)
	time.Sleep(time.Hour)
	rig.TurnOff(t, cluster, host)
	for _, osd := range osds {
		_, errs, status := cluster.RunCeph("osd", "purge", osd, "--yes-i-really-mean-it")
		require.Zero(t, status, errs)
	}
	cluster.Machine(host).ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
		for _, d := range disks[2:] {
			if d.Size > 1e12 {
				d.Children, d.Signature, d.Owner = nil, "", ""
			}
		}
		return disks
	})
	rig.TurnOn(t, cluster, host)
}

// A wipe for an image of CSM 1.2 erases the partition tables, which later images cannot make again.
func TestImageMustFitTheWipe(t *testing.T) {
	later := bss.Image{Path: "boot-images", Version: "8f54f12c-5fe1-4f4e-9cb0-8102f2134aee"}
	synctest.Test(t, func(t *testing.T) {
		w := newThreeStorageCluster(t)
		h := w.Site().Host("ncn-s001")
		require.NoError(t, ncn.Wipe(t.Context(), h, ncn.Storage))
		require.ErrorContains(t, ncn.SetBootParameters(t.Context(), h, ncn.Image(later.Path, later.Version)),
			"partition tables")
		require.NoError(t, bss.Update(t.Context(), w.BSS(), w.Machine("ncn-s001").XName(), func(e *bss.Entry) error {
			return bss.SetImage(e, lifecycle.Storage, later)
		}))
		require.ErrorContains(t, ncn.Reboot(t.Context(), h), "partition tables")
		require.ErrorContains(t, ncn.Rebuild(t.Context(), h, ncn.Storage), "partition tables")
		rig.TurnOff(t, w, "ncn-s001")

		require.NoError(t, ncn.SetBootParameters(t.Context(), h, ncn.Image("ncn-images/ceph", "0.1.110")))
		require.NoError(t, ncn.Reboot(t.Context(), h))
		require.NoError(t, ncn.SetBootParameters(t.Context(), h, ncn.Image(later.Path, later.Version)))
	})
	synctest.Test(t, func(t *testing.T) {
		w := newThreeStorageCluster(t)
		h := w.Site().Host("ncn-s001")
		require.NoError(t, ncn.SetBootParameters(t.Context(), h, ncn.Image(later.Path, later.Version)))
		require.NoError(t, ncn.Wipe(t.Context(), h, ncn.Storage))
		require.NoError(t, ncn.SetBootParameters(t.Context(), h, ncn.Image("ncn-images/ceph", "0.1.110")))
		require.ErrorContains(t, ncn.Reboot(t.Context(), h), "still has partition tables")
	})
}

// The first boot after a wipe must not make a new Ceph cluster, even when the boot parameters
// change after the wipe.
func TestFirstBootKeepsTheCluster(t *testing.T) {
	const script = "storage-ceph-cloudinit.sh"
	spoil := func(t *testing.T, cluster *fakes.Cluster) {
		require.NoError(
			t,
			bss.Update(t.Context(), cluster.BSS(), cluster.Machine("ncn-s001").XName(), func(e *bss.Entry) error {
				return bss.SetUserData(e, "runcmd", []any{"/srv/cray/" + script})
			}),
		)
	}
	for name, try := range map[string]func(*testing.T, *fakes.Cluster, ncn.Host){
		"a reboot": func(t *testing.T, cluster *fakes.Cluster, h ncn.Host) {
			require.NoError(t, ncn.Wipe(t.Context(), h, ncn.Storage))
			spoil(t, cluster)
			require.ErrorContains(t, ncn.Reboot(t.Context(), h), script)
			require.True(t, cluster.Machine("ncn-s001").IsUp())
		},
		"a resumed rebuild": func(t *testing.T, cluster *fakes.Cluster, _ ncn.Host) {
			run := stopStorageRebuildAfter(t, cluster, "power-off")
			spoil(t, cluster)
			require.ErrorContains(t, rig.ResumeRun(t.Context(), cluster.Site(), run), script)
		},
		"the rebuild's own global data": func(t *testing.T, cluster *fakes.Cluster, h ncn.Host) {
			require.ErrorContains(t, ncn.Rebuild(t.Context(), h, ncn.Storage,
				ncn.Spec{GlobalData: map[string]any{"wipe-ceph-osds": "yes"}}), "wipe-ceph-osds")
			rig.RequireNoCall(t, cluster, "ncn.wipe-start")
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newThreeStorageCluster(t)
				try(t, w, w.Site().Host("ncn-s001"))
				require.Equal(t, 1, w.Machine("ncn-s001").Generation())
			})
		})
	}
}

// An image of another role is refused before the node is erased.
func TestImageOfAnotherRole(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Release: fakes.CSM12, Masters: 1, Workers: 2, Storage: 3})
		require.ErrorContains(t, ncn.Rebuild(t.Context(), cluster.Site().Host("ncn-s001"), ncn.Storage,
			ncn.Image("ncn-images/k8s", "0.1.110")), "is not for a")
		require.ErrorContains(t, ncn.Rebuild(t.Context(), cluster.Site().Host("ncn-w001"), ncn.Worker,
			ncn.Image("ncn-images/ceph", "0.1.110")), "is not for a")
		rig.RequireNoCall(t, cluster, "ncn.wipe-start")
	})
}
