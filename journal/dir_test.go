package journal_test

import (
	"bufio"
	"context"
	"encoding/json"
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

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/journal/journaltest"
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

func TestDirWithoutPath(t *testing.T) {
	for name, j := range map[string]*journal.Dir{"empty path": journal.NewDir(""), "zero": {}, "nil": nil} {
		t.Run(name, func(t *testing.T) {
			_, err := j.Acquire(t.Context(), host, "r1", owner)
			require.ErrorIs(t, err, lifecycle.Invalid)
			_, err = j.Records(t.Context(), "r1")
			require.ErrorIs(t, err, lifecycle.Invalid)
			_, err = j.Find(t.Context(), journal.Query{})
			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorIs(t, j.Append(t.Context(), journal.Lease{}, journal.Record{}), lifecycle.Invalid)
			require.ErrorIs(t, j.Signal(t.Context(), "r1", journal.Request{}), lifecycle.Invalid)
		})
	}

	t.Run("missing directory", func(t *testing.T) {
		dir := filepath.Join(t.TempDir(), "new")

		runs, err := journal.NewDir(dir).Find(t.Context(), journal.Query{})

		require.NoError(t, err)
		require.Empty(t, runs)
		require.NoDirExists(t, dir, "reading must create nothing")
	})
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

// TestDirDiskFull fills the disk at every byte of a record.
func TestDirDiskFull(t *testing.T) {
	dir := t.TempDir()
	disk := newFaultFS()
	j, lease := beginTestRun(t, disk, dir)
	before := readTestFile(t, dir, "runs/r1.jsonl")
	size := wipeLineLength(t)

	tests := map[string]struct {
		writeErr       error
		wantsFreeSpace bool // the error advises freeing space
	}{
		"no space":       {writeErr: syscall.ENOSPC, wantsFreeSpace: true},
		"quota exceeded": {writeErr: syscall.EDQUOT, wantsFreeSpace: true},
		"short write":    {writeErr: nil, wantsFreeSpace: true},
		"I/O error":      {writeErr: syscall.EIO},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			for free := range size {
				disk.faults = faultConfig{write: tt.writeErr, freeBytes: new(free)}

				err := j.Append(t.Context(), lease, newIntentRecord("wipe"))

				require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "after %d bytes: %v", free, err)
				require.ErrorContains(t, err, "the step was not started: ")
				if tt.wantsFreeSpace {
					require.ErrorContains(t, err, "free space in "+dir+" and resume")
				}
				require.Equal(t, before, readTestFile(t, dir, "runs/r1.jsonl"))
			}
		})
	}

	disk.faults = faultConfig{freeBytes: new(size)}
	require.NoError(t, j.Append(t.Context(), lease, newIntentRecord("wipe")), "there is space again")

	disk.faults = faultConfig{write: syscall.ENOSPC, freeBytes: new(3)}
	result := journal.Record{Type: journal.RecordResult, Step: "wipe"}
	require.ErrorContains(t, j.Append(t.Context(), lease, result), "the result record was not written")
	require.Equal(t, []string{planRecord, "wipe"}, recordedSteps(t, j))
}

// When a record may or may not be on the disk, every later Append of the lease fails.
func TestDirAppendFailsAfterUnknownWrite(t *testing.T) {
	size := wipeLineLength(t)
	tests := map[string]faultConfig{
		"fsync":              {sync: syscall.EIO},
		"write and truncate": {write: syscall.ENOSPC, freeBytes: new(20), truncate: syscall.EIO},
		"write and fsync":    {write: syscall.ENOSPC, freeBytes: new(20), sync: syscall.EIO},
		"all but newline":    {write: syscall.EIO, freeBytes: new(size - 1), truncate: syscall.EIO},
	}
	for name, faults := range tests {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			disk := newFaultFS()
			j, lease := beginTestRun(t, disk, dir)

			disk.faults = faults
			err := j.Append(t.Context(), lease, newIntentRecord("wipe"))

			require.Equal(t, lifecycle.Unknown, lifecycle.KindOf(err), "%v", err)
			require.NotContains(t, err.Error(), "\n")

			disk.faults = faultConfig{} // the disk works again, but the lease stays unusable
			for range 2 {
				err = j.Append(t.Context(), lease, newIntentRecord("boot"))
				require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "%v", err)
				require.ErrorContains(t, err, "may be incomplete")
			}

			require.NoError(t, j.Release(t.Context(), lease))
			lease, err = j.Acquire(t.Context(), host, "r1", owner)
			require.NoError(t, err)
			require.NoError(t, j.Append(t.Context(), lease, newIntentRecord("boot")))
			require.Equal(t, []string{planRecord, "boot"}, recordedSteps(t, j))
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
	file := filepath.Join(dir, "runs", "r1.jsonl")
	require.Subset(t, disk.syncs, []string{filepath.Dir(dir), dir, filepath.Dir(file), file})

	// The next process also syncs what this process wrote but may not have synced.
	require.NoError(t, j.Release(t.Context(), lease))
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
	const writers = 8
	appendedOnce := make(chan struct{}, writers)
	for range writers {
		wg.Go(func() {
			for n := 0; ; n++ {
				if err := j.Append(t.Context(), lease, newIntentRecord("x")); err != nil {
					assert.Equal(t, lifecycle.Conflict, lifecycle.KindOf(err), "%v", err)
					return
				}
				if n == 0 {
					appendedOnce <- struct{}{}
				}
			}
		})
	}

	<-appendedOnce
	require.NoError(t, j.Release(t.Context(), lease))
	before := len(recordedSteps(t, j))
	wg.Wait()

	require.Len(t, recordedSteps(t, j), before)
}

// A value that cannot be encoded as JSON is rejected, and the lease stays usable.
func TestDirNotJSON(t *testing.T) {
	j, lease := beginTestRun(t, journal.OSFS(), t.TempDir())
	rec := newPlanRecord(host)
	rec.Plan.Facts = json.RawMessage("{")
	farFuture := noon.AddDate(10_000, 0, 0) // RFC 3339 has only four digits for the year

	require.ErrorIs(t, j.Append(t.Context(), lease, rec), lifecycle.Invalid)
	require.ErrorIs(t, j.Signal(t.Context(), "r1", journal.Request{Time: farFuture}), lifecycle.Invalid)

	require.NoError(t, j.Append(t.Context(), lease, newIntentRecord("x")))
	require.Equal(t, []string{planRecord, "x"}, recordedSteps(t, j))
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

	// Fail each call in turn on the same journal, until Acquire returns before the fault fires.
	for n := range 40 {
		disk.faults = faultConfig{countdown: n + 1}
		lease, err := j.Acquire(t.Context(), host, "r1", owner)
		fired := disk.hasFaultFired()
		disk.faults = faultConfig{}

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
			require.Greater(t, n, 10, "too few file operations were tested")
			return
		}
	}
	t.Fatal("Acquire takes more calls than this test makes fail")
}

func TestDirReadOnly(t *testing.T) {
	dir := t.TempDir()
	_, lease := beginTestRun(t, journal.OSFS(), dir)
	disk := newFaultFS()
	disk.faults = faultConfig{readOnly: syscall.EROFS}
	j := journal.NewDirOn(disk, dir)

	require.Equal(t, []string{planRecord}, recordedSteps(t, j))
	runs, err := j.Find(t.Context(), journal.Query{})
	require.NoError(t, err)
	require.Equal(t, []string{"r1"}, runIDs(runs))
	reqs, err := j.Signals(t.Context(), "r1")
	require.NoError(t, err)
	require.Empty(t, reqs)

	// Writes to a read-only file system fail with Unavailable.
	_, err = j.Acquire(t.Context(), "ncn-w002", "r2", owner)
	require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "%v", err)
	require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(j.Signal(t.Context(), "r1", journal.Request{})))

	// Writes without permission fail with Denied.
	disk.faults = faultConfig{readOnly: syscall.EACCES}
	_, err = j.Acquire(t.Context(), "ncn-w002", "r2", owner)
	require.Equal(t, lifecycle.Denied, lifecycle.KindOf(err), "%v", err)

	// The lease was acquired through another Dir, so this one rejects it.
	require.ErrorIs(t, j.Append(t.Context(), lease, newIntentRecord("x")), lifecycle.Conflict)
}

// The epoch stops an old owner even if the lock files were removed.
func TestDirSuperseded(t *testing.T) {
	dir := t.TempDir()
	j, lease := beginTestRun(t, journal.OSFS(), dir)
	require.NoError(t, os.Remove(filepath.Join(dir, "targets", host, "lock")))

	other := journal.NewDir(dir)
	_, err := other.Acquire(t.Context(), host, "r1", "second")
	require.ErrorIs(t, err, lifecycle.Conflict, "the run's own file is locked as well")
	require.ErrorContains(t, err, "run r1 is held by "+owner)

	require.NoError(t, j.Append(t.Context(), lease, newIntentRecord("wipe")))

	// A run without records does not block its target, so only the epoch stops its owner.
	unstarted, err := j.Acquire(t.Context(), "ncn-w002", "r2", owner)
	require.NoError(t, err)
	require.NoError(t, os.Remove(filepath.Join(dir, "targets", "ncn-w002", "lock")))
	_, err = other.Acquire(t.Context(), "ncn-w002", "r3", "second")
	require.NoError(t, err)

	err = j.Append(t.Context(), unstarted, newPlanRecord("ncn-w002"))
	require.Equal(t, lifecycle.Conflict, lifecycle.KindOf(err), "%v", err)
	require.Empty(t, readTestFile(t, dir, "runs/r2.jsonl"))
}

// Append and Acquire refuse after the directory was removed or replaced, because changes could no
// longer be recorded durably (the audit invariant in docs/sdk/testing.md).
func TestDirReplaced(t *testing.T) {
	tests := map[string]func(dir string) error{
		"directory moved away":               func(string) error { return nil },
		"directory replaced by a copy":       func(dir string) error { return os.CopyFS(dir, os.DirFS(dir+".old")) },
		"directory replaced by an empty one": func(dir string) error { return os.Mkdir(dir, 0o700) },
		"directory replaced by another journal": func(dir string) error {
			writeWholeRun(t, journal.NewDir(dir), host, "r0")
			return nil
		},
	}
	for name, replace := range tests {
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
					"the run must not start over: %v", err)
			}

			// Once the original directory is back, the run can resume.
			require.NoError(t, os.RemoveAll(dir))
			require.NoError(t, os.Rename(dir+".old", dir))
			lease, err = j.Acquire(t.Context(), host, "r1", owner)
			require.NoError(t, err)
			require.NoError(t, j.Append(t.Context(), lease, newIntentRecord("wipe")))
		})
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
	nextYear := noon.AddDate(1, 0, 0)

	// Fail each call in turn, until Prune returns before the fault fires.
	for call := 1; ; call++ {
		dir := t.TempDir()
		disk := newFaultFS()
		j := journal.NewDirOn(disk, dir)
		writeDailyRuns(t, j, "r1", "r2", "r3")
		disk.faults = faultConfig{countdown: call}

		pruned, err := journal.Prune(t.Context(), j, nextYear)

		fired := disk.hasFaultFired()
		failedPath := disk.faults.firedAt
		isSyncAfterRemoval := failedPath == filepath.Join(dir, "runs") && len(pruned) > 0
		switch {
		case !fired:
			require.NoError(t, err)
		case isSyncAfterRemoval, strings.Contains(failedPath, "/index/"):
			// The cleanup after a removal may fail silently: it leaves a stale index entry.
		default:
			require.Error(t, err, "call %d at %s", call, failedPath)
		}

		disk.faults = faultConfig{}
		left, err := j.Find(t.Context(), journal.Query{})
		require.NoError(t, err)
		for _, run := range runIDs(left) {
			recs, err := j.Records(t.Context(), run)
			require.NoError(t, err)
			require.Len(t, recs, 2, "call %d: %s keeps its plan and its end", call, run)
		}

		prunedLater, err := journal.Prune(t.Context(), j, nextYear)
		require.NoError(t, err)
		require.Equal(t, []string{"r1", "r2"}, append(pruned, prunedLater...), "call %d: the newest run stays", call)
		requestFiles, err := os.ReadDir(filepath.Join(dir, "requests"))
		require.NoError(t, err)
		require.Len(t, requestFiles, 1, "call %d", call)

		if !fired {
			require.Greater(t, call, 10, "too few file operations were tested")
			return
		}
	}
}

// writeDailyRuns writes runs that are a day apart. Each has a plan, a request and an end.
func writeDailyRuns(t *testing.T, j journal.Journal, runs ...string) {
	t.Helper()
	for day, run := range runs {
		plan := newPlanRecord(host)
		plan.Time = noon.AddDate(0, 0, day)
		end := journal.Record{Type: journal.RecordEnd, Time: plan.Time, State: lifecycle.StateDone}

		lease, err := j.Acquire(t.Context(), host, run, owner)
		require.NoError(t, err)
		require.NoError(t, j.Append(t.Context(), lease, plan))
		require.NoError(t, j.Signal(t.Context(), run, journal.Request{Action: "cancel"}))
		require.NoError(t, j.Append(t.Context(), lease, end))
		require.NoError(t, j.Release(t.Context(), lease))
	}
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
	stdin, err := child.StdinPipe() // the child exits when the pipe closes
	require.NoError(t, err)
	defer stdin.Close()
	stdout, err := child.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, child.Start())

	out := bufio.NewReader(stdout)
	line, err := out.ReadString('\n')
	require.NoError(t, err)
	require.Equal(t, "holding epoch 1\n", line)

	// While the child is alive, it holds the lock.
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
	require.Equal(t, []string{planRecord, "wipe"}, recordedSteps(t, j))
	require.NoError(t, j.Append(ctx, lease, newIntentRecord("boot")))
}

// holdLease is the child process: it starts a run, and holds the lease until stdin is closed.
func holdLease(t *testing.T, dir string) {
	j := journal.NewDir(dir)
	lease, err := j.Acquire(t.Context(), host, "r1", lifecycle.DefaultOwner())
	require.NoError(t, err)
	require.NoError(t, j.Append(t.Context(), lease, newPlanRecord(host)))
	require.NoError(t, j.Append(t.Context(), lease, newIntentRecord("wipe")))

	fmt.Printf("holding epoch %d\n", lease.Epoch)
	_, _ = io.Copy(io.Discard, os.Stdin)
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
			j := journal.NewDir(dir)

			n := 0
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
