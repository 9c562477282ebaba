package losses_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// removeNewestBackup simulates a bucket's expiry rule, or an incomplete copy of the store.
func removeNewestBackup(t *testing.T, cluster *fakes.Cluster, node string) {
	all, err := backup.List(t.Context(), cluster.Backups(), node)
	require.NoError(t, err)
	require.NoError(t, backup.Remove(t.Context(), cluster.Backups(), all[0].Prefix))
}

func readOwnFile(n *rig.KubeadmNode) string {
	text, _ := n.Machine.ReadFile(rig.CustomFile)
	return string(text)
}

func TestMissingBackupIsNoProofThatTheNodeHasItsFiles(t *testing.T) {
	t.Run("kubeadm", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			n.FailJobAt("restore", n.Spec())
			removeNewestBackup(t, n.Cluster, n.Node)

			rig.RequireConsentError(t, n.ContinueJob(), "backup")
			rig.RequireConsentError(t, ncn.Restore(t.Context(), n.Host()), "backup")
			require.ErrorIs(t, ncn.Unlock(t.Context(), n.Host()), lifecycle.Precondition)

			require.NoError(t, n.UpdateJob(n.Spec().WithConsent(rig.ConsentToBackup(n.Node, ncn.NoFiles))))
			require.Equal(t, rig.ReinstalledOnce, n.Machine.Generation())
			require.True(t, n.IsMounted("/srv/data"), "the permit knows the mounts")
		})
	})

	rig.RunOnNodes(t, rig.NodeOfEachRole(), func(t *testing.T, n *rig.NodeFixture) {
		jobs, id := n.FailJobAt("restore", rig.RebuildSpec(n.Name))
		removeNewestBackup(t, n.Cluster, n.Name)

		rig.RequireConsentError(t, n.ContinueJob(jobs, id), "backup")
	})
}

// If the backup taken before the erase is gone, an older one is restored only if the operator
// chooses it.
func TestOlderBackupIsRestoredOnlyIfChosen(t *testing.T) {
	for name, dies := range map[string]bool{"reachable node": false, "dead node": true} {
		t.Run(name, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				older := backUpNow(n)
				n.WriteCustomFile("newer")
				n.FailJobAt("restore", n.Spec())
				removeNewestBackup(t, n.Cluster, n.Node)
				if dies {
					n.LosePower()
				}

				require.Contains(t, rig.RequireConsentError(t, n.ContinueJob(), "backup").Backup.Candidates, older)

				answer := map[string]ncn.Consent{n.Node: {Unreachable: dies, Backup: older}}
				require.NoError(t, n.UpdateJob(n.Spec().WithConsent(answer)))
				require.Equal(t, "mine", readOwnFile(n))
			})
		})
	}
}

func TestExpiredBackupsDoNotRefuseANodeInService(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		require.NoError(t, n.Rebuild())
		removeNewestBackup(t, n.Cluster, n.Node)

		err := n.Rebuild()

		require.NoError(t, err)
		n.RequireInService(rig.ReinstalledTwice)
	})
}

// The owner dies right before the shutdown. An operator changes a file, and turns the node off.
func TestResumedShutdownLosesNoFile(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		ctx, kill := context.WithCancel(t.Context())
		defer kill()
		owner := n.Cluster.Journal().Process("first")
		n.Site.Journal = owner
		n.Cluster.OnCall(func(c fakes.Call) error {
			if c.Op == fakes.PowerSet {
				owner.Kill()
				kill()
			}
			return ctx.Err()
		}, nil)
		require.ErrorIs(t, rig.NewJobService(n.Site).Run(ctx, n.Spec(), job.WithID("job")), lifecycle.Canceled)
		n.Cluster.OnCall(nil, nil)

		time.Sleep(5 * time.Minute) // the node keeps running while the job has no owner
		n.WriteCustomFile("newer")
		n.LosePower()

		n.RestartController()
		require.ErrorIs(t, n.ContinueJob(), lifecycle.Incomplete)
		require.Equal(t, rig.NeverReinstalled, n.Machine.Generation())

		require.NoError(t, n.ContinueJob())
		require.Equal(t, "newer", readOwnFile(n))
	})
}

func TestFileWrittenAfterTheBackupIsKeptOrGivenUp(t *testing.T) {
	rig.RunOnKubeadmNodes(t, func(t *testing.T, n *rig.KubeadmNode) {
		// The job stops before erasing the change. Continuing it takes a new backup.
		n.AfterStep("backup", func(lifecycle.Event) { n.WriteCustomFile("newer") })
		require.ErrorIs(t, n.RunRebuildJob(), lifecycle.Incomplete)
		require.NoError(t, n.ContinueJob())
		require.Equal(t, "newer", readOwnFile(n))

		// With consent, it does not stop.
		n.AfterStep("backup", func(lifecycle.Event) { n.WriteCustomFile("a line of a log") })
		require.NoError(t, n.Rebuild(ncn.Accept("writes:"+rig.CustomFile, rig.Reason)))
	})
}

func TestACLIsNotErasedWithoutConsent(t *testing.T) {
	rig.RunOnKubeadmNodes(t, func(t *testing.T, n *rig.KubeadmNode) {
		acl := &rig.ACLRunner{Runner: n.Site.Exec}
		n.Site.Exec = acl
		n.AfterStep("drain", func(lifecycle.Event) { acl.File = rig.CustomFile })

		require.ErrorContains(t, n.RunRebuildJob(), "(loss ID: attributes:/root/.ssh)")
		require.ErrorIs(t, n.ContinueJob(), lifecycle.Incomplete)
		require.Equal(t, rig.NeverReinstalled, n.Machine.Generation())

		require.NoError(t, n.UpdateJob(n.Spec().WithConsent(rig.ConsentToLosses(n.Node, "attributes:/root/.ssh"))))
		n.RequireInService(rig.ReinstalledOnce)
	})

	rig.RunOnNodes(t, rig.NodeOfEachRole(), func(t *testing.T, n *rig.NodeFixture) {
		file := n.BackedUpPath()
		n.Site.Exec = rig.ACLRunner{Runner: n.Site.Exec, File: file}
		require.NoError(t, ncn.Backup(t.Context(), n.Site.Host(n.Name)))

		require.ErrorContains(t, n.RequireRefused(ncn.Rebuild), file+" has an ACL")
		require.Equal(t, rig.NeverReinstalled, n.Machine.Generation())

		require.NoError(t, n.RunOp(ncn.Rebuild, ncn.Accept("attributes:"+file, rig.Reason)))
	})
}

func TestMountMadeAfterPlanningComesBack(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		mount := func(at string) { n.ChangeDataPartition(func(d *blockdev.Device) { d.Mount = at }) }
		mount("")
		n.AfterStep("wait-capacity", func(lifecycle.Event) { mount("/srv/data") })

		require.ErrorIs(t, n.RunRebuildJob(), lifecycle.Incomplete)
		require.Equal(t, rig.NeverReinstalled, n.Machine.Generation())

		require.NoError(t, n.ContinueJob())
		require.True(t, n.IsMounted("/srv/data"))
	})
}
