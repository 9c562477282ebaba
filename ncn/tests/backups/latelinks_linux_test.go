package backups_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/rig"
)

func TestLinkThatAUserGetsAfterTheBackupStopsTheErase(t *testing.T) {
	const fill = "mkdir -p disk/site; touch disk/site/f; ln -s disk www; chown 1234 ."

	runOnRealVolume(t, fill, func(t *testing.T, n *rig.KubeadmNode, volume *realVolume) {
		volume.saved = "data/www/site"
		rig.SetBackupPaths(n.Site, volume.dir+"/data/www/site")
		n.AfterStep("backup", func(lifecycle.Event) { volume.sh("chown -h 1234 data/www") })

		require.ErrorContains(t, n.Rebuild(), "data/www is a symbolic link that a restore does not follow")

		n.RequireOldSystem()
	})
}

func TestRestoreDoesNotSetAttributesThroughALink(t *testing.T) {
	runOnRealVolume(t, "ln -s ../etc shared; chown -hR 1234 .", func(t *testing.T, _ *rig.KubeadmNode, v *realVolume) {
		v.sh(`mkdir -p archive/0; mkdir -m 700 etc; mkdir -m 777 saved; tar -C saved -cf archive/0/0.tar .
			printf 'attributes 0/0.tar\n%s\n' "$PWD/data/shared" >archive/0/steps`)

		out, err := v.runRestoreScript("data")

		require.Equal(t, "700\n", v.sh("stat -c %a etc"))
		require.Error(t, err)
		require.Contains(t, out, "data/shared is a symbolic link")
	})
}
