package recovery_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/backup/dirstore"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// forEachWrongStore runs a test with an unmounted directory, and with another site's store.
func forEachWrongStore(t *testing.T, node string, test func(*testing.T, *rig.NodeFixture, backup.Store)) {
	for _, kind := range []string{"empty", "foreign"} {
		t.Run(node+"/"+kind, func(t *testing.T) {
			wrong := dirstore.New(dirstore.Config{Dir: t.TempDir()})
			if kind == "foreign" {
				_, err := backup.InitStore(t.Context(), wrong)
				require.NoError(t, err)
			}
			rig.RunOnNode(t, fakes.CSM16, node, func(t *testing.T, n *rig.NodeFixture) { test(t, n, wrong) })
		})
	}
}

func TestEmptyStoreIsNoProofThatANodeHasItsFiles(t *testing.T) {
	for _, node := range []string{"ncn-w002", "ncn-m002"} {
		forEachWrongStore(t, node, func(t *testing.T, n *rig.NodeFixture, wrong backup.Store) {
			n.WriteFileNow("mine")
			jobs, id := n.FailJobAt("restore", ncn.Spec{Op: ncn.OpRebuild})

			n.Site.Backups = wrong
			requireNoWritesBy(n, func() {
				require.ErrorIs(t, n.ContinueJob(jobs, id), lifecycle.Incomplete)
				for _, v := range []rig.Operation{ncn.Rebuild, ncn.Wipe, ncn.Backup, ncn.Restore, ncn.PostRebuildKube, ncn.Uncordon} {
					require.ErrorIs(t, n.RunOp(v), lifecycle.Precondition)
				}
			})
			states, err := n.Site.NodeStates(t.Context(), node)
			require.NoError(t, err)
			require.NotEmpty(t, states[0].Errors["backups"])

			n.Site.Backups = n.Backups()
			require.NoError(t, n.ContinueJob(jobs, id))
			n.RequireInService("mine")
		})
	}
}

func TestRunIsNotResumedWithAnotherStore(t *testing.T) {
	forEachWrongStore(t, "ncn-w002", func(t *testing.T, n *rig.NodeFixture, wrong backup.Store) {
		n.WriteFileNow("mine")
		id := n.KillJobAfter("arm", rig.RebuildSpec(n.Name))
		n.Site.Backups = wrong
		requireNoWritesBy(n, func() { require.ErrorIs(t, n.Jobs().Execute(t.Context(), id), lifecycle.Incomplete) })

		n.Site.Backups = n.Backups()
		require.NoError(t, n.ContinueJob(n.Jobs(), id))
		n.RequireInService("mine")
	})
}

func TestCancelDisarmsWithoutTheStore(t *testing.T) {
	forEachWrongStore(t, "ncn-w002", func(t *testing.T, n *rig.NodeFixture, wrong backup.Store) {
		id := n.KillJobAfter("arm", rig.RebuildSpec(n.Name))
		n.Site.Backups = wrong
		require.NoError(t, n.Jobs().Cancel(t.Context(), id, "test"))
		require.Error(t, n.Jobs().Execute(t.Context(), id))
		require.NotContains(t, rig.RepairsOf(t, n.Site, n.Name), ncn.OpDisarm)
	})
}

func TestPinnedStoreProtectsASecondController(t *testing.T) {
	forEachWrongStore(t, "ncn-w002", func(t *testing.T, n *rig.NodeFixture, wrong backup.Store) {
		id, err := n.Site.CheckBackupStore(t.Context())
		require.NoError(t, err)
		n.Site.BackupStoreID, n.Site.Backups, n.Site.Journal = id, wrong, n.NewJournal()

		err = n.RequireRefused(ncn.Rebuild)
		require.ErrorIs(t, err, lifecycle.Precondition)
		require.NotErrorIs(t, err, ncn.ErrNewBackupStore)
		require.NoError(t, ncn.Reboot(t.Context(), n.Site.Host(n.Name)))
	})
}

func TestNewSiteMustInitializeItsStore(t *testing.T) {
	store := dirstore.New(dirstore.Config{Dir: t.TempDir()})
	rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
		n.Site.Backups = store
		n.SetStoresForChecks(n.Site.Journal, store)
		require.ErrorIs(t, n.RequireRefused(ncn.Rebuild, ncn.FromBackup(ncn.NoFiles)), ncn.ErrNewBackupStore)
		_, err := backup.InitStore(t.Context(), store)
		require.NoError(t, err)
		n.MustRunOps(ncn.Rebuild)
	})
}

// Ceph's own volumes survive the new installation. The site's other paths do not.
func TestDeadStorageNodeGetsAllPathsOfItsBackup(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM16, "ncn-s002", func(t *testing.T, n *rig.NodeFixture) {
		const file = "/opt/site/key"
		n.Site.BackupPaths = map[lifecycle.Role][]string{lifecycle.Storage: {"opt/site"}}
		require.NoError(t, n.Machine.PutFile(file, fakes.File{Mode: 0o600, Data: []byte("irreplaceable")}))
		n.MustRunOps(ncn.Backup)
		n.WriteFileNow("newer than the backup")
		n.CrashNode()

		require.NoError(t, n.RunOp(ncn.Rebuild, ncn.Unreachable()))
		text, err := n.Machine.ReadFile(file)
		require.NoError(t, err)
		require.Equal(t, "irreplaceable", string(text))
		n.RequireInService("newer than the backup")
	})
}

func TestRetentionKeepsTheOnlyBackupWithFiles(t *testing.T) {
	for name, addPartialBackup := range map[string]func(*rig.NodeFixture){
		"attempts on a dead node": func(n *rig.NodeFixture) {
			n.CrashNode()
			defer n.FailStep("boot-device")()
			require.Error(n.T, n.RunOp(ncn.Rebuild, ncn.Unreachable()))
		},
		"backups of a node that was not restored": func(n *rig.NodeFixture) {
			rig.InstallByHand(n.T, n.Cluster, n.Name)
			n.MustRunOps(ncn.Backup)
		},
	} {
		t.Run(name, func(t *testing.T) {
			rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
				n.WriteFileNow("mine")
				n.MustRunOps(ncn.Backup)
				addPartialBackup(n)
				addPartialBackup(n)
				time.Sleep(time.Minute)

				options := n.Site.BackupOptionsOf(lifecycle.Node{Name: n.Name, Role: lifecycle.Worker})
				_, err := backup.ApplyRetentionPolicy(t.Context(), n.Backups(), n.Name,
					backup.RetentionPolicy{KeepLast: 1}, options...)
				require.NoError(t, err)
				require.Contains(t, n.ReadBackedUpFiles(), "mine")
			})
		})
	}
}

func TestRecordWithoutFilesIsNoBackupToChoose(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
		n.MustRunOps(ncn.Backup)
		n.CrashNode()
		n.FailJobAt("boot-device", ncn.Spec{Op: ncn.OpRebuild, Consent: rig.ConsentToUnreachable(n.Name)})
		record, err := backup.Latest(t.Context(), n.Backups(), n.Name)
		require.NoError(t, err)
		err = n.RequireRefused(ncn.Rebuild, ncn.Unreachable(), ncn.FromBackup(record.Prefix))
		require.ErrorIs(t, err, lifecycle.Precondition)
	})
}

func TestRetentionKeepsTheChosenBackupOfAWipedNode(t *testing.T) {
	t.Run("worker", func(t *testing.T) {
		rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
			n.WriteFileNow("wanted")
			n.MustRunOps(ncn.Backup)
			b, err := backup.Latest(t.Context(), n.Backups(), n.Name)
			require.NoError(t, err)
			n.WriteFileNow("bad")
			n.MustRunOps(ncn.Backup)
			jobs, id := n.FailJobAt(
				"power-on",
				ncn.Spec{Op: ncn.OpRebuild, Consent: rig.ConsentToBackup(n.Name, b.Prefix)},
			)
			time.Sleep(time.Hour)
			_, err = backup.ApplyRetentionPolicy(t.Context(), n.Backups(), n.Name, backup.RetentionPolicy{KeepLast: 1},
				n.Site.BackupOptionsOf(lifecycle.Node{Name: n.Name, Role: lifecycle.Worker})...)
			require.NoError(t, err)
			require.NoError(t, n.ContinueJob(jobs, id))
		})
	})
}
