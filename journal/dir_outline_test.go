package journal_test

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
)

// writeRunOnNight writes a failed run of the test's host.
func writeRunOnNight(t *testing.T, dir, run, kind string, night int) {
	t.Helper()
	disk := newFaultFS()
	disk.noSync = true
	j := journal.NewDirOn(disk, dir)
	plan := newPlanRecord(host)
	plan.Time = noon.AddDate(0, 0, night)
	plan.Plan.Kind = kind

	lease, err := j.Acquire(t.Context(), host, run, owner)
	require.NoError(t, err)
	require.NoError(t, j.Append(t.Context(), lease, plan))
	require.NoError(
		t,
		j.Append(t.Context(), lease, journal.Record{Type: journal.RecordEnd, State: lifecycle.StateFailed}),
	)
	require.NoError(t, j.Release(t.Context(), lease))
}

// newJournalWithBackups returns the directory of a journal with a reboot, and then nightly backups.
func newJournalWithBackups(t *testing.T, nights int) string {
	t.Helper()
	dir := t.TempDir()
	writeRunOnNight(t, dir, "reboot", "reboot", -1)
	for night := range nights {
		writeRunOnNight(t, dir, fmt.Sprint("night-", night), "backup", night)
	}
	return dir
}

// backdate makes all files old enough for a Dir to keep what it reads from them.
func backdate(t *testing.T, dir string) {
	t.Helper()
	old := time.Now().Add(-time.Hour)
	require.NoError(t, filepath.WalkDir(dir, func(name string, _ fs.DirEntry, _ error) error {
		return os.Chtimes(name, old, old)
	}))
}

var (
	newestRun      = journal.Query{Target: host, Limit: 1}
	withoutBackups = journal.Query{Target: host, ExceptKinds: "check backup"}
)

func TestNewestRunOfANodeWithNightlyBackups(t *testing.T) {
	dir := newJournalWithBackups(t, 90)

	for q, want := range map[journal.Query][]string{
		newestRun:                      {"night-89"},
		{Target: host, Limit: 3}:       {"night-89", "night-88", "night-87"},
		{Target: host, Kind: "reboot"}: {"reboot"},
		withoutBackups:                 {"reboot"},
	} {
		t.Run(fmt.Sprintf("%+v", q), func(t *testing.T) {
			ids, opened := findAndCount(t, dir, q)

			require.Equal(t, want, ids)
			require.Equal(t, len(want), opened, "only the results are read")
		})
	}
}

func TestDirFindDistrustsTheNamesInTheIndex(t *testing.T) {
	const futureEntry = "20990101T000000.000000000Z-"
	removeEntry := func(t *testing.T, dir, run string) {
		names, _ := filepath.Glob(filepath.Join(dir, "index/kinds/*/*Z-"+run))
		require.Len(t, names, 1)
		require.NoError(t, os.Remove(names[0]))
	}
	tests := map[string]struct {
		change func(t *testing.T, dir string)
		newest string
	}{
		"the clock was set back": {newest: "late", change: func(t *testing.T, dir string) {
			writeRunOnNight(t, dir, "late", "backup", -5)
		}},
		"the clock was set back, and the owner file is damaged": {
			newest: "late",
			change: func(t *testing.T, dir string) {
				writeRunOnNight(t, dir, "late", "backup", -5)
				writeTestFile(t, dir, "targets/"+host+"/owner", []byte("{"))
			},
		},
		"the newest run is gone, but still listed": {newest: "night-8", change: func(t *testing.T, dir string) {
			require.NoError(t, os.Remove(filepath.Join(dir, "runs/night-9.jsonl")))
		}},
		"a backup once had the ID of the reboot": {newest: "night-9", change: func(t *testing.T, dir string) {
			writeTestFile(t, dir, "index/kinds/backup/"+futureEntry+"reboot", nil)
			require.NoError(t, os.Mkdir(filepath.Join(dir, "index/kinds/zzz"), 0o700))
			writeTestFile(t, dir, "index/kinds/zzz/"+futureEntry+"night-0", nil)
		}},
		"runs are missing from the index of kinds": {newest: "night-9", change: func(t *testing.T, dir string) {
			removeEntry(t, dir, "night-9")
			removeEntry(t, dir, "reboot")
		}},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			dir := newJournalWithBackups(t, 10)
			tc.change(t, dir)

			j := journal.NewDir(dir)

			require.Equal(t, []string{tc.newest}, runIDs(mustFind(t, j, newestRun)))
			require.Equal(t, []string{"reboot"}, runIDs(mustFind(t, j, withoutBackups)))
		})
	}
}

func TestDirFindIgnoresAStaleEntryOfAnotherKind(t *testing.T) {
	dir := newJournalWithBackups(t, 10)
	writeTestFile(t, dir, "index/kinds/reboot/20200101T000000.000000000Z-night-3", nil)

	found := mustFind(t, journal.NewDir(dir), journal.Query{Target: host, Kind: "backup"})

	require.Contains(t, runIDs(found), "night-3")
}

func TestDirFindSeesChangesToWhatItHasRead(t *testing.T) {
	dir := newJournalWithBackups(t, 10)
	backdate(t, dir)
	disk := newFaultFS()
	j, other := journal.NewDirOn(disk, dir), journal.NewDir(dir)
	mustFind(t, j, withoutBackups)
	disk.opened = nil
	mustFind(t, j, withoutBackups)
	require.Equal(t, []string{"complete", "owner"}, baseNames(disk.opened), "nothing else is read twice")

	writeRunOnNight(t, dir, "second", "reboot", 20)
	lease, err := other.Acquire(t.Context(), host, "reboot", owner)
	require.NoError(t, err)
	require.NoError(t, other.Append(t.Context(), lease, journal.Record{Type: journal.RecordRetry}))
	require.NoError(t, other.Release(t.Context(), lease))
	backdate(t, dir)
	found := mustFind(t, j, withoutBackups)

	require.Equal(t, []string{"second", "reboot"}, runIDs(found))
	require.Equal(t, lifecycle.StateOpen, found[1].State)

	// A new owner changes no record.
	lease, err = other.Acquire(t.Context(), host, "reboot", "successor")
	require.NoError(t, err)
	require.Equal(t, "successor", mustFind(t, j, withoutBackups)[1].Owner)
	require.NoError(t, other.Release(t.Context(), lease))
}

func baseNames(paths []string) (names []string) {
	for _, path := range paths {
		if name := filepath.Base(path); name != "%" { // a missing directory is looked for each time
			names = append(names, name)
		}
	}
	return names
}

func TestPageFromOutlinesChecksTheTimes(t *testing.T) {
	began := map[string]time.Time{"reused": noon.Add(-time.Hour), "reader": noon}
	outlines := []journal.RunSummary{
		{Run: "reused", Kind: "check", Began: noon.Add(time.Hour)}, // of an earlier run with that ID
		{Run: "reader", Kind: "check", Began: noon},
	}

	page, err := newestRun.PageFromOutlines(outlines, journal.RunSummary{}, 0,
		func(runs []string) (summaries []journal.RunSummary, _ error) {
			for _, run := range runs {
				summaries = append(summaries, journal.RunSummary{Run: run, ReadOnly: true, Began: began[run]})
			}
			return summaries, nil
		})

	require.NoError(t, err)
	require.Equal(t, []string{"reader"}, runIDs(page))
}
