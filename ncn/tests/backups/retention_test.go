package backups_test

import (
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
		require.Equal(t, 1, backUp())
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
