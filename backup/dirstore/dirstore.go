package dirstore

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"syscall"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
)

// Config configures a store.
type Config struct {
	Dir string // created when the first object is stored
}

// dirStore is the Store of [New].
type dirStore struct {
	dir      string
	wrapFile func(*os.File) io.Writer // wraps the file that an object is written to, so that tests can make it fail
}

var _ backup.Store = (*dirStore)(nil)

// New returns a store in cfg.Dir, and does no I/O. Several processes may share the directory. An
// object is written to a temporary file, synced, and linked to its name. Temporary files left
// behind by a crash are removed after a day.
//
// Errors: Invalid for a key that [backup.CheckKey] refuses and for an empty Dir; Conflict for a key
// that exists or whose parent is an object; NotFound; Denied when the file system denies access;
// Unavailable when the disk is full or fails; Canceled or Timeout when the context ended.
func New(cfg Config) backup.Store {
	return &dirStore{dir: cfg.Dir, wrapFile: func(f *os.File) io.Writer { return f }}
}

// validateKey refuses an invalid key and an empty Dir.
func (s *dirStore) validateKey(key string) error {
	if err := s.checkConfigured(); err != nil {
		return err
	}
	return backup.CheckKey(key)
}

func (s *dirStore) checkConfigured() error {
	if s.dir == "" {
		return lifecycle.Invalid.Errorf("dirstore.Config.Dir is empty: name a directory")
	}
	return nil
}

// classifyError adds a kind and a remedy to a file system error.
func (s *dirStore) classifyError(err error) error {
	var known *lifecycle.Error
	switch {
	case err == nil || errors.As(err, &known):
		return err
	case errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded):
		return err
	case errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT):
		return lifecycle.Unavailable.Errorf("no space left in %s: remove old backups, or name another directory: %w",
			s.dir, err)
	case errors.Is(err, fs.ErrPermission):
		return lifecycle.Denied.Errorf(
			"this user has no access to %s, or its file system does not support hard links: check both: %w", s.dir, err)
	}
	return lifecycle.Unavailable.Errorf("the directory %s cannot be used: check its disk: %w", s.dir, err)
}

// isNotExist reports whether err means that the file or its directory does not exist.
func isNotExist(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR)
}

func newNotFoundError(key string) error {
	return lifecycle.NotFound.Errorf("there is no object %s", key)
}

// Sealer returns nil. To encrypt archives, see package agecrypt.
func (*dirStore) Sealer() backup.Sealer { return nil }
