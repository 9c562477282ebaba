//go:build darwin || dragonfly || freebsd || illumos || linux || netbsd || openbsd

package disruption

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/google/renameio/v2"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/sharedir"
)

// replace durably stores the result of update. It returns Conflict while another writer is active.
func (f File) replace(update func() ([]byte, error)) error {
	access, err := sharedir.Check(filepath.Dir(string(f)))
	if err != nil {
		return err
	}
	if err := f.checkMayReplace(); err != nil {
		return err
	}
	dir, err := lockDir(filepath.Dir(string(f)))
	if err != nil {
		return err
	}
	defer dir.Close() // releases the lock

	text, err := update()
	if err != nil {
		return err
	}
	if err := f.write(dir, text, access.FileMode()); err != nil {
		return classifyFileError(err)
	}
	if err := dir.Sync(); err != nil {
		return lifecycle.Unknown.Errorf("%w", err)
	}
	return nil
}

// lockDir locks the directory rather than the file, because each write replaces the file.
func lockDir(name string) (*os.File, error) {
	if err := os.MkdirAll(name, 0o700); err != nil {
		return nil, classifyFileError(err)
	}
	dir, err := os.Open(name)
	if err != nil {
		return nil, classifyFileError(err)
	}

	err = syscall.Flock(int(dir.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	if err == nil {
		return dir, nil
	}
	_ = dir.Close()
	if errors.Is(err, syscall.EWOULDBLOCK) {
		return nil, lifecycle.Conflict.Errorf("another process has locked %s", name)
	}
	return nil, lifecycle.Invalid.Errorf("cannot lock %s: %w; keep the lock file on a local file system", name, err)
}

func (f File) write(dir *os.File, text []byte, mode fs.FileMode) error {
	pending, err := renameio.NewPendingFile(string(f),
		renameio.WithTempDir(dir.Name()), renameio.WithStaticPermissions(mode))
	if err != nil {
		return err
	}
	defer func() { _ = pending.Cleanup() }()

	if _, err := pending.Write(text); err != nil {
		return err
	}
	return pending.CloseAtomicallyReplace()
}

// checkMayReplace tests the file's directory, or else its nearest parent that exists. It rejects a
// symbolic link, because replacing the link would split the table in two.
func (f File) checkMayReplace() error {
	if target, err := os.Readlink(string(f)); err == nil {
		return lifecycle.Invalid.Errorf("the lock file %s is a symbolic link; use %s instead", f, target)
	}

	const writeAndSearch = 0o3
	for dir := filepath.Dir(string(f)); ; dir = filepath.Dir(dir) {
		err := syscall.Access(dir, writeAndSearch)
		if err == nil {
			return nil
		}
		if !errors.Is(err, fs.ErrNotExist) || dir == filepath.Dir(dir) {
			return classifyFileError(&fs.PathError{Op: "write to", Path: dir, Err: err})
		}
	}
}
