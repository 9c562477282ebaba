package backups_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// replaceProgram makes the scripts use a shell script instead of the named program. The real one is
// in $REAL_PATH.
func (v *realVolume) replaceProgram(name, script string) {
	bin := v.t.TempDir()
	require.NoError(v.t, os.WriteFile(filepath.Join(bin, name), []byte("#!/bin/sh\n"+script), 0o700))
	v.env = append(os.Environ(), "PATH="+bin+":"+os.Getenv("PATH"), "REAL_PATH="+os.Getenv("PATH"))
}

// For the name "sh", the xargs of Debian's busybox-static starts BusyBox's shell, which prefers
// BusyBox's find to the one in PATH (FEATURE_PREFER_APPLETS and FEATURE_SH_STANDALONE).
func TestRestoreWithGNUFindAndBusyBoxXargs(t *testing.T) {
	const shell = `script=$2; shift 2; exec /bin/sh -c 'find() { busybox find "$@"; }; '"$script" "$@"`

	runOnRealVolume(t, "echo good >note; : busybox", func(t *testing.T, n *rig.KubeadmNode, volume *realVolume) {
		volume.replaceProgram("sh", shell)
		require.NoError(t, ncn.Backup(t.Context(), n.Site.Host("worker2")))
		volume.sh("echo damaged >data/note")

		require.NoError(t, ncn.Restore(t.Context(), n.Site.Host("worker2")))

		require.Equal(t, "good\n", volume.sh("cat data/note"))
	})
}
