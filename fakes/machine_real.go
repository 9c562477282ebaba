package fakes

import (
	"context"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/cmdline"
	"github.com/ncnkit/lifecycle/power"
)

// realHardware gives access to a virtual machine, or to a node of a hardware lab.
type realHardware struct {
	Exec  lifecycle.Runner // runs commands on the hardware
	Power power.Controller // the hardware's BMC
}

// ConnectHardware replaces the simulated machine by real hardware. [Cluster.Exec] and
// [Cluster.Power] then use the hardware, and the simulated files, disks and firmware are no longer
// used. The inventory, boot parameters, Kubernetes and other services stay simulated, and so do the
// machine's etcd member and OSDs, which run while the hardware is up. Report the state of the
// hardware with ReportUp and ReportDown. The faults Fail, Slow, Hang, LoseReply
// and Ignore apply to calls to the hardware. Call ConnectHardware before any other call.
func (m machineInternals) ConnectHardware(exec lifecycle.Runner, bmc power.Controller) {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.hardware = &realHardware{Exec: exec, Power: bmc}
}

// SetCmdline replaces the kernel command line, until the next network boot.
func (m machineInternals) SetCmdline(params string) {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.cmdline = params
}

// ReportUp records that the hardware has booted with the kernel command line params, and that
// cloud-init has finished. installed is true if this boot installed the operating system.
func (m machineInternals) ReportUp(bootID, params string, installed bool) {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.cluster.clock.RunDueTimers()

	m.stopOS()
	m.power = power.On
	m.bootID = bootID
	m.bootCount++
	m.cmdline = params
	m.image = cmdline.Value(params, "metal.server")

	if installed {
		if cmdline.NoWipeValue(params) != "1" {
			m.cluster.checkArmedBootHasRun(m.Machine)
		}
		m.generation++
		switch m.node.Role {
		case lifecycle.Master:
			_ = m.cluster.etcd.Erase(m.node.Name)
		case lifecycle.Storage:
			m.cluster.ceph.SetDaemonsRunning(m.node.Name, false)
		}
	}

	m.up = true
	m.bootFinished = true
	m.down = make(chan struct{})
	m.cluster.ceph.HandleDaemonStart(m.node.Name)
	m.retryEtcdJoin(func() { m.cluster.kube.HandleMachineBoot(m.node.Name) })
	if !m.isKubernetesNode() {
		m.clearDisruption()
	}
	m.startStateReporter()
	m.startPendingCPSPod()
}

// ReportDown records that the hardware's operating system has stopped.
func (m machineInternals) ReportDown() {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.cluster.clock.RunDueTimers()
	m.stopOS()
}

// machineOnRealHardware returns the machine of that name if it is connected to real hardware, and
// otherwise nil.
func (c *Cluster) machineOnRealHardware(name string) *Machine {
	c.mu.Lock()
	defer c.mu.Unlock()
	if m := c.machineAtAddress(name); m != nil && m.hardware != nil {
		return m
	}
	return nil
}

// callHardware calls the hardware, without the cluster's lock, because the call may take long.
func (m *Machine) callHardware(ctx context.Context, call Call, do func() error) error {
	call.Host = m.node.Name
	call.By, _ = lifecycle.ExecutionFrom(ctx)
	return clusterInternals{m.cluster}.Intercept(ctx, call, func(*Call) error { return do() })
}

func (m *Machine) runOnHardware(
	ctx context.Context, node lifecycle.Node, cmd lifecycle.Command,
) (result lifecycle.Result, err error) {
	err = m.callHardware(ctx, Call{Op: Exec, Name: cmd.Name}, func() (err error) {
		result, err = m.hardware.Exec.Run(ctx, node, cmd)
		return err
	})
	return result, err
}

func (m *Machine) keepHostKeysOnHardware(ctx context.Context, node lifecycle.Node, keys []string) error {
	return m.callHardware(ctx, Call{Op: SetHostKeys, Writes: true}, func() error {
		return m.hardware.Exec.SetHostKeys(ctx, node, keys)
	})
}

// hardwarePower uses the BMCs of connected hardware, and the simulated ones of all other machines.
type hardwarePower struct{ powerController }

func (p hardwarePower) machineOnRealHardware(bmc power.BMC) *Machine {
	_, name := p.cluster.machineOfBMC(bmc)
	return p.cluster.machineOnRealHardware(name)
}

func (p hardwarePower) State(ctx context.Context, bmc power.BMC) (state power.State, err error) {
	m := p.machineOnRealHardware(bmc)
	if m == nil {
		return p.powerController.State(ctx, bmc)
	}

	err = m.callHardware(ctx, Call{Op: PowerState}, func() (err error) {
		state, err = m.hardware.Power.State(ctx, bmc)
		if err != nil {
			return err
		}

		p.cluster.mu.Lock()
		defer p.cluster.mu.Unlock()
		m.power = state
		p.cluster.notePowerStateRead(m)
		return nil
	})
	return state, err
}

func (p hardwarePower) SystemUUID(ctx context.Context, bmc power.BMC) (id string, err error) {
	m := p.machineOnRealHardware(bmc)
	if m == nil {
		return p.powerController.SystemUUID(ctx, bmc)
	}

	err = m.callHardware(ctx, Call{Op: PowerUUID}, func() (err error) {
		id, err = power.SystemUUID(ctx, m.hardware.Power, bmc)
		return err
	})
	return id, err
}

func (p hardwarePower) Do(ctx context.Context, bmc power.BMC, action power.Action) error {
	m := p.machineOnRealHardware(bmc)
	if m == nil {
		return p.powerController.Do(ctx, bmc, action)
	}
	return m.callHardware(ctx, Call{Op: PowerSet, Writes: true, Detail: string(action)}, func() error {
		return m.hardware.Power.Do(ctx, bmc, action)
	})
}

func (p hardwarePower) BootOverride(ctx context.Context, bmc power.BMC) (boot power.Boot, err error) {
	m := p.machineOnRealHardware(bmc)
	if m == nil {
		return p.powerController.BootOverride(ctx, bmc)
	}

	err = m.callHardware(ctx, Call{Op: PowerBoot}, func() (err error) {
		boot, err = m.hardware.Power.BootOverride(ctx, bmc)
		return err
	})
	return boot, err
}

func (p hardwarePower) SetBoot(ctx context.Context, bmc power.BMC, boot power.Boot) error {
	m := p.machineOnRealHardware(bmc)
	if m == nil {
		return p.powerController.SetBoot(ctx, bmc, boot)
	}
	return m.callHardware(ctx, Call{Op: PowerSetBoot, Writes: true}, func() error {
		return m.hardware.Power.SetBoot(ctx, bmc, boot)
	})
}
