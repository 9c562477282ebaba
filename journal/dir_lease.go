package journal

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal/internal/contract"
)

// dirLease is a lease that this process holds.
type dirLease struct {
	Lease
	lock  file // targets/<target>/lock, locked
	owner file // targets/<target>/owner, locked

	mu     sync.Mutex
	file   file  // runs/<run>.jsonl, for appending, locked too; nil after Release
	size   int64 // bytes of file, all of them whole records
	rev    int64 // revision of the last record
	broken error // an Append failed, and may have written a record

	listedOpen bool // this lease has made the entry in index/open durable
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

	gate, err := d.lockAcquireGate(ctx, target)
	if err != nil {
		return Lease{}, err
	}
	defer gate.Close()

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
	// Checked with the lock held, so that either Move sees the lock or this call sees the mark.
	if err := d.CheckNotMoved(); err != nil {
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
	root := d.rootDir
	d.mu.Unlock()
	if root != nil && !root.IsStillAtPath() {
		return d.errDirReplaced(d.path)
	}

	if err := d.makeDirs("runs", filepath.Join("targets", target)); err != nil {
		return err
	}
	if root != nil {
		return nil
	}

	root, err := d.fs.Open(d.path, os.O_RDONLY)
	if err != nil {
		return d.wrapIOError("nothing was started", err)
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	if d.rootDir == nil {
		d.rootDir = root
		return nil
	}
	return root.Close()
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
	gate, err := d.openAndLockFile(ctx, name, os.O_RDWR, acquireTimeout)
	if errors.Is(err, errFileLocked) {
		return nil, lifecycle.Unavailable.Errorf(
			"nothing was started: other processes have been trying to lock the target for %v: try "+
				"again, and if that does not help, find them with fuser %s", acquireTimeout, name)
	}
	return gate, d.wrapIOError("nothing was started", err)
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
	if errors.Is(err, errFileLocked) { // held for another target, or the target's lock file was removed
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

	data, err := readUntilDamage(file)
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

	l.size = size
	l.rev = int64(len(recs))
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

// checkLeaseNotSuperseded reads the owner file again, and so detects another owner even if the lock
// files were removed.
func (d *Dir) checkLeaseNotSuperseded(lease Lease) error {
	info, err := d.readLastOwner(lease.Target)
	if err != nil {
		return err
	}
	if info.Run != lease.Run || info.Epoch != lease.Epoch {
		return contract.LeaseLostError(lease.Run, lease.Epoch)
	}
	return nil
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

	err := d.wrapIOError("the lock ends with this process", l.close())
	return lifecycle.Wrap(err, contract.TargetNameIfValid(lease.Target))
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
