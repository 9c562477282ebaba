package journal

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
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
func (j *Dir) Signal(ctx context.Context, run string, req Request) error {
	return lifecycle.Wrap(j.appendRequest(ctx, run, req), "")
}

func (j *Dir) appendRequest(ctx context.Context, run string, req Request) error {
	if err := cmp.Or(j.checkPathIsSet(), lifecycle.CheckRunID(run), ctx.Err()); err != nil {
		return err
	}
	line, err := encodeRequest(run, req)
	if err != nil {
		return err
	}
	if recs, _, err := j.readRunFile(run); err != nil {
		return err
	} else if len(recs) == 0 {
		return contract.RunNotFoundError(run)
	}
	if err := j.makeDirs("requests"); err != nil {
		return err
	}
	file, err := j.lockRequestFile(ctx, run)
	if err != nil {
		return err
	}
	defer file.Close()
	if err := j.CheckNotMoved(); err != nil {
		return err
	}
	return j.writeRequest(file, run, line)
}

func (j *Dir) lockRequestFile(ctx context.Context, run string) (file, error) {
	name := j.requestFilePath(run)
	file, err := j.openAndLockFile(ctx, name, os.O_RDWR|os.O_APPEND, signalTimeout)
	if errors.Is(err, errFileLocked) {
		return nil, lifecycle.Unavailable.Errorf(
			"the request was not recorded: another process has been writing to %s for %v: find "+
				"it with fuser and end it", name, signalTimeout)
	}
	return file, j.wrapIOError("the request was not recorded", err)
}

func (j *Dir) writeRequest(file file, run string, line []byte) error {
	data, err := io.ReadAll(file)
	if err != nil {
		return j.wrapIOError("the request was not recorded", err)
	}
	_, size, err := parseRequests(j.requestFilePath(run), run, data)
	if err != nil {
		return err
	}
	if err := file.Truncate(size); err != nil { // a torn tail
		return j.wrapIOError("the request was not recorded", err)
	}
	if err := writeAll(file, line); err != nil {
		if undo := file.Truncate(size); undo != nil {
			return j.errRequestOutcomeUnknown(run,
				fmt.Errorf("%w, and removing the partial request failed: %w", err, undo))
		}
		return j.wrapIOError("the request was not recorded", err)
	}
	if err := cmp.Or(file.Sync(), j.syncDir(filepath.Dir(j.requestFilePath(run)))); err != nil {
		return j.errRequestOutcomeUnknown(run, err)
	}
	return nil
}

func (j *Dir) errRequestOutcomeUnknown(run string, err error) error {
	return lifecycle.Unknown.Errorf(
		"the request may or may not be in %s: check the file system, then read that file: %w",
		j.requestFilePath(run), err)
}

// Signals implements [Journal].
func (j *Dir) Signals(ctx context.Context, run string) ([]Request, error) {
	reqs, err := j.readRequests(ctx, run)
	return reqs, lifecycle.Wrap(err, "")
}

func (j *Dir) readRequests(ctx context.Context, run string) ([]Request, error) {
	if err := cmp.Or(j.checkPathIsSet(), lifecycle.CheckRunID(run), ctx.Err()); err != nil {
		return nil, err
	}
	data, err := j.readFile(j.requestFilePath(run))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, j.wrapIOError("the requests cannot be read", err)
	}
	reqs, _, err := parseRequests(j.requestFilePath(run), run, data)
	return reqs, err
}
