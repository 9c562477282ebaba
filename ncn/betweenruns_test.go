package ncn_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// TestRecovery in fakes/sim has found these sequences.

func TestRebuildNamesTheRunThatHoldsTheLease(t *testing.T) {
	onPatients(t, func(t *testing.T, p *patient) {
		run := stopVerbAfter(t, "lock", ncn.Rebuild, p.site.Host(p.name), roleByName(p.name))
		var locked *lifecycle.LockedError
		require.ErrorAs(t, p.elsewhere().requireRefused(ncn.Rebuild), &locked)
		require.Equal(t, run, locked.Run)
	}, "ncn-m002", "ncn-s002")
}

func TestRebuildTakesOverTheDrainOfAnotherJournal(t *testing.T) {
	onKubeRoles(t, func(t *testing.T, p *patient) {
		p.write("mine")
		p.do(ncn.Drain)
		p.elsewhere().do(ncn.Rebuild)
		p.requireInService("mine")
	})
}

func TestResumedRebuildRestoresNoOutdatedLabel(t *testing.T) {
	for _, step := range []string{"identify", "backup", "wipe", "power-off"} {
		onKubeRoles(t, func(t *testing.T, p *patient) {
			run := stopVerbAfter(t, step, ncn.Rebuild, p.site.Host(p.name), roleByName(p.name))
			p.Kubernetes().ChangeNode(p.name, func(n *kube.Node) { n.Labels["pool"] = "today" })
			require.ErrorIs(t, p.site.Resume(t.Context(), run), lifecycle.Precondition)
			require.NoError(t, p.try(ncn.Rebuild, ncn.Unreachable()))
			n, _ := p.Kubernetes().Node(p.name)
			require.Equal(t, "today", n.Labels["pool"])
		})
	}
}

func TestChoiceOfTheCurrentFilesRemovesNoBackup(t *testing.T) {
	onKubeRoles(t, func(t *testing.T, p *patient) {
		p.site.Retain = &backup.Keep{Last: 1}
		p.write("old")
		p.reinstall()
		p.write("new")
		require.NoError(t, p.try(ncn.Rebuild, ncn.FromBackup(ncn.CurrentFiles)))
		p.requireInService("new")
		require.Contains(t, p.backedUp(), "old")
	})
}

// The backup of ncn-m001 requires ifcfg-lan0, which a new installation lacks.
func TestChoiceOfIncompleteFilesForbidsNoLaterRebuild(t *testing.T) {
	for _, choice := range []string{ncn.CurrentFiles, ncn.NoFiles} {
		for _, first := range []verb{ncn.Rebuild, ncn.Restore} {
			onPatients(t, func(t *testing.T, p *patient) {
				p.write("old")
				p.reinstall()
				p.write("new")
				require.NoError(t, p.try(first, ncn.FromBackup(choice)))
				p.write("newer")
				p.do(ncn.Rebuild, ncn.Rebuild)
				p.requireInService("newer")
			}, "ncn-m001")
		}
	}
}

func TestStorageNodeIsOfferedOnlyFilesThatCephCanStartWith(t *testing.T) {
	onPatients(t, func(t *testing.T, p *patient) {
		p.write("old")
		p.reinstall()
		p.write("new")
		p.do(ncn.Backup)
		all, err := backup.List(t.Context(), p.Backups(), p.name)
		require.NoError(t, err)
		partial, whole := all[0].Prefix, all[1].Prefix
		require.Equal(t, []string{whole}, p.requireChoice(ncn.Rebuild))
		require.ErrorIs(t, p.requireRefused(ncn.Rebuild, ncn.FromBackup(ncn.CurrentFiles)), lifecycle.Precondition)
		require.ErrorIs(t, p.requireRefused(ncn.Rebuild, ncn.FromBackup(partial)), lifecycle.Precondition)
		require.NoError(t, p.try(ncn.Rebuild, ncn.FromBackup(whole)))
		p.requireInService("old")
	}, "ncn-s002")
}

func TestFileWrittenToAWipedStorageNodeIsSaved(t *testing.T) {
	onPatients(t, func(t *testing.T, p *patient) {
		run := stopVerbAfter(t, "wipe", ncn.Rebuild, p.site.Host(p.name), ncn.Storage)
		p.write("today")
		require.ErrorIs(t, p.site.Resume(t.Context(), run), lifecycle.Precondition)
		p.do(ncn.Reboot)
		require.Contains(t, p.backedUp(), "today")
	}, "ncn-s002")
}

func TestLateResumeRestoresNothingOverAnEdit(t *testing.T) {
	onEachRole(t, func(t *testing.T, p *patient) {
		p.write("old")
		run := stopVerbAfter(t, "host-key", ncn.Rebuild, p.site.Host(p.name), roleByName(p.name))
		time.Sleep(halfAYear)
		p.write("new")
		require.ErrorIs(t, p.site.Resume(t.Context(), run), lifecycle.Precondition)
		require.Equal(t, "new", p.read())
	})
}

func TestDeadStorageNodeKeepsCephFilesThatAreNewerThanItsBackup(t *testing.T) {
	onPatients(t, func(t *testing.T, p *patient) {
		p.write("old")
		p.do(ncn.Backup)
		p.write("new")
		require.ErrorIs(t, p.requireRefused(ncn.Rebuild, ncn.FromBackup(ncn.NoFiles)), lifecycle.Invalid)
		p.die()
		require.NoError(t, p.try(ncn.Rebuild, ncn.Unreachable()))
		p.requireInService("new")
	}, "ncn-s002")
}
