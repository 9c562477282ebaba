package ncn_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/installertest"
)

// hookedProvisioner is the installer of ExampleInstaller, with a hook for each read.
type hookedProvisioner struct {
	provisioner
	order  string
	onRead func(context.Context, *ncn.InstallStatus) error
}

func newHookedProvisioner(t *testing.T) *hookedProvisioner {
	cluster := fakes.NewCluster(t, fakes.Layout{Stock: true, Masters: 1, Workers: 2})
	return &hookedProvisioner{provisioner: provisioner{cluster}}
}

func (p *hookedProvisioner) Check(ctx context.Context, _ ncn.Order) error {
	return p.onRead(ctx, &ncn.InstallStatus{})
}

func (p *hookedProvisioner) Arm(ctx context.Context, o ncn.Order) error {
	p.order = o.ID
	return p.provisioner.Arm(ctx, o)
}

func (p *hookedProvisioner) Status(ctx context.Context, node lifecycle.Node) (ncn.InstallStatus, error) {
	status, err := p.provisioner.Status(ctx, node)
	if err == nil {
		err = p.onRead(ctx, &status)
	}
	return status, err
}

func (p *hookedProvisioner) rebuild(ctx context.Context) error {
	site := p.api.Site()
	site.Installer = p
	return ncn.Rebuild(ctx, site.Host("worker1"), ncn.Worker, ncn.Image("debian", "13"),
		ncn.Waive("kept-disks", "first disk only"))
}

// Every second call fails, so each read fails once, at planning and in every step.
func TestOneTemporaryErrorOfAReadIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newHookedProvisioner(t)
		var reads atomic.Int32
		p.onRead = func(context.Context, *ncn.InstallStatus) error {
			if reads.Add(1)%2 == 1 {
				return lifecycle.Unavailable.Errorf("503")
			}
			return nil
		}
		require.NoError(t, p.rebuild(t.Context()))
	})
}

func TestLastingErrorOfTheInstallerKeepsItsKind(t *testing.T) {
	limits := map[lifecycle.Kind]time.Duration{lifecycle.Unavailable: 3 * time.Minute, lifecycle.Denied: time.Minute}
	for kind, limit := range limits {
		synctest.Test(t, func(t *testing.T) {
			p, began := newHookedProvisioner(t), time.Now()
			p.onRead = func(context.Context, *ncn.InstallStatus) error { return kind.Errorf("no") }
			require.Equal(t, kind, lifecycle.KindOf(p.rebuild(t.Context())))
			require.Less(t, time.Since(began), limit)
		})
	}
}

func TestInstallerCanReportItsFailure(t *testing.T) {
	for name, edit := range map[string]func(s *ncn.InstallStatus, order string){
		"with the order":    func(s *ncn.InstallStatus, order string) { s.Order = order },
		"without the order": func(*ncn.InstallStatus, string) {},
		"before any fetch":  func(s *ncn.InstallStatus, _ string) { s.Fetched = 1 },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p, began := newHookedProvisioner(t), time.Now()
				p.api.Machine("worker1").BreakInstaller(fakes.InstallerFails)
				p.onRead = func(_ context.Context, s *ncn.InstallStatus) error {
					edit(s, p.order)
					return nil
				}
				err := p.rebuild(t.Context())
				require.ErrorContains(t, err, "no space left")
				require.Equal(t, lifecycle.Incomplete, lifecycle.KindOf(err))
				require.Less(t, time.Since(began), 15*time.Minute)
			})
		})
	}
}

func TestFailureOfAnEarlierInstallationIsIgnored(t *testing.T) {
	for _, order := range []string{"", "earlier"} {
		synctest.Test(t, func(t *testing.T) {
			p := newHookedProvisioner(t)
			p.onRead = func(_ context.Context, s *ncn.InstallStatus) error {
				s.Order, s.Stage, s.Reason = order, ncn.InstallFailed, "no space left"
				return nil
			}
			require.NoError(t, p.rebuild(t.Context()))
		})
	}
}

func TestInstallersOfTheFakesConform(t *testing.T) {
	for _, name := range []string{"csm", "netboot", "build flag"} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { installertest.Run(t, newInstallerHarness(t, name)) })
		})
	}
}

func newInstallerHarness(t *testing.T, name string) installertest.Harness {
	cluster := fakes.New(fakes.Layout{Stock: name != "csm", Masters: 3, Workers: 3})
	site := cluster.Site()
	h := installertest.Harness{
		Installer: site.Installer, Journal: site.Journal, Timeout: time.Hour, PollInterval: 5 * time.Second,
	}
	nodes, err := site.Inventory.Nodes(t.Context())
	require.NoError(t, err)
	for _, node := range nodes {
		if node.Role == lifecycle.Worker {
			h.Other, h.Order = h.Order.Node, ncn.Order{Node: node, Host: site.Host(node.Name)}
		}
	}
	machine := cluster.Machine(h.Order.Node.Name)
	machine.PutNetworkFirst()
	h.Boot = func(context.Context) error {
		machine.Reboot()
		return nil
	}
	switch name {
	case "netboot": // package netboot tests the boot
		h.Order.Erase, h.Boot = []ncn.Disk{{ID: "serial-1"}}, nil
	case "build flag":
		h.Installer, h.Order.Image = provisioner{cluster}, &ncn.ImageRef{Path: "debian", Version: "13"}
		machine.BreakInstaller(fakes.InstallerFails)
		h.Fail = func(context.Context) error { return nil }
	}
	return h
}
