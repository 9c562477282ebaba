package gates_test

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// useOwnInstaller gives the site a custom installer, and the node a single disk.
func useOwnInstaller(n *rig.KubeadmNode) *rig.FlagInstaller {
	installer := &rig.FlagInstaller{Cluster: n.Cluster}
	n.Site.Installer = installer
	n.Machine.ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device { return disks[:1] })
	return installer
}

func TestOwnInstallerAndPlatform(t *testing.T) {
	image := ncn.ImageRef{Path: "debian", Version: "13"}

	t.Run("rebuild", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			installer := useOwnInstaller(n)
			var phases []ncn.Phase
			recordPhase := ncn.Func(func(_ context.Context, task ncn.Task) error {
				phases = append(phases, task.Phase)
				return nil
			})
			for _, phase := range []ncn.Phase{ncn.Booted, ncn.Restored, ncn.Off, ncn.Drained, ncn.BeforeDisruption} {
				action := rig.AlwaysAction("in-"+string(phase), phase, recordPhase)
				n.Site.Platform.Actions = append(n.Site.Platform.Actions, action)
			}

			require.NoError(t, ncn.Rebuild(t.Context(), n.Host(), ncn.Worker))

			require.Equal(t, rig.ReinstalledOnce, n.Machine.Generation())
			require.Equal(t, []ncn.Phase{ncn.BeforeDisruption, ncn.Drained, ncn.Off, ncn.Restored, ncn.Booted}, phases)
			order := installer.Order
			require.Equal(t, n.Machine.UUID(), order.UUID)
			require.Len(t, order.Erase, 1)
		})
	})

	t.Run("the image is not set", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			installer := useOwnInstaller(n)
			installer.IgnoresImage = true

			err := ncn.Rebuild(t.Context(), n.Host(), ncn.Worker, ncn.Image(image.Path, image.Version))

			require.ErrorIs(t, err, lifecycle.Incomplete)
			require.Equal(t, rig.NeverReinstalled, n.Machine.Generation())
		})
	})

	t.Run("the node stays armed", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			installer := useOwnInstaller(n)
			installer.StaysArmed = true

			require.ErrorIs(t, ncn.Rebuild(t.Context(), n.Host(), ncn.Worker), lifecycle.Incomplete)
		})
	})

	t.Run("the first boot is refused", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			useOwnInstaller(n)
			n.Site.Platform.CheckFirstBoot = func(context.Context, ncn.InstallOrder) error { return lifecycle.Precondition }

			require.ErrorIs(t, ncn.Rebuild(t.Context(), n.Host(), ncn.Worker), lifecycle.Incomplete)

			require.Equal(t, rig.NeverReinstalled, n.Machine.Generation())
		})
	})

	for _, stage := range []ncn.CheckStage{ncn.Return, ncn.NextNode} {
		t.Run("continued before "+string(stage), func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				useOwnInstaller(n)
				failure := errors.New("not yet")
				n.Site.Checks = []ncn.Check{
					{Name: "mine", Before: stage, Run: func(context.Context, ncn.Task) error { return failure }},
				}
				jobs := rig.NewJobService(n.Site)
				spec := ncn.Spec{Op: ncn.OpUpgrade, Hosts: []string{"worker2"}, Role: ncn.Worker, Image: &image}
				require.ErrorContains(t, jobs.Run(t.Context(), spec, job.WithID("job")), "not yet")

				failure = nil
				require.NoError(t, jobs.Continue(t.Context(), "job"))
				require.NoError(t, jobs.Execute(t.Context(), "job"))

				require.Equal(t, rig.ReinstalledOnce, n.Machine.Generation())
			})
		})
	}

	t.Run("the installer refuses", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			installer := useOwnInstaller(n)
			installer.Refusal = lifecycle.Precondition

			require.ErrorIs(t, ncn.Rebuild(t.Context(), n.Host(), ncn.Worker), lifecycle.Precondition)

			require.Empty(t, n.Cluster.Calls())
		})
	})

	t.Run("options that nobody would apply", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			useOwnInstaller(n)
			options := []ncn.Option{
				ncn.Spec{Configuration: "management"}, ncn.Spec{GlobalData: map[string]any{"a": "b"}},
				ncn.Spec{Docs: "docs.rpm"},
			}

			for _, option := range options {
				require.ErrorIs(t, ncn.Rebuild(t.Context(), n.Host(), ncn.Worker, option), lifecycle.Invalid)
			}

			require.Empty(t, n.Cluster.Calls())
		})
	})
}

func TestWipeNeedsAnIdentityFile(t *testing.T) {
	rig.Run(t, rig.CSM(fakes.CSM14), func(t *testing.T, f *rig.Fixture) {
		f.Site.Platform.IdentityFile = ""

		require.ErrorIs(t, ncn.Rebuild(t.Context(), f.Site.Host("ncn-w002"), ncn.Worker), lifecycle.Invalid)

		require.Empty(t, f.Calls())
	})
}

func TestOwnActionRunsOnceAfterTheUpgradeOfItsClass(t *testing.T) {
	rig.Run(t, rig.CSM(fakes.CSM16), func(t *testing.T, f *rig.Fixture) {
		workers := []string{"ncn-w001", "ncn-w002"}
		var nodes []string
		f.Site.Actions = []ncn.Action{{
			Name: "report", Phase: ncn.Upgraded, Applies: ncn.Always,
			Do: ncn.Func(func(_ context.Context, task ncn.Task) error {
				nodes = append(nodes, task.Node.Name)
				require.Equal(t, workers, task.Hosts)
				require.Equal(t, rig.ReinstalledOnce, f.Machine("ncn-w002").Generation())
				return nil
			}),
		}}
		image, _ := fakes.CSM16.NextImages()

		require.NoError(t, ncn.Upgrade(t.Context(), f.Site, workers, ncn.Image(image.Path, image.Version)))

		require.Equal(t, []string{"ncn-m001"}, nodes)
		require.False(t, rig.HasUpgradedControlPlane(f.Cluster))
	})
}
