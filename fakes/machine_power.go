package fakes

import (
	"context"
	"fmt"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
)

// Power returns the BMCs of the cluster as one [power.Controller]. A BMC is found by its name, or
// else by its host.
func (c *Cluster) Power() power.Controller { return hardwarePower{powerController{c}} }

type powerController struct{ c *Cluster }

// machineOfBMC returns the machine behind a BMC, and the node's name for faults and records.
func (c *Cluster) machineOfBMC(b power.BMC) (*Machine, string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, at := range []string{b.Host, b.Name} {
		if m := c.byBMC[at]; m != nil {
			return m, m.node.Name
		}
	}
	return nil, b.Name
}

func (c powerController) withMachine(
	ctx context.Context, b power.BMC, call Call, effect func(*Machine, *Call) error,
) error {
	m, name := c.c.machineOfBMC(b)
	call.Host = name
	return c.c.runCallUnderLock(ctx, call, func(call *Call) error {
		if m == nil {
			return lifecycle.Wrap(lifecycle.Unavailable.Errorf("no BMC responds at %q", b.Host), b.Name)
		}
		return effect(m, call)
	})
}

func (c powerController) State(ctx context.Context, b power.BMC) (power.State, error) {
	var state power.State
	err := c.withMachine(ctx, b, Call{Op: PowerState}, func(m *Machine, call *Call) error {
		state = m.power
		if call.fault.lie {
			state = m.misreportPowerState()
			return nil
		}
		c.c.notePowerStateRead(m)
		return nil
	})
	return state, err
}

func (c powerController) SystemUUID(ctx context.Context, b power.BMC) (string, error) {
	var id string
	err := c.withMachine(ctx, b, Call{Op: PowerUUID}, func(m *Machine, _ *Call) error {
		id = m.uuid
		return nil
	})
	return id, err
}

func (c powerController) Do(ctx context.Context, b power.BMC, a power.Action) error {
	switch a {
	case power.ActionOn, power.ActionOff, power.ActionSoftOff, power.ActionCycle, power.ActionReset:
	default:
		return lifecycle.Wrap(lifecycle.Invalid.Errorf("there is no action %q", a), b.Name)
	}
	if err := lifecycle.CheckLease(ctx); err != nil { // as packages ipmi and redfish do
		return err
	}
	return c.withMachine(ctx, b, Call{Op: PowerSet, Writes: true, Detail: string(a)}, func(m *Machine, _ *Call) error {
		if m.power == power.Off && (a == power.ActionCycle || a == power.ActionReset) {
			return lifecycle.Wrap(lifecycle.Precondition.Errorf("the chassis is off (completion code 0xd5)"), b.Name)
		}
		if a != power.ActionOn {
			m.noteStopAccepted()
		}
		m.schedule(c.c.layout.PowerDelay, func() { m.applyPowerAction(a) })
		return nil
	})
}

// Reboot simulates "systemctl reboot": the call returns at once (systemctl(1)), and the system goes
// down after [Layout.PowerDelay]. The power stays on.
func (m *Machine) Reboot() {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	m.c.clock.RunDueTimers()
	m.checkRunningCommand(func(ctx context.Context) { m.checkMayStop(ctx, "is rebooted") })
	m.scheduleReboot()
}

func (m *Machine) scheduleReboot() {
	m.noteStopAccepted()
	boot := m.boots
	m.schedule(m.c.layout.PowerDelay, func() {
		if boot == m.boots && m.up && !m.ignoresShutdown {
			m.stopOS()
			m.powerOn()
		}
	})
}

// PowerOff simulates "systemctl poweroff": the call returns at once, and the system goes down after
// [Layout.PowerDelay].
func (m *Machine) PowerOff() {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	m.c.clock.RunDueTimers()
	m.checkRunningCommand(func(ctx context.Context) { m.checkMayStop(ctx, "is shut down") })
	m.schedulePowerOff()
}

// Crash cuts the machine's power at once. The machine stays off until its BMC turns it on.
func (m *Machine) Crash() {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	m.c.clock.RunDueTimers()
	m.applyPowerAction(power.ActionOff)
}

func (m *Machine) schedulePowerOff() {
	m.noteStopAccepted()
	boot := m.boots
	m.schedule(m.c.layout.PowerDelay, func() {
		if boot == m.boots {
			m.applyPowerAction(power.ActionSoftOff)
		}
	})
}

// PutNetworkFirst changes the firmware's boot order: without a boot override, the machine boots
// from the network. Default: the disks come first.
func (m *Machine) PutNetworkFirst() {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	m.isNetworkFirst = true
}

// IgnoreShutdown makes the system ignore requests to shut down or reboot, like one that hangs.
func (m *Machine) IgnoreShutdown() {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	m.ignoresShutdown = true
}

// shutdownDelays is the time from the end of sshd to the power-off, in units of Layout.PowerDelay.
// systemd may take up to 90 s for each unit (DefaultTimeoutStopSec).
const shutdownDelays = 5

// powerCycleOffTime is the time that a chassis stays off in a power cycle (IPMI v2.0, section 28.3:
// at least a second).
const powerCycleOffTime = 3 * time.Second

// applyPowerAction executes a power command, some time after the BMC has accepted it.
func (m *Machine) applyPowerAction(action power.Action) {
	switch action {
	case power.ActionOff:
		if m.power == power.On {
			m.losePower()
		}
	case power.ActionSoftOff:
		if m.power == power.On && !m.ignoresShutdown {
			m.stopOS()
			boot := m.boots
			m.schedule(shutdownDelays*m.c.layout.PowerDelay, func() {
				if boot == m.boots {
					m.losePower()
				}
			})
		}
	case power.ActionOn:
		if m.power == power.Off {
			m.powerOn()
		}
	case power.ActionCycle, power.ActionReset:
		if m.power == power.On {
			m.losePower()
			m.schedule(powerCycleOffTime, func() {
				if m.power == power.Off {
					m.powerOn()
				}
			})
		}
	}
}

func (c powerController) BootOverride(ctx context.Context, b power.BMC) (power.Boot, error) {
	var boot power.Boot
	err := c.withMachine(ctx, b, Call{Op: PowerBoot}, func(m *Machine, _ *Call) error {
		boot = m.boot
		return nil
	})
	return boot, err
}

func (c powerController) SetBoot(ctx context.Context, b power.BMC, boot power.Boot) error {
	switch boot.Device {
	case power.DeviceNone, power.PXE, power.Disk, "cdrom", "bios-setup":
	default:
		return lifecycle.Wrap(lifecycle.Invalid.Errorf("there is no boot device %q", boot.Device), b.Name)
	}
	return c.withMachine(ctx, b, Call{Op: PowerSetBoot, Writes: true, Detail: fmt.Sprint(boot)},
		func(m *Machine, _ *Call) error {
			m.boot = boot
			return nil
		})
}

// CheckWritePermitted permits every write. For locks, see [power.Guard].
func (powerController) CheckWritePermitted(context.Context, power.BMC) error { return nil }
