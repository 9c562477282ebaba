package fakes

import (
	"context"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
)

// BMC returns the address of a compute node's BMC, for sites that boot compute nodes without BOS.
func (w *Compute) BMC(xname string) power.BMC { return power.BMC{Name: xname, Host: xname + "-bmc"} }

// Power returns the BMCs of the compute nodes. After power-on, a node fetches its boot script, and boots the kernel in its BSS
// entry.
func (w *Compute) Power() power.Controller { return computePowerController{w.c} }

type computePowerController struct{ c *Cluster }

func (f computePowerController) withNode(ctx context.Context, b power.BMC, call Call, effect func(*computeNode) error) error {
	call.Host = b.Name
	return f.c.runCall(ctx, call, func(*Call) error {
		n := f.c.compute.byID[b.Name]
		if n == nil || b.Host != b.Name+"-bmc" {
			return lifecycle.Errorf(lifecycle.Unavailable, "fakes.Power", b.Name, "no BMC answers at %q", b.Host)
		}
		return effect(n)
	})
}

// State implements [power.Controller].
func (f computePowerController) State(ctx context.Context, b power.BMC) (state power.State, err error) {
	err = f.withNode(ctx, b, Call{Op: PowerState}, func(n *computeNode) error {
		state = power.Off
		if n.up || n.booting {
			state = power.On
		}
		return nil
	})
	return state, err
}

// Do implements [power.Controller].
func (f computePowerController) Do(ctx context.Context, b power.BMC, a power.Action) error {
	return f.withNode(ctx, b, Call{Op: PowerSet, Writes: true, Detail: string(a)}, func(n *computeNode) error {
		switch {
		case n.fault == IgnoresReboot:
		case a == power.ActionOff, a == power.ActionSoftOff:
			f.c.clock.ScheduleAfter(f.c.layout.PowerDelay, func() {
				if n.up || n.booting {
					n.booting = false
					n.stopSystem()
				}
			})
		case a == power.ActionOn:
			f.c.clock.ScheduleAfter(f.c.layout.PowerDelay, func() {
				if !n.up && !n.booting {
					n.powerOn()
				}
			})
		default:
			return lifecycle.Errorf(lifecycle.Precondition, "fakes.Power", b.Name, "the BMC knows no %s", a)
		}
		return nil
	})
}

// powerOn starts a network boot.
func (n *computeNode) powerOn() {
	n.booting = true
	boots := n.boots
	if n.fault == NeverBoots {
		return
	}
	n.c.clock.ScheduleAfter(n.c.layout.POST, func() {
		if n.boots != boots || !n.booting {
			return
		}
		n.c.bss.RecordFetch(n.xname, "bootscript")
		entry, _ := n.c.bss.BootData(n.xname)
		kernel := n.c.clock.EventTime()
		n.c.clock.ScheduleAfter(n.bootTime, func() {
			if n.boots != boots || !n.booting {
				return
			}
			n.booting, n.image = false, entry.Kernel
			n.finishBoot(kernel)
		})
	})
}

// Boot implements [power.Controller].
func (f computePowerController) Boot(ctx context.Context, b power.BMC) (boot power.Boot, err error) {
	err = f.withNode(ctx, b, Call{Op: PowerBoot}, func(n *computeNode) error {
		boot = n.boot
		return nil
	})
	return boot, err
}

// SetBoot implements [power.Controller].
func (f computePowerController) SetBoot(ctx context.Context, b power.BMC, boot power.Boot) error {
	return f.withNode(ctx, b, Call{Op: PowerSetBoot, Writes: true}, func(n *computeNode) error {
		n.boot = boot
		return nil
	})
}
