package backups_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// A FUSE file system may report no blocks for a disk image that only begins with zeros. With
// --sparse, GNU tar would not read it (sparse_scan_file_wholesparse in its src/sparse.c).
func TestBackupReadsAFileWithoutBlocksOnFUSE(t *testing.T) {
	const statOnFUSE = `[ "$1" != -f ] || exec echo 65735546; PATH=$REAL_PATH exec stat "$@"`

	runOnRealVolume(t, "truncate -s 64K image", func(t *testing.T, n *rig.KubeadmNode, volume *realVolume) {
		volume.replaceProgram("stat", statOnFUSE)

		require.NoError(t, ncn.Backup(t.Context(), n.Site.Host("worker2")))

		all, err := backup.List(t.Context(), n.Site.Backups, "worker2")
		require.NoError(t, err)
		saved, err := backup.Verify(t.Context(), n.Site.Backups, all[0].Prefix)
		require.NoError(t, err)
		require.Len(t, saved.Entries, 2)
		require.False(t, saved.Entries[1].Sparse)
	})
}
