package backups_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestGlobPatternInABackupPathIsRejected(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		for _, pattern := range []string{"/etc/*.key", "/etc/key?", "/srv/[ab]/data"} {
			// In the spec only.
			spec := n.Spec()
			spec.Paths = []string{pattern}
			rig.SetBackupPaths(n.Site)
			require.ErrorIs(t, rig.NewJobService(n.Site).Run(t.Context(), spec), lifecycle.Invalid)

			// In the site's settings.
			rig.SetBackupPaths(n.Site, pattern)
			require.ErrorIs(t, n.Site.Check(), lifecycle.Invalid)
			require.ErrorIs(t, ncn.Backup(t.Context(), n.Host()), lifecycle.Invalid)
			require.ErrorIs(t, n.Rebuild(), lifecycle.Invalid)
		}

		n.RequireOldSystem()
	})
}

func TestBackupPathThatNamesNoFileIsNoticedBeforeTheErasing(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		n.WriteFile("/etc/site/key", "secret")
		rig.SetBackupPaths(n.Site, "/etc/site/", "/etc/site/key", "/etc/typo")

		for _, op := range []ncn.Op{ncn.OpBackup, ncn.OpRebuild} {
			spec := ncn.Spec{Op: op, Hosts: []string{n.Node}, Role: ncn.Worker, Paths: []string{"opt/x/", "etc/typo"}}
			nodePreview := n.PreviewDetails(spec)
			require.NoError(t, nodePreview.Err)
			require.Equal(t, []string{"/etc/typo", "/opt/x"}, nodePreview.MissingBackupPaths)
		}

		require.NoError(t, ncn.Backup(t.Context(), n.Host()))
		require.Equal(t, []string{"/etc/typo"}, n.PreviewDetails(n.PrepareDeadNode()).MissingBackupPaths)
	})
}

func TestPathThatADeadNodeNeverBackedUpIsMissing(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		n.WriteFile("/etc/site/key", "secret")
		n.WriteFile("/etc/wireguard/key", "secret")
		rig.SetBackupPaths(n.Site, "/etc/site", "/etc/wiregaurd") // a typo, corrected too late
		spec := n.PrepareDeadNode()

		rig.SetBackupPaths(n.Site, "/etc/site/key", "/etc/wireguard", rig.CustomFile)
		require.Equal(t, []string{"/etc/wireguard"}, n.PreviewDetails(spec).MissingBackupPaths)
	})
}
