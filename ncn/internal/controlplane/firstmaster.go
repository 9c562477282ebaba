package controlplane

import (
	"context"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/ncn/internal/boot"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// FirstMaster keeps a master from booting a new system while it is the first master, which would
// create a new cluster.
type FirstMaster struct {
	BSS       bss.API
	Inventory lifecycle.Inventory
	Machine   machine.Machine
	// CheckInService refuses a master that is not in service.
	CheckInService func(context.Context, lifecycle.Node) error
	// InstallDocs installs the package with the script of the promotion on a master that lacks it.
	InstallDocs func(context.Context, machine.Machine) error
}

// CheckNotFirstMaster refuses unless another master is the first master.
func (f FirstMaster) CheckNotFirstMaster(ctx context.Context) error {
	switch first, err := f.readHostnameFromBSS(ctx); {
	case err != nil:
		return err
	case first == "":
		return lifecycle.Precondition.Errorf(
			"BSS does not name the first master: set first-master-hostname in the meta-data of Global")
	case first == f.Machine.Node.Name:
		return lifecycle.Precondition.Errorf(
			"the node is the first master, and would create a new cluster at its boot; " +
				"promote another master first (operation pre-rebuild)")
	}
	return nil
}

func (f FirstMaster) readHostnameFromBSS(ctx context.Context) (string, error) {
	e, err := f.BSS.Get(ctx, bss.Global)
	first, _ := bss.GetMetaData(e, "first-master-hostname")
	name, _ := first.(string)
	return name, err
}

// PromoteOtherMasterStep makes another master the first master, if the node is the first master.
func (f FirstMaster) PromoteOtherMasterStep() lifecycle.Step {
	node := f.Machine.Node.Name
	return lifecycle.Step{
		ID: "first-master", Effect: lifecycle.Idempotent, Timeout: step.SettleTimeout,
		Summary: "if " + node + " is the first master, promote another master",
		Help:    "Repair one of the other masters.",
		Done: func(ctx context.Context) (bool, error) {
			first, err := f.readHostnameFromBSS(ctx)
			return err == nil && first != "" && first != node, err
		},
		Do: f.promoteOtherMaster,
	}
}

// promoteOtherMaster tries to promote the other masters, one after the other. CSM's promotion
// script always exits with status 0, so promote.sh checks the files that the script writes.
func (f FirstMaster) promoteOtherMaster(ctx context.Context) error {
	nodes, err := f.Inventory.Nodes(ctx)
	if err != nil {
		return err
	}
	var refusals []string
	for _, m := range nodes {
		if m.Role != lifecycle.Master || m.Name == f.Machine.Node.Name {
			continue
		}
		err := f.checkPromotionCandidate(ctx, m)
		if err == nil {
			err = f.InstallDocs(ctx, f.Machine.Peer(m))
		}
		if err == nil {
			lifecycle.NotifyWaiting(ctx, "the promotion of "+m.Name, "it becomes the first master")
			err = f.Machine.Peer(m).RunScript(ctx, "ncn.promote")
		}
		if err == nil {
			return bss.Update(ctx, f.BSS, bss.Global, func(e *bss.Entry) error {
				return bss.SetMetaData(e, "first-master-hostname", m.Name)
			})
		}
		if ctx.Err() != nil {
			return err
		}
		refusals = append(refusals, err.Error())
	}
	return lifecycle.Precondition.Errorf("no other master could be promoted; repair one of them first: %s",
		strings.Join(refusals, "; "))
}

// checkPromotionCandidate refuses to promote a master that is out of service, or armed: a first
// master that is installed anew creates a new cluster.
func (f FirstMaster) checkPromotionCandidate(ctx context.Context, master lifecycle.Node) error {
	e, err := f.BSS.Get(ctx, master.XName)
	if err != nil {
		return err
	}
	if bss.IsDiskWipeArmed(e) || boot.ResetsOverlay(e.Params) {
		return lifecycle.Precondition.Errorf("the master %s would be reinstalled at its next boot", master.Name)
	}
	return f.CheckInService(ctx, master)
}
