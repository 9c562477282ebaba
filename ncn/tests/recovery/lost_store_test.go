package recovery_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// replaceStore leaves an empty store with the old ID, as docs/troubleshooting.md advises.
func replaceStore(t *testing.T, site *ncn.Site) {
	objects, err := site.Backups.List(t.Context(), "")
	require.NoError(t, err)
	for _, o := range objects {
		if o.Key != "store-id" {
			require.NoError(t, site.Backups.Delete(t.Context(), o.Key))
		}
	}
}

func failRebuildAt(p *rig.NodeFixture, step string, opts ...ncn.Option) {
	defer p.FailStep(step)()
	require.Error(p.T, p.RunOp(ncn.Rebuild, opts...))
}

func TestNewBackupStoreDoesNotReturnAnUnrestoredNode(t *testing.T) {
	for name, reinstall := range map[string]func(*rig.NodeFixture){
		"rebuild":    func(p *rig.NodeFixture) { failRebuildAt(p, "restore") },
		"operations": func(p *rig.NodeFixture) { p.WipeStepByStep(); p.MustRunOps(ncn.Reboot) },
		"dead node": func(p *rig.NodeFixture) {
			p.MustRunOps(ncn.Backup)
			p.CrashNode()
			failRebuildAt(p, "restore", ncn.Unreachable())
		},
	} {
		t.Run(name, func(t *testing.T) {
			rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *rig.NodeFixture) {
				reinstall(p)
				replaceStore(t, p.Site)

				for range 2 { // a backup of the new installation must not count as its restore
					for _, v := range []rig.Operation{ncn.Uncordon, ncn.Unlock, ncn.PostRebuildKube} {
						require.ErrorIs(t, p.RequireRefused(v), lifecycle.Precondition)
					}
					require.ErrorAs(t, p.RunOp(ncn.Rebuild), new(*ncn.ConsentError))
					require.Contains(t, p.RequireBackupChoice(ncn.Restore), ncn.CurrentFiles)
					require.Equal(t, ncn.OpRestore, rig.RepairsOf(t, p.Site, p.Name)[0].Repair)
					p.MustRunOps(ncn.Backup)
				}

				p.WriteFileNow("copied by hand")
				require.NoError(t, p.RunOp(ncn.Restore, ncn.FromBackup(ncn.CurrentFiles)))
				p.MustRunOps(ncn.PostRebuild, ncn.PostRebuildKube)
				p.RequireInService("copied by hand")
			})
		})
	}
}

func TestRebootDoesNotReturnANodeWhoseBackupIsLost(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *rig.NodeFixture) {
		failRebuildAt(p, "restore")
		replaceStore(t, p.Site)
		err := p.RunOp(ncn.Reboot)
		require.True(t, rig.IsCordoned(p.Cluster, p.Name), "%v", err)
	})
}

func TestStorageNodeWhoseBackupIsLostReturnsOnlyByForce(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM16, "ncn-s002", func(t *testing.T, p *rig.NodeFixture) {
		p.WriteFileNow("mine")
		p.MustRunOps(ncn.Backup)
		p.CrashNode()
		failRebuildAt(p, "restore", ncn.Unreachable())
		replaceStore(t, p.Site)
		require.ErrorIs(t, p.RequireRefused(ncn.PostRebuild), lifecycle.Precondition)

		require.NoError(t, p.RunOp(ncn.Unlock, ncn.Force(rig.Reason)))
		p.MustRunOps(ncn.PostRebuild)
		p.RequireInService("mine")
	})
}

func TestJobAsksForFilesAfterItsStoreIsReplaced(t *testing.T) {
	for _, node := range []string{"worker2", "master2"} {
		rig.RunOnKubeadmNode(t, node, true, func(n *rig.KubeadmNode) {
			spec := n.Spec()
			n.FailJobAt("restore", spec)
			replaceStore(n.T, n.Site)
			require.Error(n, n.ContinueJob())
			require.True(n, rig.IsCordoned(n.Cluster, node))

			spec.Consent = rig.Choosing(node, ncn.CurrentFiles)
			require.NoError(n, n.UpdateJob(spec))
			require.False(n, rig.IsCordoned(n.Cluster, node))
		})
	}
}

func TestNewBackupStoreDoesNotHoldAnIntactNode(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *rig.NodeFixture) {
		p.WriteFileNow("mine")
		failRebuildAt(p, "wipe")
		replaceStore(t, p.Site)
		p.MustRunOps(ncn.Rebuild)
		p.RequireInService("mine")
	})
}

func TestOutdatedCopyOfTheStoreIsNotRestoredSilently(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *rig.NodeFixture) {
		p.WriteFileNow("older")
		p.MustRunOps(ncn.Backup)
		older, err := p.Site.FindBackup(t.Context(), p.Name)
		require.NoError(t, err)
		p.WriteFileNow("newer")
		failRebuildAt(p, "restore")

		objects, err := p.Site.Backups.List(t.Context(), "ncn-")
		require.NoError(t, err)
		for _, o := range objects {
			if !strings.HasPrefix(o.Key, older) {
				require.NoError(t, p.Site.Backups.Delete(t.Context(), o.Key))
			}
		}

		rig.RequireAsks(t, p.RunOp(ncn.Rebuild), "backup")
		require.Contains(t, p.RequireBackupChoice(ncn.Restore), older)
		require.NoError(t, p.RunOp(ncn.Rebuild, ncn.FromBackup(older)))
		p.RequireInService("older")
	})
}
