// Package atomicfile creates files that are complete or absent, even after a crash, and that never
// replace another file. To replace a file, use github.com/google/renameio.
package atomicfile

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"strings"
	"syscall"
	"time"
)

// abandonedAge is the age at which a temporary file counts as left by a crash.
const abandonedAge = 24 * time.Hour

// The errors for a name that is taken.
var (
	ErrExists       = errors.New("the file exists")
	ErrParentIsFile = errors.New("a parent of the name is a file")
)

// Create calls write with a temporary file, syncs the file, links it to name, and syncs all
// directories of name. If name exists from the start, Create does not call write. The file gets the
// permissions perm. New directories also get the execute bit wherever perm has the read bit.
//
// tempPrefix is the beginning of the temporary file's path in root, such as ".tmp/" or
// "dir/.part-". Create removes files with this prefix that are a day old. The file system must
// support hard links.
func Create(root *os.Root, name, tempPrefix string, perm fs.FileMode, write func(*os.File) error) error {
	if _, err := root.Lstat(name); err == nil { // only an optimization: Link is the atomic check
		return ErrExists
	}

	removeStaleTempFiles(root, tempPrefix)
	temp := tempPrefix + rand.Text()
	if err := makeParents(root, temp, perm); err != nil {
		return err
	}
	f, err := root.OpenFile(temp, os.O_WRONLY|os.O_CREATE|os.O_EXCL, perm)
	if err != nil {
		return err
	}
	defer root.Remove(temp)
	defer f.Close() // if write fails or panics

	if err := write(f); err != nil {
		return err
	}
	if err := errors.Join(f.Sync(), f.Close()); err != nil {
		return err
	}

	if err := makeParents(root, name, perm); err != nil {
		return err
	}
	if err := root.Link(temp, name); errors.Is(err, fs.ErrExist) {
		return ErrExists
	} else if err != nil {
		return err
	}
	if err := syncParents(root, name); err != nil {
		return errors.Join(err, root.Remove(name))
	}
	return nil
}

func makeParents(root *os.Root, name string, perm fs.FileMode) error {
	executeBits := (perm & 0o444) >> 2
	err := root.MkdirAll(path.Dir(name), perm|executeBits)
	if errors.Is(err, fs.ErrExist) || errors.Is(err, syscall.ENOTDIR) {
		return fmt.Errorf("%w: %w", ErrParentIsFile, err)
	}
	return err
}

func syncParents(root *os.Root, name string) error {
	for name != "." {
		name = path.Dir(name)
		if err := SyncDir(root, name); err != nil {
			return err
		}
	}
	return nil
}

// SyncDir makes the creation and removal of files in dir durable.
func SyncDir(root *os.Root, dir string) error {
	f, err := root.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

// removeStaleTempFiles ignores errors, because temporary files do no harm.
func removeStaleTempFiles(root *os.Root, tempPrefix string) {
	dir, prefix := path.Split(tempPrefix)
	if info, err := root.Stat(path.Clean(dir)); err != nil || !info.IsDir() { // opening a pipe would wait
		return
	}

	entries, _ := fs.ReadDir(root.FS(), path.Clean(dir))
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), prefix) {
			continue
		}
		if info, err := e.Info(); err == nil && time.Since(info.ModTime()) > abandonedAge {
			_ = root.Remove(dir + e.Name())
		}
	}
}
