package journal

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/journal/internal/contract"
)

// Dir is a [Journal] of plain files in one directory, for one machine. A Dir needs no cluster, and
// its files can be read with cat.
//
//	runs/<run>.jsonl      the records, one per line: CRC-32C of the JSON in 8 hex digits, a space, the JSON
//	requests/<run>.jsonl  the requests to the run, in the same format
//	targets/<target>/     owner: the last owner, its run and its epoch; locked while that owner lives
//	                      lock: locked with flock(2) while a run is executing on the target
//	                      door: locked for a moment by each process that acquires the target
//	index/                empty files: open/<run>, targets/<target>/<run>, kinds/<kind>/<time>-<run>
//	                      complete: exists when the index has all runs
//	moved                 exists once the journal was moved to another place; see [Dir.Move]
//
// A read-only run has its own directory under targets/; see [PlanRecord.LeaseTarget].
//
// The kernel frees a lock when its process dies. Never remove a lock file: its mere existence does
// not lock anything.
//
// Every record is on disk (fsync) when Append returns. A crash can leave a last line without a
// newline, which was never acknowledged: readers ignore that line, and the next Acquire removes it.
// Any other corruption is an error that names the file, the line (from 1) and the byte (from 0).
// Records may show a record whose Append has not returned yet.
//
// When the directory is removed or replaced while a Dir is in use, Append and Acquire fail with
// [lifecycle.Precondition], so that a run stops before its next effect. Put the directory back and
// resume, or restart the program to use the new directory.
//
// Only the last run of a target can be open, so Acquire reads no other run. To move a journal, use
// [Dir.Move]. After changing runs/ by hand, stop all programs and remove index/: Find then
// reads all runs, until the next Acquire has built the index again.
//
// The directory must be on a local file system, because flock and fsync are unreliable on network
// file systems such as NFS. Records, Find, Owner, Signals and Wait write nothing, and work on a
// read-only directory.
// Files have mode 0600, directories 0700.
//
// In addition to the errors that [Journal] documents, a Dir returns:
//
//   - [lifecycle.Invalid] for a name that is not a valid file name, an empty path, or a run that
//     belongs to another target
//   - [lifecycle.Denied] if the file system denies access
//   - [lifecycle.Unavailable] if the file system fails or is full, and nothing was written
//   - [lifecycle.Unknown] if the record may or may not have been written
//   - [lifecycle.Internal] for corrupt data
//   - [lifecycle.Precondition] for a record written by a newer version
//
// A Dir is safe for concurrent use, even by several processes.
type Dir struct {
	path string
	fs   fileSystem

	mu      sync.Mutex
	held    map[string]*dirLease // by run
	rootDir file                 // the directory at the first Acquire, kept open to notice a replacement
}

var _ Journal = (*Dir)(nil)

// NewDir returns the journal in the directory path, and does no I/O. The first write creates
// missing directories. With an empty path, every call returns [lifecycle.Invalid].
func NewDir(path string) *Dir { return &Dir{path: path, fs: osFS{}} }

// dirLease is a lease that this process holds.
type dirLease struct {
	Lease
	lock  file // targets/<target>/lock, locked
	owner file // targets/<target>/owner, locked

	mu     sync.Mutex
	file   file  // runs/<run>.jsonl, for appending, locked too; nil after Release
	size   int64 // bytes of file, all of them whole records
	rev    int64 // of the last record
	broken error // an Append failed, and may have written a record

	listedOpen bool // this lease has made the entry in index/open durable
}

// ownerInfo is the content of a target's owner file.
type ownerInfo struct {
	Target string    `json:"target"`
	Run    string    `json:"run"`
	Owner  string    `json:"owner"`
	Epoch  int64     `json:"epoch"`
	Since  time.Time `json:"since"`
}

// Acquire implements [Journal]. The epoch is durable when Acquire returns.
func (d *Dir) Acquire(ctx context.Context, target, run, owner string) (Lease, error) {
	lease, err := d.acquireLease(ctx, target, run, owner)
	return lease, lifecycle.Wrap(err, contract.TargetNameIfValid(target))
}

func (d *Dir) acquireLease(ctx context.Context, target, run, owner string) (_ Lease, err error) {
	if err := cmp.Or(d.checkPathIsSet(), contract.ValidateAcquireArgs(ctx, target, run, owner)); err != nil {
		return Lease{}, err
	}
	if err := d.prepareDirs(target); err != nil {
		return Lease{}, err
	}
	if err := d.ensureIndex(ctx); err != nil {
		return Lease{}, err
	}
	door, err := d.lockAcquireGate(ctx, target)
	if err != nil {
		return Lease{}, err
	}
	defer door.Close()
	l := &dirLease{Lease: Lease{Target: target, Run: run, Owner: owner}}
	defer func() {
		if err != nil {
			_ = l.close()
		}
	}()
	last, err := d.readLastOwner(target)
	if err != nil {
		return Lease{}, err
	}
	if err := d.lockTarget(l, last); err != nil {
		return Lease{}, err
	}
	if err := d.CheckNotMoved(); err != nil { // with the lock held: Move sees the lock, or this call sees the mark
		return Lease{}, err
	}
	if err := d.checkLastRunFinished(l, last); err != nil {
		return Lease{}, err
	}
	if err := d.openAndRepairRunFile(l, last); err != nil {
		return Lease{}, err
	}
	if err := d.incrementEpoch(l, last); err != nil {
		return Lease{}, err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.held == nil {
		d.held = make(map[string]*dirLease)
	}
	d.held[run] = l
	return l.Lease, nil
}

// prepareDirs creates the directories that a lease of target needs. prepareDirs fails if the
// journal's directory was replaced since the first lease: a run in the old directory would start a
// second time in the new one.
func (d *Dir) prepareDirs(target string) error {
	d.mu.Lock()
	home := d.rootDir
	d.mu.Unlock()
	if home != nil && !home.IsStillAtPath() {
		return d.errDirReplaced(d.path)
	}
	if err := d.makeDirs("runs", filepath.Join("targets", target)); err != nil || home != nil {
		return err
	}
	home, err := d.fs.Open(d.path, os.O_RDONLY)
	if err != nil {
		return d.wrapIOError("nothing was started", err)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.rootDir == nil {
		d.rootDir = home
		return nil
	}
	return home.Close()
}

func (d *Dir) errDirReplaced(name string) error {
	return lifecycle.Precondition.Errorf(
		"nothing was written: %s was removed or replaced while this program was using it: put the "+
			"directory %s back and resume, or look at the node yourself and start this program again", name, d.path)
}

// acquireTimeout limits the wait for other processes that acquire the same target at the same time.
const acquireTimeout = time.Second

// lockAcquireGate waits until no other process is acquiring the target, and locks the file "door".
// Only the process that has this gate tries the target's lock. So if the target's lock is taken,
// its holder is the owner named in the owner file, and not another attempt that is about to be
// refused.
func (d *Dir) lockAcquireGate(ctx context.Context, target string) (file, error) {
	name := d.targetFilePath(target, "door")
	door, err := d.openAndLockFile(ctx, name, os.O_RDWR, acquireTimeout)
	if errors.Is(err, errFileLocked) {
		return nil, lifecycle.Unavailable.Errorf(
			"nothing was started: other processes have been trying to lock the target for %v: try "+
				"again, and if that does not help, find them with fuser %s", acquireTimeout, name)
	}
	return door, d.wrapIOError("nothing was started", err)
}

// openAndLockFile is OpenLocked that waits up to timeout for the lock.
func (d *Dir) openAndLockFile(ctx context.Context, name string, flag int, timeout time.Duration) (file, error) {
	deadline := time.Now().Add(timeout)
	for {
		file, err := d.fs.OpenLocked(name, flag)
		if !errors.Is(err, errFileLocked) || time.Now().After(deadline) {
			return file, err
		}
		if err := clock.Sleep(ctx, 2*time.Millisecond); err != nil {
			return nil, lifecycle.KindOf(err).Errorf("%w", err)
		}
	}
}

// lockTarget takes the target's lock, or returns an error that names the holder.
func (d *Dir) lockTarget(l *dirLease, last ownerInfo) error {
	file, err := d.fs.OpenLocked(d.targetFilePath(l.Target, "lock"), os.O_RDWR)
	if errors.Is(err, errFileLocked) {
		return contract.LockedByOwnerError(l.Target, last.Run, last.Owner)
	}
	if err != nil {
		return d.wrapIOError("nothing was started", err)
	}
	l.lock = file
	return nil
}

// checkLastRunFinished refuses a target whose last run is unfinished, because that run may have
// left the target half changed.
func (d *Dir) checkLastRunFinished(l *dirLease, last ownerInfo) error {
	if last.Run == "" || last.Run == l.Run {
		return nil
	}
	recs, _, err := d.readRunFile(last.Run)
	if err != nil {
		return err
	}
	if !isFinished(recs) {
		return contract.UnfinishedRunError(l.Target, last.Run, cmp.Or(last.Owner, recs[len(recs)-1].Actor))
	}
	return nil
}

// openAndRepairRunFile opens the run's file for appending, removes a torn last line, and syncs the
// rest to disk.
func (d *Dir) openAndRepairRunFile(l *dirLease, last ownerInfo) error {
	name := d.runFilePath(l.Run)
	file, err := d.fs.OpenLocked(name, os.O_RDWR|os.O_APPEND)
	if errors.Is(err, errFileLocked) { // held for another target, or somebody removed the target's lock file
		owner := "another process"
		if last.Run == l.Run {
			owner = last.Owner
		}
		return contract.LockedByOwnerError("run "+l.Run, l.Run, owner)
	}
	if err != nil {
		return d.wrapIOError("nothing was started", err)
	}
	l.file = file
	data, err := io.ReadAll(file)
	if err != nil {
		return d.wrapIOError("nothing was started", err)
	}
	recs, size, err := parseRecords(name, l.Run, data)
	if err != nil {
		return err
	}
	if len(recs) > 0 {
		if plan := recs[0].Plan; plan != nil && plan.LeaseTarget() != l.Target {
			return contract.TargetMismatchError(l.Run, plan.LeaseTarget(), l.Target)
		}
		l.Epoch = recs[len(recs)-1].Epoch
	}
	if size < int64(len(data)) {
		if err := file.Truncate(size); err != nil {
			return d.wrapIOError("nothing was started", err)
		}
	}
	l.size, l.rev = size, int64(len(recs))
	return d.wrapIOError("nothing was started", cmp.Or(file.Sync(), d.syncDir(filepath.Dir(name))))
}

// incrementEpoch gives the lease the target's next epoch, durably.
func (d *Dir) incrementEpoch(l *dirLease, last ownerInfo) error {
	l.Epoch = max(l.Epoch, last.Epoch) + 1
	err := d.publishOwner(l)
	if err == nil && last.Run == "" { // the process that made the target's directory may have died before syncing it
		err = d.syncDir(filepath.Join(d.path, "targets"))
	}
	return d.wrapIOError("nothing was started", err)
}

// writeJSONAtomically makes v the JSON of a file, durably. A new file is renamed over the old one,
// so that a crash never leaves half a file.
func (d *Dir) writeJSONAtomically(name string, v any) error {
	err := d.writeJSON(name+".tmp", v)
	if err == nil {
		err = d.fs.Rename(name+".tmp", name)
	}
	if err == nil {
		err = d.syncDir(filepath.Dir(name))
	}
	return err
}

func (d *Dir) writeJSON(name string, v any) error {
	text, err := json.Marshal(v)
	if err != nil {
		return err
	}
	file, err := d.fs.Open(name, os.O_WRONLY|os.O_CREATE|os.O_TRUNC)
	if err != nil {
		return err
	}
	err = writeAll(file, append(text, '\n'))
	if err == nil {
		err = file.Sync()
	}
	return cmp.Or(err, file.Close())
}

// readLastOwner returns the last owner of target, or the zero ownerInfo when there was none.
func (d *Dir) readLastOwner(target string) (who ownerInfo, err error) {
	name := d.targetFilePath(target, "owner")
	data, err := d.readFile(name)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return ownerInfo{}, nil
	case err != nil:
		return ownerInfo{}, d.wrapIOError("nothing was written", err)
	}
	return parseOwnerFile(name, target, data)
}

func parseOwnerFile(name, target string, data []byte) (who ownerInfo, err error) {
	if err := json.Unmarshal(data, &who); err != nil {
		return ownerInfo{}, lifecycle.Internal.Errorf("%s: %w", name,
			newCorruptionError("the JSON is malformed: %v", err))
	}
	if who.Target != target || lifecycle.CheckRunID(who.Run) != nil {
		return ownerInfo{}, lifecycle.Internal.Errorf("%s: %w", name,
			newCorruptionError("it names target %q and run %q", who.Target, who.Run))
	}
	return who, nil
}

// Append implements [Journal]. If the disk is full, Append removes the partial record,
// and the error is [lifecycle.Unavailable]. If the removal or fsync fails, the error is
// [lifecycle.Unknown], and every later Append of this lease fails: release the lease, and resume
// the run.
func (d *Dir) Append(ctx context.Context, lease Lease, rec Record) error {
	return lifecycle.Wrap(d.appendRecord(ctx, lease, rec), contract.TargetNameIfValid(lease.Target))
}

func (d *Dir) appendRecord(ctx context.Context, lease Lease, rec Record) error {
	return d.withValidLease(ctx, lease, func(l *dirLease) error {
		rec, line, err := encodeRecord(lease, l.rev+1, rec)
		if err != nil {
			return err
		}
		if err := d.updateIndexForRecord(l, rec); err != nil {
			return d.wrapIOError(fmt.Sprintf("the %s record was not written", rec.Type), err)
		}
		if err := d.writeRecordLine(l, rec, line); err != nil {
			return err
		}
		if !l.listedOpen {
			_ = d.fs.Remove(d.openRunMarkerPath(l.Run)) // readers skip a stale entry
		}
		return nil
	})
}

// CheckLease implements [Journal].
func (d *Dir) CheckLease(ctx context.Context, lease Lease) error {
	err := d.withValidLease(ctx, lease, func(*dirLease) error { return nil })
	return lifecycle.Wrap(err, contract.TargetNameIfValid(lease.Target))
}

// withValidLease calls f if the lease is valid. The lease cannot be released during the call.
func (d *Dir) withValidLease(ctx context.Context, lease Lease, f func(*dirLease) error) error {
	if err := cmp.Or(d.checkPathIsSet(), ctx.Err()); err != nil {
		return err
	}
	l := d.findHeldLease(lease)
	if l == nil {
		return contract.LeaseLostError(lease.Run, lease.Epoch)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.file == nil { // released in the meantime
		return contract.LeaseLostError(lease.Run, lease.Epoch)
	}
	if l.broken != nil {
		return lifecycle.Unavailable.Errorf(
			"nothing was written, because an earlier record of run %s may be incomplete (%v): "+
				"check the file system of %s and resume the run", lease.Run, l.broken, d.path)
	}
	if !l.file.IsStillAtPath() {
		return d.errDirReplaced(d.runFilePath(lease.Run))
	}
	if err := d.checkLeaseNotSuperseded(lease); err != nil {
		return err
	}
	return f(l)
}

// checkLeaseNotSuperseded reads the owner file again, and so detects another owner even if
// somebody has removed the lock files.
func (d *Dir) checkLeaseNotSuperseded(lease Lease) error {
	who, err := d.readLastOwner(lease.Target)
	if err != nil {
		return err
	}
	if who.Run != lease.Run || who.Epoch != lease.Epoch {
		return contract.LeaseLostError(lease.Run, lease.Epoch)
	}
	return nil
}

func (d *Dir) writeRecordLine(l *dirLease, rec Record, line []byte) error {
	if err := writeAll(l.file, line); err != nil {
		return d.truncatePartialRecord(l, rec, err)
	}
	if err := l.syncFile(); err != nil {
		// After a failed fsync the kernel's copy of the file may differ from the disk, and a second
		// fsync would not report that.
		_ = l.file.Truncate(l.size)
		return d.markLeaseBroken(l, rec, err)
	}
	l.size += int64(len(line))
	l.rev = rec.Rev
	return nil
}

func (l *dirLease) syncFile() error {
	return l.file.Sync()
}

// truncatePartialRecord removes the partial record that a failed write left.
func (d *Dir) truncatePartialRecord(l *dirLease, rec Record, cause error) error {
	err := l.file.Truncate(l.size)
	if err == nil {
		err = l.file.Sync()
	}
	if err != nil {
		return d.markLeaseBroken(l, rec, fmt.Errorf("%w, and removing the partial record failed: %w", cause, err))
	}
	what := fmt.Sprintf("the %s record was not written", rec.Type)
	if rec.Type == RecordIntent {
		what = "the step was not started"
	}
	return d.wrapIOError(what, cause)
}

func (d *Dir) markLeaseBroken(l *dirLease, rec Record, cause error) error {
	l.broken = cause
	return lifecycle.Unknown.Errorf("the %s record may or may not be in %s: check the file system and resume the run, "+
		"which checks the node: %w", rec.Type, d.runFilePath(l.Run), cause)
}

// Release releases the target, even when ctx is canceled, so that a program that is being stopped
// can release its targets.
func (d *Dir) Release(_ context.Context, lease Lease) error {
	d.mu.Lock()
	l := d.held[lease.Run]
	if l == nil || l.Lease != lease {
		d.mu.Unlock()
		return nil
	}
	delete(d.held, lease.Run)
	d.mu.Unlock()
	return lifecycle.Wrap(
		d.wrapIOError("the lock ends with this process", l.close()),
		contract.TargetNameIfValid(lease.Target),
	)
}

// close closes the lease's files. The owner file is last, so a run without an owner can be
// acquired.
func (l *dirLease) close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	var err error
	if l.file != nil {
		err = l.file.Close()
		l.file = nil
	}
	if l.lock != nil {
		err = cmp.Or(l.lock.Close(), err)
		l.lock = nil
	}
	if l.owner != nil {
		err = cmp.Or(err, l.owner.Close())
		l.owner = nil
	}
	return err
}

func (d *Dir) findHeldLease(lease Lease) *dirLease {
	d.mu.Lock()
	defer d.mu.Unlock()
	if l := d.held[lease.Run]; l != nil && l.Lease == lease {
		return l
	}
	return nil
}

// Records implements [Journal].
func (d *Dir) Records(ctx context.Context, run string) ([]Record, error) {
	recs, err := d.readRecords(ctx, run)
	return recs, lifecycle.Wrap(err, "")
}

func (d *Dir) readRecords(ctx context.Context, run string) ([]Record, error) {
	if err := cmp.Or(d.checkPathIsSet(), lifecycle.CheckRunID(run), ctx.Err()); err != nil {
		return nil, err
	}
	recs, _, err := d.readRunFile(run)
	if err == nil && len(recs) == 0 {
		err = contract.RunNotFoundError(run)
	}
	return recs, err
}

// readRunFile returns the records of a run. A run that never began has none. For a corrupt run, the
// intact records come with the error.
func (d *Dir) readRunFile(run string) ([]Record, int64, error) {
	data, err := d.readFile(d.runFilePath(run))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, 0, nil
	}
	if err != nil {
		return nil, 0, d.wrapIOError("the records cannot be read", err)
	}
	return parseRecords(d.runFilePath(run), run, data)
}

func (d *Dir) listRunIDs() ([]string, error) {
	names, err := d.fs.ReadDir(filepath.Join(d.path, "runs"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, d.wrapIOError("the runs cannot be read", err)
	}
	var runs []string
	for _, name := range names {
		if run, ok := strings.CutSuffix(name, ".jsonl"); ok && lifecycle.CheckRunID(run) == nil {
			runs = append(runs, run)
		}
	}
	return runs, nil
}

func (d *Dir) checkPathIsSet() error {
	if d == nil || d.path == "" || d.fs == nil {
		return lifecycle.Invalid.Errorf("the path of the journal's directory is empty: give NewDir a path")
	}
	return nil
}

func (d *Dir) runFilePath(run string) string { return filepath.Join(d.path, "runs", run+".jsonl") }

func (d *Dir) targetFilePath(target, name string) string {
	return filepath.Join(d.path, "targets", target, name)
}

func (d *Dir) requestFilePath(run string) string {
	return filepath.Join(d.path, "requests", run+".jsonl")
}

// makeDirs creates missing directories, durably.
func (d *Dir) makeDirs(names ...string) error {
	for _, name := range names {
		if err := d.mkdirAll(filepath.Join(d.path, name)); err != nil {
			return d.wrapIOError("nothing was written", err)
		}
	}
	// Sync existing directories too: the process that made them may have died before it did.
	return d.wrapIOError("nothing was written", d.syncDir(d.path))
}

func (d *Dir) mkdirAll(name string) error {
	err := d.fs.Mkdir(name)
	parent := filepath.Dir(name)
	if errors.Is(err, fs.ErrNotExist) && parent != name {
		if err := d.mkdirAll(parent); err != nil {
			return err
		}
		err = d.fs.Mkdir(name)
	}
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return d.syncDir(parent)
}

func (d *Dir) syncDir(name string) error {
	dir, err := d.fs.Open(name, os.O_RDONLY)
	if err != nil {
		return err
	}
	return cmp.Or(dir.Sync(), dir.Close())
}

func (d *Dir) readFile(name string) ([]byte, error) {
	file, err := d.fs.Open(name, os.O_RDONLY)
	if err != nil {
		return nil, err
	}
	data, err := io.ReadAll(file)
	return data, cmp.Or(err, file.Close())
}

func writeAll(w io.Writer, data []byte) error {
	n, err := w.Write(data)
	if err == nil && n < len(data) {
		err = io.ErrShortWrite
	}
	return err
}

// wrapIOError adds the outcome, a kind and the next thing to do to an error of the file system.
// Errors that have a kind, and nil, are returned unchanged.
func (d *Dir) wrapIOError(outcome string, err error) error {
	var known *lifecycle.Error
	switch {
	case err == nil:
		return nil
	case errors.As(err, &known):
		return err
	case errors.Is(err, fs.ErrPermission):
		return lifecycle.Denied.Errorf("%s: check the owner and mode of %s: %w", outcome, d.path, err)
	case isDiskFull(err) || errors.Is(err, io.ErrShortWrite):
		return lifecycle.Unavailable.Errorf("%s: free space in %s and resume: %w", outcome, d.path, err)
	}
	return lifecycle.Unavailable.Errorf("%s: check the file system of %s and resume: %w", outcome, d.path, err)
}

// Members returns no members, even for a directory on a network file system.
func (*Dir) Members(context.Context) ([]Member, error) { return nil, nil }
