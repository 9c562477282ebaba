package machine

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// Without -d or -f, uutils' sync ignores its arguments and syncs every file system
// (src/uu/sync/src/sync.rs), so a dead NFS server would block it.
func TestNodeScriptsSyncOnlyTheirOwnFiles(t *testing.T) {
	for _, pattern := range []string{"../../*/scripts/*.sh", "../../csm/*.sh", "../*/*.sh", "../*/scripts/*.sh"} {
		paths, err := filepath.Glob(pattern)
		require.NoError(t, err)
		require.NotEmpty(t, paths, pattern)

		for _, path := range paths {
			text, err := os.ReadFile(path)

			require.NoError(t, err)
			require.NotRegexp(t, `(?m)^([^#\n]*[\s;&|(])?sync($|;| [^-])`, string(text), path)
			// On older kernels, fdatasync of a directory may not commit a rename (fs/ext4/fsync.c).
			require.NotRegexp(t, `\bmv .*\n\s*sync -d`, string(text), path)
		}
	}
}
