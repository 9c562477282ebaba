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

func runIDs(heads []journal.RunSummary) (ids []string) {
	for _, h := range heads {
		ids = append(ids, h.Run)
	}
	return ids
}

func mustFind(t *testing.T, j journal.Journal, q journal.Query) []journal.RunSummary {
	t.Helper()
	heads, err := j.Find(t.Context(), q)
	require.NoError(t, err)
	return heads
}

// findAndCount returns the runs that a new process finds, and the number of run files that it
// opens.
func findAndCount(t *testing.T, dir string, q journal.Query) (ids []string, opened int) {
	t.Helper()
	disk := newFaultFS()
	disk.setFaults(func(f *faultConfig) { f.readOnly = syscall.EROFS })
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
	check := func(onlyResults bool) {
		for q, want := range map[journal.Query][]string{
			{Open: true}:             {"r1"},
			{Target: "node-3"}:       {"old-3"},
			{Kind: "test", Limit: 2}: {"r1", "old-9"},
			{Limit: 1}:               {"r1"},
			{Kind: "job/"}:           nil,
		} {
			ids, opened := findAndCount(t, dir, q)
			require.Equal(t, want, ids, "%+v", q)
			require.Equal(t, onlyResults, opened == len(want), "%+v opened %d runs", q, opened)
		}
	}
	check(true)

	// A directory without an index gives the same responses, and the next Acquire indexes it.
	require.NoError(t, os.RemoveAll(filepath.Join(dir, "index")))
	check(false)
	_, err := j.Acquire(t.Context(), "another", "r2", owner)
	require.NoError(t, err)
	check(true)
}

// Whichever file operation fails, every query finds a run exactly when its records say so.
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
		disk.setFaults(func(f *faultConfig) { f.countdown = n })
		lease, err := j.Acquire(t.Context(), host, "r1", owner)
		for _, rec := range records {
			if err == nil {
				err = j.Append(t.Context(), lease, rec)
			}
		}
		j.Die()

		next := journal.NewDir(dir)
		recs, _ := next.Records(t.Context(), "r1")
		begun, at := min(len(recs), 1), fmt.Sprintf("call %d, %d records", n, len(recs))
		require.Len(t, mustFind(t, next, journal.Query{Open: true}), len(recs)%2, at)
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
	for name, damage := range map[string]func(string) string{
		"first record": func(text string) string { return "x" + text },
		"last record":  func(text string) string { return text + "x\n" },
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			j, _ := beginTestRun(t, journal.OSFS(), dir)
			text := damage(readTestFile(t, dir, "runs/r1.jsonl"))
			require.NoError(t, os.WriteFile(filepath.Join(dir, "runs", "r1.jsonl"), []byte(text), 0o600))
			for range 2 {
				for _, q := range []journal.Query{
					{}, {Open: true}, {Target: host}, {Kind: "test"}, {Kind: "test", Open: true},
				} {
					heads := mustFind(t, j, q)
					require.Equal(t, []string{"r1"}, runIDs(heads), "%+v", q)
					require.Equal(t, lifecycle.StateOpen, heads[0].State)
					require.ErrorIs(t, heads[0].Err, lifecycle.Internal)
					require.ErrorIs(t, j.Remove(t.Context(), heads[0]), lifecycle.Internal)
				}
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
	require.NoError(t, os.WriteFile(filepath.Join(dir, "runs", "old-2.jsonl"), []byte("damaged\n"), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "index/kinds/test/20200101T000000.000000000Z-old-3"), nil,
		0o600))
	j, q := journal.NewDir(dir), journal.Query{Kind: "test", Limit: 2}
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
