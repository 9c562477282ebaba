//go:build darwin || dragonfly || freebsd || illumos || linux || netbsd || openbsd

package disruption

import (
	"os"
	"path/filepath"
	"syscall"

	"github.com/google/renameio/v2"

	"github.com/ncnkit/lifecycle"
)

// replace durably stores the result of update. It returns Conflict while another writer is active.
func (f File) replace(update func() ([]byte, error)) error {
	if err := os.MkdirAll(filepath.Dir(string(f)), 0o700); err != nil {
		return err
	}
	dir, err := os.Open(filepath.Dir(string(f)))
	if err != nil {
		return err
	}
	defer dir.Close() // releases the lock
	if err := syscall.Flock(int(dir.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		return lifecycle.Conflict.Errorf("cannot lock %s: %w", dir.Name(), err)
	}
	text, err := update()
	if err != nil {
		return err
	}
	if err := renameio.WriteFile(string(f), text, 0o600, renameio.WithTempDir(dir.Name())); err != nil {
		return err
	}
	return dir.Sync()
}
