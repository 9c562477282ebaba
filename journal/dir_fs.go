package journal

import (
	"cmp"
	"errors"
	"io"
	"os"

	"github.com/ncnkit/lifecycle/internal/sharedir"
)

// fileSystem is the file system of a [Dir], an interface so that tests can simulate full and
// failing disks.
type fileSystem interface {
	// Open opens a file, or a directory for Sync.
	Open(name string, flag int) (file, error)
	// OpenLocked is like Open, and takes an exclusive lock that lasts until Close or the end of the
	// process. It returns errFileLocked if the lock is already taken.
	OpenLocked(name string, flag int) (file, error)
	Mkdir(name string) error
	Rename(from, to string) error
	Remove(name string) error
	// ReadDir returns the names in a directory.
	ReadDir(name string) ([]string, error)
}

type file interface {
	io.ReadWriteCloser
	// IsStillAtPath reports whether the file's name still refers to this file.
	IsStillAtPath() bool
	// IsLocked reports whether another open file has the exclusive lock. If not, this file has a
	// shared lock until Close.
	IsLocked() (bool, error)
	Truncate(size int64) error
	Sync() error
}

var errFileLocked = errors.New("another process holds the lock")

// osFS creates files and directories by the rules of package sharedir for the directory root. Every
// change to a journal begins with Mkdir or OpenLocked, so the wrong account changes nothing.
type osFS struct{ root string }

func (o osFS) openFile(name string, flag int) (*os.File, error) {
	if flag&os.O_CREATE == 0 {
		return os.OpenFile(name, flag, 0)
	}
	access, err := sharedir.Check(o.root)
	if err != nil {
		return nil, err
	}
	return access.OpenFile(name, flag)
}

func (o osFS) Open(name string, flag int) (file, error) {
	f, err := o.openFile(name, flag)
	if err != nil {
		return nil, err
	}
	return osFile{f}, nil
}

func (o osFS) OpenLocked(name string, flag int) (file, error) {
	for range 3 {
		f, err := o.openFile(name, flag|os.O_CREATE)
		if err != nil {
			return nil, err
		}
		if err := lockFile(f); err != nil {
			_ = f.Close()
			return nil, err
		}

		if file := (lockedFile{osFile{f}}); file.IsStillAtPath() {
			return file, nil
		}
		_ = f.Close() // the file was removed in the meantime, so its lock protects nothing
	}
	return nil, errFileLocked
}

func (o osFS) Mkdir(name string) error {
	access, err := sharedir.Check(o.root)
	if err != nil {
		return err
	}
	return access.Mkdir(name)
}

func (osFS) Rename(from, to string) error { return os.Rename(from, to) }

func (osFS) Remove(name string) error { return os.Remove(name) }

func (osFS) ReadDir(name string) ([]string, error) {
	entries, err := os.ReadDir(name)
	names := make([]string, len(entries))
	for i, e := range entries {
		names[i] = e.Name()
	}
	return names, err
}

type osFile struct{ *os.File }

func (f osFile) IsStillAtPath() bool {
	opened, err := f.Stat()
	if err != nil {
		return false
	}
	found, err := os.Stat(f.Name())
	return err == nil && os.SameFile(opened, found)
}

// lockedFile unlocks before it closes. A child process that is being forked still has the
// descriptor until it executes its program, and would keep the lock that long.
type lockedFile struct{ osFile }

func (f lockedFile) Close() error {
	return cmp.Or(unlockFile(f.File), f.File.Close())
}
