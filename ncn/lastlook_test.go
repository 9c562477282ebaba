package ncn_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// removeNewestBackups is the expiry rule of a bucket, or an incomplete copy of the store.
func removeNewestBackups(t *testing.T, w *fakes.Cluster, node string, count int) {
	all, err := backup.List(t.Context(), w.Backups(), node)
	require.NoError(t, err)
	for _, b := range all[:count] {
		require.NoError(t, backup.Remove(t.Context(), w.Backups(), b.Prefix))
	}
}

func TestMissingBackupIsNoProofThatTheNodeHasItsFiles(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		n.failJobAt("restore", n.spec())
		removeNewestBackups(n.T, n.w, n.name, 1)
		requireAsks(n, n.continueJob(), "backup")
		requireAsks(n, ncn.Restore(n.Context(), n.host()), "backup")
		require.Error(n, ncn.Release(n.Context(), n.host()))

		require.NoError(n, n.updateJob(n.spec().WithConsent(choosing(n.name, ncn.NoFiles))))
		require.Equal(n, 2, n.m.Generation())
		require.True(n, n.isMounted("/srv/data"), "the permit knows the mounts")
	})
	runOnEachRole(t, func(t *testing.T, p *nodeFixture) {
		jobs, id := p.failJobAt("restore", rebuildOf(p.name))
		removeNewestBackups(t, p.Cluster, p.name, 1)
		requireAsks(t, p.continueJob(jobs, id), "backup")
	})
}

func TestOlderBackupThanThePermitsIsAChoice(t *testing.T) {
	for _, dies := range []bool{false, true} {
		runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
			require.NoError(n, ncn.Backup(n.Context(), n.host()))
			older, err := n.site.FindBackup(n.Context(), n.name)
			require.NoError(n, err)
			n.writeOwnFile("newer")
			n.failJobAt("restore", n.spec())
			removeNewestBackups(n.T, n.w, n.name, 1)
			if dies {
				n.die()
			}
			require.Contains(n, requireAsks(n, n.continueJob(), "backup").Backup.Candidates, older)
			answer := map[string]ncn.Consent{n.name: {Unreachable: dies, Backup: older}}
			require.NoError(n, n.updateJob(n.spec().WithConsent(answer)))
			require.Equal(n, "mine", n.readOwnFile())
		})
	}
}

func TestExpiredBackupsDoNotRefuseANodeInService(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		require.NoError(n, n.rebuild())
		removeNewestBackups(n.T, n.w, n.name, 1)
		require.NoError(n, n.rebuild())
		n.requireInService(3)
	})
}

// The driver dies right before the shutdown. A person changes a file, and turns the node off.
func TestResumedShutdownLosesNoFile(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		ctx, kill := context.WithCancel(n.Context())
		defer kill()
		driver := n.w.Journal().Process("first")
		n.site.Journal = driver
		n.w.OnCall(func(c fakes.Call) error {
			if c.Op == fakes.PowerSet {
				driver.Kill()
				kill()
			}
			return ctx.Err()
		}, nil)
		require.Error(n, newJobService(n.site).Run(ctx, n.spec(), job.WithID("job")))
		n.w.OnCall(nil, nil)
		time.Sleep(5 * time.Minute)
		n.writeOwnFile("newer")
		n.die()

		n.site.Journal = n.w.Journal()
		require.Error(n, n.continueJob())
		require.Equal(n, 1, n.m.Generation())
		require.NoError(n, n.continueJob())
		require.Equal(n, "newer", n.readOwnFile())
	})
}

func TestFileWrittenAfterTheBackupIsKeptOrGivenUp(t *testing.T) {
	runOnKubeadmNodes(t, func(n *kubeadmNode) {
		n.afterStep("backup", func(lifecycle.Event) { n.writeOwnFile("newer") })
		require.Error(n, n.startJob())
		require.NoError(n, n.continueJob())
		require.Equal(n, "newer", n.readOwnFile())

		n.afterStep("backup", func(lifecycle.Event) { n.writeOwnFile("a line of a log") })
		require.NoError(n, n.rebuild(ncn.Accept("writes:"+ownFile, testReason)))
	})
}

// aclRunner reports an ACL on a file, as GNU tar 1.34 does in changed-files.sh.
type aclRunner struct {
	lifecycle.Runner
	file string
}

func (r aclRunner) Run(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	if cmd.Name == "ncn.changed-files" {
		fmt.Fprintf(cmd.Stdout, "-rw-rw----* 0/0 4 2026-01-02 03:04 %q\n  x: 44 system.posix_acl_access\n", r.file[1:])
	}
	return r.Runner.Run(ctx, node, cmd)
}

func TestACLIsNotErasedUnasked(t *testing.T) {
	accepting := func(node, path string) map[string]ncn.Consent {
		return map[string]ncn.Consent{node: {Accept: map[string]string{"attributes:" + path: testReason}}}
	}
	runOnKubeadmNodes(t, func(n *kubeadmNode) {
		n.site.Exec = aclRunner{n.site.Exec, ownFile}
		require.NoError(n, ncn.Backup(n.Context(), n.host()))
		require.ErrorContains(n, n.startJob(), "(accept: attributes:/root/.ssh)")
		require.Error(n, n.continueJob())
		require.Equal(n, 1, n.m.Generation())
		require.NoError(n, n.updateJob(n.spec().WithConsent(accepting(n.name, "/root/.ssh"))))
		n.requireInService(2)
	})
	runOnEachRole(t, func(t *testing.T, p *nodeFixture) {
		file := p.backedUpPath()
		p.site.Exec = aclRunner{p.site.Exec, file}
		err := p.runVerb(ncn.Rebuild)
		require.ErrorIs(t, err, lifecycle.Incomplete)
		require.ErrorContains(t, err, file+" has an ACL")
		require.Equal(t, 1, p.machine.Generation())
		require.NoError(t, p.runVerb(ncn.Rebuild, ncn.Accept("attributes:"+file, testReason)))
	})
}

func TestMountMadeAfterPlanningComesBack(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		mount := func(at string) { n.changeDataPartition(func(d *blockdev.Device) { d.Mount = at }) }
		mount("")
		n.afterStep("wait-capacity", func(lifecycle.Event) { mount("/srv/data") })
		require.Error(n, n.startJob())
		require.Equal(n, 1, n.m.Generation())
		require.NoError(n, n.continueJob())
		require.True(n, n.isMounted("/srv/data"))
	})
}
