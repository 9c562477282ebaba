package ncn_test

import (
	"context"
	"errors"
	"fmt"
	"log"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
)

// provisioner installs nodes by setting a build flag, as Foreman does. A real one would use an API
// client instead of the fakes.
type provisioner struct{ api *fakes.Cluster }

func (p provisioner) Check(_ context.Context, o ncn.InstallOrder) error {
	if o.Image == nil || o.Image.Path != "debian" {
		return lifecycle.Invalid.Errorf("name an image of the path debian")
	}
	return nil
}

func (p provisioner) Arm(ctx context.Context, o ncn.InstallOrder) error {
	return p.api.SetBuildFlag(ctx, o.Node.Name, *o.Image)
}

func (p provisioner) Disarm(ctx context.Context, node lifecycle.Node) error {
	return p.api.ClearBuildFlag(ctx, node.Name)
}

func (provisioner) RequiresAdmission() bool { return false }

func (provisioner) Admit(context.Context, ncn.InstallOrder) error { return errors.ErrUnsupported }

func (p provisioner) Status(ctx context.Context, node lifecycle.Node) (ncn.InstallStatus, error) {
	next, err := p.api.BuildFlag(ctx, node.Name)
	if err != nil {
		return ncn.InstallStatus{}, err
	}
	failure, err := p.api.BuildFailure(ctx, node.Name)
	if err != nil {
		return ncn.InstallStatus{}, err
	}

	status := ncn.InstallStatus{Next: next, Reason: failure}
	if failure != "" {
		status.Stage = ncn.InstallFailed
	}
	return status, nil
}

// Reinstall a node with the site's own provisioning system. That system does not ask before it
// writes, so a node with a data disk needs consent.
func ExampleInstaller() {
	cluster := fakes.New(fakes.Layout{Kubeadm: true, Masters: 1, Workers: 2, Fast: true})
	site := cluster.Site()
	site.Installer = provisioner{cluster}

	dataDisk := "disk:wwn-" + cluster.Machine("worker1").BlockDevice("/dev/sdb").WWN
	err := ncn.Rebuild(context.Background(), site.Host("worker1"), ncn.Worker, ncn.Image("debian", "13"),
		ncn.Accept(dataDisk, "the template takes only the first disk"))
	if err != nil {
		log.Fatal(err)
	}

	fmt.Println("installations:", cluster.Machine("worker1").Generation())
	// Output: installations: 2
}
