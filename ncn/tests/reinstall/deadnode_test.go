package reinstall_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// In these tests, Rebuild has no consent to erase an unreachable node, and RebuildDeadNode has it.
// For a node without a BMC, RebuildDeadNode also presses the power button, as an operator would.

// failInstallation runs a rebuild that fails because of the fault, and leaves the node disarmed.
func failInstallation(n *rig.KubeadmNode, fault fakes.InstallerFault) {
	n.Machine.BreakInstaller(fault)
	require.ErrorIs(n, n.Rebuild(), lifecycle.Incomplete)
	n.RequireDisarmed()
}

func TestDeadNodeIsRebuiltAfterABrokenInstallation(t *testing.T) {
	for _, fault := range []fakes.InstallerFault{fakes.InstallerHangsAfterBegin, fakes.InstallerFails} {
		t.Run(string(fault), func(t *testing.T) {
			rig.RunOnKubeadmNodes(t, func(t *testing.T, n *rig.KubeadmNode) {
				failInstallation(n, fault)

				rig.RequireConsentError(t, n.Rebuild(), "unreachable")
				require.NoError(t, n.RebuildDeadNode(), "the permit already names the disks")

				n.RequireInService(rig.ReinstalledOnce)
			})
		})
	}

	// An installer that hangs before it asks for admission has erased nothing.
	for _, node := range level.Sample([]string{"worker2"}, []string{"worker2", "master1"}) {
		t.Run("a BMC boots the old system of "+node, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, node, rig.WithBMC, func(_ *testing.T, n *rig.KubeadmNode) {
				failInstallation(n, fakes.InstallerHangsBeforeAsking)

				n.RequireOldSystem()
			})
		})
	}

	for _, node := range level.Sample([]string{"master1"}, []string{"worker2", "master1"}) {
		t.Run("without a BMC, the operator names the intact disks of "+node, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, node, rig.WithoutBMC, func(t *testing.T, n *rig.KubeadmNode) {
				failInstallation(n, fakes.InstallerHangsBeforeAsking)

				rig.RequireConsentError(t, n.Rebuild(), "unreachable")
				rig.RequireConsentError(t, n.RebuildDeadNode(), "disks")
				require.NoError(t, n.RebuildDeadNode(ncn.EraseDisks(rig.WWNOf(n.System))))

				n.RequireInService(rig.ReinstalledOnce)
			})
		})
	}
}

func TestDisksOfAnOldPermitAreOnlyCandidates(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		n.Machine.BreakInstaller(fakes.InstallerHangsAfterBegin)
		require.ErrorIs(t, n.Rebuild(), lifecycle.Timeout)
		time.Sleep(24 * time.Hour) // longer than permit.ObservationLifetime

		var choice *ncn.ConsentError
		require.ErrorAs(t, n.RebuildDeadNode(), &choice)

		require.NoError(t, n.RebuildDeadNode(ncn.EraseDisks(choice.Disks.Candidates...)))
		n.RequireInService(rig.ReinstalledOnce)
	})
}

func TestDeadNodeNeedsNamedDisks(t *testing.T) {
	rig.RunOnKubeadmNodes(t, func(t *testing.T, n *rig.KubeadmNode) {
		require.NoError(t, ncn.Backup(t.Context(), n.Host()))
		n.PressPowerButton(power.ActionOff)
		time.Sleep(time.Hour) // until the cluster has noticed
		calls := len(n.Cluster.Calls())

		rig.RequireConsentError(t, n.Rebuild(), "unreachable")
		rig.RequireConsentError(t, n.Rebuild(ncn.Unreachable()), "disks")
		require.Len(t, n.Cluster.Calls(), calls)

		// A disk that does not exist is noticed only by the installer, which erases nothing.
		require.ErrorIs(t, n.RebuildDeadNode(ncn.EraseDisks("serial-NOSUCHDISK")), lifecycle.Incomplete)
		time.Sleep(time.Hour) // until the old system is back
		require.Equal(t, rig.NeverReinstalled, n.Machine.Generation())
		n.PressPowerButton(power.ActionOff)
		time.Sleep(time.Hour) // until the cluster has noticed

		require.NoError(t, n.RebuildDeadNode(ncn.EraseDisks("serial-"+n.System.Serial)))
		n.RequireInService(rig.ReinstalledOnce)
	})
}

// No installer sees a boot from disk, so an unreachable node may have served since the consent.
func TestConsentForADeadKubeadmNodeExpires(t *testing.T) {
	serveForAMonthAndDie := func(n *rig.KubeadmNode) {
		n.Cluster.ServeBoot(nil) // without a boot server, the node boots from its disk
		for _, action := range []power.Action{power.ActionOff, power.ActionOn} {
			n.PressPowerButton(action)
			time.Sleep(time.Hour) // until the shutdown or boot has finished
		}
		require.True(n, n.Machine.IsUp())

		n.WriteCustomFile("newer")
		time.Sleep(rig.Month)

		n.PressPowerButton(power.ActionOff)
		time.Sleep(time.Hour) // until the cluster has noticed
		n.Site.Installer = n.Cluster.Netboot(n.Cluster.Journal())
	}
	requireIntact := func(n *rig.KubeadmNode) {
		require.Equal(n, rig.NeverReinstalled, n.Machine.Generation())
		_, hasNode := n.Cluster.Kubernetes().Node(n.Node)
		require.True(n, hasNode)
	}

	for _, step := range []string{"identify", "permit", "arm", "install-request"} {
		t.Run("canceled after "+step, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				spec := n.PrepareDeadNode()
				n.CancelAfter(step)
				require.ErrorIs(t, n.RunAsJob(spec), lifecycle.Incomplete)
				serveForAMonthAndDie(n)

				err := n.ContinueJob()

				rig.RequireConsentError(t, err, "unreachable")
				requireIntact(n)
			})
		})

		t.Run("killed after "+step, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				n.KillJobAfter(step, n.PrepareDeadNode())
				serveForAMonthAndDie(n)
				n.RestartController()
				require.ErrorIs(t, n.ContinueJob(), lifecycle.Incomplete, "the open run fails first")

				err := n.ContinueJob()

				rig.RequireConsentError(t, err, "unreachable")
				requireIntact(n)
			})
		})
	}
}

func TestConsentForADeadKubeadmNodeSurvivesAKill(t *testing.T) {
	installers := map[string]func(*rig.KubeadmNode) ncn.Spec{
		"netboot": (*rig.KubeadmNode).PrepareDeadNode,
		"build flag": func(n *rig.KubeadmNode) ncn.Spec {
			n.PrepareDeadNode()
			n.Site.Installer = &rig.FlagInstaller{Cluster: n.Cluster} // might erase any disk
			return n.Spec().
				WithConsent(rig.ConsentToLosses(n.Node, "disk:unknown")).
				WithConsent(rig.ConsentToUnreachable(n.Node))
		},
	}

	for _, step := range []string{"identify", "permit", "arm", "remove"} {
		for installer, prepareDeadNode := range installers {
			t.Run(installer+", killed after "+step, func(t *testing.T) {
				rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
					n.KillJobAfter(step, prepareDeadNode(n))
					time.Sleep(time.Hour) // less than permit.ObservationLifetime
					n.RestartController()

					err := n.ContinueJob()

					require.NoError(t, err)
					n.RequireInService(rig.ReinstalledOnce)
				})
			})
		}
	}
}

func TestKubeadmNodeWithNewDisksIsRebuilt(t *testing.T) {
	rig.RunOnKubeadmNodes(t, func(t *testing.T, n *rig.KubeadmNode) {
		require.NoError(t, n.Rebuild())
		n.PressPowerButton(power.ActionOff)
		time.Sleep(time.Hour) // until the cluster has noticed
		require.NoError(t, n.Machine.ReplaceDisks())

		rig.RequireConsentError(t, n.Rebuild(ncn.Unreachable()), "disks") // a spent permit names no disks
		require.NoError(t, n.RebuildDeadNode(ncn.EraseDisks(rig.WWNOf(*n.Machine.BlockDevice("/dev/sda")))))
		n.RequireInService(rig.ReinstalledTwice)
	})
}
