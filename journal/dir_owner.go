package journal

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/ncnkit/lifecycle"
)

// publishOwner replaces the target's owner file, durably. The new file is locked before it gets
// its name, so a reader that tests the lock never competes with an owner.
func (d *Dir) publishOwner(l *dirLease) error {
	name := d.targetFilePath(l.Target, "owner")
	info := ownerInfo{Target: l.Target, Run: l.Run, Owner: l.Owner, Epoch: l.Epoch, Since: time.Now().UTC()}
	if err := d.writeJSON(name+".tmp", info); err != nil {
		return err
	}

	locked, err := d.fs.OpenLocked(name+".tmp", os.O_RDWR)
	if err != nil {
		return err
	}
	l.owner = locked

	if err := d.fs.Rename(name+".tmp", name); err != nil {
		return err
	}
	return d.syncDir(filepath.Dir(name))
}

// Owner implements [Journal]. It detects a dead process immediately.
func (d *Dir) Owner(ctx context.Context, run string) (owner string, err error) {
	recs, err := d.readRecords(ctx, run)
	if err != nil && !errors.Is(err, lifecycle.NotFound) {
		return "", lifecycle.Wrap(err, "")
	}
	if isFinished(recs) || recs[0].Plan == nil {
		return "", nil
	}

	info, err := d.readLiveOwner(recs[0].Plan.LeaseTarget())
	if err != nil {
		return "", lifecycle.Wrap(d.wrapIOError("the owner cannot be read", err), "")
	}
	if info.Run != run {
		return "", nil
	}
	return info.Owner, nil
}

// readLiveOwner returns the zero ownerInfo if no process holds the target's lease.
func (d *Dir) readLiveOwner(target string) (ownerInfo, error) {
	name := d.targetFilePath(target, "owner")
	file, err := d.fs.Open(name, os.O_RDONLY)
	if errors.Is(err, fs.ErrNotExist) {
		return ownerInfo{}, nil
	}
	if err != nil {
		return ownerInfo{}, err
	}
	defer file.Close()

	data, readErr := io.ReadAll(file)
	isLocked, lockErr := file.IsLocked()
	if err := cmp.Or(readErr, lockErr); err != nil {
		return ownerInfo{}, err
	}
	if !isLocked {
		return ownerInfo{}, nil
	}
	return parseOwnerFile(name, target, data)
}

// ownerInfo is the content of a target's owner file.
type ownerInfo struct {
	Target string    `json:"target"`
	Run    string    `json:"run"`
	Owner  string    `json:"owner"`
	Epoch  int64     `json:"epoch"`
	Since  time.Time `json:"since"`
}

// readLastOwner returns the last owner of target, or the zero ownerInfo when there was none.
func (d *Dir) readLastOwner(target string) (info ownerInfo, err error) {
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

func parseOwnerFile(name, target string, data []byte) (info ownerInfo, err error) {
	if err := json.Unmarshal(data, &info); err != nil {
		return ownerInfo{}, lifecycle.Internal.Errorf("%s: %w", name,
			newCorruptionError("the JSON is malformed: %v", err))
	}

	if info.Target != target || lifecycle.CheckRunID(info.Run) != nil {
		return ownerInfo{}, lifecycle.Internal.Errorf("%s: %w", name,
			newCorruptionError("it names target %q and run %q", info.Target, info.Run))
	}
	return info, nil
}
