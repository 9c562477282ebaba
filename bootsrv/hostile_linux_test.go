package bootsrv_test

import (
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// createSpecialFiles puts a FIFO and, where the system lets it, a device into dir.
func createSpecialFiles(tb testing.TB, dir string) {
	tb.Helper()
	require.NoError(tb, syscall.Mkfifo(filepath.Join(dir, "fifo"), 0o644))
	const zero = 1<<8 | 5 // what /dev/zero is; who may not make it still has the link to /dev/zero
	_ = syscall.Mknod(filepath.Join(dir, "device"), syscall.S_IFCHR|0o644, zero)
}
