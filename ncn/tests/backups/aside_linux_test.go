package backups_test

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// runRestoreScript runs restore.sh with an archive of the directory "archive", and with one staging
// directory near each of dirs.
func (v *realVolume) runRestoreScript(dirs ...string) (string, error) {
	for i, dir := range dirs {
		dirs[i] = v.dir[1:] + "/" + dir
	}
	args := ".lifecycle-restore-test\n0\n" + strings.Join(machine.PrefixWithCount(dirs), "\n") + "\n"
	cmd := exec.CommandContext(v.t.Context(), "/bin/sh", "-c", machine.ScriptCommand("ncn.restore").Script)
	cmd.Env = v.env
	cmd.Stdin = strings.NewReader(args + v.sh("cd archive; touch 0/existing 0/moved; tar --create *"))
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// A database's account often owns the parent of its directory, and can predict the new name.
func TestRestoreDoesNotMoveADirectoryAsideThroughALink(t *testing.T) {
	const fill = "mkdir main; touch main/file; ln -s ../etc main.old; chown -hR 1234 ."

	runOnRealVolume(t, fill, func(t *testing.T, _ *rig.KubeadmNode, volume *realVolume) {
		volume.sh(`mkdir -p etc archive/0; printf 'aside main.old\n%s\n' "$PWD/data/main" >archive/0/steps`)

		out, err := volume.runRestoreScript("data")

		require.Empty(t, volume.sh("ls etc"))
		require.Error(t, err)
		require.Contains(t, out, "main.old")
	})
}
