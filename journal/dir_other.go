//go:build !(darwin || dragonfly || freebsd || illumos || linux || netbsd || openbsd)

package journal

import (
	"fmt"
	"os"
	"runtime"
)

// lockFile fails, because this system has no lock that reliably ends with its process. Records can
// still be read.
func lockFile(*os.File) error {
	return fmt.Errorf("a directory journal cannot be written on %s: use a Unix system", runtime.GOOS)
}

func (osFile) IsLocked() (bool, error) { return false, nil }

func unlockFile(*os.File) error { return nil }

func isDiskFull(error) bool { return false }
