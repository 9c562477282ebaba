package ncn_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// TestRecovery in internal/test/sim has found these sequences.

func TestRebuildTakesOverTheDrainOfAnotherJournal(t *testing.T) {
	runOnKubeRoles(t, func(t *testing.T, p *nodeFixture) {
		p.writeFile("mine")
		p.mustRunVerbs(ncn.Drain)
		p.withOtherJournal().mustRunVerbs(ncn.Rebuild)
		p.requireInService("mine")
	})
}

func TestResumedRebuildRestoresNoOutdatedLabel(t *testing.T) {
	for _, step := range []string{"identify", "backup", "wipe", "power-off"} {
		runOnKubeRoles(t, func(t *testing.T, p *nodeFixture) {
			run := stopVerbAfter(t, step, ncn.Rebuild, p.site.Host(p.name), roleByName(p.name))
			p.Kubernetes().ChangeNode(p.name, func(n *kube.Node) { n.Labels["pool"] = "today" })
			require.ErrorIs(t, p.site.Resume(t.Context(), run), lifecycle.Incomplete)
			require.NoError(t, p.runVerb(ncn.Rebuild, ncn.Unreachable()))
			n, _ := p.Kubernetes().Node(p.name)
			require.Equal(t, "today", n.Labels["pool"])
		})
	}
}

func TestChoiceOfTheCurrentFilesRemovesNoBackup(t *testing.T) {
	runOnKubeRoles(t, func(t *testing.T, p *nodeFixture) {
		p.site.Retention = &backup.RetentionPolicy{KeepLast: 1}
		p.writeFile("old")
		p.reinstallWithoutRestore()
		p.writeFile("new")
		require.NoError(t, p.runVerb(ncn.Rebuild, ncn.FromBackup(ncn.CurrentFiles)))
		p.requireInService("new")
		require.Contains(t, p.readBackedUpFiles(), "old")
	})
}

func TestSecondAttemptAfterAChoiceOfFilesRemovesNoBackup(t *testing.T) {
	for _, choice := range []string{ncn.CurrentFiles, ncn.NoFiles} {
		for _, step := range []string{"permit", "power-off"} {
			runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
				p.site.Retention = &backup.RetentionPolicy{KeepLast: 1}
				p.writeFile("old")
				p.reinstallWithoutRestore()
				p.writeFile("new")
				p.failJobAt(step, ncn.Spec{Op: ncn.OpRebuild, Consent: choosing(p.name, choice)})
				require.NoError(t, p.runVerb(ncn.Rebuild, ncn.WithID("second")))
				require.Contains(t, p.readBackedUpFiles(), "old", "%s, failed at %s", choice, step)

				p.writeFile("newer")
				p.mustRunVerbs(ncn.Backup)
				require.Equal(t, []string{"newer"}, p.readBackedUpFiles())
			})
		}
	}
}

func TestContinuedRebuildRestoresTheChosenBackup(t *testing.T) {
	for _, step := range []string{"permit", "wipe", "record-erased", "power-off", "power-on", "restore"} {
		runOnEachRole(t, func(t *testing.T, p *nodeFixture) {
			p.writeFile("wanted")
			p.mustRunVerbs(ncn.Backup)
			wanted, err := p.site.FindBackup(t.Context(), p.name)
			require.NoError(t, err)
			p.writeFile("bad")
			jobs, id := p.failJobAt(step, ncn.Spec{Op: ncn.OpRebuild, Consent: choosing(p.name, wanted)})
			require.NoError(t, p.continueJob(jobs, id), step)
			require.Equal(t, "wanted", p.readFile(), step)
		})
	}
}

func TestWipedStorageNodeIsNeverOfferedARebuildWithoutFiles(t *testing.T) {
	runOnNode(t, fakes.CSM16, "ncn-s002", func(t *testing.T, p *nodeFixture) {
		p.failJobAt("power-on", ncn.Spec{Op: ncn.OpRebuild})
		for _, step := range []string{"power-off", "power-on"} {
			time.Sleep(24 * time.Hour)
			p.failJobAt(step, ncn.Spec{Op: ncn.OpRebuild, Consent: unreachable(p.name)})
			err := p.requireRefused(ncn.Rebuild, ncn.Unreachable(), ncn.FromBackup(ncn.NoFiles))
			require.ErrorIs(t, err, lifecycle.Invalid)
		}
	})
}

// The backup of ncn-m001 requires ifcfg-lan0, which a new installation lacks.
func TestChoiceOfIncompleteFilesForbidsNoLaterRebuild(t *testing.T) {
	for _, choice := range []string{ncn.CurrentFiles, ncn.NoFiles} {
		for _, first := range []verb{ncn.Rebuild, ncn.Restore} {
			runOnNodes(t, func(t *testing.T, p *nodeFixture) {
				p.writeFile("old")
				p.reinstallWithoutRestore()
				p.writeFile("new")
				require.NoError(t, p.runVerb(first, ncn.FromBackup(choice)))
				p.writeFile("newer")
				p.mustRunVerbs(ncn.Rebuild, ncn.Rebuild)
				p.requireInService("newer")
			}, "ncn-m001")
		}
	}
}

func TestStorageNodeIsOfferedOnlyFilesThatCephCanStartWith(t *testing.T) {
	runOnNodes(t, func(t *testing.T, p *nodeFixture) {
		p.writeFile("old")
		p.reinstallWithoutRestore()
		p.writeFile("new")
		p.mustRunVerbs(ncn.Backup)
		all, err := backup.List(t.Context(), p.Backups(), p.name)
		require.NoError(t, err)
		partial, whole := all[0].Prefix, all[1].Prefix
		require.Equal(t, []string{whole}, p.requireBackupChoice(ncn.Rebuild))
		require.ErrorIs(t, p.requireRefused(ncn.Rebuild, ncn.FromBackup(ncn.CurrentFiles)), lifecycle.Precondition)
		require.ErrorIs(t, p.requireRefused(ncn.Rebuild, ncn.FromBackup(partial)), lifecycle.Precondition)
		require.NoError(t, p.runVerb(ncn.Rebuild, ncn.FromBackup(whole)))
		p.requireInService("old")
	}, "ncn-s002")
}

func TestFileWrittenToAWipedStorageNodeIsSaved(t *testing.T) {
	runOnNodes(t, func(t *testing.T, p *nodeFixture) {
		run := stopVerbAfter(t, "wipe", ncn.Rebuild, p.site.Host(p.name), ncn.Storage)
		p.writeFile("today")
		require.ErrorIs(t, p.site.Resume(t.Context(), run), lifecycle.Incomplete)
		p.mustRunVerbs(ncn.Reboot)
		require.Contains(t, p.readBackedUpFiles(), "today")
	}, "ncn-s002")
}

func TestLateResumeRestoresNothingOverAnEdit(t *testing.T) {
	runOnEachRole(t, func(t *testing.T, p *nodeFixture) {
		p.writeFile("old")
		run := stopVerbAfter(t, "host-key", ncn.Rebuild, p.site.Host(p.name), roleByName(p.name))
		time.Sleep(halfAYear)
		p.writeFile("new")
		require.ErrorIs(t, p.site.Resume(t.Context(), run), lifecycle.Incomplete)
		require.Equal(t, "new", p.readFile())
	})
}

func TestDeadStorageNodeKeepsCephFilesThatAreNewerThanItsBackup(t *testing.T) {
	runOnNode(t, fakes.CSM16, "ncn-s002", func(t *testing.T, p *nodeFixture) {
		p.writeFile("old")
		p.mustRunVerbs(ncn.Backup)
		p.writeFile("new")
		require.ErrorIs(t, p.requireRefused(ncn.Rebuild, ncn.FromBackup(ncn.NoFiles)), lifecycle.Invalid)
		p.crashNode()
		require.NoError(t, p.runVerb(ncn.Rebuild, ncn.Unreachable()))
		p.requireInService("new")
	})
}
