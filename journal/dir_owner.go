package journal

import (
	"cmp"
	"context"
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
	if err := d.writeJSON(name+".tmp", ownerInfo{l.Target, l.Run, l.Owner, l.Epoch, time.Now().UTC()}); err != nil {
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
	who, err := d.readLiveOwner(recs[0].Plan.LeaseTarget())
	if err != nil || who.Run != run {
		return "", lifecycle.Wrap(d.wrapIOError("the owner cannot be read", err), "")
	}
	return who.Owner, nil
}

// readLiveOwner returns the zero ownerInfo if no process runs the target.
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
	data, unread := io.ReadAll(file)
	isLocked, err := file.IsLocked()
	if err = cmp.Or(unread, err); err != nil || !isLocked {
		return ownerInfo{}, err
	}
	return parseOwnerFile(name, target, data)
}
