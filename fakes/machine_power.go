package fakes

import (
	"context"
	"fmt"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
)

// Power returns the BMCs of the cluster as one [power.Controller]. A BMC is found by its host, or
// else by its name.
func (c *Cluster) Power() power.Controller { return hardwarePower{powerController{c}} }

type powerController struct{ cluster *Cluster }

// machineOfBMC returns the machine behind a BMC, and the node's name for faults and records.
func (c *Cluster) machineOfBMC(bmc power.BMC) (*Machine, string) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, key := range []string{bmc.Host, bmc.Name} {
		if m := c.byBMC[key]; m != nil {
			return m, m.node.Name
		}
	}
	return nil, bmc.Name
}

func (c powerController) withMachine(
	ctx context.Context, bmc power.BMC, call Call, effect func(*Machine, *Call) error,
) error {
	m, name := c.cluster.machineOfBMC(bmc)
	call.Host = name
	return c.cluster.runCallUnderLock(ctx, call, func(call *Call) error {
		if m == nil {
			return lifecycle.Wrap(lifecycle.Unavailable.Errorf("no BMC responds at %q", bmc.Host), bmc.Name)
		}
		return effect(m, call)
	})
}

func (c powerController) State(ctx context.Context, bmc power.BMC) (power.State, error) {
	var state power.State
	err := c.withMachine(ctx, bmc, Call{Op: PowerState}, func(m *Machine, call *Call) error {
		state = m.power
		if call.fault.lie {
			state = m.misreportPowerState()
			return nil
		}
		c.cluster.notePowerStateRead(m)
		return nil
	})
	return state, err
}

func (c powerController) SystemUUID(ctx context.Context, bmc power.BMC) (string, error) {
	var id string
	err := c.withMachine(ctx, bmc, Call{Op: PowerUUID}, func(m *Machine, _ *Call) error {
		id = m.uuid
		return nil
	})
	return id, err
}

func (c powerController) Do(ctx context.Context, bmc power.BMC, action power.Action) error {
	switch action {
	case power.ActionOn, power.ActionOff, power.ActionSoftOff, power.ActionCycle, power.ActionReset:
	default:
		return lifecycle.Wrap(lifecycle.Invalid.Errorf("there is no action %q", action), bmc.Name)
	}
	if err := lifecycle.CheckLease(ctx); err != nil { // as packages ipmi and redfish do
		return err
	}

	call := Call{Op: PowerSet, Writes: true, Detail: string(action)}
	return c.withMachine(ctx, bmc, call, func(m *Machine, _ *Call) error {
		isRestart := action == power.ActionCycle || action == power.ActionReset
		if isRestart && m.power == power.Off {
			return lifecycle.Wrap(lifecycle.Precondition.Errorf("the chassis is off (completion code 0xd5)"), bmc.Name)
		}

		if action != power.ActionOn {
			m.noteStopAccepted()
		}
		m.schedule(c.cluster.layout.PowerDelay, func() { m.applyPowerAction(action) })
		return nil
	})
}

func (c powerController) BootOverride(ctx context.Context, bmc power.BMC) (power.Boot, error) {
	var boot power.Boot
	err := c.withMachine(ctx, bmc, Call{Op: PowerBoot}, func(m *Machine, _ *Call) error {
		boot = m.boot
		return nil
	})
	return boot, err
}

func (c powerController) SetBoot(ctx context.Context, bmc power.BMC, boot power.Boot) error {
	switch boot.Device {
	case power.DeviceNone, power.PXE, power.Disk, "cdrom", "bios-setup":
	default:
		return lifecycle.Wrap(lifecycle.Invalid.Errorf("there is no boot device %q", boot.Device), bmc.Name)
	}

	call := Call{Op: PowerSetBoot, Writes: true, Detail: fmt.Sprint(boot)}
	return c.withMachine(ctx, bmc, call, func(m *Machine, _ *Call) error {
		m.boot = boot
		return nil
	})
}

// CheckWritePermitted permits every write. For locks, see [power.Guard].
func (powerController) CheckWritePermitted(context.Context, power.BMC) error { return nil }

// Reboot simulates "systemctl reboot": the call returns at once (systemctl(1)), and the system goes
// down after [Layout.PowerDelay]. The power stays on.
func (m *Machine) Reboot() {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.cluster.clock.RunDueTimers()
	m.checkRunningCommand(func(ctx context.Context) { m.checkMayStop(ctx, "is rebooted") })
	m.scheduleReboot()
}

func (m *Machine) scheduleReboot() {
	m.noteStopAccepted()
	m.scheduleInThisBoot(m.cluster.layout.PowerDelay, func() {
		if m.up && !m.ignoresShutdown {
			m.stopOS()
			m.powerOn()
		}
	})
}

// PowerOff simulates "systemctl poweroff": the call returns at once, and the system goes down after
// [Layout.PowerDelay].
func (m *Machine) PowerOff() {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.cluster.clock.RunDueTimers()
	m.checkRunningCommand(func(ctx context.Context) { m.checkMayStop(ctx, "is shut down") })
	m.schedulePowerOff()
}

// Crash cuts the machine's power at once. The machine stays off until its BMC turns it on.
func (m *Machine) Crash() {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.cluster.clock.RunDueTimers()
	m.applyPowerAction(power.ActionOff)
}

func (m *Machine) schedulePowerOff() {
	m.noteStopAccepted()
	m.scheduleInThisBoot(m.cluster.layout.PowerDelay, func() { m.applyPowerAction(power.ActionSoftOff) })
}

// PutNetworkFirst changes the firmware's boot order: without a boot override, the machine boots
// from the network. Default: the disks come first.
func (m *Machine) PutNetworkFirst() {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.isNetworkFirst = true
}

// IgnoreShutdown makes the system ignore requests to shut down or reboot, like one that hangs.
func (m *Machine) IgnoreShutdown() {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.ignoresShutdown = true
}

// shutdownDelayFactor times Layout.PowerDelay is the time between sshd stopping and the power-off.
// systemd may take up to 90 s for each unit (DefaultTimeoutStopSec).
const shutdownDelayFactor = 5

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
			m.scheduleInThisBoot(shutdownDelayFactor*m.cluster.layout.PowerDelay, m.losePower)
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
