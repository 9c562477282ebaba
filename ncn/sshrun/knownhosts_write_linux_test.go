package sshrun_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

// "UserKnownHostsFile /dev/null" is common in ssh_config.
func TestHostKeysDoNotReplaceADevice(t *testing.T) {
	const nullDevice = 1<<8 | 3
	null := filepath.Join(t.TempDir(), "null")
	if err := syscall.Mknod(null, syscall.S_IFCHR|0o666, nullDevice); err != nil {
		t.Skip("cannot create a device:", err)
	}
	keys := []string{authorizedKeyLine(keyFromSeed(t, "new"))}

	err := newKnownHostsRunner(t, null).SetHostKeys(t.Context(), lifecycle.Node{Name: "web1"}, keys)

	require.ErrorIs(t, err, lifecycle.Invalid)
	info, err := os.Lstat(null)
	require.NoError(t, err)
	require.NotZero(t, info.Mode()&fs.ModeCharDevice, "the device has become a regular file")
}
