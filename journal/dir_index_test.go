package journal_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
)

func runIDs(summaries []journal.RunSummary) (ids []string) {
	for _, h := range summaries {
		ids = append(ids, h.Run)
	}
	return ids
}

func mustFind(t *testing.T, j journal.Journal, q journal.Query) []journal.RunSummary {
	t.Helper()
	summaries, err := j.Find(t.Context(), q)
	require.NoError(t, err)
	return summaries
}

// findAndCount returns the runs that a new process finds, and the number of run files that it
// opens.
func findAndCount(t *testing.T, dir string, q journal.Query) (ids []string, opened int) {
	t.Helper()
	disk := newFaultFS()
	disk.faults = faultConfig{readOnly: syscall.EROFS}

	ids = runIDs(mustFind(t, journal.NewDirOn(disk, dir), q))
	for _, name := range disk.opened {
		if strings.HasSuffix(name, ".jsonl") {
			opened++
		}
	}
	return ids, opened
}

func TestDirFindReadsOnlyItsResults(t *testing.T) {
	dir := t.TempDir()
	writeEndedRuns(t, dir, 10)
	j, _ := beginTestRun(t, journal.OSFS(), dir)
	queries := map[journal.Query][]string{
		{Open: true}:             {"r1"},
		{Target: "node-3"}:       {"old-3"},
		{Kind: "test", Limit: 2}: {"r1", "old-9"},
		{Limit: 1}:               {"r1"},
		{Kind: "job/"}:           nil,
	}
	requireOnlyResultsAreRead := func() {
		for q, want := range queries {
			ids, opened := findAndCount(t, dir, q)
			require.Equal(t, want, ids, "%+v", q)
			require.Equal(t, len(want), opened, "runs opened for %+v", q)
		}
	}

	requireOnlyResultsAreRead()

	// Without an index, Find reads more runs, and returns the same results.
	require.NoError(t, os.RemoveAll(filepath.Join(dir, "index")))
	for q, want := range queries {
		ids, opened := findAndCount(t, dir, q)
		require.Equal(t, want, ids, "%+v", q)
		require.Greater(t, opened, len(want), "runs opened for %+v", q)
	}

	// The next Acquire rebuilds the index.
	_, err := j.Acquire(t.Context(), "another", "r2", owner)
	require.NoError(t, err)
	requireOnlyResultsAreRead()
}

// Whichever file operation fails, the results of every query agree with the records on disk.
func TestDirIndexSurvivesFaults(t *testing.T) {
	records := []journal.Record{
		newPlanRecord(host), {Type: journal.RecordEnd, State: lifecycle.StateFailed}, {Type: journal.RecordRetry},
	}

	for n := 1; ; n++ {
		dir, disk := t.TempDir(), newFaultFS()
		disk.noSync = true
		j := journal.NewDirOn(disk, dir)
		writeWholeRun(t, j, "another", "old")
		require.NoError(t, os.RemoveAll(filepath.Join(dir, "index")))

		disk.faults = faultConfig{countdown: n}
		lease, err := j.Acquire(t.Context(), host, "r1", owner)
		for _, rec := range records {
			if err == nil {
				err = j.Append(t.Context(), lease, rec)
			}
		}
		j.Die()

		next := journal.NewDir(dir)
		recs, _ := next.Records(t.Context(), "r1")
		begun := min(len(recs), 1)
		open := len(recs) % 2 // the plan and the retry open the run, and the end closes it
		at := fmt.Sprintf("call %d, %d records", n, len(recs))
		require.Len(t, mustFind(t, next, journal.Query{Open: true}), open, at)
		require.Len(t, mustFind(t, next, journal.Query{Target: host}), begun, at)
		require.Len(t, mustFind(t, next, journal.Query{Kind: "test"}), begun+1, at)
		if !disk.hasFaultFired() {
			require.Len(t, recs, 3)
			require.Empty(t, disk.unsyncedFiles())
			return
		}
	}
}

// A damaged run counts as open in every query that may concern it, even after a new indexing.
func TestDirFindReportsDamage(t *testing.T) {
	tests := map[string]func(string) string{
		"first record": func(text string) string { return "x" + text },
		"last record":  func(text string) string { return text + "x\n" },
	}
	for name, damage := range tests {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			j, _ := beginTestRun(t, journal.OSFS(), dir)
			text := damage(readTestFile(t, dir, "runs/r1.jsonl"))
			writeTestFile(t, dir, "runs/r1.jsonl", []byte(text))

			for range 2 {
				queries := []journal.Query{
					{}, {Open: true}, {Target: host}, {Kind: "test"}, {Kind: "test", Open: true},
				}
				for _, q := range queries {
					summaries := mustFind(t, j, q)
					require.Equal(t, []string{"r1"}, runIDs(summaries), "%+v", q)
					require.Equal(t, lifecycle.StateOpen, summaries[0].State)
					require.ErrorIs(t, summaries[0].Err, lifecycle.Internal)
					require.ErrorIs(t, j.Remove(t.Context(), summaries[0]), lifecycle.Internal)
				}

				// Rebuild the index for the second round.
				require.NoError(t, os.RemoveAll(filepath.Join(dir, "index")))
				lease, err := j.Acquire(t.Context(), "another", "r2", owner)
				require.NoError(t, err)
				require.NoError(t, j.Release(t.Context(), lease))
			}
		})
	}
}

// Pages list each run once, despite a damaged run and a stale entry.
func TestDirPagesSurviveDamage(t *testing.T) {
	dir := t.TempDir()
	writeEndedRuns(t, dir, 4)
	writeTestFile(t, dir, "runs/old-2.jsonl", []byte("damaged\n"))
	writeTestFile(t, dir, "index/kinds/test/20200101T000000.000000000Z-old-3", nil)
	j := journal.NewDir(dir)

	q := journal.Query{Kind: "test", Limit: 2}
	for _, page := range [][]string{{"old-3", "old-2"}, {"old-1", "old-0"}} {
		require.Equal(t, page, runIDs(mustFind(t, j, q)))
		q.After = page[1]
	}
	require.Empty(t, mustFind(t, j, q))
}

// The death of an owner changes no file, so Wait must return by itself.
func TestDirWaitReturnsWithoutAChange(t *testing.T) {
	j, _ := beginTestRun(t, journal.OSFS(), t.TempDir())

	synctest.Test(t, func(t *testing.T) {
		seen, err := j.Wait(t.Context(), "", 0)
		require.NoError(t, err)

		start := time.Now()
		now, err := j.Wait(t.Context(), "", seen)

		require.NoError(t, err)
		require.Equal(t, seen, now)
		require.Equal(t, 5*time.Second, time.Since(start))
	})
}
