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

// addBackedUpVolume adds the volume db, and includes it in future backups. Rebuilding a dead node
// reverts such a volume to its last backup, which is a loss if pods have used it since.
func addBackedUpVolume(n *rig.NodeFixture) {
	rig.SetBackupPaths(n.Site, rig.ProvisionerDir)
	rig.AddVolumeWithTable(n.T, n.Machine, "db", rig.ClaimDir)
}

func TestPreviewNamesTheVolumeThatGoesBackToItsBackup(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		rig.AddVolumeWithTable(t, n.Machine, "db", rig.ClaimDir)
		rig.AddVolumeWithTable(t, n.Machine, "kept", "/srv/data/kept")
		rig.SetBackupPaths(n.Site, rig.ProvisionerDir, "/srv/data/kept")
		spec := n.PrepareDeadNode()
		time.Sleep(3 * 24 * time.Hour) // the backup is now three days old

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
	tests := map[string]func(*rig.NodeFixture){
		"wiped":                        failAt("power-off"),
		"installed":                    failAt("restore"),
		"wiped with the operations":    (*rig.NodeFixture).WipeStepByStep,
		"rebooted with the operations": (*rig.NodeFixture).ReinstallWithoutRestore,
		"reverted already": func(n *rig.NodeFixture) {
			n.MustRunOps(ncn.Backup)
			n.LosePower()
			n.FailJobAt("restore", specAcceptingRevert(n))
		},
	}

	for name, prepare := range tests {
		t.Run(name, func(t *testing.T) {
			rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
				addBackedUpVolume(n)
				prepare(n)
				n.LosePower()

				err := n.RunOp(ncn.Rebuild, ncn.Unreachable())

				require.NoError(t, err)
				require.Equal(t, "rows", rig.ReadTable(n.Machine, rig.ClaimDir))
			})
		})
	}
}

// specAcceptingRevert rebuilds the dead node, and accepts that its volume reverts.
func specAcceptingRevert(n *rig.NodeFixture) ncn.Spec {
	return rig.RebuildSpec(n.Name).
		WithConsent(rig.ConsentToLosses(n.Name, "volume:db")).
		WithConsent(rig.ConsentToUnreachable(n.Name))
}

func TestRepeatedRebuildMayAcceptTheRevertAgain(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
		addBackedUpVolume(n)
		n.MustRunOps(ncn.Backup)
		n.LosePower()
		n.FailJobAt("restore", specAcceptingRevert(n))
		n.LosePower()

		err := n.RunOp(ncn.Rebuild, ncn.Unreachable(), rig.AcceptVolume())

		require.NoError(t, err)
	})
}

func TestNodeThatServedAfterItsRebuildRevertsItsVolume(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
		addBackedUpVolume(n)
		requireNeedsConsent := func() {
			rig.RequireConsentError(t, n.RunOp(ncn.Rebuild, ncn.Unreachable()), "volume:db")
		}

		n.MustRunOps(ncn.Rebuild)
		n.LosePower()
		requireNeedsConsent()

		n.Kubernetes().Cordon(n.Name, "admin")
		requireNeedsConsent()

		n.Kubernetes().ChangeNode(n.Name, func(node *kube.Node) { node.Unschedulable = false })
		for _, step := range []string{"permit", "remove"} { // these attempts erase nothing
			n.FailJobAt(step, specAcceptingRevert(n))
			requireNeedsConsent()
		}

		n.Kubernetes().RemoveNode(n.Name)
		requireNeedsConsent()
	})
}

func TestNodeThatFailedAfterItsUncordonRevertsItsVolume(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		rig.AddVolumeWithTable(t, n.Machine, "db", rig.ClaimDir)
		rig.SetBackupPaths(n.Site, rig.ProvisionerDir)
		n.AfterStep("finish", func(lifecycle.Event) { n.LosePower() })
		require.Error(t, n.RunRebuildJob())

		err := n.Rebuild()

		rig.RequireConsentError(t, err, "unreachable", "volume:db")
	})
}

func TestAcceptedRevertDoesNotCoverOtherFiles(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		rig.AddVolumeWithTable(t, n.Machine, "db", rig.ClaimDir)
		rig.SetBackupPaths(n.Site, rig.ProvisionerDir)
		older := backUpNow(n)
		spec := n.PrepareDeadNode().WithConsent(rig.ConsentToLosses(n.Node, "volume:db"))
		n.FailJobAt("bmc-check", spec.WithConsent(rig.ConsentToUnreachable(n.Node)))

		for _, from := range []string{older, ncn.NoFiles} {
			choice := map[string]ncn.Consent{n.Node: {Unreachable: true, Backup: from}}
			rig.RequireConsentError(t, n.UpdateJob(spec.WithConsent(choice)), "volume:db")
		}
	})
}

func TestNodeThatWasUncordonedByHandRevertsItsVolume(t *testing.T) {
	tests := map[string]func(*rig.NodeFixture){
		"cordoned":       func(n *rig.NodeFixture) { n.Kubernetes().Cordon(n.Name, "admin") },
		"drained":        func(n *rig.NodeFixture) { n.MustRunOps(ncn.Drain) },
		"deleted":        func(n *rig.NodeFixture) { n.Kubernetes().RemoveNode(n.Name) },
		"failed attempt": func(n *rig.NodeFixture) { n.FailJobAt("permit", specAcceptingRevert(n)) },
	}

	for name, takeOut := range tests {
		t.Run(name, func(t *testing.T) {
			rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
				addBackedUpVolume(n)
				n.FailJobAt("uncordon", rig.RebuildSpec(n.Name))
				n.Kubernetes().ChangeNode(n.Name, func(node *kube.Node) { node.Unschedulable = false })
				time.Sleep(24 * time.Hour) // the node is in service for a day
				n.LosePower()

				takeOut(n)

				err := n.RunOp(ncn.Rebuild, ncn.Unreachable())

				rig.RequireConsentError(t, err, "volume:db")
			})
		})
	}
}

// Two cordons by an administrator look alike, and the node may have run pods between them.
func TestNodeThatWasCordonedByHandTwiceRevertsItsVolume(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
		addBackedUpVolume(n)
		n.Kubernetes().Cordon(n.Name, "admin")
		n.FailJobAt("restore", rig.RebuildSpec(n.Name))
		n.Kubernetes().ChangeNode(n.Name, func(node *kube.Node) { node.Unschedulable = false })
		time.Sleep(24 * time.Hour) // the node is in service for a day
		n.LosePower()
		n.Kubernetes().Cordon(n.Name, "admin")

		rig.RequireConsentError(t, n.RunOp(ncn.Rebuild, ncn.Unreachable()), "volume:db")

		require.NoError(t, n.RunOp(ncn.Rebuild, ncn.Unreachable(), rig.AcceptVolume()))
		require.Equal(t, "rows", rig.ReadTable(n.Machine, rig.ClaimDir))
	})
}
