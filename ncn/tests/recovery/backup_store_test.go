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
	"github.com/ncnkit/lifecycle/journal"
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
			rig.RunOnNode(t, fakes.CSM16, node, func(t *testing.T, p *rig.NodeFixture) { test(t, p, wrong) })
		})
	}
}

func TestEmptyStoreIsNoProofThatANodeHasItsFiles(t *testing.T) {
	for _, node := range []string{"ncn-w002", "ncn-m002"} {
		forEachWrongStore(t, node, func(t *testing.T, p *rig.NodeFixture, wrong backup.Store) {
			p.WriteFileNow("mine")
			jobs, id := p.FailJobAt("restore", ncn.Spec{Op: ncn.OpRebuild})

			p.Site.Backups = wrong
			requireNoWritesBy(p, func() {
				require.ErrorIs(t, p.ContinueJob(jobs, id), lifecycle.Incomplete)
				for _, v := range []rig.Operation{ncn.Rebuild, ncn.Wipe, ncn.Backup, ncn.Restore, ncn.PostRebuildKube, ncn.Uncordon} {
					require.ErrorIs(t, p.RunOp(v), lifecycle.Precondition)
				}
			})
			states, err := p.Site.NodeStates(t.Context(), node)
			require.NoError(t, err)
			require.NotEmpty(t, states[0].Errors["backups"])

			p.Site.Backups = p.Backups()
			require.NoError(t, p.ContinueJob(jobs, id))
			p.RequireInService("mine")
		})
	}
}

func TestRunIsNotResumedWithAnotherStore(t *testing.T) {
	forEachWrongStore(t, "ncn-w002", func(t *testing.T, p *rig.NodeFixture, wrong backup.Store) {
		p.WriteFileNow("mine")
		id := p.KillJobAfter("arm", rig.RebuildOf(p.Name))
		p.Site.Backups = wrong
		requireNoWritesBy(p, func() { require.ErrorIs(t, p.Jobs().Execute(t.Context(), id), lifecycle.Incomplete) })

		p.Site.Backups = p.Backups()
		require.NoError(t, p.ContinueJob(p.Jobs(), id))
		p.RequireInService("mine")
	})
}

func TestCancelDisarmsWithoutTheStore(t *testing.T) {
	forEachWrongStore(t, "ncn-w002", func(t *testing.T, p *rig.NodeFixture, wrong backup.Store) {
		id := p.KillJobAfter("arm", rig.RebuildOf(p.Name))
		p.Site.Backups = wrong
		require.NoError(t, p.Jobs().Cancel(t.Context(), id, "test"))
		require.Error(t, p.Jobs().Execute(t.Context(), id))
		require.NotContains(t, rig.RepairsOf(t, p.Site, p.Name), ncn.OpDisarm)
	})
}

func TestPinnedStoreProtectsASecondController(t *testing.T) {
	forEachWrongStore(t, "ncn-w002", func(t *testing.T, p *rig.NodeFixture, wrong backup.Store) {
		id, err := p.Site.CheckBackupStore(t.Context())
		require.NoError(t, err)
		p.Site.BackupStoreID, p.Site.Backups, p.Site.Journal = id, wrong, journal.NewMemory()

		err = p.RequireRefused(ncn.Rebuild)
		require.ErrorIs(t, err, lifecycle.Precondition)
		require.NotErrorIs(t, err, ncn.ErrNewBackupStore)
		require.NoError(t, ncn.Reboot(t.Context(), p.Site.Host(p.Name)))
	})
}

func TestNewSiteMustInitializeItsStore(t *testing.T) {
	store := dirstore.New(dirstore.Config{Dir: t.TempDir()})
	rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *rig.NodeFixture) {
		p.Site.Backups = store
		p.SetStoresForChecks(p.Site.Journal, store)
		require.ErrorIs(t, p.RequireRefused(ncn.Rebuild, ncn.FromBackup(ncn.NoFiles)), ncn.ErrNewBackupStore)
		_, err := backup.InitStore(t.Context(), store)
		require.NoError(t, err)
		p.MustRunOps(ncn.Rebuild)
	})
}

// Ceph's own volumes survive the new installation. The site's other paths do not.
func TestDeadStorageNodeGetsAllPathsOfItsBackup(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM16, "ncn-s002", func(t *testing.T, p *rig.NodeFixture) {
		const file = "/opt/site/key"
		p.Site.BackupPaths = map[lifecycle.Role][]string{lifecycle.Storage: {"opt/site"}}
		require.NoError(t, p.Machine.PutFile(file, fakes.File{Mode: 0o600, Data: []byte("irreplaceable")}))
		p.MustRunOps(ncn.Backup)
		p.WriteFileNow("newer than the backup")
		p.CrashNode()

		require.NoError(t, p.RunOp(ncn.Rebuild, ncn.Unreachable()))
		text, err := p.Machine.ReadFile(file)
		require.NoError(t, err)
		require.Equal(t, "irreplaceable", string(text))
		p.RequireInService("newer than the backup")
	})
}

func TestRetentionKeepsTheOnlyBackupWithFiles(t *testing.T) {
	for name, addPartialBackup := range map[string]func(*rig.NodeFixture){
		"attempts on a dead node": func(p *rig.NodeFixture) {
			p.CrashNode()
			defer p.FailStep("boot-device")()
			require.Error(p.T, p.RunOp(ncn.Rebuild, ncn.Unreachable()))
		},
		"backups of a node that was not restored": func(p *rig.NodeFixture) {
			rig.InstallByHand(p.T, p.Cluster, p.Name)
			p.MustRunOps(ncn.Backup)
		},
	} {
		t.Run(name, func(t *testing.T) {
			rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *rig.NodeFixture) {
				p.WriteFileNow("mine")
				p.MustRunOps(ncn.Backup)
				addPartialBackup(p)
				addPartialBackup(p)
				time.Sleep(time.Minute)

				options := p.Site.BackupOptionsOf(lifecycle.Node{Name: p.Name, Role: lifecycle.Worker})
				_, err := backup.ApplyRetentionPolicy(t.Context(), p.Backups(), p.Name,
					backup.RetentionPolicy{KeepLast: 1}, options...)
				require.NoError(t, err)
				require.Contains(t, p.ReadBackedUpFiles(), "mine")
			})
		})
	}
}

func TestRecordWithoutFilesIsNoBackupToChoose(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *rig.NodeFixture) {
		p.MustRunOps(ncn.Backup)
		p.CrashNode()
		p.FailJobAt("boot-device", ncn.Spec{Op: ncn.OpRebuild, Consent: rig.Unreachable(p.Name)})
		record, err := backup.Latest(t.Context(), p.Backups(), p.Name)
		require.NoError(t, err)
		err = p.RequireRefused(ncn.Rebuild, ncn.Unreachable(), ncn.FromBackup(record.Prefix))
		require.ErrorIs(t, err, lifecycle.Precondition)
	})
}

func TestRetentionKeepsTheChosenBackupOfAWipedNode(t *testing.T) {
	rig.RunOnWorker(t, "worker", func(t *testing.T, p *rig.NodeFixture) {
		p.WriteFileNow("wanted")
		p.MustRunOps(ncn.Backup)
		b, err := backup.Latest(t.Context(), p.Backups(), p.Name)
		require.NoError(t, err)
		p.WriteFileNow("bad")
		p.MustRunOps(ncn.Backup)
		jobs, id := p.FailJobAt("power-on", ncn.Spec{Op: ncn.OpRebuild, Consent: rig.Choosing(p.Name, b.Prefix)})
		time.Sleep(time.Hour)
		_, err = backup.ApplyRetentionPolicy(t.Context(), p.Backups(), p.Name, backup.RetentionPolicy{KeepLast: 1},
			p.Site.BackupOptionsOf(lifecycle.Node{Name: p.Name, Role: lifecycle.Worker})...)
		require.NoError(t, err)
		require.NoError(t, p.ContinueJob(jobs, id))
	})
}
