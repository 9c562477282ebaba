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

	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestRetainKeepsTheFilesOfAnErasedNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 2})
		before := rig.ReadFile(t, cluster, "/root/.ssh/id_rsa")
		_ = rig.RebuildCanceledAfter(t, cluster, "ncn-w001", ncn.Worker, "")
		site := cluster.Site()
		site.Retention = &backup.RetentionPolicy{KeepLast: 1}
		backUp := func() int {
			time.Sleep(time.Minute)
			require.NoError(t, ncn.Backup(t.Context(), site.Host("ncn-w001")))
			all, err := backup.List(t.Context(), site.Backups, "ncn-w001")
			require.NoError(t, err)
			return len(all)
		}
		require.Equal(t, 2, backUp())
		require.NoError(t, ncn.Restore(t.Context(), site.Host("ncn-w001")))
		require.Equal(t, before, rig.ReadFile(t, cluster, "/root/.ssh/id_rsa"))
		require.Equal(t, 3, backUp(), "the node is still out of service")
	})
}

func TestRetainWithAnotherJournalKeepsTheFilesOfAnErasedNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 2})
		_ = rig.RebuildCanceledAfter(t, cluster, "ncn-w001", ncn.Worker, "")
		other := cluster.Site()
		good, err := backup.Latest(t.Context(), other.Backups, "ncn-w001")
		require.NoError(t, err)
		other.Journal, other.Retention = journal.NewMemory(), &backup.RetentionPolicy{KeepLast: 1}
		for range 2 {
			time.Sleep(time.Minute)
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

// runWithRetention runs a test with the retention policy that the backup guide recommends.
func runWithRetention(t *testing.T, test func(*testing.T, *rig.KubeadmNode, *countingStore)) {
	rig.RunOnKubeadmNode(t, "worker1", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		store := &countingStore{Store: n.Site.Backups}
		n.Site.Backups = store
		n.Site.Retention = &backup.RetentionPolicy{KeepLast: 5, KeepWithin: 720 * time.Hour}
		test(t, n, store)
	})
}

func backUpEveryNightForAMonth(n *rig.KubeadmNode) {
	for range 32 {
		time.Sleep(24 * time.Hour)
		require.NoError(n, ncn.Backup(n.Context(), n.Host()))
	}
}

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
	runWithRetention(t, func(t *testing.T, n *rig.KubeadmNode, store *countingStore) {
		backUpEveryNightForAMonth(n)
		before := listPrefixes(n)
		time.Sleep(24 * time.Hour)
		store.archiveReads.Store(0)

		require.NoError(t, n.Rebuild())

		require.LessOrEqual(t, int(store.archiveReads.Load()), 4)
		require.Subset(t, listPrefixes(n), before)
	})
}

func TestRetentionDoesNotReadArchivesThatItKeepsAnyway(t *testing.T) {
	runWithRetention(t, func(t *testing.T, n *rig.KubeadmNode, store *countingStore) {
		backUpEveryNightForAMonth(n)
		time.Sleep(24 * time.Hour)
		store.archiveReads.Store(0)

		require.NoError(t, ncn.Backup(t.Context(), n.Host()))

		require.Len(t, listPrefixes(n), 31)
		require.EqualValues(t, 1+5+1, store.archiveReads.Load(), "the new one, the last five, and the removed one")
	})
}

func TestLastBackupBeforeAnInstallationIsKept(t *testing.T) {
	runWithRetention(t, func(t *testing.T, n *rig.KubeadmNode, store *countingStore) {
		require.NoError(t, n.Rebuild())
		before := listPrefixes(n)[0]

		backUpEveryNightForAMonth(n)

		_, err := backup.Verify(t.Context(), store, before)
		require.NoError(t, err)
		require.Len(t, listPrefixes(n), 31+1)
	})
}

func TestOnlyANewInstallationReleasesTheLastBackupBeforeThePreviousOne(t *testing.T) {
	runWithRetention(t, func(t *testing.T, n *rig.KubeadmNode, _ *countingStore) {
		n.Site.Retention = &backup.RetentionPolicy{KeepLast: 1}
		require.NoError(t, n.Rebuild())
		before := listPrefixes(n)[0]
		require.NoError(t, ncn.Backup(t.Context(), n.Host()))
		nightly := listPrefixes(n)[0]

		n.CancelAfter("permit")
		require.Error(t, n.Rebuild())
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
	runWithRetention(t, func(t *testing.T, n *rig.KubeadmNode, store *countingStore) {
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
