package journal_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/journal/journaltest"
)

const (
	host  = "ncn-w001"
	owner = "test@here pid 1"
)

var noon = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

func newPlanRecord(target string) journal.Record {
	return journal.Record{
		Type: journal.RecordPlan, Time: noon, Plan: &journal.PlanRecord{Kind: "test", Target: target},
	}
}

func newIntentRecord(step string) journal.Record {
	return journal.Record{Type: journal.RecordIntent, Time: noon, Step: step}
}

// beginTestRun returns a journal in dir with the open run r1 of ncn-w001, whose plan is recorded.
func beginTestRun(tb testing.TB, disk journal.FS, dir string) (*journal.Dir, journal.Lease) {
	tb.Helper()
	j := journal.NewDirOn(disk, dir)
	lease, err := j.Acquire(tb.Context(), host, "r1", owner)
	require.NoError(tb, err)
	require.NoError(tb, j.Append(tb.Context(), lease, newPlanRecord(host)))
	return j, lease
}

// writeWholeRun writes a successful run, from its plan to its end, and releases the target.
func writeWholeRun(tb testing.TB, j journal.Journal, target, run string) {
	tb.Helper()
	lease, err := j.Acquire(tb.Context(), target, run, owner)
	require.NoError(tb, err)
	require.NoError(tb, j.Append(tb.Context(), lease, newPlanRecord(target)))
	require.NoError(tb, j.Append(tb.Context(), lease,
		journal.Record{Type: journal.RecordEnd, Time: noon, State: lifecycle.StateDone}))
	require.NoError(tb, j.Release(tb.Context(), lease))
}

// planRecord stands for the plan in the result of recordedSteps. That record belongs to no step.
const planRecord = ""

// recordedSteps returns the Step of each record of run r1.
func recordedSteps(t *testing.T, j journal.Journal) []string {
	t.Helper()
	recs, err := j.Records(t.Context(), "r1")
	require.NoError(t, err)
	var steps []string
	for _, rec := range recs {
		steps = append(steps, rec.Step)
	}
	return steps
}

func mustEncodeLine(tb testing.TB, v any) []byte {
	tb.Helper()
	data, err := journal.EncodeLine(v)
	require.NoError(tb, err)
	return data
}

// wipeLineLength returns the length of the line for newIntentRecord("wipe") after beginTestRun.
func wipeLineLength(t *testing.T) int {
	rec := newIntentRecord("wipe")
	rec.Version, rec.Run, rec.Rev, rec.Epoch = 1, "r1", 2, 1
	return len(mustEncodeLine(t, rec))
}

func readTestFile(t *testing.T, dir, name string) string {
	t.Helper()
	data, err := os.ReadFile(filepath.Join(dir, name))
	require.NoError(t, err)
	return string(data)
}

func writeTestFile(t *testing.T, dir, name string, data []byte) {
	t.Helper()
	require.NoError(t, os.WriteFile(filepath.Join(dir, name), data, 0o600))
}

// writeEndedRuns writes n ended runs of 1000 targets, without waiting for the disk.
func writeEndedRuns(tb testing.TB, dir string, n int) {
	disk := newFaultFS()
	disk.noSync = true
	j := journal.NewDirOn(disk, dir)
	for i := range n {
		writeWholeRun(tb, j, fmt.Sprintf("node-%d", i%1000), fmt.Sprintf("old-%d", i))
	}
}

func subtestRunner(t *testing.T) func(string, func(journaltest.TB)) {
	return func(name string, f func(journaltest.TB)) { t.Run(name, func(t *testing.T) { f(t) }) }
}
