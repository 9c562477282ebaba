package journal

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/ncnkit/lifecycle"
)

// MovedFile is the file in a journal's directory that marks the journal as moved.
const MovedFile = "moved"

// MovedError is the cause of every error returned by a journal that has been moved. Its Kind is
// [lifecycle.Precondition].
type MovedError struct {
	To   string    `json:"to"`   // as given to [Dir.Move]
	Time time.Time `json:"time"` // time of the first attempt; identifies the move
}

// ErrorType implements [lifecycle.DurableError].
func (*MovedError) ErrorType() string { return "journal.MovedError" }

// Error names the new location.
func (e *MovedError) Error() string {
	return fmt.Sprintf("the journal was moved to %s at %s; work there", e.To, e.Time.Format(time.RFC3339))
}

// CheckNotMoved returns an error with a [MovedError] if the journal was moved.
func (d *Dir) CheckNotMoved() error {
	if err := d.checkPathIsSet(); err != nil {
		return err
	}

	name := filepath.Join(d.path, MovedFile)
	text, err := d.readFile(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return d.wrapIOError("nothing was written", err)
	}

	var moved MovedError
	if err := json.Unmarshal(text, &moved); err != nil {
		return lifecycle.Internal.Errorf("%s: %w", name, newCorruptionError("the JSON is malformed: %v", err))
	}
	return lifecycle.Precondition.Errorf("%w", &moved)
}

// Move hands the journal over to another location, so that at most one copy is in use at any time.
// Move marks the directory as moved: from then on, Acquire and Signal fail with a [MovedError].
// Move then calls transfer, which must copy the directory without [MovedFile]. It may leave out
// index/ too.
//
// If transfer fails, the mark is removed unless the copy may exist, that is, unless the error is
// Unknown, Timeout or Canceled, or an earlier call has set the mark. Call Move again with the same
// location to finish. transfer then gets the same time, and must not overwrite a complete copy.
//
// Errors: Conflict (a program is executing a run or moving the journal), Precondition (the journal
// was moved to a different location), and those of transfer.
func (d *Dir) Move(ctx context.Context, to string, transfer func(ctx context.Context, began time.Time) error) error {
	return lifecycle.Wrap(d.markMovedAndTransfer(ctx, to, transfer), "")
}

func (d *Dir) markMovedAndTransfer(
	ctx context.Context, to string, transfer func(context.Context, time.Time) error,
) error {
	if err := cmp.Or(d.checkPathIsSet(), ctx.Err()); err != nil {
		return err
	}

	const lockTarget = "journal_move" // cannot collide: host names have no underscore
	if err := d.makeDirs(filepath.Join("targets", lockTarget)); err != nil {
		return err
	}
	gate, err := d.fs.OpenLocked(d.targetFilePath(lockTarget, "door"), os.O_RDWR)
	if errors.Is(err, errFileLocked) {
		return lifecycle.Conflict.Errorf("another program is moving the journal; wait for it to finish")
	}
	if err != nil {
		return d.wrapIOError("nothing was moved", err)
	}
	defer gate.Close()

	// Mark the journal, unless an earlier attempt has marked it for the same destination.
	name := filepath.Join(d.path, MovedFile)
	err = d.CheckNotMoved()
	mark, isRepeated := errors.AsType[*MovedError](err)
	switch {
	case err == nil:
		mark = &MovedError{To: to, Time: time.Now().UTC()}
		err = d.wrapIOError("nothing was moved", d.writeJSONAtomically(name, mark))
	case isRepeated && mark.To == to:
		err = nil
	default:
		return err
	}

	if err == nil {
		err = d.checkNoTargetLocked(ctx, lockTarget)
	}
	if err == nil {
		err = transfer(ctx, mark.Time)
	}
	if err == nil {
		return nil
	}

	kind := lifecycle.KindOf(err)
	copyMayExist := isRepeated || kind == lifecycle.Unknown || kind == lifecycle.Timeout || kind == lifecycle.Canceled
	if copyMayExist {
		return lifecycle.Unknown.Errorf("%w; the copy may exist: move the journal to the same place again, "+
			"or make sure that there is no copy, and remove %s", err, name)
	}
	return d.unmarkMoved(err)
}

// unmarkMoved removes the mark after a failed move. It returns moveErr, joined with any new error.
func (d *Dir) unmarkMoved(moveErr error) error {
	err := d.fs.Remove(filepath.Join(d.path, MovedFile))
	if errors.Is(err, fs.ErrNotExist) {
		return moveErr
	}

	err = cmp.Or(err, d.syncDir(d.path))
	return errors.Join(moveErr, d.wrapIOError("the journal stays marked as moved", err))
}

// checkNoTargetLocked refuses a journal in which a program holds a target, except for the named
// one.
func (d *Dir) checkNoTargetLocked(ctx context.Context, except string) error {
	targets, err := d.fs.ReadDir(filepath.Join(d.path, "targets"))
	if err != nil {
		return d.wrapIOError("nothing was moved", err)
	}

	for _, target := range targets {
		if target == except {
			continue
		}
		if err := d.checkTargetNotLocked(ctx, target); err != nil {
			return fmt.Errorf("%w; stop that program first", err)
		}
	}
	return nil
}

func (d *Dir) checkTargetNotLocked(ctx context.Context, target string) error {
	gate, err := d.lockAcquireGate(ctx, target)
	if err != nil {
		return err
	}
	defer gate.Close()

	last, _ := d.readLastOwner(target) // only for the error's text
	probe := &dirLease{Lease: Lease{Target: target}}
	return cmp.Or(d.lockTarget(probe, last), probe.close())
}
