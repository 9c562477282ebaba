package bootsrv_test

import (
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// createSpecialFiles creates a FIFO in dir, and a device if the system permits it.
func createSpecialFiles(tb testing.TB, dir string) {
	tb.Helper()
	require.NoError(tb, syscall.Mkfifo(filepath.Join(dir, "fifo"), 0o644))

	// Without permission to create devices, the tests still have a symbolic link to /dev/zero.
	const zero = 1<<8 | 5 // the device number of /dev/zero
	_ = syscall.Mknod(filepath.Join(dir, "device"), syscall.S_IFCHR|0o644, zero)
}
