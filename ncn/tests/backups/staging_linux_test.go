package backups_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/test/rig"
)

// A default ACL overrides the umask, so the user can write to a new staging directory until its
// mode is set. The stand-in does so at that moment, under the name of the second mount.
func TestRestoreDoesNotInstallFilesThatAUserHasStaged(t *testing.T) {
	const plant = `PATH=$REAL_PATH
		case $PWD in *-0) chroot --skip-chdir --userspec=1234:1234 / sh -c 'mkdir -p 1/0; : >1/0/planted' ;; esac
		exec chmod "$@"`

	runOnRealVolume(t, "setfacl -m d:u:1234:rwx .", func(t *testing.T, _ *rig.KubeadmNode, volume *realVolume) {
		volume.sh(`mkdir -p etc archive/0 archive/1/0; touch archive/1/0/saved
			printf 'move 1/0\n%s\n' "$PWD/etc" >archive/0/steps`)
		volume.replaceProgram("chmod", plant)

		out, err := volume.runRestoreScript("data", "etc")

		require.Empty(t, volume.sh("ls etc"))
		require.Error(t, err)
		require.Contains(t, out, "another user has written to")
	})
}
