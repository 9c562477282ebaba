package backups_test

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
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

// GNU tar warns of each file on a FUSE file system without attributes. That must not hide that a
// changing file is its only other complaint.
func TestBackupOfAChangingFileOnAFileSystemWithoutAttributes(t *testing.T) {
	const warningTar = `"$REAL_TAR" "$@" || exit
		case $* in *--format=posix*) ;; *) exit 0 ;; esac
		echo "tar: $FILE: Warning: Cannot flistxattr: Operation not supported" >&2
		echo "tar: $FILE: file changed as we read it" >&2; exit 1`

	runOnRealVolume(t, "echo line >log", func(t *testing.T, _ *rig.KubeadmNode, volume *realVolume) {
		volume.replaceTar("FILE=" + volume.dir[1:] + "/data/log\n" + warningTar)
		cmd := exec.CommandContext(t.Context(), "/bin/sh", "-c", machine.ScriptCommand("ncn.backup").Script)
		var stderr strings.Builder
		cmd.Env, cmd.Stdin, cmd.Stderr = volume.env, strings.NewReader("1\n"+volume.dir[1:]+"/data\n"), &stderr

		err := cmd.Run()

		require.EqualError(t, err, "exit status 1")
		require.Equal(t, "tar: "+volume.dir[1:]+"/data/log: file changed as we read it\n", stderr.String())
	})
}
