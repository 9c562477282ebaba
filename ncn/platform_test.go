package ncn_test

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// plainInstaller arms the fake machines with nothing of package csm.
type plainInstaller struct {
	bss                      bss.API
	refusal                  error
	ignoresImage, staysArmed bool
	order                    ncn.Order // of the last Arm
}

func (i *plainInstaller) Check(context.Context, ncn.Order) error { return i.refusal }

func (i *plainInstaller) Arm(ctx context.Context, o ncn.Order) error {
	if i.order = o; i.ignoresImage {
		i.order.Image = nil
	}
	err := bss.Update(ctx, i.bss, o.Node.XName, func(e *bss.Entry) error {
		if i.order.Image == nil {
			return nil
		}
		return bss.SetImage(e, o.Node.Role, bss.Image(*o.Image))
	})
	if err != nil {
		return err
	}
	return bss.ArmDiskWipe(ctx, i.bss, o.Node.XName)
}

func (i *plainInstaller) Disarm(ctx context.Context, n lifecycle.Node) error {
	if i.staysArmed {
		return nil
	}
	return bss.DisarmDiskWipe(ctx, i.bss, n.XName)
}

func (i *plainInstaller) Status(ctx context.Context, n lifecycle.Node) (s ncn.InstallStatus, err error) {
	e, err := i.bss.Get(ctx, n.XName)
	if err != nil {
		return s, err
	}
	s.Next.Armed = bss.IsDiskWipeArmed(e)
	if i.order.Image != nil {
		s.Next.Image = *i.order.Image
	}
	s.Fetched, err = i.bss.LastFetchTime(ctx, n.XName, bss.BootScript)
	return s, err
}

func TestOwnInstallerAndPlatform(t *testing.T) {
	image, _ := fakes.CSM14.NextImages()
	run := func(name string, f func(*testing.T, *fakes.Cluster, *ncn.Site)) {
		t.Run(name, func(t *testing.T) {
			runOnRelease(t, fakes.CSM14, func(t *testing.T, w *fakes.Cluster, s *ncn.Site) {
				s.Installer = &plainInstaller{bss: w.BSS()}
				s.Platform = ncn.Platform{IdentityFile: s.Platform.IdentityFile, Layout: s.Platform.Layout}
				f(t, w, s)
			})
		})
	}
	run("rebuild", func(t *testing.T, w *fakes.Cluster, s *ncn.Site) {
		var phases []ncn.Phase
		for _, phase := range []ncn.Phase{ncn.Booted, ncn.Restored, ncn.Off, ncn.Drained, ncn.BeforeOutage} {
			s.Platform.Actions = append(s.Platform.Actions, ncn.Action{
				Name:    "in-" + string(phase),
				Phase:   phase,
				Applies: ncn.Always,
				Do: ncn.Func(
					func(_ context.Context, t ncn.Task) error { phases = append(phases, t.Phase); return nil },
				),
			})
		}
		require.NoError(t, ncn.Rebuild(t.Context(), s.Host("ncn-w002"), ncn.Worker))
		require.Equal(t, 2, w.Machine("ncn-w002").Generation())
		require.Equal(t, []ncn.Phase{ncn.BeforeOutage, ncn.Drained, ncn.Off, ncn.Restored, ncn.Booted}, phases)
		for _, c := range w.Calls() {
			require.NotContains(t, c.Name, "csm.")
		}
		order := s.Installer.(*plainInstaller).order
		require.Equal(t, w.Machine("ncn-w002").UUID(), order.UUID)
		require.NotEmpty(t, order.Erase)
		for _, disk := range order.Keep {
			require.NotContains(t, order.Erase, disk)
		}
	})
	run("the image is not set", func(t *testing.T, w *fakes.Cluster, s *ncn.Site) {
		s.Installer.(*plainInstaller).ignoresImage = true
		err := ncn.Rebuild(t.Context(), s.Host("ncn-w002"), ncn.Worker, ncn.Image(image.Path, image.Version))
		require.ErrorIs(t, err, lifecycle.Precondition)
		require.Equal(t, 1, w.Machine("ncn-w002").Generation())
	})
	run("the node stays armed", func(t *testing.T, w *fakes.Cluster, s *ncn.Site) {
		s.Installer.(*plainInstaller).staysArmed = true
		w.AllowArmed("ncn-w002")
		require.ErrorIs(t, ncn.Rebuild(t.Context(), s.Host("ncn-w002"), ncn.Worker), lifecycle.Precondition)
	})
	run("the first boot is refused", func(t *testing.T, w *fakes.Cluster, s *ncn.Site) {
		s.Platform.CheckFirstBoot = func(context.Context, ncn.Order) error { return lifecycle.Precondition }
		require.ErrorIs(t, ncn.Rebuild(t.Context(), s.Host("ncn-w002"), ncn.Worker), lifecycle.Precondition)
		requireNoCall(t, w, "ncn.wipe-start")
	})
	for _, moment := range []ncn.Moment{ncn.Return, ncn.NextNode} {
		run("continued before "+string(moment), func(t *testing.T, w *fakes.Cluster, s *ncn.Site) {
			failure := errors.New("not yet")
			s.Checks = []ncn.Check{
				{Name: "mine", Before: moment, Run: func(context.Context, ncn.Task) error { return failure }},
			}
			jobs := newJobService(s)
			spec := ncn.Spec{Op: ncn.OpUpgrade, Hosts: []string{"ncn-w002"}, Role: ncn.Worker, Image: &image}
			require.ErrorContains(t, jobs.Run(t.Context(), spec, job.WithID("job")), "not yet")
			failure = nil
			require.NoError(t, jobs.Continue(t.Context(), "job"))
			require.Equal(t, 2, w.Machine("ncn-w002").Generation())
		})
	}
	run("the installer refuses", func(t *testing.T, w *fakes.Cluster, s *ncn.Site) {
		s.Installer.(*plainInstaller).refusal = lifecycle.Precondition
		require.ErrorIs(t, ncn.Rebuild(t.Context(), s.Host("ncn-w002"), ncn.Worker), lifecycle.Precondition)
		require.Empty(t, w.Calls())
	})
	run("no identity file", func(t *testing.T, w *fakes.Cluster, s *ncn.Site) {
		s.Platform.IdentityFile = ""
		require.Error(t, ncn.Rebuild(t.Context(), s.Host("ncn-w002"), ncn.Worker))
		require.Empty(t, w.Calls())
	})
	run("options that nobody would apply", func(t *testing.T, w *fakes.Cluster, s *ncn.Site) {
		for _, option := range []ncn.Option{
			ncn.Configuration("management"), ncn.GlobalData(map[string]any{"a": "b"}), ncn.DocsPackage("docs.rpm"),
		} {
			require.ErrorIs(t, ncn.Rebuild(t.Context(), s.Host("ncn-w002"), ncn.Worker, option), lifecycle.Invalid)
		}
		require.Empty(t, w.Calls())
	})
}

func TestOwnActionRunsOnceAfterTheUpgradeOfItsClass(t *testing.T) {
	runOnRelease(t, fakes.CSM16, func(t *testing.T, w *fakes.Cluster, s *ncn.Site) {
		workers := []string{"ncn-w001", "ncn-w002"}
		var nodes []string
		s.Actions = []ncn.Action{{
			Name: "report", Phase: ncn.Upgraded, Applies: ncn.Always,
			Do: ncn.Func(func(_ context.Context, task ncn.Task) error {
				nodes = append(nodes, task.Node.Name)
				require.Equal(t, workers, task.Hosts)
				require.Equal(t, 2, w.Machine("ncn-w002").Generation())
				return nil
			}),
		}}
		image, _ := fakes.CSM16.NextImages()
		require.NoError(t, ncn.Upgrade(t.Context(), s, workers, ncn.Image(image.Path, image.Version)))
		require.Equal(t, []string{"ncn-m001"}, nodes)
		require.False(t, hasUpgradedControlPlane(w))
	})
}
