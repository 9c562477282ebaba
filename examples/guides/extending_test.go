package guides

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/installertest"
	"github.com/ncnkit/lifecycle/ncn/kubeadm"
)

type provisioner struct{ api *fakes.Cluster } // a real one has an API client here

func (p provisioner) Check(_ context.Context, order ncn.InstallOrder) error {
	if order.Image == nil || order.Image.Path != "debian" {
		return lifecycle.Invalid.Errorf("only Debian images can be installed")
	}
	return nil
}

func (p provisioner) Arm(ctx context.Context, order ncn.InstallOrder) error {
	return p.api.SetBuildFlag(ctx, order.Node.Name, *order.Image)
}

func (p provisioner) Disarm(ctx context.Context, node lifecycle.Node) error {
	return p.api.ClearBuildFlag(ctx, node.Name)
}

func (p provisioner) Status(ctx context.Context, node lifecycle.Node) (ncn.InstallStatus, error) {
	next, err := p.api.BuildFlag(ctx, node.Name)
	return ncn.InstallStatus{Next: next}, err
}

func (provisioner) RequiresAdmission() bool { return false }

func (provisioner) Admit(context.Context, ncn.InstallOrder) error { return errors.ErrUnsupported }

func TestInstallerConformance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.New(fakes.Layout{Kubeadm: true, Masters: 1, Workers: 2})
		installertest.Run(t, installertest.Harness{
			Installer: provisioner{cluster},
			Order: ncn.InstallOrder{
				Node:  lifecycle.Node{Name: "worker1"},
				Image: &ncn.ImageRef{Path: "debian", Version: "13"},
			},
			Other: lifecycle.Node{Name: "worker2"},
		})
	})
}

func newPlatform(register ncn.Func) ncn.Platform {
	return ncn.Platform{
		Actions: []ncn.Action{
			{Name: "register", Phase: ncn.Restored, Applies: ncn.Always, Do: register},
			kubeadm.Join(kubeadm.Config{}),
		},
		Note: kubeadm.Note,
	}
}

func TestRebuildWithOwnInstallerAndPlatform(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 2})
		var registered []string
		site := cluster.Site()
		site.Installer = provisioner{cluster}
		site.Platform = newPlatform(func(_ context.Context, task ncn.Task) error {
			registered = append(registered, task.Node.Name)
			return nil
		})
		dataDisk := "disk:wwn-" + cluster.Machine("worker1").BlockDevice("/dev/sdb").WWN

		require.NoError(t, ncn.Rebuild(t.Context(), site.Host("worker1"), ncn.Worker, ncn.Image("debian", "13"),
			ncn.Accept(dataDisk, "the installer uses only the first disk")))

		require.Equal(t, []string{"worker1"}, registered)
		require.Equal(t, 2, cluster.Machine("worker1").Generation())
	})
}
