package itest_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestUndeclaredServiceIsRefusedBeforeTheDrain(t *testing.T) {
	runWithEachDatabase(t, func(t *testing.T, n *databaseNode) {
		n.Site.BackupServices = nil

		err := n.Rebuild()

		require.ErrorIs(t, err, lifecycle.Precondition)
		require.ErrorContains(t, err, n.dataDir())
		require.Zero(t, rig.CountCalls(n.Cluster, fakes.KubeEvict, ""))
		require.Equal(t, "1000", n.countOrders())
	})
}

// The process has its own root and a bind mount, as after "docker run -v DIR:/data".
func TestRebuildRefusesADirectoryThatAContainerWrites(t *testing.T) {
	runWithDatabase(t, redis, func(t *testing.T, n *databaseNode) {
		n.stopDatabase()
		n.Site.BackupServices = nil
		pid := n.shell(`unshare --mount sh -ec '
				mkdir root; mount -t tmpfs tmpfs root; mkdir root/usr root/data
				mount --rbind /usr root/usr; mount --bind data root/data
				ln -s usr/bin usr/lib usr/lib64 root
				exec chroot root sh -c "exec sleep 600 3>/data/table"' >/dev/null 2>&1 &
			await test -e data/table
			echo $!`)
		defer n.shell("kill " + pid)

		err := n.Rebuild()

		require.ErrorIs(t, err, lifecycle.Precondition)
		require.ErrorContains(t, err, n.dataDir())
		n.RequireInService(rig.NeverReinstalled)
	})
}

func TestDeclaredServiceRunsAfterTheRebuild(t *testing.T) {
	runWithEachDatabase(t, func(t *testing.T, n *databaseNode) {
		n.newImage = databaseImage{uid: daemonID, startsAtBoot: true}

		require.NoError(t, n.Rebuild())

		require.Equal(t, "1000", n.countOrders())
	})
}

// Redis has the orders only in memory until it shuts down.
func TestRebuildKeepsWhatAServiceWritesAtShutdown(t *testing.T) {
	runWithDatabase(t, redis, func(t *testing.T, n *databaseNode) {
		require.NoFileExists(t, n.dataDir()+"/dump.rdb")

		require.NoError(t, n.Rebuild())

		n.restartDatabase()
		require.Equal(t, "1000", n.countOrders())
	})
}

// An empty database that kept running during the restore would overwrite the files at its shutdown.
func TestRebuildKeepsTheDataOfAServiceThatStartsAtBoot(t *testing.T) {
	runWithEachDatabase(t, func(t *testing.T, n *databaseNode) {
		n.stopDatabase()
		n.newImage.startsAtBoot = true

		require.NoError(t, n.Rebuild())

		n.restartDatabase()
		require.Equal(t, "1000", n.countOrders())
	})
}

// Debian numbers service accounts in the order in which their packages are installed.
func TestServiceCanReadItsDataUnderANewUserID(t *testing.T) {
	runWithDatabase(t, postgres, func(t *testing.T, n *databaseNode) {
		n.stopDatabase()
		n.newImage.uid = daemonID

		require.NoError(t, n.Rebuild())

		n.restartDatabase()
		require.Equal(t, "1000", n.countOrders())
	})
}

// PostgreSQL would send the empty database's segment to the WAL archive of the restored one.
func TestRestoredDatabaseHasNoWALSegmentOfTheEmptyOne(t *testing.T) {
	runWithDatabase(t, postgres, func(t *testing.T, n *databaseNode) {
		n.shell(`as_service psql -c 'select pg_switch_wal()' -c checkpoint`) // recycles the first segment
		n.stopDatabase()
		segments := n.shell("ls data/pg_wal")

		require.NoError(t, n.Rebuild())

		require.Equal(t, segments, n.shell("ls data/pg_wal"))
	})
}

func TestServiceRunsAgainAfterAFailedBackup(t *testing.T) {
	runWithDatabase(t, redis, func(t *testing.T, n *databaseNode) {
		n.newImage.startsAtBoot = true
		n.failOnce = "ncn.backup"
		require.ErrorIs(t, n.Rebuild(ncn.WithID("ticket")), lifecycle.Denied)

		n.add1000Orders()
		require.NoError(t, n.Rebuild(ncn.WithID("ticket")))

		require.Equal(t, "2000", n.countOrders(), "the second attempt also saves the newer orders")
	})
}

func TestEmptyDatabaseStaysStoppedAfterAFailedRestore(t *testing.T) {
	runWithDatabase(t, redis, func(t *testing.T, n *databaseNode) {
		n.newImage.startsAtBoot = true
		n.failOnce = "ncn.restore"

		require.ErrorIs(t, n.Rebuild(ncn.WithID("ticket")), lifecycle.Denied)

		require.Equal(t, "stopped", n.shell("systemctl is-active || echo stopped"))

		require.NoError(t, n.Rebuild(ncn.WithID("ticket")))

		require.Equal(t, "1000", n.countOrders())
	})
}

// The database is stopped on the old system, so nothing reveals it before the node is erased.
func TestRestoreRefusesAnUndeclaredServiceOfTheNewSystem(t *testing.T) {
	runWithDatabase(t, postgres, func(t *testing.T, n *databaseNode) {
		declaration := n.Site.BackupServices
		n.Site.BackupServices = nil
		n.stopDatabase()
		n.newImage.startsAtBoot = true

		require.ErrorContains(t, n.Rebuild(ncn.WithID("ticket")), n.dataDir())
		require.Equal(t, 2, n.Machine.Generation())

		// The empty database has changed its files, so the operator must choose between them and
		// the backup.
		n.Site.BackupServices = declaration
		rig.RequireConsentError(t, n.Rebuild(ncn.WithID("ticket")), "backup")

		prefix, err := n.Site.FindBackup(t.Context(), n.Node)
		require.NoError(t, err)
		require.NoError(t, n.Rebuild(ncn.FromBackup(prefix)))

		require.Equal(t, "1000", n.countOrders())
	})
}

// A checkpoint happens after tar has read the table, and before it reads the control file. The copy
// therefore lacks the newer orders, and must not replace the database without consent.
func TestSuccessfulScheduledBackupHasTheRowsCommittedBeforeIt(t *testing.T) {
	runWithDatabase(t, postgres, func(t *testing.T, n *databaseNode) {
		n.shell("as_service psql -c checkpoint")
		n.add1000Orders()
		n.shell("head -c 60M /dev/urandom >data/base/large") // tar is in this file after 50 MiB
		n.backupFilter = "head -c 50M; as_service psql -qc checkpoint </dev/null; cat"
		require.NoError(t, ncn.Backup(t.Context(), n.Host()))
		n.backupFilter = ""

		err := ncn.Restore(t.Context(), n.Host())

		rig.RequireConsentError(t, err)
		require.Equal(t, "2000", n.countOrders())
	})
}
