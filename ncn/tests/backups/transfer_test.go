package backups_test

import (
	"context"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/backup/agecrypt"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

const (
	volumeFile = "/opt/volumes/db/table"
	forever    = 1000 * time.Hour
)

func runWithSavedVolume(t *testing.T, name string, test func(*testing.T, *rig.KubeadmNode)) {
	t.Run(name, func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			n.Site.BackupPaths = map[lifecycle.Role][]string{ncn.Worker: {"/opt/volumes"}}
			require.NoError(t, n.Machine.AddLocalVolume("db", "/opt/volumes/db"))
			time.Sleep(time.Minute)
			n.PutText(volumeFile, "rows")
			test(t, n)
		})
	})
}

func requireVolume(n *rig.KubeadmNode, generation int) {
	n.Helper()
	data, _ := n.Machine.ReadFile(volumeFile)
	require.Equal(n, "rows", string(data))
	require.Equal(n, generation, n.Machine.Generation())
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err()
}

// slowReader pauses before each read of at most size bytes.
type slowReader struct {
	io.ReadCloser
	ctx   context.Context
	pause time.Duration
	size  int
}

func (r slowReader) Read(p []byte) (int, error) {
	if err := sleep(r.ctx, r.pause); err != nil {
		return 0, err
	}
	return r.ReadCloser.Read(p[:min(len(p), r.size)])
}

// slowStore counts and delays the transfers of one node's archives.
type slowStore struct {
	backup.Store
	node      string
	pause     time.Duration
	stallsAt  int // the number of a transfer that never ends
	transfers int
}

func wrapStore(site *ncn.Site, node string) *slowStore {
	s := &slowStore{Store: site.Backups, node: node}
	site.Backups = s
	return s
}

func (s *slowStore) delay(ctx context.Context, key string, r io.ReadCloser) io.ReadCloser {
	if !strings.Contains(key, ".tar") || !strings.Contains(key, "/"+s.node+"/") {
		return r
	}
	if s.transfers++; s.transfers == s.stallsAt {
		return slowReader{r, ctx, forever, 1}
	}
	return slowReader{r, ctx, s.pause, 128}
}

func (s *slowStore) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	r, err := s.Store.Get(ctx, key)
	if err != nil {
		return nil, err
	}
	return s.delay(ctx, key, r), nil
}

func (s *slowStore) Put(ctx context.Context, key string, r io.Reader) error {
	return s.Store.Put(ctx, key, s.delay(ctx, key, io.NopCloser(r)))
}

// slowNode delays the commands that read or write all files.
type slowNode struct {
	lifecycle.Runner
	pauses map[string]time.Duration
}

func (s slowNode) Run(ctx context.Context, n lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	pause, isSlow := s.pauses[cmd.Name]
	switch {
	case isSlow && cmd.Stdin != nil:
		data, err := io.ReadAll(slowReader{io.NopCloser(cmd.Stdin), ctx, pause, 1024})
		if err != nil {
			return lifecycle.Result{}, err
		}
		cmd.Stdin = strings.NewReader(string(data))
	case isSlow:
		if err := sleep(ctx, pause); err != nil {
			return lifecycle.Result{}, err
		}
	}
	return s.Runner.Run(ctx, n, cmd)
}

func encryptBackups(n *rig.KubeadmNode) {
	key, err := age.GenerateX25519Identity()
	require.NoError(n, err)
	n.Site.Backups = agecrypt.New(n.Site.Backups, agecrypt.Config{
		Recipients: []string{key.Recipient().String()},
		Identities: lifecycle.StaticCredentials{"age": {Password: lifecycle.NewSecret(key.String())}},
	})
}

func TestVolumeThatWasBackedUpCanBeRestored(t *testing.T) {
	const pause = 29 * time.Minute
	runWithSavedVolume(t, "slow store", func(t *testing.T, n *rig.KubeadmNode) {
		wrapStore(n.Site, n.Node).pause = pause
		n.Site.Retention = &backup.RetentionPolicy{KeepLast: 1}
		require.NoError(t, ncn.Backup(t.Context(), n.Host()))
		require.NoError(t, n.Rebuild())
		requireVolume(n, 2)
	})
	runWithSavedVolume(t, "slow node", func(t *testing.T, n *rig.KubeadmNode) {
		n.Site.Exec = slowNode{n.Site.Exec, map[string]time.Duration{
			"ncn.backup": pause, "ncn.changed-files": pause, "ncn.checksums": pause, "ncn.restore": pause / 5,
		}}
		require.NoError(t, n.Rebuild())
		requireVolume(n, 2)
	})
	runWithSavedVolume(t, "planning with an encrypted backup", func(t *testing.T, n *rig.KubeadmNode) {
		store := wrapStore(n.Site, n.Node)
		encryptBackups(n)
		n.CancelAfter("boot")
		require.Error(t, n.Rebuild())
		store.pause = pause
		require.NoError(t, n.PreviewDetails(n.Spec()).Err)
		require.NoError(t, n.Rebuild())
		requireVolume(n, 2)
	})
}

func TestStalledTransferTimesOutAndCanBeContinued(t *testing.T) {
	check := func(n *rig.KubeadmNode, generation int, repair func()) {
		began := time.Now()
		require.ErrorIs(n, n.StartJob(), lifecycle.Timeout)
		require.Less(n, time.Since(began), 2*time.Hour)
		require.Equal(n, generation, n.Machine.Generation())
		repair()
		require.NoError(n, n.ContinueJob())
		requireVolume(n, 2)
	}
	for transfer, generation := range map[int]int{1: 1, 3: 2, 4: 2} {
		runWithSavedVolume(t, fmt.Sprint("transfer ", transfer), func(t *testing.T, n *rig.KubeadmNode) {
			wrapStore(n.Site, n.Node).stallsAt = transfer
			check(n, generation, func() {})
		})
	}
	for command, generation := range map[string]int{"ncn.changed-files": 1, "ncn.restore": 2} {
		runWithSavedVolume(t, command, func(t *testing.T, n *rig.KubeadmNode) {
			pauses := map[string]time.Duration{command: forever}
			n.Site.Exec = slowNode{n.Site.Exec, pauses}
			check(n, generation, func() { clear(pauses) })
		})
	}
}

// The four are the upload, the read-back, the verification before the restore, and the restore.
func TestRebuildTransfersTheArchiveFourTimes(t *testing.T) {
	runWithSavedVolume(t, "encrypted", func(t *testing.T, n *rig.KubeadmNode) {
		store := wrapStore(n.Site, n.Node)
		encryptBackups(n)
		require.NoError(t, n.Rebuild())
		require.Equal(t, 4, store.transfers)
	})
	rig.RunOnNodes(t, rig.NodeOfEachRole(), func(t *testing.T, p *rig.NodeFixture) {
		store := wrapStore(p.Site, p.Name)
		p.MustRunOps(ncn.Rebuild)
		require.Equal(t, 4, store.transfers)
	})
}

func TestDamagedBackupOfADeadNodeIsFoundBeforeErasing(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		store := wrapStore(n.Site, n.Node)
		require.NoError(t, ncn.Backup(t.Context(), n.Host()))
		spec := n.PrepareDeadNode()
		all, err := backup.List(t.Context(), store, n.Node)
		require.NoError(t, err)
		fakeaccess.ClusterOf(n.Cluster).CorruptObjects(all[0].Prefix + "/archive")

		store.transfers = 0
		n.PreviewDetails(spec)
		require.Zero(t, store.transfers, "planning reads only the manifest")
		require.ErrorIs(t, n.RunAsJob(spec), lifecycle.Incomplete)
		require.Equal(t, 1, n.Machine.Generation())

		consent := spec.Consent[n.Node]
		consent.Backup = all[1].Prefix
		spec.Consent[n.Node] = consent
		require.NoError(t, n.UpdateJob(spec))
		n.RequireInService(2)
	})
}

func TestDamagedChosenBackupIsFoundBeforeErasing(t *testing.T) {
	rig.RunOnNodes(t, rig.WorkerAndMaster(), func(t *testing.T, n *rig.NodeFixture) {
		require.NoError(t, ncn.Backup(t.Context(), n.Site.Host(n.Name)))
		old, err := n.Site.FindBackup(t.Context(), n.Name)
		require.NoError(t, err)
		fakeaccess.ClusterOf(n.Cluster).CorruptObjects(old + "/archive")
		n.WriteFile("newer")

		require.ErrorIs(t, n.RunOp(ncn.Rebuild, ncn.FromBackup(old)), lifecycle.Incomplete)
		require.Equal(t, 1, n.Machine.Generation())
		n.MustRunOps(ncn.Rebuild)
		n.RequireInService("newer")
	})
}

func TestNodeWithADamagedBackupMayKeepItsCurrentFiles(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
		n.ReinstallWithoutRestore()
		fakeaccess.ClusterOf(n.Cluster).CorruptObjects("/archive")
		require.ErrorIs(t, n.RunOp(ncn.Rebuild), lifecycle.Incomplete)
		require.NoError(t, n.RunOp(ncn.Rebuild, ncn.FromBackup(ncn.CurrentFiles)))
	})
}

func TestResumedRunReadsTheBackupBackAgain(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
		id := n.KillJobAfter("backup", ncn.Spec{Op: ncn.OpRebuild, Hosts: []string{n.Name}, Role: ncn.Worker})
		fakeaccess.ClusterOf(n.Cluster).CorruptObjects("/archive")
		require.ErrorIs(t, n.Jobs().Execute(t.Context(), id), lifecycle.Incomplete)
		require.Equal(t, 1, n.Machine.Generation())
	})
}

// A server would drop a download that sits idle while the node hashes its files.
func TestRestoreOpensTheDownloadOnlyWhenItIsRead(t *testing.T) {
	runWithSavedVolume(t, "worker", func(t *testing.T, n *rig.KubeadmNode) {
		require.NoError(t, ncn.Backup(t.Context(), n.Host()))
		prefix, err := n.Site.FindBackup(t.Context(), n.Node)
		require.NoError(t, err)
		store := wrapStore(n.Site, n.Node)
		ctx := t.Context()
		_, err = backup.Restore(ctx, store, prefix, func(_ context.Context, r io.Reader, _ backup.Manifest) error {
			time.Sleep(time.Minute)
			require.Equal(t, 1, store.transfers, "only the verification")
			_, err := io.Copy(io.Discard, r)
			return err
		})
		require.NoError(t, err)
	})
}

func TestPlanningReadsAnEncryptedArchiveOnce(t *testing.T) {
	runWithSavedVolume(t, "unrestored node", func(t *testing.T, n *rig.KubeadmNode) {
		store := wrapStore(n.Site, n.Node)
		encryptBackups(n)
		n.CancelAfter("boot")
		require.Error(t, n.Rebuild())

		store.transfers = 0
		n.PlanSteps()
		require.Equal(t, 1, store.transfers)
	})
}
