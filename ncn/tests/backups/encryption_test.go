package backups_test

import (
	"context"
	"io"
	"sync/atomic"
	"testing"

	"filippo.io/age"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/backup/agecrypt"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// bucket lists its objects as package s3store does.
type bucket struct{ backup.Store }

func (b bucket) List(ctx context.Context, prefix string) ([]backup.Object, error) {
	objects, err := b.Store.List(ctx, prefix)
	for i := range objects {
		objects[i].InBucket = true
	}
	return objects, err
}

func withNewKey(t *testing.T, store backup.Store) backup.Store {
	key, err := age.GenerateX25519Identity()
	require.NoError(t, err)
	return agecrypt.New(store, agecrypt.Config{
		Recipients: []string{key.Recipient().String()},
		Identities: lifecycle.StaticCredentials{"age": {Password: lifecycle.NewSecret(key.String())}},
	})
}

func TestSecretsAreNotStoredInAnUnencryptedBucket(t *testing.T) {
	noRescueCopy := func(_ *testing.T, s *ncn.Site) { s.DisposablePaths = []string{"/"} }
	allow := func(_ *testing.T, s *ncn.Site) { s.AllowUnencryptedKeys = true }
	encrypt := func(t *testing.T, s *ncn.Site) { s.Backups = withNewKey(t, s.Backups) }
	tests := map[string]struct {
		node      string
		op        rig.Operation
		change    func(*testing.T, *ncn.Site)
		isRefused bool
	}{
		"rescue copy":              {node: "ncn-w002", op: ncn.Rebuild, isRefused: true},
		"rescue copy of storage":   {node: "ncn-s002", op: ncn.Rebuild, isRefused: true},
		"snapshot":                 {node: "ncn-m002", op: ncn.Rebuild, change: noRescueCopy, isRefused: true},
		"snapshot before a wipe":   {node: "ncn-m002", op: ncn.PrepareEtcd, isRefused: true},
		"neither":                  {node: "ncn-w002", op: ncn.Rebuild, change: noRescueCopy},
		"backup without an erase":  {node: "ncn-m002", op: ncn.Backup},
		"with the site's approval": {node: "ncn-m002", op: ncn.Rebuild, change: allow},
		"encrypted":                {node: "ncn-m002", op: ncn.Rebuild, change: encrypt},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			rig.RunOnNode(t, fakes.CSM16, tt.node, func(t *testing.T, n *rig.NodeFixture) {
				n.Site.Backups = bucket{n.Backups()}
				if tt.change != nil {
					tt.change(t, n.Site)
				}

				if tt.isRefused {
					require.ErrorContains(t, n.RequireRefused(tt.op), "allowUnencryptedKeys")
				} else {
					require.NoError(t, n.RunOp(tt.op))
				}
			})
		})
	}
}

func TestUnencryptedBucketDoesNotStopAnEraseThatHasBegun(t *testing.T) {
	for _, failed := range []string{"bmc-recheck", "wipe", "arm", "power-on"} {
		t.Run("continued at "+failed, func(t *testing.T) {
			rig.RunOnNode(t, fakes.CSM16, "ncn-m002", func(t *testing.T, n *rig.NodeFixture) {
				n.WriteFileNow("mine")
				jobs, id := n.FailJobAt(failed, rig.RebuildSpec(n.Name))
				n.Site.Backups = bucket{n.Backups()}

				if failed == "bmc-recheck" { // nothing is erased yet
					require.ErrorContains(t, n.ContinueJob(jobs, id), "allowUnencryptedKeys")
					n.Site.AllowUnencryptedKeys = true
				}
				require.NoError(t, n.ContinueJob(jobs, id))

				n.RequireInService("mine")
			})
		})
	}
}

func TestResumedRunStoresNoRescueCopyInAnUnencryptedBucket(t *testing.T) {
	for killed, isRefused := range map[string]bool{"drain": true, "wipe": false} {
		t.Run("killed after "+killed, func(t *testing.T) {
			rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
				id := n.KillJobAfter(killed, rig.RebuildSpec(n.Name))
				n.Site.Backups = bucket{n.Backups()}

				err := n.Jobs().Execute(t.Context(), id)

				if isRefused {
					require.ErrorContains(t, err, "allowUnencryptedKeys")
					rig.RequireNotErased(t, n.Cluster, n.Name)
				} else {
					require.NoError(t, err)
				}
			})
		})
	}
}

func TestOpenJobRestoresItsPlainBackupAfterAKeyWasAdded(t *testing.T) {
	for _, killed := range []string{"backup", "wipe"} {
		t.Run("killed after "+killed, func(t *testing.T) {
			rig.RunOnNode(t, fakes.CSM16, "ncn-m002", func(t *testing.T, n *rig.NodeFixture) {
				n.WriteFileNow("mine")
				id := n.KillJobAfter(killed, rig.RebuildSpec(n.Name))
				require.NoError(t, backup.RequireEncryption(t.Context(), n.Backups()))
				n.Site.Backups = withNewKey(t, n.Backups())

				require.NoError(t, n.Jobs().Execute(t.Context(), id))

				n.RequireInService("mine")
			})
		})
	}
}

func TestProgramWithoutAKeyIsRefusedBeforeTheDrain(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
		require.NoError(t, backup.RequireEncryption(t.Context(), n.Backups()))

		require.ErrorContains(t, n.RequireRefused(ncn.Rebuild), "this program has no key")
		require.ErrorContains(t, n.RequireRefused(ncn.Backup), "this program has no key")

		require.NoError(t, ncn.Reboot(t.Context(), n.Site.Host(n.Name)), "a reboot writes no archive")
	})
}

// lazyStore has no Sealer before its first Get, like the store of a site file.
type lazyStore struct {
	backup.Store
	wasRead atomic.Bool
}

func (s *lazyStore) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	s.wasRead.Store(true)
	return s.Store.Get(ctx, key)
}

func (s *lazyStore) Sealer() backup.Sealer {
	if !s.wasRead.Load() {
		return nil
	}
	return s.Store.Sealer()
}

func TestResumedRunSavesKeysInAStoreThatLooksUpItsKey(t *testing.T) {
	rig.RunOnKubeadmNode(t, "master3", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		n.EncryptSecrets()
		n.Site.Backups = withNewKey(t, n.Site.Backups)
		run := rig.StopOpAfter(t, "drain", ncn.Rebuild, n.Host(), ncn.Master)
		n.Site.Backups = &lazyStore{Store: n.Site.Backups}

		require.NoError(t, rig.ResumeRun(t.Context(), n.Site, run))

		require.Equal(t, rig.KeysContent, rig.ReadFile(t, n.Cluster, n.Node, rig.KeysFile))
	})
}

func TestEncryptedBackupWithoutCephFilesIsNotOffered(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM16, "ncn-s002", func(t *testing.T, n *rig.NodeFixture) {
		n.Site.Backups = withNewKey(t, n.Site.Backups)
		n.WriteFile("old")
		n.ReinstallWithoutRestore()
		n.WriteFile("new")
		n.MustRunOps(ncn.Backup)
		all, err := backup.List(t.Context(), n.Backups(), n.Name)
		require.NoError(t, err)
		partial, whole := all[0].Prefix, all[1].Prefix

		offered := n.RequireBackupChoice(ncn.Rebuild)

		require.Equal(t, []string{whole}, offered)
		require.ErrorIs(t, n.RequireRefused(ncn.Rebuild, ncn.FromBackup(partial)), lifecycle.Precondition)
	})
}

// A node without /root/.ssh has an empty backup. Its manifest lists no files even after decryption,
// which must not be taken for a backup whose files are unknown.
func TestFileThatIsCreatedAfterAnEmptyEncryptedBackupKeepsTheNodeIntact(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		n.Site.Backups = withNewKey(t, n.Site.Backups)
		for _, name := range []string{rig.CustomFile, "/root/.ssh/id_rsa", "/root/.ssh/authorized_keys", "/root/.ssh"} {
			require.NoError(t, n.Machine.Remove(name))
		}
		n.AfterStep("backup", func(lifecycle.Event) { n.WriteFile(rig.CustomFile, "new") })

		err := n.Rebuild()

		require.ErrorContains(t, err, rig.CustomFile+" has changed since the backup")
		require.Equal(t, rig.NeverReinstalled, n.Machine.Generation())

		require.NoError(t, n.Rebuild())
		require.Equal(t, "new", rig.ReadFile(t, n.Cluster, n.Node, rig.CustomFile))
	})
}
