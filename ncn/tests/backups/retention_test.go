package backups_test

import (
	"context"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestRetainKeepsTheFilesOfAnErasedNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 2})
		before := rig.ReadFile(t, cluster, "ncn-w001", "/root/.ssh/id_rsa")
		_ = rig.RebuildCanceledAfter(t, cluster, "ncn-w001", ncn.Worker, "") // fails at the restore
		site := cluster.Site()
		site.Retention = &backup.RetentionPolicy{KeepLast: 1}
		backUpAndCount := func() int {
			time.Sleep(time.Minute) // so that each backup has its own timestamp
			require.NoError(t, ncn.Backup(t.Context(), site.Host("ncn-w001")))
			all, err := backup.List(t.Context(), site.Backups, "ncn-w001")
			require.NoError(t, err)
			return len(all)
		}

		require.Equal(t, 2, backUpAndCount(), "the backup from before the erase is kept too")

		require.NoError(t, ncn.Restore(t.Context(), site.Host("ncn-w001")))
		require.Equal(t, before, rig.ReadFile(t, cluster, "ncn-w001", "/root/.ssh/id_rsa"))
		require.Equal(t, 3, backUpAndCount(), "the node is still out of service")
	})
}

func TestRetainWithAnotherJournalKeepsTheFilesOfAnErasedNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 2})
		_ = rig.RebuildCanceledAfter(t, cluster, "ncn-w001", ncn.Worker, "") // fails at the restore
		other := cluster.Site()
		good, err := backup.Latest(t.Context(), other.Backups, "ncn-w001")
		require.NoError(t, err)
		other.Journal = journal.NewMemory()
		other.Retention = &backup.RetentionPolicy{KeepLast: 1}

		for range 2 {
			time.Sleep(time.Minute) // so that each backup has its own timestamp
			require.NoError(t, ncn.Backup(t.Context(), other.Host("ncn-w001")))
		}

		_, err = backup.Verify(t.Context(), other.Backups, good.Prefix)
		require.NoError(t, err)
	})
}

// countingStore counts how often archives are read.
type countingStore struct {
	backup.Store
	archiveReads atomic.Int32
}

func (s *countingStore) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	if strings.Contains(key, ".tar") {
		s.archiveReads.Add(1)
	}
	return s.Store.Get(ctx, key)
}

// countArchiveReads wraps the site's backup store in a countingStore.
func countArchiveReads(site *ncn.Site) *countingStore {
	store := &countingStore{Store: site.Backups}
	site.Backups = store
	return store
}

// recommendedRetention returns the policy that the backup guide recommends.
func recommendedRetention() *backup.RetentionPolicy {
	return &backup.RetentionPolicy{KeepLast: 5, KeepWithin: rig.Month}
}

func backUpEveryNightForAMonth(n *rig.KubeadmNode) {
	for range 32 {
		time.Sleep(24 * time.Hour)
		require.NoError(n, ncn.Backup(n.Context(), n.Host()))
	}
}

// listPrefixes returns the node's backups, newest first.
func listPrefixes(n *rig.KubeadmNode) (prefixes []string) {
	all, err := backup.List(n.Context(), n.Site.Backups, n.Node)
	require.NoError(n, err)
	for _, b := range all {
		prefixes = append(prefixes, b.Prefix)
	}
	return prefixes
}

// The node is drained during these reads.
func TestRebuildDoesNotReadEveryRetainedArchive(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker1", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		n.Site.Retention = recommendedRetention()
		store := countArchiveReads(n.Site)
		backUpEveryNightForAMonth(n)
		before := listPrefixes(n)
		time.Sleep(24 * time.Hour) // until the next night
		store.archiveReads.Store(0)

		require.NoError(t, n.Rebuild())

		require.LessOrEqual(t, int(store.archiveReads.Load()), 4)
		require.Subset(t, listPrefixes(n), before)
	})
}

func TestRetentionDoesNotReadArchivesThatItKeepsAnyway(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker1", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		n.Site.Retention = recommendedRetention()
		store := countArchiveReads(n.Site)
		backUpEveryNightForAMonth(n)
		time.Sleep(24 * time.Hour) // until the next night
		store.archiveReads.Store(0)

		require.NoError(t, ncn.Backup(t.Context(), n.Host()))

		require.Len(t, listPrefixes(n), 31, "today's, and those of the last 30 days")
		require.EqualValues(t, 1+5+1, store.archiveReads.Load(), "the new one, the last five, and the removed one")
	})
}

func TestLastBackupBeforeAnInstallationIsKept(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker1", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		n.Site.Retention = recommendedRetention()
		require.NoError(t, n.Rebuild())
		before := listPrefixes(n)[0]

		backUpEveryNightForAMonth(n)

		_, err := backup.Verify(t.Context(), n.Site.Backups, before)
		require.NoError(t, err)
		require.Len(t, listPrefixes(n), 31+1, "a month of backups, and the one before the installation")
	})
}

func TestOnlyANewInstallationReleasesTheLastBackupBeforeThePreviousOne(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker1", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		n.Site.Retention = &backup.RetentionPolicy{KeepLast: 1}
		require.NoError(t, n.Rebuild())
		before := listPrefixes(n)[0]
		require.NoError(t, ncn.Backup(t.Context(), n.Host()))
		nightly := listPrefixes(n)[0]

		n.CancelAfter("permit")
		require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(n.Rebuild()))
		require.NoError(t, ncn.Unlock(t.Context(), n.Host()))
		require.NoError(t, ncn.Backup(t.Context(), n.Host()))

		require.Contains(t, listPrefixes(n), before)
		require.NotContains(t, listPrefixes(n), nightly)

		require.NoError(t, n.Rebuild())
		require.NoError(t, ncn.Backup(t.Context(), n.Host()))

		require.NotContains(t, listPrefixes(n), before)
		require.Len(t, listPrefixes(n), 2)
	})
}

func TestRetentionWaitsUntilADrainedNodeIsBack(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker1", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		store := countArchiveReads(n.Site)
		n.Site.Retention = &backup.RetentionPolicy{KeepLast: 1}
		require.NoError(t, ncn.Backup(t.Context(), n.Host()))
		require.NoError(t, ncn.Drain(t.Context(), n.Host()))
		store.archiveReads.Store(0)

		require.NoError(t, ncn.Backup(t.Context(), n.Host()))

		require.EqualValues(t, 1, store.archiveReads.Load(), "only the new archive is read back")
		require.Len(t, listPrefixes(n), 2)

		require.NoError(t, ncn.Uncordon(t.Context(), n.Host()))
		require.NoError(t, ncn.Backup(t.Context(), n.Host()))

		require.Len(t, listPrefixes(n), 1)
	})
}

// A storage node has no cordon that would show its disruption.
func TestRetentionSkipsANodeWithAMaintenanceLock(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM16, "ncn-s002", func(t *testing.T, n *rig.NodeFixture) {
		n.Site.Retention = &backup.RetentionPolicy{KeepLast: 1}
		n.MustRunOps(ncn.Backup, ncn.Backup)
		require.Len(t, n.ReadBackedUpFiles(), 1)
		n.FailJobAt("check-validate", ncn.Spec{Op: ncn.OpReboot})

		n.MustRunOps(ncn.Backup)

		require.Len(t, n.ReadBackedUpFiles(), 2)
	})
}
