package journal_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/ncnkit/lifecycle/journal"
)

// faultConfig sets how a faultFS fails. The zero value injects no faults.
type faultConfig struct {
	freeBytes     *int  // the number of bytes that a write can store; nil means no limit
	write         error // returned by a write that exceeds freeBytes; nil makes it a silent short write
	sync          error
	truncate      error
	truncateAfter int   // the number of Truncate calls that succeed first
	readOnly      error // returned by every call that would change something
	countdown     int   // makes the nth call of any kind fail with EIO

	fired   bool   // countdown has reached zero
	firedAt string // the path of the call that failed
}

// faultFS is the real file system with faults, and records which files have unsynced data.
type faultFS struct {
	journal.FS
	faults faultConfig
	syncs  []string
	opened []string
	dirty  map[string]bool
	noSync bool
}

func newFaultFS() *faultFS {
	return &faultFS{FS: journal.OSFS(), dirty: map[string]bool{}}
}

func (f *faultFS) hasFaultFired() bool { return f.faults.fired }

func (f *faultFS) unsyncedFiles() []string {
	var names []string
	for name, dirty := range f.dirty {
		if dirty {
			names = append(names, name)
		}
	}
	return names
}

// callFault counts a call, and returns an error if it is the one that should fail.
func (f *faultFS) callFault(name string) error {
	if f.faults.countdown == 0 {
		return nil
	}
	f.faults.countdown--
	if f.faults.countdown > 0 {
		return nil
	}

	f.faults.fired, f.faults.firedAt = true, name
	return &fs.PathError{Op: "fault", Path: name, Err: syscall.EIO}
}

// writeFault is callFault for a call that changes the file system.
func (f *faultFS) writeFault(name string) error {
	if err := f.callFault(name); err != nil {
		return err
	}
	if f.faults.readOnly != nil {
		return &fs.PathError{Op: "fault", Path: name, Err: f.faults.readOnly}
	}
	return nil
}

func (f *faultFS) Open(name string, flags int) (journal.File, error) {
	return f.openWithFaults(name, flags, f.FS.Open)
}

func (f *faultFS) OpenLocked(name string, flags int) (journal.File, error) {
	return f.openWithFaults(name, flags|os.O_CREATE, f.FS.OpenLocked)
}

func (f *faultFS) openWithFaults(
	name string, flags int, open func(string, int) (journal.File, error),
) (journal.File, error) {
	f.opened = append(f.opened, name)
	fault := f.writeFault
	if flags == os.O_RDONLY {
		fault = f.callFault
	}
	if err := fault(name); err != nil {
		return nil, err
	}

	if _, err := os.Stat(name); flags&os.O_CREATE != 0 && err != nil {
		f.dirty[filepath.Dir(name)] = true
	}
	file, err := open(name, flags)
	if err != nil {
		return nil, err
	}
	return &faultFile{file, f, name}, nil
}

func (f *faultFS) Mkdir(name string) error {
	// On a read-only file system, mkdir reports EEXIST rather than EROFS.
	if err := f.writeFault(name); err != nil && !errors.Is(err, syscall.EROFS) {
		return err
	}

	err := f.FS.Mkdir(name)
	if err == nil {
		f.dirty[filepath.Dir(name)] = true
	}
	return err
}

func (f *faultFS) Rename(from, to string) error {
	if err := f.writeFault(from); err != nil {
		return err
	}
	if f.dirty[from] {
		return errors.New("renamed before it was synced")
	}

	f.dirty[filepath.Dir(to)] = true
	return f.FS.Rename(from, to)
}

func (f *faultFS) Remove(name string) error {
	if err := f.writeFault(name); err != nil {
		return err
	}
	return f.FS.Remove(name)
}

func (f *faultFS) ReadDir(name string) ([]string, error) {
	f.opened = append(f.opened, name)
	if err := f.callFault(name); err != nil {
		return nil, err
	}
	return f.FS.ReadDir(name)
}

type faultFile struct {
	journal.File
	fs   *faultFS
	name string
}

func (f *faultFile) Read(p []byte) (int, error) {
	if err := f.fs.callFault(f.name); err != nil {
		return 0, err
	}
	return f.File.Read(p)
}

func (f *faultFile) Write(p []byte) (int, error) {
	if err := f.fs.writeFault(f.name); err != nil {
		return 0, err
	}

	f.fs.dirty[f.name] = true
	if free := f.fs.faults.freeBytes; free != nil && *free < len(p) {
		n, err := f.File.Write(p[:*free])
		return n, errors.Join(err, f.fs.faults.write)
	}
	return f.File.Write(p)
}

func (f *faultFile) Truncate(size int64) error {
	if err := f.fs.writeFault(f.name); err != nil {
		return err
	}
	if f.fs.faults.truncate != nil {
		if f.fs.faults.truncateAfter == 0 {
			return f.fs.faults.truncate
		}
		f.fs.faults.truncateAfter--
	}

	f.fs.dirty[f.name] = true
	return f.File.Truncate(size)
}

func (f *faultFile) Sync() error {
	if err := f.fs.callFault(f.name); err != nil {
		return err
	}
	if f.fs.faults.sync != nil {
		return f.fs.faults.sync
	}

	f.fs.syncs = append(f.fs.syncs, f.name)
	f.fs.dirty[f.name] = false
	if f.fs.noSync {
		return nil
	}
	return f.File.Sync()
}
