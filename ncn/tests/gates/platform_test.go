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

func TestOwnInstallerAndPlatform(t *testing.T) {
	image := ncn.ImageRef{Path: "debian", Version: "13"}
	run := func(name string, f func(*testing.T, *fakes.Cluster, *ncn.Site)) {
		t.Run(name, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				n.Site.Installer = &rig.FlagInstaller{W: n.Cluster}
				n.Machine.ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device { return disks[:1] })
				f(t, n.Cluster, n.Site)
			})
		})
	}
	run("rebuild", func(t *testing.T, cluster *fakes.Cluster, s *ncn.Site) {
		var phases []ncn.Phase
		for _, phase := range []ncn.Phase{ncn.Booted, ncn.Restored, ncn.Off, ncn.Drained, ncn.BeforeDisruption} {
			s.Platform.Actions = append(s.Platform.Actions, ncn.Action{
				Name:    "in-" + string(phase),
				Phase:   phase,
				Applies: ncn.Always,
				Do: ncn.Func(
					func(_ context.Context, t ncn.Task) error { phases = append(phases, t.Phase); return nil },
				),
			})
		}
		require.NoError(t, ncn.Rebuild(t.Context(), s.Host("worker2"), ncn.Worker))
		require.Equal(t, 2, cluster.Machine("worker2").Generation())
		require.Equal(t, []ncn.Phase{ncn.BeforeDisruption, ncn.Drained, ncn.Off, ncn.Restored, ncn.Booted}, phases)
		order := s.Installer.(*rig.FlagInstaller).Order
		require.Equal(t, cluster.Machine("worker2").UUID(), order.UUID)
		require.Len(t, order.Erase, 1)
	})
	run("the image is not set", func(t *testing.T, cluster *fakes.Cluster, s *ncn.Site) {
		s.Installer.(*rig.FlagInstaller).IgnoresImage = true
		err := ncn.Rebuild(t.Context(), s.Host("worker2"), ncn.Worker, ncn.Image(image.Path, image.Version))
		require.ErrorIs(t, err, lifecycle.Incomplete)
		require.Equal(t, 1, cluster.Machine("worker2").Generation())
	})
	run("the node stays armed", func(t *testing.T, cluster *fakes.Cluster, s *ncn.Site) {
		s.Installer.(*rig.FlagInstaller).StaysArmed = true
		require.ErrorIs(t, ncn.Rebuild(t.Context(), s.Host("worker2"), ncn.Worker), lifecycle.Incomplete)
	})
	run("the first boot is refused", func(t *testing.T, cluster *fakes.Cluster, s *ncn.Site) {
		s.Platform.CheckFirstBoot = func(context.Context, ncn.InstallOrder) error { return lifecycle.Precondition }
		require.ErrorIs(t, ncn.Rebuild(t.Context(), s.Host("worker2"), ncn.Worker), lifecycle.Incomplete)
		require.Equal(t, 1, cluster.Machine("worker2").Generation())
	})
	for _, stage := range []ncn.CheckStage{ncn.Return, ncn.NextNode} {
		run("continued before "+string(stage), func(t *testing.T, cluster *fakes.Cluster, s *ncn.Site) {
			failure := errors.New("not yet")
			s.Checks = []ncn.Check{
				{Name: "mine", Before: stage, Run: func(context.Context, ncn.Task) error { return failure }},
			}
			jobs := rig.NewJobService(s)
			spec := ncn.Spec{Op: ncn.OpUpgrade, Hosts: []string{"worker2"}, Role: ncn.Worker, Image: &image}
			require.ErrorContains(t, jobs.Run(t.Context(), spec, job.WithID("job")), "not yet")
			failure = nil
			require.NoError(t, jobs.Continue(t.Context(), "job"))
			require.Equal(t, 2, cluster.Machine("worker2").Generation())
		})
	}
	run("the installer refuses", func(t *testing.T, cluster *fakes.Cluster, s *ncn.Site) {
		s.Installer.(*rig.FlagInstaller).Refusal = lifecycle.Precondition
		require.ErrorIs(t, ncn.Rebuild(t.Context(), s.Host("worker2"), ncn.Worker), lifecycle.Precondition)
		require.Empty(t, cluster.Calls())
	})
	run("options that nobody would apply", func(t *testing.T, cluster *fakes.Cluster, s *ncn.Site) {
		for _, option := range []ncn.Option{
			ncn.Spec{Configuration: "management"}, ncn.Spec{GlobalData: map[string]any{"a": "b"}},
			ncn.Spec{Docs: "docs.rpm"},
		} {
			require.ErrorIs(t, ncn.Rebuild(t.Context(), s.Host("worker2"), ncn.Worker, option), lifecycle.Invalid)
		}
		require.Empty(t, cluster.Calls())
	})
}

func TestWipeNeedsAnIdentityFile(t *testing.T) {
	rig.Run(t, rig.CSM(fakes.CSM14), func(t *testing.T, f *rig.Fixture) {
		f.Site.Platform.IdentityFile = ""
		require.Error(t, ncn.Rebuild(t.Context(), f.Site.Host("ncn-w002"), ncn.Worker))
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
				require.Equal(t, 2, f.Machine("ncn-w002").Generation())
				return nil
			}),
		}}
		image, _ := fakes.CSM16.NextImages()
		require.NoError(t, ncn.Upgrade(t.Context(), f.Site, workers, ncn.Image(image.Path, image.Version)))
		require.Equal(t, []string{"ncn-m001"}, nodes)
		require.False(t, rig.HasUpgradedControlPlane(f.Cluster))
	})
}
