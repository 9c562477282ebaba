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

// wrongStores lists the ways in which a site can point at the wrong backup store.
var wrongStores = map[string]func(*testing.T) backup.Store{"empty": newEmptyStore, "foreign": newForeignStore}

// newEmptyStore returns an uninitialized store, like a directory whose disk is not mounted.
func newEmptyStore(t *testing.T) backup.Store {
	return dirstore.New(dirstore.Config{Dir: t.TempDir()})
}

// newForeignStore returns the store of another site.
func newForeignStore(t *testing.T) backup.Store {
	store := newEmptyStore(t)
	_, err := backup.InitStore(t.Context(), store)
	require.NoError(t, err)
	return store
}

func TestEmptyStoreIsNoProofThatANodeHasItsFiles(t *testing.T) {
	operations := []rig.Operation{ncn.Rebuild, ncn.Wipe, ncn.Backup, ncn.Restore, ncn.PostRebuildKube, ncn.Uncordon}

	for _, node := range []string{"ncn-w002", "ncn-m002"} {
		for kind, newWrongStore := range wrongStores {
			t.Run(node+"/"+kind, func(t *testing.T) {
				wrong := newWrongStore(t)
				rig.RunOnNode(t, fakes.CSM16, node, func(t *testing.T, n *rig.NodeFixture) {
					n.WriteFileNow("mine")
					jobs, id := n.FailJobAt("restore", ncn.Spec{Op: ncn.OpRebuild})

					n.Site.Backups = wrong
					requireNoWritesBy(n, func() {
						require.ErrorIs(t, n.ContinueJob(jobs, id), lifecycle.Incomplete)
						for _, operation := range operations {
							require.ErrorIs(t, n.RunOp(operation), lifecycle.Precondition)
						}
					})
					states, err := n.Site.NodeStates(t.Context(), node)
					require.NoError(t, err)
					require.NotEmpty(t, states[0].Errors["backups"])

					n.Site.Backups = n.Backups()
					require.NoError(t, n.ContinueJob(jobs, id))
					n.RequireInService("mine")
				})
			})
		}
	}
}

func TestRunIsNotResumedWithAnotherStore(t *testing.T) {
	for kind, newWrongStore := range wrongStores {
		t.Run(kind, func(t *testing.T) {
			wrong := newWrongStore(t)
			rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
				n.WriteFileNow("mine")
				id := n.KillJobAfter("arm", rig.RebuildSpec(n.Name))

				n.Site.Backups = wrong
				requireNoWritesBy(n, func() {
					require.ErrorIs(t, n.Jobs().Execute(t.Context(), id), lifecycle.Incomplete)
				})

				n.Site.Backups = n.Backups()
				require.NoError(t, n.ContinueJob(n.Jobs(), id))
				n.RequireInService("mine")
			})
		})
	}
}

func TestCancelDisarmsWithoutTheStore(t *testing.T) {
	for kind, newWrongStore := range wrongStores {
		t.Run(kind, func(t *testing.T) {
			wrong := newWrongStore(t)
			rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
				id := n.KillJobAfter("arm", rig.RebuildSpec(n.Name))
				n.Site.Backups = wrong

				require.NoError(t, n.Jobs().Cancel(t.Context(), id, "test"))
				require.ErrorIs(t, n.Jobs().Execute(t.Context(), id), lifecycle.Canceled)

				require.False(t, rig.IsArmed(t, n.Cluster, n.Name))
			})
		})
	}
}

func TestPinnedStoreProtectsASecondController(t *testing.T) {
	for kind, newWrongStore := range wrongStores {
		t.Run(kind, func(t *testing.T) {
			wrong := newWrongStore(t)
			rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
				id, err := n.Site.CheckBackupStore(t.Context())
				require.NoError(t, err)
				n.Site.BackupStoreID = id
				n.Site.Backups = wrong
				n.Site.Journal = n.NewJournal()

				err = n.RequireRefused(ncn.Rebuild)
				require.ErrorIs(t, err, lifecycle.Precondition)
				require.NotErrorIs(t, err, ncn.ErrNewBackupStore)
				require.NoError(t, ncn.Reboot(t.Context(), n.Site.Host(n.Name)), "a reboot needs no backups")
			})
		})
	}
}

func TestNewSiteMustInitializeItsStore(t *testing.T) {
	store := newEmptyStore(t)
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
		n.LosePower()

		require.NoError(t, n.RunOp(ncn.Rebuild, ncn.Unreachable()))

		text, err := n.Machine.ReadFile(file)
		require.NoError(t, err)
		require.Equal(t, "irreplaceable", string(text))
		n.RequireInService("newer than the backup")
	})
}

func TestRetentionKeepsTheOnlyBackupWithFiles(t *testing.T) {
	tests := map[string]func(*rig.NodeFixture){
		"attempts on a dead node": func(n *rig.NodeFixture) {
			n.LosePower()
			failRebuildAt(n, "boot-device", ncn.Unreachable())
		},
		"backups of a node that was not restored": func(n *rig.NodeFixture) {
			rig.InstallByHand(n.T, n.Cluster, n.Name)
			n.MustRunOps(ncn.Backup)
		},
	}

	for name, addPartialBackup := range tests {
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

// The rebuild of a dead node stores a record without files, which cannot be restored.
func TestRecordWithoutFilesIsNoBackupToChoose(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
		n.MustRunOps(ncn.Backup)
		n.LosePower()
		n.FailJobAt("boot-device", ncn.Spec{Op: ncn.OpRebuild, Consent: rig.ConsentToUnreachable(n.Name)})
		record, err := backup.Latest(t.Context(), n.Backups(), n.Name)
		require.NoError(t, err)

		err = n.RequireRefused(ncn.Rebuild, ncn.Unreachable(), ncn.FromBackup(record.Prefix))

		require.ErrorIs(t, err, lifecycle.Precondition)
	})
}

func TestRetentionKeepsTheChosenBackupOfAWipedNode(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
		n.WriteFileNow("wanted")
		n.MustRunOps(ncn.Backup)
		chosen, err := backup.Latest(t.Context(), n.Backups(), n.Name)
		require.NoError(t, err)
		n.WriteFileNow("bad")
		n.MustRunOps(ncn.Backup)
		spec := ncn.Spec{Op: ncn.OpRebuild, Consent: rig.ConsentToBackup(n.Name, chosen.Prefix)}
		jobs, id := n.FailJobAt("power-on", spec)
		time.Sleep(time.Hour)

		_, err = backup.ApplyRetentionPolicy(t.Context(), n.Backups(), n.Name, backup.RetentionPolicy{KeepLast: 1},
			n.Site.BackupOptionsOf(lifecycle.Node{Name: n.Name, Role: lifecycle.Worker})...)

		require.NoError(t, err)
		require.NoError(t, n.ContinueJob(jobs, id))
	})
}
