package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/backup/dirstore"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/lab"
)

func TestNewSiteInitializesAndPinsItsStore(t *testing.T) {
	l := initSecuredLab(t, lab.Config{Masters: 1, Workers: 2})
	require.NoError(t, os.RemoveAll(filepath.Join(filepath.Dir(l.SiteFile()), "backups")))

	const initStore = `^--site \S+ init-store(\n|$)`
	require.Regexp(t, initStore, parseAdvice(requireExit(t, l, exitFailed, "doctor")).nextText())
	refusal := requireExit(t, l, exitRefused, "rebuild", "ncn-w001", "--confirm", "ncn-w001")
	require.Regexp(t, initStore, parseAdvice(refusal).nextText())

	pin := regexp.MustCompile(`(?m)^backupStoreID: \S+$`).FindString(requireExit(t, l, exitOK, "init-store"))
	require.NotEmpty(t, pin)
	require.Contains(t, requireExit(t, l, exitOK, "init-store"), pin, "the ID stays")
	require.Regexp(t, `backups: warning\s+.*`+pin, requireExit(t, l, exitOK, "doctor"))

	editSiteFile(t, l, "\ncluster:", "\n"+pin+"\ncluster:")
	require.Regexp(t, `backups +- +good`, requireExit(t, l, exitOK, "doctor"))
}

func TestUnmountedOrForeignStoreIsRefused(t *testing.T) {
	for _, knownFrom := range []string{"pin", "journal"} {
		t.Run(knownFrom, func(t *testing.T) {
			l := startLab(t, lab.Config{Masters: 1, Workers: 2})
			dir := loadSite(t, l).File.Backups
			if knownFrom == "journal" {
				editSiteFile(t, l, "\nbackupStoreID:", "\n#")
				requireExit(t, l, exitOK, "backup", "ncn-w001")
			}
			requireRefusals := func() {
				require.NotContains(t, requireExit(t, l, exitFailed, "doctor", "--write"), "init-store")
				requireExit(t, l, exitRefused, "init-store")
				requireExit(t, l, exitRefused, "rebuild", "ncn-w001", "--confirm", "ncn-w001")
				requireExit(t, l, exitRefused, "move", "ncn-m001")
				require.Contains(t, requireExit(t, l, exitRefused, "backups", "ncn-w001"), "should be the store")
			}

			// The store is not mounted.
			require.NoError(t, os.Rename(dir, dir+".away"))
			requireRefusals()
			require.NoDirExists(t, dir)

			// Another store is mounted in its place.
			_, err := backup.InitStore(t.Context(), dirstore.New(dirstore.Config{Dir: dir}))
			require.NoError(t, err)
			requireRefusals()

			require.NoError(t, os.RemoveAll(dir))
			require.NoError(t, os.Rename(dir+".away", dir))
			requireExit(t, l, exitOK, "doctor")
		})
	}
}

func TestBackupsCommandMarksPartialBackups(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		o.backUp("ncn-w002")
		o.turnOff("ncn-w002")
		o.failJobAt("ncn-w002", "restore", "rebuild ncn-w002 --unreachable ncn-w002")
		o.expectConfirmed(exitOK, "backup ncn-w002") // of a node that was not restored

		code, stdout, _ := o.run("backups", "ncn-w002", "--verify")
		require.Equal(o.t, exitOK, code)
		require.Regexp(o.t, `\n.* partial\n.* empty\n.*  good, default\n$`, stdout)

		all, err := backup.List(o.t.Context(), o.Backups(), "ncn-w002")
		require.NoError(o.t, err)
		code, _, _ = o.run("backups", "ncn-w002", "--verify", "--from", all[1].Prefix)
		require.Equal(o.t, exitCodeForError(lifecycle.NotFound), code, "a record without files is no backup")
	})
}

func TestDirectoriesInUseAreShownAndTheirRestoreNeedsConsent(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		const dir = "/var/lib/redis"
		redis := o.Machine("ncn-w002").AddService("redis", dir)
		redis.Stop()
		require.NoError(o.t, redis.Start())

		code, stdout, progress := o.run("backup", "ncn-w002", "--path", dir)
		require.Equal(o.t, exitOK, code)
		require.Contains(o.t, stdout+progress, "inconsistent: "+dir)

		_, stdout, _ = o.run("backups", "ncn-w002")
		require.Regexp(o.t, `IN USE\n.* `+dir+`\n$`, stdout)
		_, stdout, _ = o.run("backups", "ncn-w002", "-o", "json")
		require.Regexp(o.t, `"inUse": \[\s*"`+dir+`"`, stdout)

		redis.Stop()
		advice := o.expectConfirmed(exitRefused, "restore ncn-w002")
		command := o.findCommand(advice, "inconsistent:"+dir)
		o.expectConfirmed(exitOK, strings.ReplaceAll(command, "REASON", "checked"))
	})
}

func TestRootDoesNotTakeTheStoreFromTheJournalsOwner(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	l := startLab(t, lab.Config{Masters: 1, Workers: 2})
	editSiteFile(t, l, "\nbackupStoreID:", "\n#")
	file := loadSite(t, l).File
	require.NoError(t, os.RemoveAll(file.Backups))
	require.NoError(t, os.MkdirAll(file.Journal, 0o700))
	require.NoError(t, os.Chown(file.Journal, 1234, 1234))

	requireExit(t, l, exitRefused, "init-store")
	report := requireExit(t, l, exitFailed, "doctor", "--write")

	require.NoDirExists(t, file.Backups)
	require.NotRegexp(t, `journal +- +good`, report)
	require.NotContains(t, parseAdvice(report).nextText(), "init-store", "the account is checked before the store")
}
