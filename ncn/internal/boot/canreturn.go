package boot

import (
	"context"
	"errors"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/gate"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// ReturnGate checks that a node can boot again (I16). Once the run has wiped the node, a boot is
// the only way to recover it, so all checks pass.
type ReturnGate struct {
	Params    Params
	BMC       BMC
	Inventory lifecycle.Inventory
	Kube      kube.API // may be nil
	// ImageName returns the name of an image in IMS. nil means that the site has no IMS.
	ImageName func(ctx context.Context, id string) (string, error)
	// Installs means that the boot installs a system.
	Installs bool
	// Unreachable means that the node did not answer at planning.
	Unreachable bool
	// ChecksPods checks the pods of the boot services outside a run too. A plan is not refused for
	// a pod that another node's drain is moving: its steps wait for the pod.
	ChecksPods bool
}

// CanReinstall refuses to erase a node that could not boot the new system.
func (r ReturnGate) CanReinstall(ctx context.Context) error {
	if step.Succeeded(ctx, "wipe") {
		return nil
	}
	if err := r.BMC.CheckNotLocked(ctx); err != nil {
		return err
	}
	next, err := r.readNextNetworkBoot(ctx)
	if err == nil && r.Params.Image != nil {
		err = bss.SetImage(&next.Entry, next.Node.Role, *r.Params.Image)
	}
	if err != nil {
		return err
	}
	return r.checkBMCAndNetworkBoot(ctx, next)
}

func (r ReturnGate) checkBMCAndNetworkBoot(ctx context.Context, next gate.NetworkBoot) error {
	isRunning := r.Params.Machine.BootID != "" && !step.WasAttempted(ctx, "power-off")
	if err := r.BMC.checkUsable(ctx, isRunning); err != nil {
		return err
	}
	return gate.CheckCanNetworkBoot(ctx, next)
}

// CanBoot refuses to restart a node that could not boot: at a site with BSS, a node tries the
// network first, however it is restarted. A node that is erased or off is refused only for a wrong
// image.
func (r ReturnGate) CanBoot(ctx context.Context) error {
	if r.Params.BSS == nil || step.Succeeded(ctx, "wipe") {
		return nil
	}
	next, err := r.readNextNetworkBoot(ctx)
	if err != nil {
		return err
	}
	id, unreachable := r.Params.Machine.Inspect(ctx)
	next.Down = unreachable != nil
	if !next.Down && id.Wiped == "" {
		return gate.CheckCanNetworkBoot(ctx, next)
	}
	if err := next.CheckImage(ctx); errors.Is(err, lifecycle.Precondition) {
		return err
	}
	return nil
}

func (r ReturnGate) readNextNetworkBoot(ctx context.Context) (b gate.NetworkBoot, err error) {
	m := r.Params.Machine
	b = gate.NetworkBoot{
		Node: m.Node, BSS: r.Params.BSS, Installs: r.Installs, Down: r.Unreachable, ImageName: r.imageName,
		Head: func(ctx context.Context, from lifecycle.Node, urls []string) ([]string, error) {
			out, err := m.Exec.Run(ctx, from,
				machine.ScriptCommand("ncn.http-status", machine.PrefixWithCount(urls)...))
			return strings.Fields(string(out.Stdout)), err
		},
		HasBootSource: func(ctx context.Context, node lifecycle.Node, what string) (bool, error) {
			return m.Peer(node).HasFileOrService(ctx, what)
		},
		RunningImage: func(ctx context.Context, node lifecycle.Node) (string, error) {
			return RunningImage(ctx, m.Peer(node))
		},
	}
	if _, isRunning := lifecycle.ExecutionFrom(ctx); isRunning || r.ChecksPods {
		b.Kube = r.Kube
	}
	if b.Nodes, err = r.Inventory.Nodes(ctx); err != nil {
		return b, err
	}
	b.Entry, err = b.BSS.Get(ctx, m.Node.XName)
	return b, err
}

func (r ReturnGate) imageName(ctx context.Context, id string) (string, error) {
	switch {
	case r.ImageName != nil:
		return r.ImageName(ctx, id)
	case r.Installs:
		return "", lifecycle.Invalid.Errorf("Site.IMS is nil; set it")
	}
	return "", nil
}

// RunningImage returns the image that a machine runs, from its kernel command line.
func RunningImage(ctx context.Context, m machine.Machine) (string, error) {
	id, err := m.Inspect(ctx)
	return ImageFromCmdline(id.CmdLine), err
}
