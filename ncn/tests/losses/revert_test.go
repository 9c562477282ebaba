package losses_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// runWithSavedVolume runs the test on a CSM worker whose backups include the volume db.
func runWithSavedVolume(t *testing.T, test func(*testing.T, *rig.NodeFixture)) {
	rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
		rig.BackUpOnAllNodes(n.Site, rig.ProvisionerDir)
		rig.AddVolumeWithTable(t, n.Machine, "db", rig.ClaimDir)
		test(t, n)
	})
}

func TestPreviewNamesTheVolumeThatGoesBackToItsBackup(t *testing.T) {
	runWithVolume(t, func(t *testing.T, n *rig.KubeadmNode) {
		rig.AddVolumeWithTable(t, n.Machine, "kept", "/srv/data/kept")
		rig.BackUpOnAllNodes(n.Site, rig.ProvisionerDir, "/srv/data/kept")
		spec := n.PrepareDeadNode()
		time.Sleep(3 * 24 * time.Hour)

		losses := n.PreviewDetails(spec).Losses
		require.Len(t, losses, 1)
		require.Regexp(t, "default/db.* 3 days", losses[0].Description)

		rig.RequireConsentError(t, n.Rebuild(), "unreachable", "volume:db")
		rig.RequireConsentError(t, n.RunAsJob(spec), "volume:db")
		require.NoError(t, n.FollowAdvice())
		require.Equal(t, "rows", rig.ReadTable(n.Machine, rig.ClaimDir))
	})
}

func TestHalfRebuiltNodeRevertsNoVolume(t *testing.T) {
	failAt := func(step string) func(*rig.NodeFixture) {
		return func(n *rig.NodeFixture) { n.FailJobAt(step, rig.RebuildSpec(n.Name)) }
	}
	for name, prepare := range map[string]func(*rig.NodeFixture){
		"wiped":                        failAt("power-off"),
		"installed":                    failAt("restore"),
		"wiped with the operations":    (*rig.NodeFixture).WipeStepByStep,
		"rebooted with the operations": (*rig.NodeFixture).ReinstallWithoutRestore,
		"reverted already": func(n *rig.NodeFixture) {
			n.MustRunOps(ncn.Backup)
			n.CrashNode()
			n.FailJobAt("restore", acceptRevert(n))
		},
	} {
		t.Run(name, func(t *testing.T) {
			runWithSavedVolume(t, func(t *testing.T, n *rig.NodeFixture) {
				prepare(n)
				n.CrashNode()
				require.NoError(t, n.RunOp(ncn.Rebuild, ncn.Unreachable()))
				require.Equal(t, "rows", rig.ReadTable(n.Machine, rig.ClaimDir))
			})
		})
	}
}

func acceptRevert(n *rig.NodeFixture) ncn.Spec {
	return rig.RebuildSpec(
		n.Name,
	).WithConsent(
		rig.ConsentToLosses(n.Name, "volume:db"),
	).WithConsent(
		rig.ConsentToUnreachable(n.Name),
	)
}

func TestRepeatedRebuildMayAcceptTheRevertAgain(t *testing.T) {
	runWithSavedVolume(t, func(t *testing.T, n *rig.NodeFixture) {
		n.MustRunOps(ncn.Backup)
		n.CrashNode()
		n.FailJobAt("restore", acceptRevert(n))
		n.CrashNode()
		require.NoError(t, n.RunOp(ncn.Rebuild, ncn.Unreachable(), rig.AcceptVolume()))
	})
}

func TestNodeThatServedAfterItsRebuildRevertsItsVolume(t *testing.T) {
	runWithSavedVolume(t, func(t *testing.T, p *rig.NodeFixture) {
		requireAsks := func() { rig.RequireConsentError(t, p.RunOp(ncn.Rebuild, ncn.Unreachable()), "volume:db") }
		p.MustRunOps(ncn.Rebuild)
		p.CrashNode()
		requireAsks()

		p.Kubernetes().Cordon(p.Name, "admin")
		requireAsks()

		p.Kubernetes().ChangeNode(p.Name, func(n *kube.Node) { n.Unschedulable = false })
		for _, step := range []string{"permit", "remove"} { // these attempts erase nothing
			p.FailJobAt(step, acceptRevert(p))
			requireAsks()
		}

		p.Kubernetes().RemoveNode(p.Name)
		requireAsks()
	})
}

func TestNodeThatFailedAfterItsUncordonRevertsItsVolume(t *testing.T) {
	runWithVolume(t, func(t *testing.T, n *rig.KubeadmNode) {
		rig.BackUpOnAllNodes(n.Site, rig.ProvisionerDir)
		n.AfterStep("finish", func(lifecycle.Event) { n.Die() })
		require.Error(t, n.StartJob())
		rig.RequireConsentError(t, n.Rebuild(), "unreachable", "volume:db")
	})
}

func TestAcceptedRevertDoesNotCoverOtherFiles(t *testing.T) {
	runWithVolume(t, func(t *testing.T, n *rig.KubeadmNode) {
		rig.BackUpOnAllNodes(n.Site, rig.ProvisionerDir)
		require.NoError(t, ncn.Backup(t.Context(), n.Host()))
		older, err := n.Site.FindBackup(t.Context(), n.Node)
		require.NoError(t, err)
		spec := n.PrepareDeadNode().WithConsent(rig.ConsentToLosses(n.Node, "volume:db"))
		n.FailJobAt("bmc-check", spec.WithConsent(rig.ConsentToUnreachable(n.Node)))

		for _, from := range []string{older, ncn.NoFiles} {
			choice := map[string]ncn.Consent{n.Node: {Unreachable: true, Backup: from}}
			rig.RequireConsentError(t, n.UpdateJob(spec.WithConsent(choice)), "volume:db")
		}
	})
}

func TestNodeThatWasUncordonedByHandRevertsItsVolume(t *testing.T) {
	for name, takeOut := range map[string]func(*rig.NodeFixture){
		"cordoned":       func(p *rig.NodeFixture) { p.Kubernetes().Cordon(p.Name, "admin") },
		"drained":        func(p *rig.NodeFixture) { p.MustRunOps(ncn.Drain) },
		"deleted":        func(p *rig.NodeFixture) { p.Kubernetes().RemoveNode(p.Name) },
		"failed attempt": func(p *rig.NodeFixture) { p.FailJobAt("permit", acceptRevert(p)) },
	} {
		t.Run(name, func(t *testing.T) {
			runWithSavedVolume(t, func(t *testing.T, p *rig.NodeFixture) {
				p.FailJobAt("uncordon", rig.RebuildSpec(p.Name))
				p.Kubernetes().ChangeNode(p.Name, func(n *kube.Node) { n.Unschedulable = false })
				time.Sleep(24 * time.Hour)
				p.CrashNode()

				takeOut(p)
				rig.RequireConsentError(t, p.RunOp(ncn.Rebuild, ncn.Unreachable()), "volume:db")
			})
		})
	}
}

// Two cordons by an administrator look alike, and the node may have run pods between them.
func TestNodeThatWasCordonedByHandTwiceRevertsItsVolume(t *testing.T) {
	runWithSavedVolume(t, func(t *testing.T, p *rig.NodeFixture) {
		p.Kubernetes().Cordon(p.Name, "admin")
		p.FailJobAt("restore", rig.RebuildSpec(p.Name))
		p.Kubernetes().ChangeNode(p.Name, func(n *kube.Node) { n.Unschedulable = false })
		time.Sleep(24 * time.Hour)
		p.CrashNode()
		p.Kubernetes().Cordon(p.Name, "admin")

		rig.RequireConsentError(t, p.RunOp(ncn.Rebuild, ncn.Unreachable()), "volume:db")
		require.NoError(t, p.RunOp(ncn.Rebuild, ncn.Unreachable(), rig.AcceptVolume()))
		require.Equal(t, "rows", rig.ReadTable(p.Machine, rig.ClaimDir))
	})
}
