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

func encryptSecrets(t *testing.T, w *fakes.Cluster, link string) (masters []string) {
	masters = []string{"ncn-m001", "ncn-m002", "ncn-m003"}
	w.RegisterSecret("dGVzdA==")
	for _, m := range masters {
		require.NoError(t, w.Machine(m).PutFile(encryptionDir+"d857.yaml",
			fakes.File{Mode: 0o600, Data: []byte("secret: dGVzdA==\n")}))
		require.NoError(t, w.Machine(m).PutFile(encryptionDir+"current.yaml",
			fakes.File{Mode: fs.ModeSymlink | 0o777, Link: link}))
	}
	return masters
}

func TestUpgradeKeepsEncryptionKeys(t *testing.T) {
	for name, link := range map[string]string{
		"relative link": "d857.yaml", "absolute link": encryptionDir + "d857.yaml",
	} {
		rig.WithAllRoles(t, name, func(t *testing.T, w *fakes.Cluster, s *ncn.Site) {
			masters := encryptSecrets(t, w, link)
			require.NoError(t, ncn.Upgrade(t.Context(), s, masters, ncn.Image("boot-images", rig.UnnamedImage)))
			for _, m := range masters {
				current, err := fakeaccess.MachineOf(w.Machine(m)).Lstat(encryptionDir + "current.yaml")
				require.NoError(t, err)
				require.Equal(t, link, current.Link)
				require.Equal(t, 2, w.Machine(m).Generation())
				require.True(t, fakeaccess.MachineOf(w.Machine(m)).CanDecryptSecrets())
			}
		})
	}
}

func TestAPIServerMustReadSecrets(t *testing.T) {
	const node = "ncn-m003"
	rig.WithAllRoles(t, "separate operations", func(t *testing.T, w *fakes.Cluster, s *ncn.Site) {
		encryptSecrets(t, w, "d857.yaml")
		for _, operation := range []rig.Operation{ncn.Backup, ncn.Drain, ncn.PrepareEtcd, ncn.Wipe, ncn.Reboot} {
			require.NoError(t, operation(t.Context(), s.Host(node), ncn.Master))
		}
		require.ErrorContains(t, ncn.PostRebuildKube(t.Context(), s.Host(node)), "restore operation")
		require.NoError(t, ncn.Restore(t.Context(), s.Host(node)))
		require.True(t, fakeaccess.MachineOf(w.Machine(node)).CanDecryptSecrets())
		require.NoError(t, ncn.PostRebuildKube(t.Context(), s.Host(node)))
	})
	rig.WithAllRoles(t, "the restart has no effect", func(t *testing.T, w *fakes.Cluster, s *ncn.Site) {
		encryptSecrets(t, w, "d857.yaml")
		w.Ignore(fakes.Exec.Command("csm.api-restart"))
		require.ErrorIs(t, ncn.Rebuild(t.Context(), s.Host(node), ncn.Master), lifecycle.Timeout)
		require.True(t, rig.KubeNode(t, w.Kubernetes(), node).Unschedulable)
		require.NoError(t, ncn.PostRebuildKube(t.Context(), s.Host(node)))
		require.True(t, fakeaccess.MachineOf(w.Machine(node)).CanDecryptSecrets())
		require.False(t, rig.KubeNode(t, w.Kubernetes(), node).Unschedulable)
	})
}
