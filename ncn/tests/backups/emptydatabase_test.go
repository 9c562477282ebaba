package backups_test

import (
	"context"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// loseRedisSettings gives the new image a Redis that uses its default directory.
func loseRedisSettings(n *rig.KubeadmNode, old *fakes.Service) {
	old.RemoveFromImage()
	n.AfterStep("boot", func(lifecycle.Event) { n.Machine.AddService(redisUnit, redisDir) })
}

// The old system has "dir /opt/redis" in /etc/redis/redis.conf. The new image has the default.
func TestRebuildDoesNotSucceedWithAnEmptyDatabase(t *testing.T) {
	for name, dir := range map[string]string{"restored": "/opt/redis", "on a kept disk": "/srv/data/redis"} {
		t.Run(name, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				loseRedisSettings(n, addDeclaredRedis(t, n.Site, n.Machine, dir))
				n.Site.BackupPaths[ncn.Worker] = []string{"/opt/redis"}

				err := n.RunRebuildJob()

				rig.RequireFailedCheck(t, err, "host-services")
				require.ErrorContains(t, err, "no longer uses its data in "+dir)
				require.ErrorContains(t, err, "rescue copy")
				require.True(t, rig.IsCordoned(n.Cluster, n.Node))
				rig.RequireFailedCheck(t, n.ContinueJob(), "host-services")

				spec := n.Spec()
				spec.Waive = ncn.Waivers{"host-services": "the data has moved"}
				require.NoError(t, n.UpdateJob(spec))
				n.RequireInService(rig.ReinstalledOnce)
			})
		})
	}
}

func TestSeparateOperationsDoNotSucceedWithAnEmptyDatabase(t *testing.T) {
	rig.RunOnNodes(t, rig.WorkerAndMaster(), func(t *testing.T, n *rig.NodeFixture) {
		addDeclaredRedis(t, n.Site, n.Machine, "/opt/redis").RemoveFromImage()
		n.ReinstallWithoutRestore()
		n.Machine.AddService(redisUnit, redisDir)

		rig.RequireFailedCheck(t, n.Run(ncn.OpRestore, n.Name), "host-services")
		rig.RequireFailedCheck(t, n.Run(ncn.OpPostRebuildKube, n.Name), "host-services")
	})
}

func TestDatabaseMayUseAnotherDirectoryIfNothingIsRestored(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		loseRedisSettings(n, addDeclaredRedis(t, n.Site, n.Machine, "/opt/redis"))

		err := n.Rebuild(ncn.FromBackup(ncn.NoFiles), ncn.Accept("data:/opt/redis", rig.Reason))

		require.NoError(t, err)
	})
}

// useEditor changes how a running service appears in the output of file-users.sh.
type useEditor struct {
	lifecycle.Runner
	edit func(listing string) string
}

func (e useEditor) Run(ctx context.Context, node lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	if c.Name != "ncn.file-users" {
		return e.Runner.Run(ctx, node, c)
	}

	var listing strings.Builder
	stdout := c.Stdout
	c.Stdout = &listing
	result, err := e.Runner.Run(ctx, node, c)
	if err == nil && listing.Len() > 0 {
		_, err = io.WriteString(stdout, e.edit(listing.String()))
	}
	return result, err
}

func TestDatabaseMustUseItsDirectoryAsBefore(t *testing.T) {
	const (
		file      = "500 redis-server.service /var/lib/redis/db\n"
		container = "600 docker.service /var/lib/redis/\n"
		stranger  = "700 indexer.service /var/lib/redis/\n"
	)
	tests := map[string]struct {
		before, after string
		isBack        bool
	}{
		"open file":                      {before: file, after: file, isBack: true},
		"container":                      {before: container, after: container, isBack: true},
		"no use was seen":                {isBack: true},
		"file is no longer open":         {before: file},
		"engine without its container":   {before: file + container, after: file},
		"only another service is inside": {before: file, after: stranger},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				addDeclaredRedis(t, n.Site, n.Machine, redisDir)
				n.Site.Exec = useEditor{n.Site.Exec, func(string) string {
					if n.Machine.Generation() == rig.NeverReinstalled {
						return test.before
					}
					return test.after
				}}

				err := n.Rebuild()

				if test.isBack {
					require.NoError(t, err)
				} else {
					rig.RequireFailedCheck(t, err, "host-services")
				}
			})
		})
	}
}

func TestContinuedRestoreRemembersThatTheDirectoryWasInUse(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
		redis.Stop()
		require.NoError(t, ncn.Backup(t.Context(), n.Host()))
		require.NoError(t, redis.Start())
		require.NoError(t, redis.SetData("newer orders"))
		n.Site.Exec = useEditor{n.Site.Exec, func(listing string) string {
			if len(listReplacedDirs(n.Machine)) > 0 {
				return "" // The restored settings point elsewhere.
			}
			return listing
		}}
		rig.RequireFailedCheck(t, n.RunAsJob(ncn.Spec{Op: ncn.OpRestore, Hosts: []string{n.Node}}), "host-services")

		rig.RequireFailedCheck(t, n.ContinueJob(), "host-services")
	})
}

func TestServiceThatOpensItsFilesNowAndThenIsBack(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
		var closesAt time.Time
		n.Site.Exec = useEditor{n.Site.Exec, func(listing string) string {
			if closesAt.IsZero() {
				closesAt = time.Now().Add(time.Second)
			}
			if time.Now().After(closesAt) {
				return ""
			}
			return strings.Replace(listing, "/\n", "/dump.rdb\n", 1)
		}}

		require.NoError(t, n.Rebuild())

		requireServes(t, redis, orders)
	})
}

// failRestoreAtTheStore fails a rebuild after it has stopped the new image's database, which then
// writes its files, and before the restore has changed anything.
func failRestoreAtTheStore(t *testing.T, n *rig.KubeadmNode) {
	isStoreDown := true
	n.Cluster.OnCall(func(c fakes.Call) error {
		if isStoreDown && c.Op == fakes.StoreGet && c.By.Step == "restore" {
			return lifecycle.Denied.Errorf("the store's password has expired")
		}
		return nil
	}, nil)
	require.ErrorIs(t, n.RunRebuildJob(), lifecycle.Denied)
	isStoreDown = false
	time.Sleep(10 * time.Minute)
}

func TestContinueAfterAFailedRestoreBringsTheDatabaseBack(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
		failRestoreAtTheStore(t, n)

		require.NoError(t, n.ContinueJob())

		requireServes(t, redis, orders)
	})
}

func TestContinueAfterAFailedRestoreKeepsLaterWrites(t *testing.T) {
	t.Run("the database is running", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			failRestoreAtTheStore(t, n)
			require.NoError(t, redis.Start())

			rig.RequireConsentError(t, n.ContinueJob(), "backup")
		})
	})

	t.Run("it was stopped again", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			failRestoreAtTheStore(t, n)
			require.NoError(t, redis.Start())
			require.NoError(t, redis.SetData("a late order"))
			redis.Stop()

			require.NoError(t, n.ContinueJob())

			dirs := listReplacedDirs(n.Machine)
			require.Len(t, dirs, 1)
			dump, err := n.Machine.ReadFile(dirs[0] + "/dump.rdb")
			require.NoError(t, err)
			require.Contains(t, string(dump), "a late order")
		})
	})
}
