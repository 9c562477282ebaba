package backups_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

const redisLoss = "inconsistent:" + redisDir

// startRedis starts a declared service that has "saved" on its disk, and "unsaved" in its memory.
func startRedis(t *testing.T, site *ncn.Site, m *fakes.Machine, dir string) *fakes.Service {
	redis := addDeclaredRedis(t, site, m, dir)
	require.NoError(t, redis.SetData("saved"))
	redis.Stop()
	require.NoError(t, redis.Start())
	require.NoError(t, redis.SetData("unsaved"))
	return redis
}

// takeBackup takes a separate backup, and returns its prefix and the directories that were in use.
func takeBackup(n *rig.KubeadmNode) (prefix string, inUse []string) {
	n.Helper()
	require.NoError(n, ncn.Backup(n.Context(), n.Host()))
	prefix = listPrefixes(n)[0]
	m, err := backup.LoadManifest(n.Context(), n.Site.Backups, prefix)
	require.NoError(n, err)
	return prefix, m.InUse
}

func TestScheduledBackupRecordsARunningServiceWithoutStoppingIt(t *testing.T) {
	for name, services := range map[string]map[string]string{"declared": {redisUnit: redisDir}, "undeclared": nil} {
		t.Run(name, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker1", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				redis := startRedis(t, n.Site, n.Machine, redisDir)
				n.Site.BackupServices = services
				var result lifecycle.Event
				n.AfterStep("backup", func(e lifecycle.Event) { result = e })

				_, inUse := takeBackup(n)

				require.Equal(t, []string{redisDir}, inUse)
				require.True(t, result.Warning)
				require.Contains(t, result.Detail, redisDir)
				requireServes(t, redis, "unsaved")
				dump, err := n.Machine.ReadFile(redisDir + "/dump.rdb")
				require.NoError(t, err)
				require.NotContains(t, string(dump), "unsaved", "a stop would have written the dump")
			})
		})
	}
}

// duringCopy calls do while the node is sending its archive.
type duringCopy struct {
	lifecycle.Runner
	do func()
}

func (c duringCopy) Run(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	if cmd.Name == "ncn.backup" {
		c.do()
	}
	return c.Runner.Run(ctx, node, cmd)
}

func TestServiceThatStartsOrStopsDuringTheCopyCountsAsInUse(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker1", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		redis := startRedis(t, n.Site, n.Machine, redisDir)
		exec := n.Site.Exec

		n.Site.Exec = duringCopy{exec, redis.Stop}
		_, whileStopping := takeBackup(n)
		n.Site.Exec = exec
		_, whileStopped := takeBackup(n)
		n.Site.Exec = duringCopy{exec, func() { require.NoError(t, redis.Start()) }}
		_, whileStarting := takeBackup(n)

		require.Equal(t, []string{redisDir}, whileStopping)
		require.Empty(t, whileStopped)
		require.Equal(t, []string{redisDir}, whileStarting)
	})
}

func TestRestoreOfADirectoryThatWasInUseNeedsConsent(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker1", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		redis := startRedis(t, n.Site, n.Machine, redisDir)
		redis.Stop() // writes "unsaved" to disk
		consistent, _ := takeBackup(n)
		require.NoError(t, redis.Start())
		takeBackup(n)
		require.NoError(t, redis.SetData("newest"))

		err := ncn.Restore(t.Context(), n.Host())

		rig.RequireConsentError(t, err, redisLoss)
		require.ErrorContains(t, err, consistent)
		requireServes(t, redis, "newest")

		require.NoError(t, ncn.Restore(t.Context(), n.Host(), ncn.Accept(redisLoss, rig.Reason)))
		requireServes(t, redis, "unsaved")

		require.NoError(t, redis.SetData("newest"))
		require.NoError(t, ncn.Restore(t.Context(), n.Host(), ncn.FromBackup(consistent)))
		requireServes(t, redis, "unsaved")
	})
}

func TestRebuildOfAnUnreachableNodeAsksAboutTheCopyBeforeErasing(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker1", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		redis := startRedis(t, n.Site, n.Machine, redisDir)
		spec := n.PrepareDeadNode()

		rig.RequireConsentError(t, n.RunAsJob(spec), redisLoss)
		require.Equal(t, rig.NeverReinstalled, n.Machine.Generation())

		require.NoError(t, n.FollowAdvice())
		requireServes(t, redis, "saved")
	})
}

func TestRebuildFromAChosenBackupAsksAboutTheCopyBeforeErasing(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker1", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		redis := startRedis(t, n.Site, n.Machine, redisDir)
		chosen, _ := takeBackup(n)

		rig.RequireConsentError(t, n.Rebuild(ncn.FromBackup(chosen)), redisLoss)
		n.RequireOldSystem()

		require.NoError(t, n.Rebuild(ncn.FromBackup(chosen), ncn.Accept(redisLoss, rig.Reason)))
		requireServes(t, redis, "saved")
	})
}

func TestRebuildOfAReachableNodeDoesNotRelyOnAScheduledBackup(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker1", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		redis := startRedis(t, n.Site, n.Machine, redisDir)
		takeBackup(n)

		require.NoError(t, n.Rebuild())

		requireServes(t, redis, "unsaved")
	})
}

// failRebuildFromInconsistentCopy backs the node up while Redis is running, and crashes it. It
// returns the ID of a rebuild that has accepted that backup, and has failed at the step.
func failRebuildFromInconsistentCopy(n *rig.NodeFixture, step string) string {
	n.MustRunOps(ncn.Backup)
	n.LosePower()

	spec := rig.RebuildSpec(n.Name).WithConsent(rig.ConsentToLosses(n.Name, redisLoss))
	_, id := n.FailJobAt(step, spec.WithConsent(rig.ConsentToUnreachable(n.Name)))
	return id
}

func TestContinuedRebuildKeepsItsConsentToAnInconsistentCopy(t *testing.T) {
	for name, step := range map[string]string{"before the restore": "rejoin", "after it": "wait-healthy"} {
		t.Run(name, func(t *testing.T) {
			rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
				redis := startRedis(t, n.Site, n.Machine, redisDir)
				id := failRebuildFromInconsistentCopy(n, step)

				require.NoError(t, n.ContinueJob(n.Jobs(), id))

				requireServes(t, redis, "saved")
			})
		})
	}
}

func TestAnotherJobNeedsItsOwnConsentToAnInconsistentCopy(t *testing.T) {
	for name, op := range map[string]rig.Operation{"rebuild": ncn.Rebuild, "restore": ncn.Restore} {
		t.Run(name, func(t *testing.T) {
			rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
				redis := startRedis(t, n.Site, n.Machine, redisDir)
				failRebuildFromInconsistentCopy(n, "rejoin")

				rig.RequireConsentError(t, n.RunOp(op), redisLoss)
				require.Equal(t, rig.ReinstalledOnce, n.Machine.Generation())

				source, err := n.Site.FindBackup(t.Context(), n.Name)
				require.NoError(t, err)
				require.NoError(t, n.RunOp(op, ncn.FromBackup(source), ncn.Accept(redisLoss, rig.Reason)))
				requireServes(t, redis, "saved")
			})
		})
	}
}

func TestDirectoryOnAKeptDiskNeedsNoConsent(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker1", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		const dir = "/srv/data/redis"
		startRedis(t, n.Site, n.Machine, dir)
		_, inUse := takeBackup(n)
		require.Equal(t, []string{dir}, inUse)

		require.NoError(t, n.RunAsJob(n.PrepareDeadNode()))
	})
}

func TestSeparateRestoreOverwritesAKeptDiskAndSoNeedsConsent(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker1", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		const dir = "/srv/data/redis"
		redis := startRedis(t, n.Site, n.Machine, dir)
		takeBackup(n)

		rig.RequireConsentError(t, ncn.Restore(t.Context(), n.Host()), "inconsistent:"+dir)
		require.NoError(t, ncn.Restore(t.Context(), n.Host(), ncn.Accept("inconsistent:"+dir, rig.Reason)))

		requireServes(t, redis, "saved")
	})
}

func TestRetentionKeepsTheNewestBackupWithoutDirectoriesInUse(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker1", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		redis := startRedis(t, n.Site, n.Machine, redisDir)
		n.Site.Retention = &backup.RetentionPolicy{KeepLast: 1}
		redis.Stop()
		takeBackup(n)
		consistent, _ := takeBackup(n)
		require.NoError(t, redis.Start())

		takeBackup(n)
		newest, _ := takeBackup(n)

		require.Equal(t, []string{newest, consistent}, listPrefixes(n))
	})
}

func TestScheduledBackupRecordsTheVolumesOfRunningPods(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		const agentDir = "/opt/volumes/agent"
		rig.SetBackupPaths(n.Site, "/opt/volumes")
		rig.AddVolumeWithTable(t, n.Machine, "db", volumeDir)
		rig.AddVolumeWithTable(t, n.Machine, "unmounted", "/opt/volumes/unmounted")
		rig.WriteTable(t, n.Machine, agentDir, "rows")
		k := n.Cluster.Kubernetes()
		k.AddPod(kube.Pod{Meta: kube.Meta{Namespace: "default", Name: "db"}, Node: n.Node, Claims: []string{"db"}})
		k.AddWorkload(memkube.Workload{
			Kind: "DaemonSet", Namespace: "shop", Name: "agent", HostPaths: []string{agentDir, "/", "/opt/unsaved"},
		})
		time.Sleep(time.Minute) // until the pods are running

		_, inUse := takeBackup(n)
		n.Site.Kube = hiddenPods{n.Site.Kube}
		_, withoutAPI := takeBackup(n)

		require.Equal(t, []string{agentDir, volumeDir}, inUse)
		require.Equal(t, inUse, withoutAPI, "pods keep running while they cannot be listed")
	})
}

func TestScheduledBackupHasNoEtcdSnapshot(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM16, "ncn-m002", func(t *testing.T, n *rig.NodeFixture) {
		n.Site.Retention = &backup.RetentionPolicy{KeepLast: 1}
		n.MustRunOps(ncn.Rebuild, ncn.Rebuild)

		n.MustRunOps(ncn.Backup)

		snapshots, err := backup.List(t.Context(), n.Backups(), "etcd")
		require.NoError(t, err)
		require.Len(t, snapshots, 2, "the backup neither adds a snapshot nor removes those of the rebuilds")

		err = n.RunOp(ncn.Restore, ncn.FromBackup(snapshots[0].Prefix))
		require.ErrorIs(t, err, lifecycle.NotFound, "a snapshot is never restored")
	})
}
