package backups_test

import (
	"io/fs"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

const (
	redisUnit = "redis-server"
	redisDir  = "/var/lib/redis"
	// orders exist only in the service's memory until it stops.
	orders = "1000 orders"
)

// addDeclaredRedis starts a database with orders, and declares it in the site's backup settings.
func addDeclaredRedis(t *testing.T, site *ncn.Site, m *fakes.Machine, dir string) *fakes.Service {
	site.BackupPaths = map[lifecycle.Role][]string{ncn.Worker: {dir}, ncn.Master: {dir}, ncn.Storage: {dir}}
	site.BackupServices = map[string]string{redisUnit: dir}
	redis := m.AddService(redisUnit, dir)
	require.NoError(t, redis.SetData(orders))
	return redis
}

func requireServes(t *testing.T, redis *fakes.Service, want string) {
	t.Helper()
	data, err := redis.Data()
	require.NoError(t, err)
	require.Equal(t, want, data)
}

func requireStopped(t *testing.T, redis *fakes.Service) {
	t.Helper()
	_, err := redis.Data()
	require.ErrorIs(t, err, lifecycle.Unavailable)
}

func requireRefusedBeforeTheDrain(t *testing.T, n *rig.KubeadmNode, err error) {
	t.Helper()
	require.ErrorIs(t, err, lifecycle.Precondition)
	require.Equal(t, lifecycle.StateRefused, lifecycle.StateOf(err))
	require.Zero(t, rig.CountCalls(n.Cluster, fakes.KubeEvict, ""))
	n.RequireInService(rig.NeverReinstalled)
}

// listReplacedDirs returns the Redis directories that a restore has moved aside.
func listReplacedDirs(m *fakes.Machine) []string {
	return slices.DeleteFunc(m.ListPathsUnder("/var/lib"), func(name string) bool {
		return path.Dir(name) != "/var/lib" || !strings.HasPrefix(name, redisDir+".replaced-")
	})
}

func TestDeclaredServiceReturnsWithItsData(t *testing.T) {
	t.Run("kubeadm", func(t *testing.T) {
		rig.RunOnKubeadmNodes(t, func(t *testing.T, n *rig.KubeadmNode) {
			redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)

			require.NoError(t, n.Rebuild())

			n.RequireInService(rig.ReinstalledOnce)
			requireServes(t, redis, orders)
		})
	})

	t.Run("CSM", func(t *testing.T) {
		rig.RunOnNodes(t, rig.NodeOfEachRole(), func(t *testing.T, n *rig.NodeFixture) {
			redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)

			require.NoError(t, n.RunOp(ncn.Rebuild))

			requireServes(t, redis, orders)
		})
	})

	t.Run("separate operations", func(t *testing.T) {
		rig.RunOnNodes(t, rig.NodeOfEachRole(), func(t *testing.T, n *rig.NodeFixture) {
			redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)

			n.RunAll(n.Name, n.RebuildOperations(n.Name)...)

			require.Equal(t, rig.ReinstalledOnce, n.Machine.Generation())
			requireServes(t, redis, orders)
		})
	})
}

func TestDeadNodeGetsItsServiceBack(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
		redis.Stop()
		require.NoError(t, ncn.Backup(t.Context(), n.Host()))
		n.LosePower()

		require.NoError(t, n.RebuildDeadNode(ncn.EraseDisks(rig.WWNOf(n.System))))

		requireServes(t, redis, orders)
	})
}

func TestServiceOnAKeptDiskStartsAfterTheMount(t *testing.T) {
	for name, dir := range map[string]string{"mount point": "/srv/data", "subdirectory": "/srv/data/redis"} {
		t.Run(name, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				redis := addDeclaredRedis(t, n.Site, n.Machine, dir)
				n.Site.BackupPaths = nil

				require.NoError(t, n.Rebuild())

				requireServes(t, redis, orders)
			})
		})
	}
}

func TestKeptDiskIsNotMountedOverAnUndeclaredService(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		redis := n.Machine.AddService(redisUnit, "/srv/data/redis")
		require.NoError(t, redis.SetData(orders))

		err := n.RunRebuildJob()
		require.ErrorIs(t, err, lifecycle.Incomplete, "the new image has started the service on an empty directory")
		require.False(t, n.IsMounted("/srv/data"))

		n.Site.BackupServices = map[string]string{redisUnit: "/srv/data/redis"}
		require.NoError(t, n.ContinueJob())
		requireServes(t, redis, orders)
	})
}

func TestUndeclaredServiceBlocksTheRebuild(t *testing.T) {
	t.Run("refused with the entry to add", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			n.Site.BackupServices = nil

			err := n.Rebuild()

			requireRefusedBeforeTheDrain(t, n, err)
			require.ErrorContains(t, err, "{redis-server.service: /var/lib/redis}")
			requireServes(t, redis, orders)
		})
	})

	t.Run("waived", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			n.Site.BackupServices = nil

			require.NoError(t, n.Rebuild(ncn.Waive("service:redis-server", "only a cache")))

			n.RequireInService(rig.ReinstalledOnce)
		})
	})

	t.Run("waiver for another unit", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			n.Site.BackupServices = nil

			requireRefusedBeforeTheDrain(t, n, n.Rebuild(ncn.Waive("service:nginx", "only logs")))
		})
	})

	t.Run("another unit is declared", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			n.Machine.AddService("nginx", "/var/cache/nginx")
			n.Site.BackupServices = map[string]string{"nginx": redisDir}

			requireRefusedBeforeTheDrain(t, n, n.Rebuild())
		})
	})

	t.Run("started during the drain", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			n.Site.BackupServices = nil
			redis.Stop()
			n.AfterStep("drain", func(lifecycle.Event) { require.NoError(t, redis.Start()) })

			require.ErrorIs(t, n.Rebuild(), lifecycle.Incomplete)

			n.RequireInService(rig.NeverReinstalled)
		})
	})
}

// Docker's containers are outside the cgroup of the unit that runs "docker compose up".
func TestDeclaredUnitMayRunADockerContainer(t *testing.T) {
	t.Run("it stops the container", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			container := n.Machine.AddService("docker", redisDir+"/volume")
			container.RemoveFromImage()
			n.AfterStep("stop-for-backup", func(lifecycle.Event) { container.Stop() })

			require.NoError(t, n.Rebuild())

			n.RequireInService(rig.ReinstalledOnce)
		})
	})

	t.Run("the container keeps running", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			n.Machine.AddService("docker", redisDir+"/volume")

			require.ErrorContains(t, n.Rebuild(), "{docker.service: /var/lib/redis/volume}")

			n.RequireInService(rig.NeverReinstalled)
		})
	})
}

// Docker leaves its containers running if live-restore is set.
func TestProcessThatOutlivesItsDeclaredUnitKeepsTheNodeIntact(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		addDeclaredRedis(t, n.Site, n.Machine, redisDir)
		n.Machine.AddService(redisUnit, redisDir+"/volume") // A stop reaches only the first one.

		require.ErrorContains(t, n.Rebuild(), "is still using /var/lib/redis/volume")

		n.RequireInService(rig.NeverReinstalled)
	})
}

func TestServiceInADefaultPathRaisesNoAlarm(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		n.Site.BackupPaths = map[lifecycle.Role][]string{ncn.Worker: {"/root"}}
		n.Machine.AddService("ssh-agent", "/root/.ssh/agent").RemoveFromImage()

		require.NoError(t, n.Rebuild())
	})
}

func TestEntryForAnotherNodeIsIgnored(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		without := n.PlanSteps()
		addDeclaredRedis(t, n.Site, n.Cluster.Machine("worker1"), redisDir)

		require.Equal(t, without, n.PlanSteps())
		require.NoError(t, n.Rebuild())
	})
}

func TestServiceThatCannotBeRestoredIsRefusedBeforeTheDrain(t *testing.T) {
	tests := map[string]func(*rig.KubeadmNode){
		"misspelled unit": func(n *rig.KubeadmNode) {
			n.Site.BackupServices = map[string]string{"redis-sever": redisDir}
		},
		"mount point": func(n *rig.KubeadmNode) { rig.PutDataOnSystemDisk(n.Machine, "/dev/sda4", redisDir) },
		"contains a mount point": func(n *rig.KubeadmNode) {
			rig.PutDataOnSystemDisk(n.Machine, "/dev/sda4", redisDir+"/journal")
		},
		"symbolic link": func(n *rig.KubeadmNode) {
			require.NoError(n, n.Machine.PutFile("/opt/redis", fakes.File{Mode: fs.ModeSymlink, Link: redisDir}))
			n.Site.BackupPaths[ncn.Worker] = []string{"/opt/redis", redisDir}
			n.Site.BackupServices[redisUnit] = "/opt/redis"
		},
	}

	for name, arrange := range tests {
		t.Run(name, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
				redis.Stop()
				arrange(n)

				err := n.Rebuild()

				requireRefusedBeforeTheDrain(t, n, err)
				option := new(lifecycle.OptionError)
				require.ErrorAs(t, err, &option)
				require.Contains(t, option.Options, "Site.BackupServices")
			})
		})
	}
}

func TestServiceDataThatTheScanWouldMissIsALoss(t *testing.T) {
	t.Run("only in memory, and the scan is off", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			n.Site.BackupPaths = nil
			n.Site.DisposablePaths = []string{"/"}

			rig.RequireConsentError(t, n.Rebuild(ncn.Waive("service:redis-server", "only a log")), "data:"+redisDir)
		})
	})

	t.Run("partly saved, and the scan is off", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			n.WriteFile(redisDir+"/conf/users.acl", "user default on")
			n.Site.BackupPaths[ncn.Worker] = []string{redisDir + "/conf"}
			n.Site.DisposablePaths = []string{"/"}

			rig.RequireConsentError(t, n.Rebuild(), "data:"+redisDir)
		})
	})

	t.Run("disposable by default", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			addDeclaredRedis(t, n.Site, n.Machine, "/var/cache/redis").Stop()
			n.Site.BackupPaths = nil

			rig.RequireConsentError(t, n.Rebuild(), "data:/var/cache/redis")
			require.NoError(t, n.Rebuild(ncn.Accept("data:/var/cache/redis", "only a cache")))
		})
	})
}

func TestInvalidServiceEntryIsRejected(t *testing.T) {
	tests := map[string]map[string]string{
		"relative directory": {"redis": "var/lib/redis"},
		"wildcard":           {"redis": "/var/lib/redis*"},
		"shared directory":   {"redis": "/var/lib/"},
		"template":           {"postgresql@.service": "/var/lib/postgresql"},
		"option":             {"--all": "/var/lib/redis"},
		"empty unit":         {"": "/var/lib/redis"},
	}

	for name, entry := range tests {
		t.Run(name, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				addDeclaredRedis(t, n.Site, n.Machine, redisDir)
				n.Site.BackupServices = entry

				require.ErrorIs(t, n.Site.Check(), lifecycle.Invalid)
				require.ErrorIs(t, n.Rebuild(), lifecycle.Invalid)
			})
		})
	}
}

func TestAbandonedRebuildStartsTheServiceAgain(t *testing.T) {
	// Only a node that was restarted needs checks before it is uncordoned.
	staysCordoned := map[string]bool{"stop-for-backup": false, "backup": false, "permit": false, "power-off": true}

	for step, wantCordoned := range staysCordoned {
		t.Run("canceled after "+step, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
				n.CancelAfter(step)

				require.ErrorIs(t, n.Rebuild(), lifecycle.Canceled)

				require.Equal(t, rig.NeverReinstalled, n.Machine.Generation())
				require.Equal(t, wantCordoned, rig.IsCordoned(n.Cluster, n.Node))
				requireServes(t, redis, orders)
			})
		})
	}

	t.Run("failed backup on CSM", func(t *testing.T) {
		rig.RunOnNodes(t, rig.NodeOfEachRole(), func(t *testing.T, n *rig.NodeFixture) {
			redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			n.FailStep("backup")

			require.ErrorIs(t, n.RunOp(ncn.Rebuild), lifecycle.Denied)

			requireServes(t, redis, orders)
		})
	})

	t.Run("it was not running", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			redis.Stop()
			n.CancelAfter("backup")

			require.ErrorIs(t, n.Rebuild(), lifecycle.Canceled)

			requireStopped(t, redis)
		})
	})
}

func TestCanceledSecondRebuildDoesNotStartAnEmptyDatabase(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker1", true, func(t *testing.T, n *rig.KubeadmNode) {
		redis := addDeclaredRedis(t, n.Site, n.Cluster.Machine("worker1"), redisDir)
		n.CancelAfter("stop-for-restore")
		require.ErrorIs(t, n.Rebuild(), lifecycle.Canceled)
		saved, err := n.Site.FindBackup(t.Context(), "worker1")
		require.NoError(t, err)
		n.CancelAfter("stop-for-backup")

		err = n.Rebuild(ncn.FromBackup(saved))

		require.ErrorIs(t, err, lifecycle.Canceled)
		requireStopped(t, redis)
	})
}

func TestRebuildStopsIfAServiceWasKilledBeforeItSaved(t *testing.T) {
	t.Run("until it is waived", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			redis.SetHangsOnStop(true)

			err := n.RunRebuildJob()

			require.ErrorContains(t, err, "service:redis-server.service")
			n.RequireInService(rig.NeverReinstalled)
			requireServes(t, redis, "") // It runs again, but the orders were only in its memory.

			spec := n.Spec()
			spec.Waive = ncn.Waivers{"service:redis-server": "only a cache"}
			require.NoError(t, n.UpdateJob(spec))
			n.RequireInService(rig.ReinstalledOnce)
		})
	})

	t.Run("resumed after the controller died in the stop", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			redis.SetHangsOnStop(true)
			n.Site.NewID = func() string { return "job" }
			require.ErrorIs(t, ncn.Rebuild(n.KillAfter("drain"), n.Host(), ncn.Worker), lifecycle.Canceled)
			_, err := n.Site.Exec.Run(t.Context(), lifecycle.Node{Name: n.Node}, lifecycle.Command{
				Name: "ncn.services", Script: ncn.Scripts()["ncn.services"],
				Args: []string{"stop", redisUnit, redisDir},
			})
			require.NoError(t, err)
			requireStopped(t, redis)

			n.Site.Journal = n.Cluster.Journal().Process("second")
			n.Site.NewID = nil
			err = rig.NewJobService(n.Site).Execute(t.Context(), "job")

			require.ErrorContains(t, err, "service:redis-server.service")
			n.RequireInService(rig.NeverReinstalled)
			requireServes(t, redis, "")
		})
	})

	t.Run("lost reply", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			addDeclaredRedis(t, n.Site, n.Machine, redisDir).SetHangsOnStop(true)
			var warnings []string
			n.OnEvent = func(e lifecycle.Event) {
				if e.Type == lifecycle.EventStep && e.Step == "stop-for-backup" {
					n.Cluster.LoseReply(fakes.Exec.Command("ncn.services"))
				}
				if e.Warning {
					warnings = append(warnings, e.Detail)
				}
			}

			require.Error(t, n.Rebuild())

			n.RequireInService(rig.NeverReinstalled)
			require.Contains(t, warnings, "redis-server.service did not stop cleanly")
		})
	})

	t.Run("CSM", func(t *testing.T) {
		rig.RunOnNodes(t, rig.NodeOfEachRole(), func(t *testing.T, n *rig.NodeFixture) {
			redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			redis.SetHangsOnStop(true)

			require.ErrorContains(t, n.RunOp(ncn.Rebuild), "service:redis-server.service")

			require.Equal(t, rig.NeverReinstalled, n.Machine.Generation())
			requireServes(t, redis, "")
		})
	})
}

func TestServiceThatIsKilledOnTheNewSystemOnlyWarns(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
		var warned []string
		n.OnEvent = func(e lifecycle.Event) {
			if e.Step == "boot" {
				redis.SetHangsOnStop(true)
			}
			if e.Warning {
				warned = append(warned, e.Step)
			}
		}

		require.NoError(t, n.Rebuild())

		requireServes(t, redis, orders)
		require.Contains(t, warned, "stop-for-restore")
	})
}

func TestServiceDoesNotStayStoppedForALongOutageOfTheAPIServer(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
		var ranAfterAnHour atomic.Bool
		n.AfterStep("stop-for-backup", func(lifecycle.Event) {
			end := time.Now().Add(2 * time.Hour)
			n.Cluster.OnCall(func(c fakes.Call) error {
				if strings.HasPrefix(string(c.Op), "kube") && time.Now().Before(end) {
					return lifecycle.Unavailable
				}
				return nil
			}, nil)
			time.AfterFunc(time.Hour, func() {
				_, err := redis.Data()
				ranAfterAnHour.Store(err == nil)
			})
		})

		require.Equal(t, lifecycle.StateNeedsAttention, lifecycle.StateOf(n.Rebuild()))

		time.Sleep(time.Hour) // until the timer above has fired
		require.True(t, ranAfterAnHour.Load())
		require.Equal(t, rig.NeverReinstalled, n.Machine.Generation())
	})
}

func TestNodeStaysOutOfServiceIfItsServiceDoesNotStartAgain(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
		// Redis cannot start with a damaged dump.
		n.AfterStep("backup", func(lifecycle.Event) { n.WriteFile(redisDir+"/dump.rdb", "garbage") })

		err := n.Rebuild()
		require.Equal(t, lifecycle.StateNeedsAttention, lifecycle.StateOf(err), "the file has changed since the backup")
		require.True(t, rig.IsCordoned(n.Cluster, n.Node))
		rig.RequireFailedCheck(t, ncn.Unlock(t.Context(), n.Host()), "host-services")

		require.NoError(t, n.Machine.Remove(redisDir+"/dump.rdb"))
		require.NoError(t, redis.Start())
		require.NoError(t, ncn.Unlock(t.Context(), n.Host()))
		n.RequireInService(rig.NeverReinstalled)
	})
}

func TestServiceThatIsStartedAfterItsBackupKeepsTheNodeIntact(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
		n.AfterStep("backup", func(lifecycle.Event) {
			require.NoError(t, redis.Start()) // as a watchdog would
			require.NoError(t, redis.SetData("1001 orders"))
		})

		require.ErrorIs(t, n.Rebuild(), lifecycle.Incomplete)

		n.RequireInService(rig.NeverReinstalled)
		requireServes(t, redis, "1001 orders")
	})
}

func TestServiceStaysStoppedAfterAFailedRestore(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
		repair := rig.FailCommand(n.Cluster, "ncn.restore", lifecycle.Denied)

		require.ErrorIs(t, n.RunRebuildJob(), lifecycle.Denied)
		requireStopped(t, redis)

		repair()
		require.NoError(t, n.ContinueJob())
		requireServes(t, redis, orders)
	})
}

func TestImageWithoutTheServiceFailsTheCheck(t *testing.T) {
	t.Run("waived", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			redis.RemoveFromImage()

			rig.RequireFailedCheck(t, n.RunRebuildJob(), "host-services")

			require.True(t, rig.IsCordoned(n.Cluster, n.Node))
			dump, err := n.Machine.ReadFile(redisDir + "/dump.rdb")
			require.NoError(t, err)
			require.Contains(t, string(dump), orders)
			rig.RequireFailedCheck(t, n.ContinueJob(), "host-services")

			spec := n.Spec()
			spec.Waive = ncn.Waivers{"host-services": "Redis has moved"}
			require.NoError(t, n.UpdateJob(spec))
			n.RequireInService(rig.ReinstalledOnce)
		})
	})

	t.Run("it was not running", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			redis.RemoveFromImage()
			redis.Stop()

			require.NoError(t, n.Rebuild())
		})
	})

	t.Run("separate operations", func(t *testing.T) {
		rig.RunOnNodes(t, rig.NodeOfEachRole(), func(t *testing.T, n *rig.NodeFixture) {
			addDeclaredRedis(t, n.Site, n.Machine, redisDir).RemoveFromImage()
			n.ReinstallWithoutRestore()
			last := ncn.OpPostRebuildKube
			if n.IsStorage() {
				last = ncn.OpPostRebuild
			}

			rig.RequireFailedCheck(t, n.Run(ncn.OpRestore, n.Name), "host-services")
			rig.RequireFailedCheck(t, n.Run(last, n.Name), "host-services")
		})
	})
}

func TestNodeDoesNotReturnToServiceWithoutTheDataOfItsService(t *testing.T) {
	rig.RunOnNodes(t, rig.WorkerAndMaster(), func(t *testing.T, n *rig.NodeFixture) {
		redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
		n.ReinstallWithoutRestore()
		n.MustRunOps(ncn.PostRebuild)

		require.ErrorIs(t, n.RunOp(ncn.PostRebuildKube), lifecycle.Precondition, "the restore was forgotten")
		require.True(t, n.IsCordoned(n.Name))

		n.MustRunOps(ncn.Restore, ncn.PostRebuildKube)
		requireServes(t, redis, orders)
	})
}

func TestServiceThatCannotLoadItsRestoredDataFailsTheCheck(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		addDeclaredRedis(t, n.Site, n.Machine, redisDir)
		n.AfterStep("restore", func(lifecycle.Event) { n.WriteFile(redisDir+"/dump.rdb", "a newer format") })

		rig.RequireFailedCheck(t, n.Rebuild(), "host-services")

		require.True(t, rig.IsCordoned(n.Cluster, n.Node))
	})
}

func TestInitialDirectoryOfTheImageIsDisposable(t *testing.T) {
	for name, saved := range map[string]string{"saved alone": "/opt/db/redis", "inside a saved path": "/opt/db"} {
		t.Run(name, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				redis := addDeclaredRedis(t, n.Site, n.Machine, "/opt/db/redis")
				n.Site.BackupPaths[ncn.Worker] = []string{saved}
				n.AfterStep("boot", func(lifecycle.Event) { n.WriteFile("/opt/db/redis/initial.log", "new") })

				require.NoError(t, n.Rebuild())
				require.Equal(t, []string{"/opt/db/redis", "/opt/db/redis/dump.rdb"},
					n.Machine.ListPathsUnder("/opt/db/redis"), "the restore does not merge two databases")

				require.NoError(t, n.Rebuild())
				requireServes(t, redis, orders)
			})
		})
	}
}

func TestDirectoryThatMayHaveNewDataNeedsConsentToBeErased(t *testing.T) {
	requireKeptAndProtected := func(t *testing.T, n *rig.KubeadmNode) {
		dirs := listReplacedDirs(n.Machine)
		require.Len(t, dirs, 1)
		dump, err := n.Machine.ReadFile(dirs[0] + "/dump.rdb")
		require.NoError(t, err)
		require.Contains(t, string(dump), "a late order")

		n.Site.DisposablePaths = []string{"/"} // as on CSM
		rig.RequireConsentError(t, n.Rebuild(), "data:"+dirs[0])
		require.NoError(t, n.Rebuild(ncn.Accept("data:"+dirs[0], rig.Reason)))
	}

	t.Run("resumed rebuild", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			n.Site.NewID = func() string { return "job" }
			require.ErrorIs(t, ncn.Rebuild(n.KillAfter("boot"), n.Host(), ncn.Worker), lifecycle.Canceled)
			require.NoError(t, redis.SetData("a late order"))

			n.Site.Journal = n.Cluster.Journal().Process("second")
			n.Site.NewID = nil
			require.NoError(t, rig.NewJobService(n.Site).Execute(t.Context(), "job"))

			requireServes(t, redis, orders)
			requireKeptAndProtected(t, n)
		})
	})

	t.Run("separate restore", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			redis.Stop()
			require.NoError(t, ncn.Backup(t.Context(), n.Host()))
			require.NoError(t, redis.Start())
			require.NoError(t, redis.SetData("a late order"))

			require.NoError(t, ncn.Restore(t.Context(), n.Host()))

			requireServes(t, redis, orders)
			requireKeptAndProtected(t, n)
		})
	})
}

func TestBackupIsOfferedBeforeTheFilesOfTheNewSystem(t *testing.T) {
	t.Run("after a failed rebuild", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			n.FailJobAt("disarm", n.Spec())
			time.Sleep(time.Hour) // the new system runs without its files
			redis.Stop()          // It saves its empty database.
			saved, err := n.Site.FindBackup(t.Context(), n.Node)
			require.NoError(t, err)

			question := rig.RequireConsentError(t, n.ContinueJob(), "backup")

			require.Equal(t, []string{saved, ncn.CurrentFiles, ncn.NoFiles}, question.Backup.Candidates)
			require.NoError(t, n.FollowAdvice())
			requireServes(t, redis, orders)
		})
	})

	t.Run("after a long outage of the controller", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			n.KillJobAfter("disarm", n.Spec())
			time.Sleep(8 * time.Hour) // the new system runs without its files
			redis.Stop()
			n.RestartController()

			require.Error(t, n.ContinueJob(), "the resumed run must not replace the new files by itself")
			rig.RequireConsentError(t, n.ContinueJob(), "backup")
			require.NoError(t, n.FollowAdvice())

			requireServes(t, redis, orders)
		})
	})

	t.Run("after a nightly backup", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			n.FailJobAt("disarm", n.Spec())
			time.Sleep(time.Hour) // the new system runs without its files
			redis.Stop()
			require.NoError(t, ncn.Backup(t.Context(), n.Host())) // It has the empty database.

			rig.RequireConsentError(t, n.ContinueJob(), "backup")
			require.NoError(t, n.FollowAdvice())

			requireServes(t, redis, orders)
		})
	})
}

func TestSeparateRestoreOnANodeInService(t *testing.T) {
	backUpWhileStopped := func(t *testing.T, n *rig.KubeadmNode, redis *fakes.Service) {
		redis.Stop()
		require.NoError(t, ncn.Backup(t.Context(), n.Host()))
		require.NoError(t, redis.Start())
		require.NoError(t, redis.SetData("newer orders"))
	}

	t.Run("undeclared service", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			backUpWhileStopped(t, n, redis)
			n.Site.BackupServices = nil

			require.ErrorIs(t, ncn.Restore(t.Context(), n.Host()), lifecycle.Precondition)

			requireServes(t, redis, "newer orders")
		})
	})

	t.Run("fails before any change", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			backUpWhileStopped(t, n, redis)
			n.FailJobAt("restore", ncn.Spec{Op: ncn.OpRestore, Hosts: []string{n.Node}})

			requireServes(t, redis, "newer orders")
		})
	})

	t.Run("continued after an interruption", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			backUpWhileStopped(t, n, redis)
			repair := rig.FailCommand(n.Cluster, "ncn.restore", lifecycle.Denied)
			require.ErrorIs(t, n.RunAsJob(ncn.Spec{Op: ncn.OpRestore, Hosts: []string{n.Node}}), lifecycle.Denied)
			repair()

			require.NoError(t, n.ContinueJob())

			requireServes(t, redis, orders)
		})
	})

	t.Run("continued after a failed check", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			redis.Stop()
			n.WriteFile(redisDir+"/dump.rdb", "an older format")
			require.NoError(t, ncn.Backup(t.Context(), n.Host()))
			require.NoError(t, n.Machine.Remove(redisDir+"/dump.rdb"))
			require.NoError(t, redis.Start())
			rig.RequireFailedCheck(t, n.RunAsJob(ncn.Spec{Op: ncn.OpRestore, Hosts: []string{n.Node}}), "host-services")

			rig.RequireFailedCheck(t, n.ContinueJob(), "host-services")

			n.WriteFile(redisDir+"/dump.rdb", "REDISconverted orders")
			require.NoError(t, redis.Start())
			require.NoError(t, n.ContinueJob())
			requireServes(t, redis, "converted orders")
		})
	})

	t.Run("only added files", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			redis.Stop()
			require.NoError(t, ncn.Backup(t.Context(), n.Host()))
			n.WriteFile(redisDir+"/appendonly.aof", "FLUSHALL")

			require.NoError(t, ncn.Restore(t.Context(), n.Host()))

			require.NotContains(t, n.Machine.ListPathsUnder(redisDir), redisDir+"/appendonly.aof")
			requireStopped(t, redis)
		})
	})
}

func TestSeparateBackupLeavesServicesAlone(t *testing.T) {
	for name, declared := range map[string]map[string]string{"declared": {redisUnit: redisDir}, "undeclared": nil} {
		t.Run(name, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
				n.Site.BackupServices = declared

				require.NoError(t, ncn.Backup(t.Context(), n.Host()))

				requireServes(t, redis, orders)
				require.NotContains(t, n.Machine.ListPathsUnder(redisDir), redisDir+"/dump.rdb", "a stop would save")
			})
		})
	}
}
