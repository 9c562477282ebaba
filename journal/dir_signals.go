package journal

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal/internal/contract"
)

// signalTimeout limits the wait for another process that is writing a request about the same run,
// which usually takes milliseconds.
const signalTimeout = 10 * time.Second

// Signal implements [Journal].
func (d *Dir) Signal(ctx context.Context, run string, req Request) error {
	return lifecycle.Wrap(d.appendRequest(ctx, run, req), "")
}

func (d *Dir) appendRequest(ctx context.Context, run string, req Request) error {
	if err := cmp.Or(d.checkPathIsSet(), lifecycle.CheckRunID(run), ctx.Err()); err != nil {
		return err
	}
	line, err := encodeRequest(run, req)
	if err != nil {
		return err
	}

	recs, _, err := d.readRunFile(run)
	if err != nil {
		return err
	}
	if len(recs) == 0 {
		return contract.RunNotFoundError(run)
	}

	if err := d.makeDirs("requests"); err != nil {
		return err
	}
	file, err := d.lockRequestFile(ctx, run)
	if err != nil {
		return err
	}
	defer file.Close()

	if err := d.CheckNotMoved(); err != nil {
		return err
	}
	return d.writeRequest(file, run, line)
}

func (d *Dir) lockRequestFile(ctx context.Context, run string) (file, error) {
	name := d.requestFilePath(run)
	file, err := d.openAndLockFile(ctx, name, os.O_RDWR|os.O_APPEND, signalTimeout)
	if errors.Is(err, errFileLocked) {
		return nil, lifecycle.Unavailable.Errorf(
			"the request was not recorded: another process has been writing to %s for %v: find "+
				"it with fuser and end it", name, signalTimeout)
	}
	return file, d.wrapIOError("the request was not recorded", err)
}

func (d *Dir) writeRequest(file file, run string, line []byte) error {
	data, err := readUntilDamage(file)
	if err != nil {
		return d.wrapIOError("the request was not recorded", err)
	}
	_, size, err := parseRequests(d.requestFilePath(run), run, data)
	if err != nil {
		return err
	}
	if err := file.Truncate(size); err != nil { // removes a torn last line
		return d.wrapIOError("the request was not recorded", err)
	}

	if err := writeAll(file, line); err != nil {
		if truncateErr := file.Truncate(size); truncateErr != nil {
			return d.errRequestOutcomeUnknown(run,
				fmt.Errorf("%w, and removing the partial request failed: %w", err, truncateErr))
		}
		return d.wrapIOError("the request was not recorded", err)
	}

	if err := cmp.Or(file.Sync(), d.syncDir(filepath.Dir(d.requestFilePath(run)))); err != nil {
		return d.errRequestOutcomeUnknown(run, err)
	}
	return nil
}

func (d *Dir) errRequestOutcomeUnknown(run string, err error) error {
	return lifecycle.Unknown.Errorf(
		"the request may or may not be in %s: check the file system, then read that file: %w",
		d.requestFilePath(run), err)
}

// Signals implements [Journal].
func (d *Dir) Signals(ctx context.Context, run string) ([]Request, error) {
	reqs, err := d.readRequests(ctx, run)
	return reqs, lifecycle.Wrap(err, "")
}

func (d *Dir) readRequests(ctx context.Context, run string) ([]Request, error) {
	if err := cmp.Or(d.checkPathIsSet(), lifecycle.CheckRunID(run), ctx.Err()); err != nil {
		return nil, err
	}

	data, err := d.readFile(d.requestFilePath(run))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, d.wrapIOError("the requests cannot be read", err)
	}

	reqs, _, err := parseRequests(d.requestFilePath(run), run, data)
	return reqs, err
}
