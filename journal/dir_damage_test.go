package journal_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
)

// Wherever a crash tears the last line, readers ignore the line, and the next Acquire removes it.
func TestDirTornTail(t *testing.T) {
	dir := t.TempDir()
	j, lease := beginTestRun(t, journal.OSFS(), dir)
	file := filepath.Join(dir, "runs", "r1.jsonl")
	whole := len(readTestFile(t, dir, "runs/r1.jsonl"))
	require.NoError(t, j.Append(t.Context(), lease, newIntentRecord("wipe")))
	j.Die()
	data := []byte(readTestFile(t, dir, "runs/r1.jsonl"))

	tails := map[string][]byte{}
	for cut := whole; cut < len(data); cut++ {
		tails[fmt.Sprintf("cut at byte %d", cut)] = data[:cut]
		zeros := bytes.Clone(data)
		clear(zeros[cut:])
		tails[fmt.Sprintf("zeros from byte %d", cut)] = zeros
	}

	epoch := int64(1)
	for name, tail := range tails {
		require.NoError(t, os.WriteFile(file, tail, 0o600))
		recs, err := journal.NewDir(dir).Records(t.Context(), "r1")
		require.NoError(t, err, name)
		require.Len(t, recs, 1, name)
		require.Equal(t, string(tail), readTestFile(t, dir, "runs/r1.jsonl"), "%s: readers must not repair", name)

		lease, err := j.Acquire(t.Context(), host, "r1", owner)
		require.NoError(t, err, name)
		require.Len(t, readTestFile(t, dir, "runs/r1.jsonl"), whole, name)
		epoch++
		require.Equal(t, epoch, lease.Epoch, name)
		require.NoError(t, j.Append(t.Context(), lease, newIntentRecord("again")), name)
		require.Equal(t, []string{planRecord, "again"}, recordedSteps(t, j), name)
		require.NoError(t, j.Release(t.Context(), lease))
	}
}

// A run whose plan record is torn has not begun.
func TestDirTornFirstRecord(t *testing.T) {
	dir := t.TempDir()
	j, _ := beginTestRun(t, journal.OSFS(), dir)
	j.Die()
	data := readTestFile(t, dir, "runs/r1.jsonl")

	for cut := range data {
		writeTestFile(t, dir, "runs/r1.jsonl", []byte(data[:cut]))

		_, err := j.Records(t.Context(), "r1")
		require.ErrorIs(t, err, lifecycle.NotFound)
		runs, err := j.Find(t.Context(), journal.Query{})
		require.NoError(t, err)
		require.Empty(t, runs)
		lease, err := j.Acquire(t.Context(), host, "r2", owner)
		require.NoError(t, err, "it does not hold the target")
		require.NoError(t, j.Release(t.Context(), lease))
	}
}

// A damaged last record is an error, not a torn line: without the record, a one-shot step would run
// twice.
func TestDirFlippedBitInLastRecord(t *testing.T) {
	dir := t.TempDir()
	j, lease := beginTestRun(t, journal.OSFS(), dir)
	last := len(readTestFile(t, dir, "runs/r1.jsonl"))
	require.NoError(t, j.Append(t.Context(), lease, newIntentRecord("wipe")))
	j.Die()
	data := []byte(readTestFile(t, dir, "runs/r1.jsonl"))
	place := fmt.Sprintf("%s, line 2, at byte %d: ", filepath.Join(dir, "runs", "r1.jsonl"), last)

	for at := last; at < len(data); at++ { // the newline too
		for bit := range 8 {
			flipped := bytes.Clone(data)
			flipped[at] ^= 1 << bit
			writeTestFile(t, dir, "runs/r1.jsonl", flipped)

			_, err := j.Records(t.Context(), "r1")
			require.ErrorContains(t, err, place, "byte %d bit %d", at, bit)
			require.Equal(t, lifecycle.Internal, lifecycle.KindOf(err))
		}
	}

	_, err := j.Acquire(t.Context(), host, "r1", owner)
	require.ErrorContains(t, err, place)
	require.Len(t, readTestFile(t, dir, "runs/r1.jsonl"), len(data), "damage must be left as it is")
}

// A flipped bit in the middle of a run is reported with its position, and blocks only that target.
func TestDirDamage(t *testing.T) {
	dir := t.TempDir()
	j, lease := beginTestRun(t, journal.OSFS(), dir)
	first := len(readTestFile(t, dir, "runs/r1.jsonl"))
	require.NoError(t, j.Append(t.Context(), lease, newIntentRecord("wipe")))
	second := len(readTestFile(t, dir, "runs/r1.jsonl"))
	require.NoError(t, j.Append(t.Context(), lease, newIntentRecord("boot")))
	j.Die()
	data := []byte(readTestFile(t, dir, "runs/r1.jsonl"))
	place := fmt.Sprintf("%s, line 2, at byte %d: ", filepath.Join(dir, "runs", "r1.jsonl"), first)

	for at := first; at < second; at++ {
		for bit := range 8 {
			damaged := bytes.Clone(data)
			damaged[at] ^= 1 << bit
			writeTestFile(t, dir, "runs/r1.jsonl", damaged)

			_, err := j.Records(t.Context(), "r1")
			require.Equal(t, lifecycle.Internal, lifecycle.KindOf(err), "byte %d bit %d", at, bit)
			require.ErrorContains(t, err, place, "byte %d bit %d", at, bit)
			require.ErrorContains(t, err, "restore the file")
			if bit != 0 {
				continue
			}
			for _, run := range []string{"r1", "r2"} {
				_, err = j.Acquire(t.Context(), host, run, owner)
				require.ErrorContains(t, err, place)
			}
			require.Equal(t, string(damaged), readTestFile(t, dir, "runs/r1.jsonl"), "damage must be left as it is")
		}
	}

	lease, err := j.Acquire(t.Context(), "ncn-w002", "r3", owner)
	require.NoError(t, err, "damage in one run stops no other target")
	require.NoError(t, j.Append(t.Context(), lease, newIntentRecord("other")))
	runs, err := j.Find(t.Context(), journal.Query{})
	require.NoError(t, err, "damage in one run must not hide the others")
	require.Equal(t, []string{"r3", "r1"}, runIDs(runs))
}

// Malformed lines with a correct checksum are refused.
func TestDirRefusesMalformedLines(t *testing.T) {
	good := journal.Record{Version: 1, Run: "r1", Rev: 1, Epoch: 2, Type: journal.RecordPlan}
	change := func(f func(*journal.Record)) journal.Record {
		rec := good
		rec.Rev = 2
		f(&rec)
		return rec
	}
	tests := map[string]struct {
		second  any
		kind    lifecycle.Kind
		wantErr string
	}{
		"rev gap":    {change(func(r *journal.Record) { r.Rev = 3 }), lifecycle.Internal, "rev 3"},
		"rev twice":  {change(func(r *journal.Record) { r.Rev = 1 }), lifecycle.Internal, "rev 1"},
		"wrong run":  {change(func(r *journal.Record) { r.Run = "r2" }), lifecycle.Internal, `run "r2"`},
		"epoch back": {change(func(r *journal.Record) { r.Epoch = 1 }), lifecycle.Internal, "two owners"},
		"no version": {change(func(r *journal.Record) { r.Version = 0 }), lifecycle.Internal, "format 0"},
		"newer": {
			change(func(r *journal.Record) { r.Version = 2 }), lifecycle.Precondition, "written by a newer version",
		},
		"newer, other": {
			map[string]any{"v": 7, "run": []int{1}}, lifecycle.Precondition, "written by a newer version",
		},
		"wrong type": {
			map[string]any{"v": 1, "run": "r1", "rev": 2, "epoch": 2, "new": 1, "step": 1}, lifecycle.Internal, "step",
		},
		"no object": {"text", lifecycle.Internal, "malformed"},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			require.NoError(t, os.Mkdir(filepath.Join(dir, "runs"), 0o700))
			// The malformed line is the last one, but its checksum shows that it is not torn.
			data := append(mustEncodeLine(t, good), mustEncodeLine(t, tc.second)...)
			writeTestFile(t, dir, "runs/r1.jsonl", data)
			j := journal.NewDir(dir)

			_, err := j.Records(t.Context(), "r1")
			require.Equal(t, tc.kind, lifecycle.KindOf(err), "%v", err)
			require.ErrorContains(t, err, fmt.Sprintf("r1.jsonl, line 2, at byte %d: ", len(mustEncodeLine(t, good))))
			require.ErrorContains(t, err, tc.wantErr)
			_, err = j.Acquire(t.Context(), host, "r1", owner)
			require.ErrorContains(t, err, tc.wantErr)
		})
	}
}

// A damaged owner file blocks its own target, because the target's last run may be open, and no
// other target.
func TestDirDamagedOwnerFile(t *testing.T) {
	dir := t.TempDir()
	j, lease := beginTestRun(t, journal.OSFS(), dir)
	require.NoError(t, j.Append(t.Context(), lease,
		journal.Record{Type: journal.RecordEnd, State: lifecycle.StateDone}))
	require.NoError(t, j.Release(t.Context(), lease))

	file := filepath.Join(dir, "targets", host, "owner")
	for _, text := range []string{"", "{", "{}", `{"target":"ncn-w002","run":"r1"}`} {
		require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
		for _, run := range []string{"r1", "r2"} {
			_, err := j.Acquire(t.Context(), host, run, owner)
			require.ErrorContains(t, err, file+": damaged", text)
		}

		lease, err := j.Acquire(t.Context(), "ncn-w002", "r3", owner)
		require.NoError(t, err)
		require.NoError(t, j.Release(t.Context(), lease))
	}

	require.NoError(t, os.Remove(file)) // as the error says
	lease, err := j.Acquire(t.Context(), host, "r1", owner)
	require.NoError(t, err)
	require.Equal(t, int64(2), lease.Epoch, "the records still have the epoch")
}

// Damage in an old run of a target does not block the target.
func TestDirDamagedOldRun(t *testing.T) {
	dir := t.TempDir()
	j := journal.NewDir(dir)
	for _, run := range []string{"r1", "r2"} {
		writeWholeRun(t, j, host, run)
	}
	writeTestFile(t, dir, "runs/r1.jsonl", []byte("damaged\n\n"))

	for _, target := range []string{host, "ncn-w002"} {
		_, err := j.Acquire(t.Context(), target, "new-"+target, owner)
		require.NoError(t, err)
	}
}

// A run that cannot be read counts as open, so Prune keeps the runs that ended after its beginning.
func TestDirPruneDamage(t *testing.T) {
	dir := t.TempDir()
	j := journal.NewDir(dir)
	for i, run := range []string{"r1", "r2", "r3", "r4"} {
		first, last := newPlanRecord(host), journal.Record{Type: journal.RecordEnd, State: lifecycle.StateDone}
		first.Time, last.Time = noon.AddDate(0, 0, i), noon.AddDate(0, 0, i)
		lease, err := j.Acquire(t.Context(), host, run, owner)
		require.NoError(t, err)
		require.NoError(t, j.Append(t.Context(), lease, first))
		require.NoError(t, j.Append(t.Context(), lease, last))
		require.NoError(t, j.Release(t.Context(), lease))
	}
	text := []byte(readTestFile(t, dir, "runs/r2.jsonl"))
	text[len(text)-3] ^= 1
	writeTestFile(t, dir, "runs/r2.jsonl", text)

	pruned, err := journal.Prune(t.Context(), j, noon.AddDate(1, 0, 0))

	require.ErrorContains(t, err, "r2.jsonl, line 2")
	require.Equal(t, []string{"r1"}, pruned)
}

func TestDirTornRequest(t *testing.T) {
	dir := t.TempDir()
	disk := newFaultFS()
	j, _ := beginTestRun(t, disk, dir)
	cancelAs := func(actor string) error {
		return j.Signal(t.Context(), "r1", journal.Request{Action: "cancel", Actor: actor})
	}
	require.NoError(t, cancelAs("a"))

	disk.faults = faultConfig{write: syscall.ENOSPC, freeBytes: new(9)}
	require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(cancelAs("b")))

	disk.faults = faultConfig{write: syscall.ENOSPC, freeBytes: new(9), truncate: syscall.EIO, truncateAfter: 1}
	require.Equal(t, lifecycle.Unknown, lifecycle.KindOf(cancelAs("c")))

	disk.faults = faultConfig{}
	require.NoError(t, cancelAs("d"))
	reqs, err := j.Signals(t.Context(), "r1")
	require.NoError(t, err)
	require.Len(t, reqs, 2)
	require.Equal(t, "d", reqs[1].Actor)

	// Unlike a torn request, a corrupt one is an error.
	data := []byte(readTestFile(t, dir, "requests/r1.jsonl"))
	data[20] ^= 1
	writeTestFile(t, dir, "requests/r1.jsonl", data)
	_, err = j.Signals(t.Context(), "r1")
	require.ErrorContains(t, err, "requests/r1.jsonl, line 1, at byte 0: ")
	require.ErrorContains(t, cancelAs("e"), "requests/r1.jsonl, line 1, at byte 0: ")
}

func FuzzJournalLines(f *testing.F) {
	first := mustEncodeLine(f, journal.Record{
		Version: 1, Run: "r1", Rev: 1, Epoch: 1, Time: noon, Type: journal.RecordPlan,
	})
	second := mustEncodeLine(f, journal.Record{
		Version: 1, Run: "r1", Rev: 2, Epoch: 3, Type: journal.RecordEnd, Message: "\n<ü>",
	})
	f.Add([]byte{})
	f.Add(first)
	f.Add(append(bytes.Clone(first), second...))
	f.Add(append(bytes.Clone(first), second[:len(second)-1]...))
	f.Add(append(bytes.Clone(first[:len(first)-1]), second...))
	f.Add([]byte("00000000 \n\n"))

	f.Fuzz(func(t *testing.T, data []byte) {
		recs, size, err := journal.ParseRecords("r1", data)
		if size < 0 || size > int64(len(data)) {
			t.Fatalf("%d whole bytes of %d", size, len(data))
		}
		if n := bytes.Count(data[:size], []byte("\n")); n != len(recs) {
			t.Fatalf("%d records in %d lines", len(recs), n)
		}
		if err != nil {
			return
		}

		// Readers see the records that remain after the torn line is removed, and the next record
		// follows them.
		again, whole, err := journal.ParseRecords("r1", data[:size])
		if err != nil || whole != size || cmp.Diff(recs, again) != "" {
			t.Fatalf("without its tail: %d of %d bytes, %v\n%s", whole, size, err, cmp.Diff(recs, again))
		}

		next := journal.Record{
			Version: 1, Run: "r1", Rev: int64(len(recs)) + 1, Epoch: 1 << 62, Type: journal.RecordEnd,
		}
		if len(recs) > 0 {
			next.Epoch = recs[len(recs)-1].Epoch
		}
		more, _, err := journal.ParseRecords("r1", append(bytes.Clone(data[:size]), mustEncodeLine(t, next)...))
		if err != nil || len(more) != len(recs)+1 {
			t.Fatalf("one more: %d records, %v", len(more), err)
		}
	})
}
