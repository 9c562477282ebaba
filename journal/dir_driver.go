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

// publishDriver replaces the target's driver file, durably. The new file is locked before it gets
// its name, so a reader that tests the lock never competes with a driver.
func (j *Dir) publishDriver(l *dirLease) error {
	name := j.targetFilePath(l.Target, "driver")
	if err := j.writeJSON(name+".tmp", driverInfo{l.Target, l.Run, l.Owner, l.Epoch, time.Now().UTC()}); err != nil {
		return err
	}
	locked, err := j.fs.OpenLocked(name+".tmp", os.O_RDWR)
	if err != nil {
		return err
	}
	l.driver = locked
	if err := j.fs.Rename(name+".tmp", name); err != nil {
		return err
	}
	return j.syncDir(filepath.Dir(name))
}

// Driver implements [Journal]. The death of a process shows at once.
func (j *Dir) Driver(ctx context.Context, run string) (owner string, err error) {
	recs, err := j.readRecords(ctx, run)
	if err != nil && !errors.Is(err, lifecycle.NotFound) {
		return "", lifecycle.Wrap(err, "")
	}
	if isFinished(recs) || recs[0].Plan == nil {
		return "", nil
	}
	who, err := j.readLiveDriver(recs[0].Plan.LeaseTarget())
	if err != nil || who.Run != run {
		return "", lifecycle.Wrap(j.wrapIOError("the driver cannot be read", err), "")
	}
	return who.Owner, nil
}

// readLiveDriver returns the zero driverInfo if no process drives the target.
func (j *Dir) readLiveDriver(target string) (driverInfo, error) {
	name := j.targetFilePath(target, "driver")
	file, err := j.fs.Open(name, os.O_RDONLY)
	if errors.Is(err, fs.ErrNotExist) {
		return driverInfo{}, nil
	}
	if err != nil {
		return driverInfo{}, err
	}
	defer file.Close()
	data, unread := io.ReadAll(file)
	isLocked, err := file.IsLocked()
	if err = cmp.Or(unread, err); err != nil || !isLocked {
		return driverInfo{}, err
	}
	return parseDriverFile(name, target, data)
}
