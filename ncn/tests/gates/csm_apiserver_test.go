package gates_test

import (
	"io/fs"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

const encryptionDir = "/etc/cray/kubernetes/encryption/"

// encryptSecrets gives each master an encryption key, and points current.yaml at link.
func encryptSecrets(t *testing.T, cluster *fakes.Cluster, link string) (masters []string) {
	masters = []string{"ncn-m001", "ncn-m002", "ncn-m003"}
	cluster.RegisterSecret("dGVzdA==")
	for _, m := range masters {
		require.NoError(t, cluster.Machine(m).PutFile(encryptionDir+"d857.yaml",
			fakes.File{Mode: 0o600, Data: []byte("secret: dGVzdA==\n")}))
		require.NoError(t, cluster.Machine(m).PutFile(encryptionDir+"current.yaml",
			fakes.File{Mode: fs.ModeSymlink | 0o777, Link: link}))
	}
	return masters
}

func TestUpgradeKeepsEncryptionKeys(t *testing.T) {
	tests := map[string]string{
		"relative link": "d857.yaml", "absolute link": encryptionDir + "d857.yaml",
	}

	for name, link := range tests {
		rig.Subtest(t, name, rig.CSMWithSpares(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
			masters := encryptSecrets(t, f.Cluster, link)

			require.NoError(t, ncn.Upgrade(t.Context(), f.Site, masters, ncn.Image("boot-images", rig.UnnamedImage)))

			for _, m := range masters {
				current, err := fakeaccess.MachineOf(f.Machine(m)).Lstat(encryptionDir + "current.yaml")
				require.NoError(t, err)
				require.Equal(t, link, current.Link)
				require.Equal(t, rig.ReinstalledOnce, f.Machine(m).Generation())
				require.True(t, fakeaccess.MachineOf(f.Machine(m)).CanDecryptSecrets())
			}
		})
	}
}

func TestAPIServerMustReadSecrets(t *testing.T) {
	const node = "ncn-m003"
	rig.Subtest(t, "separate operations", rig.CSMWithSpares(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
		encryptSecrets(t, f.Cluster, "d857.yaml")
		for _, operation := range []rig.Operation{ncn.Backup, ncn.Drain, ncn.PrepareEtcd, ncn.Wipe, ncn.Reboot} {
			require.NoError(t, operation(t.Context(), f.Site.Host(node), ncn.Master))
		}

		require.ErrorContains(t, ncn.PostRebuildKube(t.Context(), f.Site.Host(node)), "restore operation")

		require.NoError(t, ncn.Restore(t.Context(), f.Site.Host(node)))
		require.True(t, fakeaccess.MachineOf(f.Machine(node)).CanDecryptSecrets())
		require.NoError(t, ncn.PostRebuildKube(t.Context(), f.Site.Host(node)))
	})

	rig.Subtest(t, "the restart has no effect", rig.CSMWithSpares(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
		encryptSecrets(t, f.Cluster, "d857.yaml")
		f.Ignore(fakes.Exec.Command("csm.api-restart"))

		require.ErrorIs(t, ncn.Rebuild(t.Context(), f.Site.Host(node), ncn.Master), lifecycle.Timeout)
		require.True(t, rig.KubeNode(t, f.Kubernetes(), node).Unschedulable)

		require.NoError(t, ncn.PostRebuildKube(t.Context(), f.Site.Host(node)))
		require.True(t, fakeaccess.MachineOf(f.Machine(node)).CanDecryptSecrets())
		require.False(t, rig.KubeNode(t, f.Kubernetes(), node).Unschedulable)
	})
}
