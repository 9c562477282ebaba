package computemodel

import (
	"context"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/memcompute"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
	"github.com/ncnkit/lifecycle/power"
)

// BMC implements [memcompute.Admin].
func (a *Admin) BMC(xname string) power.BMC { return power.BMC{Name: xname, Host: xname + "-bmc"} }

// Power implements [memcompute.Admin].
func (a *Admin) Power() power.Controller { return powerController{a.cluster} }

type powerController struct{ cluster *Cluster }

func (c powerController) withNode(
	ctx context.Context, b power.BMC, call simenv.Call, effect func(*computeNode) error,
) error {
	call.Host = b.Name
	return c.cluster.env.RunCall(ctx, call, func(*simenv.Call) error {
		n := c.cluster.byXName[b.Name]
		if n == nil || b.Host != b.Name+"-bmc" {
			return lifecycle.Wrap(lifecycle.Unavailable.Errorf("no BMC responds at %q", b.Host), b.Name)
		}
		return effect(n)
	})
}

// State implements [power.Controller].
func (c powerController) State(ctx context.Context, b power.BMC) (state power.State, err error) {
	err = c.withNode(ctx, b, simenv.Call{Op: OpPowerState}, func(n *computeNode) error {
		state = power.Off
		if n.up || n.booting {
			state = power.On
		}
		return nil
	})
	return state, err
}

// Do implements [power.Controller].
func (c powerController) Do(ctx context.Context, b power.BMC, a power.Action) error {
	return c.withNode(ctx, b, simenv.Call{Op: OpPowerSet, Writes: true, Detail: string(a)}, func(n *computeNode) error {
		switch {
		case n.fault == memcompute.IgnoresReboot:
		case a == power.ActionOff, a == power.ActionSoftOff:
			c.cluster.env.ScheduleAfter(c.cluster.cfg.PowerDelay, func() {
				if n.up || n.booting {
					n.booting = false
					n.shutDownAndKillJob()
				}
			})
		case a == power.ActionOn:
			c.cluster.env.ScheduleAfter(c.cluster.cfg.PowerDelay, func() {
				if !n.up && !n.booting {
					n.powerOn()
				}
			})
		default:
			return lifecycle.Wrap(lifecycle.Precondition.Errorf("the BMC knows no %s", a), b.Name)
		}
		return nil
	})
}

// powerOn starts a network boot.
func (n *computeNode) powerOn() {
	n.booting = true
	generation := n.generation
	if n.fault == memcompute.NeverBoots {
		return
	}

	n.cluster.env.ScheduleAfter(n.cluster.cfg.POST, func() {
		if n.generation != generation || !n.booting {
			return
		}

		n.cluster.cfg.BSS.RecordFetch(n.xname, "bootscript")
		entry, _ := n.cluster.cfg.BSS.BootData(n.xname)
		kernelStart := n.cluster.env.EventTime()
		n.cluster.env.ScheduleAfter(n.bootTime, func() {
			if n.generation != generation || !n.booting {
				return
			}
			n.booting = false
			n.image = entry.Kernel
			n.finishBoot(kernelStart)
		})
	})
}

// BootOverride implements [power.Controller].
func (c powerController) BootOverride(ctx context.Context, b power.BMC) (boot power.Boot, err error) {
	err = c.withNode(ctx, b, simenv.Call{Op: OpPowerBoot}, func(n *computeNode) error {
		boot = n.boot
		return nil
	})
	return boot, err
}

// SetBoot implements [power.Controller].
func (c powerController) SetBoot(ctx context.Context, b power.BMC, boot power.Boot) error {
	return c.withNode(ctx, b, simenv.Call{Op: OpPowerSetBoot, Writes: true}, func(n *computeNode) error {
		n.boot = boot
		return nil
	})
}

// SystemUUID reports no UUID.
func (powerController) SystemUUID(context.Context, power.BMC) (string, error) { return "", nil }

// CheckWritePermitted permits every write. For locks, see [power.Guard].
func (powerController) CheckWritePermitted(context.Context, power.BMC) error { return nil }
