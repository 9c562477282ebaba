package journal_test

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/journal/journaltest"
)

const (
	host  = "ncn-w001"
	owner = "test@here pid 1"
)

func TestDirConforms(t *testing.T) {
	run := func(name string, f func(journaltest.TB)) {
		t.Run(name, func(t *testing.T) {
			if name == "requests" { // concurrent writers wait for each other for only 10 s
				synctest.Test(t, func(t *testing.T) { f(t) })
				return
			}
			f(t)
		})
	}
	journaltest.Run(run, func(journaltest.TB) journaltest.Store {
		dir := filepath.Join(t.TempDir(), "deep", "journal")
		return journaltest.Store{
			Open:  func() journal.Journal { return journal.NewDir(dir) },
			Crash: func(j journal.Journal) { j.(*journal.Dir).Die() },
		}
	})
}

func subtestRunner(t *testing.T) func(string, func(journaltest.TB)) {
	return func(name string, f func(journaltest.TB)) { t.Run(name, func(t *testing.T) { f(t) }) }
}

func TestDirWithoutPath(t *testing.T) {
	for name, j := range map[string]*journal.Dir{"empty path": journal.NewDir(""), "zero": {}, "nil": nil} {
		_, err := j.Acquire(t.Context(), host, "r1", owner)
		require.ErrorIs(t, err, lifecycle.Invalid, name)
		_, err = j.Records(t.Context(), "r1")
		require.ErrorIs(t, err, lifecycle.Invalid, name)
		_, err = j.Find(t.Context(), journal.Query{})
		require.ErrorIs(t, err, lifecycle.Invalid, name)
		require.ErrorIs(t, j.Append(t.Context(), journal.Lease{}, journal.Record{}), lifecycle.Invalid, name)
		require.ErrorIs(t, j.Signal(t.Context(), "r1", journal.Request{}), lifecycle.Invalid, name)
	}
	dir := filepath.Join(t.TempDir(), "new")
	j := journal.NewDir(dir)
	runs, err := j.Find(t.Context(), journal.Query{})
	require.NoError(t, err)
	require.Empty(t, runs)
	require.NoDirExists(t, dir, "reading must create nothing")
}

// TestDirFiles pins the file format.
func TestDirFiles(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "journal")
	j, lease := beginTestRun(t, journal.OSFS(), dir)
	require.NoError(t, j.Append(t.Context(), lease, newIntentRecord("wipe")))
	require.NoError(t, j.Signal(t.Context(), "r1", journal.Request{Action: "cancel", Actor: "bob", Time: noon}))

	require.Equal(t, `c240dba2 {"v":1,"run":"r1","rev":1,"epoch":1,"time":"2026-03-01T12:00:00Z","type":"plan",`+
		`"plan":{"kind":"test","target":"ncn-w001","steps":null}}
e9e81e5b {"v":1,"run":"r1","rev":2,"epoch":1,"time":"2026-03-01T12:00:00Z","type":"intent","step":"wipe"}
`, readTestFile(t, dir, "runs/r1.jsonl"))
	require.Equal(t, `f35efe97 {"v":1,"run":"r1","action":"cancel","actor":"bob","time":"2026-03-01T12:00:00Z"}`+"\n",
		readTestFile(t, dir, "requests/r1.jsonl"))
	require.Regexp(t, `^{"target":"ncn-w001","run":"r1","owner":"test@here pid 1","epoch":1,"since":"20..-.*Z"}\n$`,
		readTestFile(t, dir, "targets/ncn-w001/owner"))

	require.NoError(t, filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		require.NoError(t, err)
		info, err := d.Info()
		require.NoError(t, err)
		require.Zero(t, info.Mode().Perm()&0o077, "%s can be read by others", path)
		return nil
	}))
}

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
		require.Equal(t, []string{"", "again"}, recordedSteps(t, j), name)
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
		require.NoError(t, os.WriteFile(filepath.Join(dir, "runs", "r1.jsonl"), []byte(data[:cut]), 0o600))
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
			require.NoError(t, os.WriteFile(filepath.Join(dir, "runs", "r1.jsonl"), flipped, 0o600))
			_, err := j.Records(t.Context(), "r1")
			require.ErrorContains(t, err, place, "byte %d bit %d", at, bit)
			require.Equal(t, lifecycle.Internal, lifecycle.KindOf(err))
		}
	}
	_, err := j.Acquire(t.Context(), host, "r1", owner)
	require.ErrorContains(t, err, place)
	require.Len(t, readTestFile(t, dir, "runs/r1.jsonl"), len(data), "damage must be left as it is")
}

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
			require.NoError(t, os.WriteFile(filepath.Join(dir, "runs", "r1.jsonl"), damaged, 0o600))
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
	for name, tc := range map[string]struct {
		second any
		kind   lifecycle.Kind
		says   string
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
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			require.NoError(t, os.Mkdir(filepath.Join(dir, "runs"), 0o700))
			// the last line: a sound checksum is no torn tail
			data := append(mustEncodeLine(t, good), mustEncodeLine(t, tc.second)...)
			require.NoError(t, os.WriteFile(filepath.Join(dir, "runs", "r1.jsonl"), data, 0o600))
			j := journal.NewDir(dir)
			_, err := j.Records(t.Context(), "r1")
			require.Equal(t, tc.kind, lifecycle.KindOf(err), "%v", err)
			require.ErrorContains(t, err, fmt.Sprintf("r1.jsonl, line 2, at byte %d: ", len(mustEncodeLine(t, good))))
			require.ErrorContains(t, err, tc.says)
			_, err = j.Acquire(t.Context(), host, "r1", owner)
			require.ErrorContains(t, err, tc.says)
		})
	}
}

// TestDirDiskFull fills the disk at every byte of a record.
func TestDirDiskFull(t *testing.T) {
	dir := t.TempDir()
	disk := newFaultFS()
	j, lease := beginTestRun(t, disk, dir)
	before := readTestFile(t, dir, "runs/r1.jsonl")
	size := wipeLineLength(t)
	for _, full := range []error{syscall.ENOSPC, syscall.EDQUOT, syscall.EIO, nil} {
		for k := range size {
			disk.setFaults(func(f *faultConfig) { f.write, f.writeAt = full, k })
			err := j.Append(t.Context(), lease, newIntentRecord("wipe"))
			require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "%v after %d bytes: %v", full, k, err)
			require.ErrorContains(t, err, "the step was not started: ")
			if !errors.Is(full, syscall.EIO) {
				require.ErrorContains(t, err, "free space in "+dir+" and resume")
			}
			require.Equal(t, before, readTestFile(t, dir, "runs/r1.jsonl"))
		}
	}
	disk.setFaults(func(f *faultConfig) { f.writeAt = size })
	require.NoError(t, j.Append(t.Context(), lease, newIntentRecord("wipe")), "there is space again")
	disk.setFaults(func(f *faultConfig) { f.write, f.writeAt = syscall.ENOSPC, 3 })
	result := journal.Record{Type: journal.RecordResult, Step: "wipe"}
	require.ErrorContains(t, j.Append(t.Context(), lease, result), "the result record was not written")
	require.Equal(t, []string{"", "wipe"}, recordedSteps(t, j))
}

// When a record may or may not be on the disk, every later Append of the lease fails.
func TestDirAppendFailsAfterUnknownWrite(t *testing.T) {
	size := wipeLineLength(t)
	for name, set := range map[string]func(*faultConfig){
		"fsync":              func(f *faultConfig) { f.sync = syscall.EIO },
		"write and truncate": func(f *faultConfig) { f.write, f.writeAt, f.truncate = syscall.ENOSPC, 20, syscall.EIO },
		"write and fsync":    func(f *faultConfig) { f.write, f.writeAt, f.sync = syscall.ENOSPC, 20, syscall.EIO },
		"all but newline": func(f *faultConfig) {
			f.write, f.writeAt, f.truncate = syscall.EIO, size-1, syscall.EIO
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			disk := newFaultFS()
			j, lease := beginTestRun(t, disk, dir)
			disk.setFaults(set)
			err := j.Append(t.Context(), lease, newIntentRecord("wipe"))
			require.Equal(t, lifecycle.Unknown, lifecycle.KindOf(err), "%v", err)
			require.NotContains(t, err.Error(), "\n")

			disk.setFaults(func(f *faultConfig) {}) // the disk is well again, and the lease is not
			for range 2 {
				err = j.Append(t.Context(), lease, newIntentRecord("boot"))
				require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "%v", err)
				require.ErrorContains(t, err, "may be incomplete")
			}
			require.NoError(t, j.Release(t.Context(), lease))
			lease, err = j.Acquire(t.Context(), host, "r1", owner)
			require.NoError(t, err)
			require.NoError(t, j.Append(t.Context(), lease, newIntentRecord("boot")))
			require.Equal(t, []string{"", "boot"}, recordedSteps(t, j))
		})
	}
}

// Append and Acquire sync everything before they return.
func TestDirSyncs(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "journal")
	disk := newFaultFS()
	j, lease := beginTestRun(t, disk, dir)
	require.Empty(t, disk.unsyncedFiles())
	require.NoError(t, j.Append(t.Context(), lease, newIntentRecord("wipe")))
	require.NoError(t, j.Signal(t.Context(), "r1", journal.Request{Action: "cancel"}))
	require.Empty(t, disk.unsyncedFiles())
	for _, path := range []string{
		filepath.Dir(dir), dir, filepath.Join(dir, "runs"), filepath.Join(dir, "runs", "r1.jsonl"),
	} {
		require.Contains(t, disk.syncs, path)
	}

	// The next process also syncs what this process wrote but may not have synced.
	require.NoError(t, j.Release(t.Context(), lease))
	file := filepath.Join(dir, "runs", "r1.jsonl")
	require.NoError(t, os.WriteFile(file, []byte(readTestFile(t, dir, "runs/r1.jsonl")+"torn"), 0o600))
	disk.syncs = nil
	_, err := j.Acquire(t.Context(), host, "r1", owner)
	require.NoError(t, err)
	require.Empty(t, disk.unsyncedFiles())
	require.Subset(t, disk.syncs, []string{dir, file})
}

// An Append after a concurrent Release is refused, and does not write into a closed file.
func TestDirReleaseWhileAppending(t *testing.T) {
	defer goleak.VerifyNone(t)
	j, lease := beginTestRun(t, journal.OSFS(), t.TempDir())
	var wg sync.WaitGroup
	first := make(chan struct{}, 8)
	for range cap(first) {
		wg.Go(func() {
			for n := 0; ; n++ {
				if err := j.Append(t.Context(), lease, newIntentRecord("x")); err != nil {
					assert.Equal(t, lifecycle.Conflict, lifecycle.KindOf(err), "%v", err)
					return
				}
				if n == 0 {
					first <- struct{}{}
				}
			}
		})
	}
	<-first
	require.NoError(t, j.Release(t.Context(), lease))
	before := len(recordedSteps(t, j))
	wg.Wait()
	require.Len(t, recordedSteps(t, j), before)
}

func TestDirNotJSON(t *testing.T) {
	j, lease := beginTestRun(t, journal.OSFS(), t.TempDir())
	rec := newPlanRecord(host)
	rec.Plan.Facts = json.RawMessage("{")
	require.ErrorIs(t, j.Append(t.Context(), lease, rec), lifecycle.Invalid)
	require.ErrorIs(t, j.Signal(t.Context(), "r1", journal.Request{Time: noon.AddDate(10_000, 0, 0)}),
		lifecycle.Invalid)
	require.NoError(t, j.Append(t.Context(), lease, newIntentRecord("x")))
	require.Equal(t, []string{"", "x"}, recordedSteps(t, j))
}

// While another process holds the file, Signal waits no longer than the caller's deadline and its
// own timeout.
func TestDirSignalWaitIsBounded(t *testing.T) {
	dir := t.TempDir()
	j, _ := beginTestRun(t, journal.OSFS(), dir)
	require.NoError(t, os.Mkdir(filepath.Join(dir, "requests"), 0o700))
	other, err := journal.OSFS().OpenLocked(filepath.Join(dir, "requests", "r1.jsonl"), os.O_RDWR)
	require.NoError(t, err)
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.ErrorIs(t, j.Signal(ctx, "r1", journal.Request{}), lifecycle.Timeout)
		require.Equal(t, time.Second, time.Since(start))

		err := j.Signal(t.Context(), "r1", journal.Request{})
		require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "%v", err)
		require.ErrorContains(t, err, "requests/r1.jsonl for 10s: find it")
	})
	require.NoError(t, other.Close())
	require.NoError(t, j.Signal(t.Context(), "r1", journal.Request{}))
}

// When any file operation fails in Acquire, nothing stays locked and no epoch is used twice.
func TestDirAcquireFails(t *testing.T) {
	dir := t.TempDir()
	disk := newFaultFS()
	j, lease := beginTestRun(t, disk, dir)
	require.NoError(t, j.Release(t.Context(), lease))
	last := lease.Epoch
	for n := range 40 {
		disk.setFaults(func(f *faultConfig) { f.countdown = n + 1 })
		lease, err := j.Acquire(t.Context(), host, "r1", owner)
		fired := disk.hasFaultFired()
		disk.setFaults(func(f *faultConfig) {})
		if err != nil {
			require.True(t, fired, "%v", err)
			require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "call %d: %v", n+1, err)
			lease, err = j.Acquire(t.Context(), host, "r1", owner)
		}
		require.NoError(t, err, "call %d", n+1)
		require.Greater(t, lease.Epoch, last, "call %d", n+1)
		last = lease.Epoch
		require.NoError(t, j.Append(t.Context(), lease, newIntentRecord("x")))
		require.NoError(t, j.Release(t.Context(), lease))
		if !fired {
			require.Greater(t, n, 10, "the faults reached few calls")
			return
		}
	}
	t.Fatal("Acquire takes more calls than this test makes fail")
}

func TestDirReadOnly(t *testing.T) {
	dir := t.TempDir()
	_, lease := beginTestRun(t, journal.OSFS(), dir)
	disk := newFaultFS()
	disk.setFaults(func(f *faultConfig) { f.readOnly = syscall.EROFS })
	j := journal.NewDirOn(disk, dir)
	require.Equal(t, []string{""}, recordedSteps(t, j))
	runs, err := j.Find(t.Context(), journal.Query{})
	require.NoError(t, err)
	require.Equal(t, []string{"r1"}, runIDs(runs))
	reqs, err := j.Signals(t.Context(), "r1")
	require.NoError(t, err)
	require.Empty(t, reqs)
	_, err = j.Acquire(t.Context(), "ncn-w002", "r2", owner)
	require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "%v", err)
	require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(j.Signal(t.Context(), "r1", journal.Request{})))
	disk.setFaults(func(f *faultConfig) { f.readOnly = syscall.EACCES })
	_, err = j.Acquire(t.Context(), "ncn-w002", "r2", owner)
	require.Equal(t, lifecycle.Denied, lifecycle.KindOf(err), "%v", err)
	require.ErrorIs(t, j.Append(t.Context(), lease, newIntentRecord("x")), lifecycle.Conflict)
}

// The epoch stops an old owner even when somebody has removed the lock files.
func TestDirSuperseded(t *testing.T) {
	dir := t.TempDir()
	j, lease := beginTestRun(t, journal.OSFS(), dir)
	require.NoError(t, os.Remove(filepath.Join(dir, "targets", host, "lock")))
	other := journal.NewDir(dir)
	_, err := other.Acquire(t.Context(), host, "r1", "second")
	require.ErrorIs(t, err, lifecycle.Conflict, "the run's own file is locked as well")
	require.ErrorContains(t, err, "run r1 is held by "+owner)

	require.NoError(t, j.Append(t.Context(), lease, newIntentRecord("wipe")))

	unbegun, err := j.Acquire(t.Context(), "ncn-w002", "r2", owner)
	require.NoError(t, err)
	require.NoError(t, os.Remove(filepath.Join(dir, "targets", "ncn-w002", "lock")))
	_, err = other.Acquire(t.Context(), "ncn-w002", "r3", "second")
	require.NoError(t, err)
	err = j.Append(t.Context(), unbegun, newPlanRecord("ncn-w002"))
	require.Equal(t, lifecycle.Conflict, lifecycle.KindOf(err), "%v", err)
	require.Empty(t, readTestFile(t, dir, "runs/r2.jsonl"))
}

// Append and Acquire refuse after the directory was removed or replaced (I14).
func TestDirReplaced(t *testing.T) {
	for name, replace := range map[string]func(dir string) error{
		"directory moved away":               func(string) error { return nil },
		"directory replaced by a copy":       func(dir string) error { return os.CopyFS(dir, os.DirFS(dir+".old")) },
		"directory replaced by an empty one": func(dir string) error { return os.Mkdir(dir, 0o700) },
		"directory replaced by another journal": func(dir string) error {
			writeWholeRun(t, journal.NewDir(dir), host, "r0")
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := filepath.Join(t.TempDir(), "journal")
			j, lease := beginTestRun(t, journal.OSFS(), dir)
			before := readTestFile(t, dir, "runs/r1.jsonl")
			require.NoError(t, os.Rename(dir, dir+".old"))
			require.NoError(t, replace(dir))

			err := j.Append(t.Context(), lease, newIntentRecord("wipe"))
			require.Equal(t, lifecycle.Precondition, lifecycle.KindOf(err), "%v", err)
			require.ErrorContains(t, err, "put the directory "+dir+" back and resume")
			require.Equal(t, before, readTestFile(t, dir+".old", "runs/r1.jsonl"))
			require.NoError(t, j.Release(t.Context(), lease))
			for _, run := range []string{"r1", "r2"} {
				_, err = j.Acquire(t.Context(), host, run, owner)
				require.Equal(t, lifecycle.Precondition, lifecycle.KindOf(err),
					"a run must not begin once more: %v", err)
			}

			require.NoError(t, os.RemoveAll(dir))
			require.NoError(t, os.Rename(dir+".old", dir))
			lease, err = j.Acquire(t.Context(), host, "r1", owner)
			require.NoError(t, err)
			require.NoError(t, j.Append(t.Context(), lease, newIntentRecord("wipe")))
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
	require.NoError(t, os.WriteFile(filepath.Join(dir, "runs", "r1.jsonl"), []byte("damaged\n\n"), 0o600))
	for _, target := range []string{host, "ncn-w002"} {
		_, err := j.Acquire(t.Context(), target, "new-"+target, owner)
		require.NoError(t, err)
	}
}

// Acquire opens the same number of files in a small and in a large journal.
func TestDirAcquireReadsOneRun(t *testing.T) {
	dir := t.TempDir()
	disk := newFaultFS()
	j := journal.NewDirOn(disk, dir)
	opened := func(run string) []string {
		disk.opened = nil
		writeWholeRun(t, j, host, run)
		return disk.opened
	}
	opened("r1")
	few := opened("r2")
	for i := range 50 {
		writeWholeRun(t, j, fmt.Sprintf("node-%d", i%10), fmt.Sprintf("old-%d", i))
	}
	many := opened("r3")
	require.Len(t, many, len(few), "%q", many)
	require.NotEmpty(t, few)
}

// When any file operation fails in Prune, each run has all its records or none, and the next Prune
// continues.
func TestDirPruneFails(t *testing.T) {
	for n := 1; ; n++ {
		dir := t.TempDir()
		disk := newFaultFS()
		j := journal.NewDirOn(disk, dir)
		runs := []string{"r1", "r2", "r3"}
		for i, run := range runs {
			lease, err := j.Acquire(t.Context(), host, run, owner)
			require.NoError(t, err)
			rec := newPlanRecord(host)
			rec.Time = noon.AddDate(0, 0, i)
			require.NoError(t, j.Append(t.Context(), lease, rec))
			require.NoError(t, j.Signal(t.Context(), run, journal.Request{Action: "cancel"}))
			end := journal.Record{Type: journal.RecordEnd, Time: rec.Time, State: lifecycle.StateDone}
			require.NoError(t, j.Append(t.Context(), lease, end))
			require.NoError(t, j.Release(t.Context(), lease))
		}
		disk.setFaults(func(f *faultConfig) { f.countdown = n })
		first, err := journal.Prune(t.Context(), j, noon.AddDate(1, 0, 0))
		fired := disk.hasFaultFired()
		// Only the cleanup after a removal may fail silently: it leaves a stale index entry.
		at := disk.faults.firedAt
		cleanup := err == nil && (at == filepath.Join(dir, "runs") && len(first) > 0 || strings.Contains(at, "/index/"))
		require.Equal(t, fired && !cleanup, err != nil, "call %d at %s: %v", n, at, err)
		disk.setFaults(func(f *faultConfig) {})
		left, err := j.Find(t.Context(), journal.Query{})
		require.NoError(t, err)
		for _, run := range runIDs(left) {
			recs, err := j.Records(t.Context(), run)
			require.NoError(t, err)
			require.Len(t, recs, 2, "call %d: %s", n, run)
		}
		second, err := journal.Prune(t.Context(), j, noon.AddDate(1, 0, 0))
		require.NoError(t, err)
		require.Equal(t, []string{"r1", "r2"}, append(first, second...), "call %d", n)
		asked, err := os.ReadDir(filepath.Join(dir, "requests"))
		require.NoError(t, err)
		require.Len(t, asked, 1, "call %d", n)
		if !fired {
			require.Greater(t, n, 10, "the faults reached few calls")
			return
		}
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
	require.NoError(t, os.WriteFile(filepath.Join(dir, "runs", "r2.jsonl"), text, 0o600))
	pruned, err := journal.Prune(t.Context(), j, noon.AddDate(1, 0, 0))
	require.ErrorContains(t, err, "r2.jsonl, line 2")
	require.Equal(t, []string{"r1"}, pruned)
}

func TestDirTornRequest(t *testing.T) {
	dir := t.TempDir()
	disk := newFaultFS()
	j, _ := beginTestRun(t, disk, dir)
	ask := func(actor string) error {
		return j.Signal(t.Context(), "r1", journal.Request{Action: "cancel", Actor: actor})
	}
	require.NoError(t, ask("a"))
	disk.setFaults(func(f *faultConfig) { f.write, f.writeAt = syscall.ENOSPC, 9 })
	require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(ask("b")))
	disk.setFaults(func(f *faultConfig) {
		f.write, f.writeAt, f.truncate, f.truncateAfter = syscall.ENOSPC, 9, syscall.EIO, 1
	})
	require.Equal(t, lifecycle.Unknown, lifecycle.KindOf(ask("c")))
	disk.setFaults(func(f *faultConfig) {})
	require.NoError(t, ask("d"))
	reqs, err := j.Signals(t.Context(), "r1")
	require.NoError(t, err)
	require.Len(t, reqs, 2)
	require.Equal(t, "d", reqs[1].Actor)

	data := []byte(readTestFile(t, dir, "requests/r1.jsonl"))
	data[20] ^= 1
	require.NoError(t, os.WriteFile(filepath.Join(dir, "requests", "r1.jsonl"), data, 0o600))
	_, err = j.Signals(t.Context(), "r1")
	require.ErrorContains(t, err, "requests/r1.jsonl, line 1, at byte 0: ")
	require.ErrorContains(t, ask("e"), "requests/r1.jsonl, line 1, at byte 0: ")
}

// A killed process leaves its target free. The test runs itself as that process.
func TestDirKilledProcess(t *testing.T) {
	if flag.Arg(0) == "hold" {
		holdLease(t, flag.Arg(1))
		return
	}
	dir := t.TempDir()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	child := exec.CommandContext(ctx, os.Args[0], "-test.run=^TestDirKilledProcess$", "hold", dir)
	stdin, err := child.StdinPipe() // the child ends with us
	require.NoError(t, err)
	defer stdin.Close()
	stdout, err := child.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, child.Start())
	out := bufio.NewReader(stdout)
	said, err := out.ReadString('\n')
	require.NoError(t, err)
	require.Equal(t, "holding epoch 1\n", said)

	j := journal.NewDir(dir)
	_, err = j.Acquire(ctx, host, "r1", owner)
	var held *lifecycle.LockedError
	require.ErrorAs(t, err, &held)
	require.Contains(t, held.Owner, fmt.Sprintf(" pid %d", child.Process.Pid))
	require.Equal(t, "r1", held.Run)

	require.NoError(t, child.Process.Signal(syscall.SIGKILL))
	_, _ = io.Copy(io.Discard, out)
	require.ErrorContains(t, child.Wait(), "killed")
	lease, err := j.Acquire(ctx, host, "r1", owner)
	require.NoError(t, err)
	require.Equal(t, int64(2), lease.Epoch)
	require.Equal(t, []string{"", "wipe"}, recordedSteps(t, j))
	require.NoError(t, j.Append(ctx, lease, newIntentRecord("boot")))
}

func holdLease(t *testing.T, dir string) {
	j := journal.NewDir(dir)
	lease, err := j.Acquire(t.Context(), host, "r1", lifecycle.DefaultOwner())
	require.NoError(t, err)
	require.NoError(t, j.Append(t.Context(), lease, newPlanRecord(host)))
	require.NoError(t, j.Append(t.Context(), lease, newIntentRecord("wipe")))
	fmt.Printf("holding epoch %d\n", lease.Epoch)
	_, _ = io.Copy(io.Discard, os.Stdin)
}

func TestDefaultOwner(t *testing.T) {
	require.Regexp(t, fmt.Sprintf(`^.+@.+ pid %d$`, os.Getpid()), lifecycle.DefaultOwner())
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

func BenchmarkDirAppend(b *testing.B) {
	j, lease := beginTestRun(b, journal.OSFS(), b.TempDir())
	for b.Loop() {
		if err := j.Append(b.Context(), lease, newIntentRecord("wipe")); err != nil {
			b.Fatal(err)
		}
	}
}

// BenchmarkDirBegin begins a run, up to its plan record, in journals with many ended runs.
func BenchmarkDirBegin(b *testing.B) {
	for _, ended := range []int{0, 20_000} {
		b.Run(fmt.Sprintf("%d ended runs", ended), func(b *testing.B) {
			dir := b.TempDir()
			writeEndedRuns(b, dir, ended)
			j, n := journal.NewDir(dir), 0
			for b.Loop() {
				n++
				lease, err := j.Acquire(b.Context(), fmt.Sprintf("node-%d", n%1000), fmt.Sprintf("new-%d", n), owner)
				if err != nil {
					b.Fatal(err)
				}
				if err := j.Append(b.Context(), lease, newPlanRecord(lease.Target)); err != nil {
					b.Fatal(err)
				}
				b.StopTimer()
				_ = j.Append(b.Context(), lease,
					journal.Record{Type: journal.RecordEnd, State: lifecycle.StateDone})
				_ = j.Release(b.Context(), lease)
				b.StartTimer()
			}
		})
	}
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

// writeWholeRun writes a whole run.
func writeWholeRun(tb testing.TB, j journal.Journal, target, run string) {
	tb.Helper()
	lease, err := j.Acquire(tb.Context(), target, run, owner)
	require.NoError(tb, err)
	require.NoError(tb, j.Append(tb.Context(), lease, newPlanRecord(target)))
	require.NoError(tb, j.Append(tb.Context(), lease,
		journal.Record{Type: journal.RecordEnd, Time: noon, State: lifecycle.StateDone}))
	require.NoError(tb, j.Release(tb.Context(), lease))
}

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

// wipeLineLength returns the length of the line that intent("wipe") adds after begin.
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

// faultConfig sets how a faultFS fails.
type faultConfig struct {
	write         error // of the write that crosses writeAt; nil then is a short write without an error
	writeAt       int   // bytes that still fit; -1 is no bound
	sync          error
	truncate      error
	truncateAfter int   // that many succeed first
	readOnly      error // of whatever would change something
	countdown     int   // the n-th call of anything fails with EIO
	fired         bool
	firedAt       string
}

// faultFS is the real file system with faults, and records which files have unsynced data.
type faultFS struct {
	journal.FS
	faults *faultConfig
	syncs  []string
	opened []string
	dirty  map[string]bool
	noSync bool
}

func newFaultFS() *faultFS {
	return &faultFS{FS: journal.OSFS(), faults: &faultConfig{writeAt: -1}, dirty: map[string]bool{}}
}

func (f *faultFS) setFaults(set func(*faultConfig)) {
	f.faults = &faultConfig{writeAt: -1}
	set(f.faults)
}

func (f *faultFS) hasFaultFired() bool { return f.faults.fired }

func (f *faultFS) unsyncedFiles() []string {
	var names []string
	for name, dirty := range f.dirty {
		if dirty {
			names = append(names, name)
		}
	}
	return names
}

func (f *faultFS) injectFault(name string, changes bool) error {
	if f.faults.countdown > 0 {
		if f.faults.countdown--; f.faults.countdown == 0 {
			f.faults.fired, f.faults.firedAt = true, name
			return &fs.PathError{Op: "fault", Path: name, Err: syscall.EIO}
		}
	}
	if changes && f.faults.readOnly != nil {
		return &fs.PathError{Op: "fault", Path: name, Err: f.faults.readOnly}
	}
	return nil
}

func (f *faultFS) Open(name string, flags int) (journal.File, error) {
	return f.openWithFaults(name, flags, f.FS.Open)
}

func (f *faultFS) OpenLocked(name string, flags int) (journal.File, error) {
	return f.openWithFaults(name, flags|os.O_CREATE, f.FS.OpenLocked)
}

func (f *faultFS) openWithFaults(
	name string, flags int, open func(string, int) (journal.File, error),
) (journal.File, error) {
	f.opened = append(f.opened, name)
	if err := f.injectFault(name, flags != os.O_RDONLY); err != nil {
		return nil, err
	}
	if _, err := os.Stat(name); flags&os.O_CREATE != 0 && err != nil {
		f.dirty[filepath.Dir(name)] = true
	}
	file, err := open(name, flags)
	if err != nil {
		return nil, err
	}
	return &faultFile{file, f, name}, nil
}

func (f *faultFS) Mkdir(name string) error {
	if err := f.injectFault(name, true); err != nil && !errors.Is(err, syscall.EROFS) { // which comes after EEXIST
		return err
	}
	err := f.FS.Mkdir(name)
	if err == nil {
		f.dirty[filepath.Dir(name)] = true
	}
	return err
}

func (f *faultFS) Rename(from, to string) error {
	if err := f.injectFault(from, true); err != nil {
		return err
	}
	if f.dirty[from] {
		return errors.New("renamed before it was synced")
	}
	f.dirty[filepath.Dir(to)] = true
	return f.FS.Rename(from, to)
}

func (f *faultFS) Remove(name string) error {
	if err := f.injectFault(name, true); err != nil {
		return err
	}
	return f.FS.Remove(name)
}

func (f *faultFS) ReadDir(name string) ([]string, error) {
	f.opened = append(f.opened, name)
	if err := f.injectFault(name, false); err != nil {
		return nil, err
	}
	return f.FS.ReadDir(name)
}

type faultFile struct {
	journal.File
	fs   *faultFS
	name string
}

func (f *faultFile) Read(p []byte) (int, error) {
	if err := f.fs.injectFault(f.name, false); err != nil {
		return 0, err
	}
	return f.File.Read(p)
}

func (f *faultFile) Write(p []byte) (int, error) {
	if err := f.fs.injectFault(f.name, true); err != nil {
		return 0, err
	}
	f.fs.dirty[f.name] = true
	if at := f.fs.faults.writeAt; at >= 0 && at < len(p) {
		n, err := f.File.Write(p[:at])
		return n, errors.Join(err, f.fs.faults.write)
	}
	return f.File.Write(p)
}

func (f *faultFile) Truncate(size int64) error {
	if err := f.fs.injectFault(f.name, true); err != nil {
		return err
	}
	if f.fs.faults.truncate != nil {
		if f.fs.faults.truncateAfter == 0 {
			return f.fs.faults.truncate
		}
		f.fs.faults.truncateAfter--
	}
	f.fs.dirty[f.name] = true
	return f.File.Truncate(size)
}

func (f *faultFile) Sync() error {
	if err := f.fs.injectFault(f.name, false); err != nil {
		return err
	}
	if f.fs.faults.sync != nil {
		return f.fs.faults.sync
	}
	f.fs.syncs = append(f.fs.syncs, f.name)
	f.fs.dirty[f.name] = false
	if f.fs.noSync {
		return nil
	}
	return f.File.Sync()
}
