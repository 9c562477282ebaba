package ncn_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/backup/dirstore"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

// forEachWrongStore runs a test with an unmounted directory, and with another site's store.
func forEachWrongStore(t *testing.T, node string, test func(*testing.T, *nodeFixture, backup.Store)) {
	for _, kind := range []string{"empty", "foreign"} {
		t.Run(node+"/"+kind, func(t *testing.T) {
			wrong := dirstore.New(dirstore.Config{Dir: t.TempDir()})
			if kind == "foreign" {
				_, err := backup.InitStore(t.Context(), wrong)
				require.NoError(t, err)
			}
			runOnNode(t, fakes.CSM16, node, func(t *testing.T, p *nodeFixture) { test(t, p, wrong) })
		})
	}
}

func TestEmptyStoreIsNoProofThatANodeHasItsFiles(t *testing.T) {
	for _, node := range []string{"ncn-w002", "ncn-m002"} {
		forEachWrongStore(t, node, func(t *testing.T, p *nodeFixture, wrong backup.Store) {
			p.writeFileNow("mine")
			jobs, id := p.failJobAt("restore", ncn.Spec{Op: ncn.OpRebuild})

			p.site.Backups = wrong
			requireNoWritesBy(p, func() {
				require.ErrorIs(t, p.continueJob(jobs, id), lifecycle.Incomplete)
				for _, v := range []verb{ncn.Rebuild, ncn.Wipe, ncn.Backup, ncn.Restore, ncn.PostRebuildKube, ncn.Uncordon} {
					require.ErrorIs(t, p.runVerb(v), lifecycle.Precondition)
				}
			})
			states, err := p.site.NodeStates(t.Context(), node)
			require.NoError(t, err)
			require.NotEmpty(t, states[0].Errors["backups"])

			p.site.Backups = p.Backups()
			require.NoError(t, p.continueJob(jobs, id))
			p.requireInService("mine")
		})
	}
}

func TestRunIsNotResumedWithAnotherStore(t *testing.T) {
	forEachWrongStore(t, "ncn-w002", func(t *testing.T, p *nodeFixture, wrong backup.Store) {
		p.writeFileNow("mine")
		id := p.killJobAfter("arm", rebuildOf(p.name))
		p.site.Backups = wrong
		requireNoWritesBy(p, func() { require.ErrorIs(t, p.newJobs().Drive(t.Context(), id), lifecycle.Incomplete) })

		p.site.Backups = p.Backups()
		require.NoError(t, p.continueJob(p.newJobs(), id))
		p.requireInService("mine")
	})
}

func TestCancelDisarmsWithoutTheStore(t *testing.T) {
	forEachWrongStore(t, "ncn-w002", func(t *testing.T, p *nodeFixture, wrong backup.Store) {
		id := p.killJobAfter("arm", rebuildOf(p.name))
		p.site.Backups = wrong
		require.NoError(t, p.newJobs().Cancel(t.Context(), id, "test"))
		require.Error(t, p.newJobs().Drive(t.Context(), id))
		require.NotContains(t, repairsOf(t, p.site, p.name), ncn.OpDisarm)
	})
}

func TestPinnedStoreProtectsASecondController(t *testing.T) {
	forEachWrongStore(t, "ncn-w002", func(t *testing.T, p *nodeFixture, wrong backup.Store) {
		id, err := p.site.CheckBackupStore(t.Context())
		require.NoError(t, err)
		p.site.BackupStoreID, p.site.Backups, p.site.Journal = id, wrong, journal.NewMemory()

		err = p.requireRefused(ncn.Rebuild)
		require.ErrorIs(t, err, lifecycle.Precondition)
		require.NotErrorIs(t, err, ncn.ErrNewBackupStore)
		require.NoError(t, ncn.Reboot(t.Context(), p.site.Host(p.name)))
	})
}

func TestNewSiteMustInitializeItsStore(t *testing.T) {
	store := dirstore.New(dirstore.Config{Dir: t.TempDir()})
	runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
		p.site.Backups = store
		p.SetStoresForChecks(p.site.Journal, store)
		require.ErrorIs(t, p.requireRefused(ncn.Rebuild, ncn.FromBackup(ncn.NoFiles)), ncn.ErrNewBackupStore)
		_, err := backup.InitStore(t.Context(), store)
		require.NoError(t, err)
		p.mustRunVerbs(ncn.Rebuild)
	})
}

// Ceph's own volumes survive the new installation. The site's other paths do not.
func TestDeadStorageNodeGetsAllPathsOfItsBackup(t *testing.T) {
	runOnNode(t, fakes.CSM16, "ncn-s002", func(t *testing.T, p *nodeFixture) {
		const file = "/opt/site/key"
		p.site.BackupPaths = map[lifecycle.Role][]string{lifecycle.Storage: {"opt/site"}}
		require.NoError(t, p.machine.PutFile(file, fakes.File{Mode: 0o600, Data: []byte("irreplaceable")}))
		p.mustRunVerbs(ncn.Backup)
		p.writeFileNow("newer than the backup")
		p.crashNode()

		require.NoError(t, p.runVerb(ncn.Rebuild, ncn.Unreachable()))
		text, err := p.machine.ReadFile(file)
		require.NoError(t, err)
		require.Equal(t, "irreplaceable", string(text))
		p.requireInService("newer than the backup")
	})
}

func TestRetentionKeepsTheOnlyBackupWithFiles(t *testing.T) {
	for name, addPartialBackup := range map[string]func(*nodeFixture){
		"attempts on a dead node": func(p *nodeFixture) {
			p.crashNode()
			defer p.failStep("boot-device")()
			require.Error(p.t, p.runVerb(ncn.Rebuild, ncn.Unreachable()))
		},
		"backups of a node that was not restored": func(p *nodeFixture) {
			installByHand(p.t, p.Cluster, p.name)
			p.mustRunVerbs(ncn.Backup)
		},
	} {
		t.Run(name, func(t *testing.T) {
			runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
				p.writeFileNow("mine")
				p.mustRunVerbs(ncn.Backup)
				addPartialBackup(p)
				addPartialBackup(p)
				time.Sleep(time.Minute)

				options := p.site.BackupOptionsOf(lifecycle.Node{Name: p.name, Role: lifecycle.Worker})
				_, err := backup.ApplyRetentionPolicy(t.Context(), p.Backups(), p.name,
					backup.RetentionPolicy{KeepLast: 1}, options...)
				require.NoError(t, err)
				require.Contains(t, p.readBackedUpFiles(), "mine")
			})
		})
	}
}

func TestRecordWithoutFilesIsNoBackupToChoose(t *testing.T) {
	runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
		p.mustRunVerbs(ncn.Backup)
		p.crashNode()
		p.failJobAt("boot-device", ncn.Spec{Op: ncn.OpRebuild, Consent: unreachable(p.name)})
		record, err := backup.Latest(t.Context(), p.Backups(), p.name)
		require.NoError(t, err)
		err = p.requireRefused(ncn.Rebuild, ncn.Unreachable(), ncn.FromBackup(record.Prefix))
		require.ErrorIs(t, err, lifecycle.Precondition)
	})
}

func TestRetentionKeepsTheChosenBackupOfAWipedNode(t *testing.T) {
	runOnWorker(t, "worker", func(t *testing.T, p *nodeFixture) {
		p.writeFileNow("wanted")
		p.mustRunVerbs(ncn.Backup)
		b, err := backup.Latest(t.Context(), p.Backups(), p.name)
		require.NoError(t, err)
		p.writeFileNow("bad")
		p.mustRunVerbs(ncn.Backup)
		jobs, id := p.failJobAt("power-on", ncn.Spec{Op: ncn.OpRebuild, Consent: choosing(p.name, b.Prefix)})
		time.Sleep(time.Hour)
		_, err = backup.ApplyRetentionPolicy(t.Context(), p.Backups(), p.name, backup.RetentionPolicy{KeepLast: 1},
			p.site.BackupOptionsOf(lifecycle.Node{Name: p.name, Role: lifecycle.Worker})...)
		require.NoError(t, err)
		require.NoError(t, p.continueJob(jobs, id))
	})
}
