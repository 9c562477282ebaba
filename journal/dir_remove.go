package journal

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal/internal/contract"
)

// Remove implements [Journal]. After a crash, the run has either all its records or none.
func (d *Dir) Remove(ctx context.Context, h RunSummary) error {
	return lifecycle.Wrap(d.removeRun(ctx, h), "")
}

func (d *Dir) removeRun(ctx context.Context, summary RunSummary) error {
	recs, err := d.readRecords(ctx, summary.Run)
	if err != nil {
		return err
	}
	if recs[0].Plan == nil {
		return lifecycle.Internal.Errorf("%s: %w", d.runFilePath(summary.Run), newCorruptionError("it has no plan"))
	}

	// No process can continue the run during the removal, because Acquire needs the same gate.
	gate, err := d.lockAcquireGate(ctx, recs[0].Plan.LeaseTarget())
	if err != nil {
		return err
	}
	defer gate.Close()

	file, err := d.fs.OpenLocked(d.runFilePath(summary.Run), os.O_RDWR)
	if errors.Is(err, errFileLocked) {
		return contract.LockedByOwnerError("run "+summary.Run, summary.Run, "")
	}
	if err != nil {
		return d.wrapIOError("the run was kept", err)
	}
	defer file.Close()

	// The run may have changed before it was locked.
	recs, _, err = d.readRunFile(summary.Run)
	if err != nil {
		return err
	}
	if err := checkRemovable(summary, recs); err != nil {
		return err
	}

	if err := d.removeRunFiles(summary.Run); err != nil {
		return d.wrapIOError("the run was kept", err)
	}
	d.removeIndexFiles(SummaryOf(recs))
	return nil
}

// removeRunFiles removes the requests before the records. Otherwise, after a crash, the next run
// with the same ID would receive the old requests.
func (d *Dir) removeRunFiles(run string) error {
	requests := d.requestFilePath(run)
	err := d.fs.Remove(requests)
	if err == nil {
		err = d.syncDir(filepath.Dir(requests))
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	return d.fs.Remove(d.runFilePath(run))
}

// removeIndexFiles removes a run from the index, once the run cannot come back after a crash.
// Errors are ignored, because readers skip stale entries.
func (d *Dir) removeIndexFiles(summary RunSummary) {
	if d.syncDir(filepath.Join(d.path, "runs")) != nil {
		return
	}
	for _, name := range append(d.indexPathsOfRun(summary), d.openRunMarkerPath(summary.Run)) {
		_ = d.fs.Remove(name)
	}
}
