package boot

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// Params are a node's boot parameters in BSS.
type Params struct {
	BSS     bss.API // nil at a site without BSS, where only CheckBootKeepsSystem works
	Machine machine.Machine
	Running System // at planning
	// Image and GlobalData are the values that SetImageAndGlobalsStep writes. Both may be nil.
	Image      *bss.Image
	GlobalData map[string]any
	// MayArm tells a dry run that the plan may arm the node before it disarms the node.
	MayArm bool
}

// System is the system that a node runs. The zero System is that of a node that does not answer.
type System struct {
	Wiped        bool   // the system has lost its disks
	LiveDir      string // rd.live.dir
	RunningImage string // metal.server
}

// SetImageAndGlobalsStep sets the image and the global data, if any.
func (p Params) SetImageAndGlobalsStep() lifecycle.Step {
	node := p.Machine.Node
	summary := "keep the image"
	if p.Image != nil {
		summary = "boot " + p.Image.Path + " " + p.Image.Version + " next"
	}
	return lifecycle.Step{
		ID: "boot-parameters", Effect: lifecycle.Idempotent, Summary: summary,
		Help: "Check BSS, and whether another program writes the same entry.",
		Done: func(ctx context.Context) (bool, error) {
			return p.Image == nil && len(p.GlobalData) == 0, nil
		},
		Precondition: func(ctx context.Context) error {
			e, err := p.BSS.Get(ctx, node.XName)
			if err != nil {
				return err
			}
			if len(p.GlobalData) > 0 {
				if _, err := p.BSS.Get(ctx, bss.Global); err != nil {
					return err
				}
			}
			if p.Image == nil {
				return nil
			}
			return bss.SetImage(&e, node.Role, *p.Image)
		},
		Do: func(ctx context.Context) error {
			if p.Image != nil {
				set := func(e *bss.Entry) error { return bss.SetImage(e, node.Role, *p.Image) }
				if err := bss.Update(ctx, p.BSS, node.XName, set); err != nil {
					return err
				}
			}
			return p.writeGlobalMetadata(ctx)
		},
	}
}

func (p Params) writeGlobalMetadata(ctx context.Context) error {
	if len(p.GlobalData) == 0 {
		return nil
	}
	return bss.Update(ctx, p.BSS, bss.Global, func(e *bss.Entry) error {
		for _, key := range slices.Sorted(maps.Keys(p.GlobalData)) {
			if err := bss.SetMetaData(e, key, p.GlobalData[key]); err != nil {
				return err
			}
		}
		return nil
	})
}

// ArmDiskWipeStep sets metal.no-wipe=0 (I7).
func (p Params) ArmDiskWipeStep() lifecycle.Step {
	node := p.Machine.Node
	return lifecycle.Step{
		ID: "arm", Effect: lifecycle.Idempotent,
		Summary: "set metal.no-wipe=0: " + node.Name + " erases itself at its next boot",
		Help:    "Check BSS. The node may be armed: its next boot would erase its disks.",
		Done: func(ctx context.Context) (bool, error) {
			e, err := p.BSS.Get(ctx, node.XName)
			if err != nil {
				return false, err
			}
			values := bss.ParseParams(e.Params).Values("metal.no-wipe")
			return len(values) == 1 && values[0] == "0", nil
		},
		Do: func(ctx context.Context) error {
			return bss.ArmDiskWipe(ctx, p.BSS, node.XName)
		},
	}
}

// DisarmDiskWipeStep sets metal.no-wipe=1.
func (p Params) DisarmDiskWipeStep(id string) lifecycle.Step {
	node := p.Machine.Node
	return lifecycle.Step{
		ID: id, Effect: lifecycle.Idempotent,
		Summary: "set metal.no-wipe=1: " + node.Name + " keeps its disks at its next boot",
		Help:    "Run the operation disarm before anybody boots the node.",
		Done: func(ctx context.Context) (bool, error) {
			e, err := p.BSS.Get(ctx, node.XName)
			armsFirst := lifecycle.InDryRun(ctx) && p.MayArm
			return err == nil && !bss.IsDiskWipeArmed(e) && !armsFirst, err
		},
		Do: func(ctx context.Context) error {
			return bss.DisarmDiskWipe(ctx, p.BSS, node.XName)
		},
	}
}

// CheckDiskWipeArmed refuses a node that was disarmed since its wipe, and would boot without its
// erased disks.
func (p Params) CheckDiskWipeArmed(ctx context.Context) error {
	for try := 1; ; try++ { // BSS may return a stale entry
		e, err := p.BSS.Get(ctx, p.Machine.Node.XName)
		switch {
		case err != nil || bss.IsDiskWipeArmed(e):
			return err
		case try == 6:
			return lifecycle.Precondition.Errorf(
				"the node was erased and disarmed (metal.no-wipe=1) before its boot: rebuild it again, with a new plan")
		}
		if err := step.Sleep(ctx, p.Machine.PollInterval()); err != nil {
			return err
		}
	}
}

// CheckBootKeepsSystem refuses a node whose next boot from the network would erase its disks or
// files, or start its system with the kernel of another image.
func (p Params) CheckBootKeepsSystem(ctx context.Context) error {
	node := p.Machine.Node
	refuse := lifecycle.Precondition.Errorf
	if p.BSS == nil {
		if p.Running.Wiped {
			return refuse(
				"the node is wiped, and only a boot from the network installs it; use a site with BSS and BMCs")
		}
		return nil
	}
	e, err := p.BSS.Get(ctx, node.XName)
	switch {
	case err != nil:
		return err
	case bss.IsDiskWipeArmed(e):
		return refuse("the node is armed (metal.no-wipe is not 1), and would erase its disks at its next boot; " +
			"disarm it (operation disarm)")
	case ResetsOverlay(e.Params):
		return refuse("its next boot would empty its file systems, because %s is set; remove the parameter "+
			"(operation post-rebuild does)", resetOverlay)
	case p.Machine.BootID != "" && LiveDirFromCmdline(e.Params) != p.Running.LiveDir:
		return refuse("its next boot would start a new system without its files, because %s has changed in BSS; "+
			"set it back to %q, or rebuild the node", liveDir, p.Running.LiveDir)
	}
	runs, boots := p.Running.RunningImage, ImageFromCmdline(e.Params)
	// Until its first reboot, a node names the installer as its source (docs-csm, ncn_kernel.md).
	if fromInstaller := strings.Trim(runs, "/") == node.Name; runs != boots && runs != "" && boots != "" &&
		!fromInstaller {
		return refuse("the node has the system of %s, and this boot would start it with the kernel of %s; "+
			"install the new image (operation rebuild), or set the old one (operation boot-parameters)", runs, boots)
	}
	return nil
}

// SetOverlayResetStep makes the next boot of a storage node install an image in boot-images, in the
// directory dir.
func (p Params) SetOverlayResetStep(dir string, before ...step.Check) lifecycle.Step {
	return lifecycle.Step{
		ID: "overlay-reset", Effect: lifecycle.Idempotent, Temporary: true,
		Summary: "reset the overlay, so that the next boot of " + p.Machine.Node.Name + " reinstalls the system",
		Help:    "Check BSS. The node is wiped: reboot it only with the operation reboot.",
		Done: func(ctx context.Context) (bool, error) {
			return step.Succeeded(ctx, "power-on"), nil // a retry does not boot again
		},
		Precondition: step.ChainChecks(before...),
		Do: func(ctx context.Context) error {
			return bss.Update(ctx, p.BSS, p.Machine.Node.XName, func(e *bss.Entry) error {
				params := bss.ParseParams(e.Params)
				err := errors.Join(params.Set(liveDir, dir), params.Set(resetOverlay, "1"))
				e.Params = params.String()
				return err
			})
		},
	}
}

// ClearOverlayResetStep undoes SetOverlayResetStep. While the parameter is set, every boot empties
// the node's file systems.
func (p Params) ClearOverlayResetStep(id string) lifecycle.Step {
	node := p.Machine.Node
	return lifecycle.Step{
		ID: id, Effect: lifecycle.Idempotent,
		Summary: "remove the overlay reset, so that " + node.Name + " keeps its system at its next boots",
		Help:    "Run the operation post-rebuild before anybody boots the node.",
		Done: func(ctx context.Context) (bool, error) {
			e, err := p.BSS.Get(ctx, node.XName)
			return err == nil && !HasOverlayResetParam(e.Params), err
		},
		Do: func(ctx context.Context) error {
			return bss.Update(ctx, p.BSS, node.XName, func(e *bss.Entry) error {
				params := bss.ParseParams(e.Params)
				params.Remove(resetOverlay)
				e.Params = params.String()
				return nil
			})
		},
	}
}
