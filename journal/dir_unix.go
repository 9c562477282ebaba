//go:build darwin || dragonfly || freebsd || illumos || linux || netbsd || openbsd

package journal

import (
	"errors"
	"os"
	"syscall"
)

// lockFile takes an exclusive lock on f without waiting. The lock belongs to the open file: a
// second open in this process is refused like one in another process. The lock ends with the
// process, however the process dies.
func lockFile(f *os.File) error {
	err := callFlock(f, syscall.LOCK_EX|syscall.LOCK_NB)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		return errFileLocked
	}
	return err
}

func (f osFile) IsLocked() (bool, error) {
	err := callFlock(f.File, syscall.LOCK_SH|syscall.LOCK_NB)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		return true, nil
	}
	return false, err
}

func unlockFile(f *os.File) error { return callFlock(f, syscall.LOCK_UN) }

func callFlock(f *os.File, how int) error {
	conn, err := f.SyscallConn()
	if err != nil {
		return err
	}

	var flockErr error
	err = conn.Control(func(fd uintptr) {
		for {
			if flockErr = syscall.Flock(int(fd), how); flockErr != syscall.EINTR {
				return
			}
		}
	})
	if err != nil {
		return err
	}
	return os.NewSyscallError("flock", flockErr)
}

// isDiskFull reports whether freeing space would cure err.
func isDiskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}
