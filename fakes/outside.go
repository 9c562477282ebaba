package fakes

import (
	"context"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/internal/cmdline"
	"github.com/ncnkit/lifecycle/power"
)

// Outside gives access to real hardware: a virtual machine, or a node of a hardware lab.
type Outside struct {
	Exec  lifecycle.Runner // runs commands on the hardware
	Power power.Controller // the hardware's BMC
}

// Connect replaces the simulated machine by real hardware. [Cluster.Exec] and [Cluster.Power] then use the hardware, and the
// simulated files, disks and firmware are no longer used. The inventory, boot parameters, Kubernetes and other services stay
// simulated, and so do the machine's etcd member and OSDs, which run while the hardware is up. Report the state of the hardware
// with [Machine.CameUp] and [Machine.WentDown]. The faults Fail, Slow, Hang, LoseReply and Ignore apply to calls to the
// hardware. Call Connect before any other call.
func (m *Machine) Connect(o Outside) {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	m.outside = &o
}

// CameUp reports that the hardware has booted, and that cloud-init has finished. installed reports whether this boot installed
// the operating system.
func (m *Machine) CameUp(bootID, params string, installed bool) {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	m.c.advance()
	m.stop()
	m.power, m.bootID, m.cmdline, m.image = power.On, bootID, params, cmdline.Value(params, "metal.server")
	if installed {
		if cmdline.NoWipe(params) != "1" {
			m.c.wipedAtBoot(m)
		}
		m.generation++
		m.disableComponent()
		switch m.node.Role {
		case lifecycle.Master:
			_ = m.c.etcd.Erase(m.node.Name)
		case lifecycle.Storage:
			m.c.setCeph(m.node.Name, false)
		}
	}
	m.up, m.finished, m.down = true, true, make(chan struct{})
	m.joinAsMaster(func() { m.c.kube.booted(m) })
	if !m.inKubernetes() {
		m.noteBack()
	}
	m.reportState()
	m.startProjector()
}

// WentDown reports that the hardware's operating system has ended.
func (m *Machine) WentDown() {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	m.c.advance()
	m.stop()
}

// elsewhere returns the machine of that name if it is connected to real hardware, and otherwise nil.
func (c *Cluster) elsewhere(name string) *Machine {
	c.mu.Lock()
	defer c.mu.Unlock()
	if m := c.reached(name); m != nil && m.outside != nil {
		return m
	}
	return nil
}

// reach calls the hardware, without the cluster's lock, because the call may take long.
func (m *Machine) reach(ctx context.Context, call Call, do func() error) error {
	call.Host = m.node.Name
	call.By, _ = lifecycle.ExecutionFrom(ctx)
	return m.c.Intercept(ctx, call, func(*Call) error { return do() })
}

func (m *Machine) runOutside(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (result lifecycle.Result, err error) {
	err = m.reach(ctx, Call{Op: Exec, Name: cmd.Name}, func() (err error) {
		result, err = m.outside.Exec.Run(ctx, node, cmd)
		return err
	})
	return result, err
}

func (m *Machine) keepHostKeys(ctx context.Context, node lifecycle.Node, keys []string) error {
	return m.reach(ctx, Call{Op: KeepHostKeys, Writes: true}, func() error {
		if keeper, ok := m.outside.Exec.(lifecycle.HostKeyKeeper); ok {
			return keeper.KeepHostKeys(ctx, node, keys)
		}
		return nil
	})
}

// outsidePower uses the BMCs of connected hardware, and the simulated ones of all other machines.
type outsidePower struct{ powerFace }

func (f outsidePower) behind(b power.BMC) *Machine {
	_, name := f.c.machineOf(b)
	return f.c.elsewhere(name)
}

func (f outsidePower) State(ctx context.Context, b power.BMC) (state power.State, err error) {
	m := f.behind(b)
	if m == nil {
		return f.powerFace.State(ctx, b)
	}
	err = m.reach(ctx, Call{Op: PowerState}, func() (err error) {
		if state, err = m.outside.Power.State(ctx, b); err == nil {
			f.c.mu.Lock()
			defer f.c.mu.Unlock()
			m.power = state
			f.c.looked(m)
		}
		return err
	})
	return state, err
}

func (f outsidePower) SystemUUID(ctx context.Context, b power.BMC) (id string, err error) {
	m := f.behind(b)
	if m == nil {
		return f.powerFace.SystemUUID(ctx, b)
	}
	err = m.reach(ctx, Call{Op: PowerUUID}, func() (err error) {
		id, err = power.SystemUUID(ctx, m.outside.Power, b)
		return err
	})
	return id, err
}

func (f outsidePower) Do(ctx context.Context, b power.BMC, a power.Action) error {
	m := f.behind(b)
	if m == nil {
		return f.powerFace.Do(ctx, b, a)
	}
	return m.reach(ctx, Call{Op: PowerSet, Writes: true, Detail: string(a)}, func() error { return m.outside.Power.Do(ctx, b, a) })
}

func (f outsidePower) Boot(ctx context.Context, b power.BMC) (boot power.Boot, err error) {
	m := f.behind(b)
	if m == nil {
		return f.powerFace.Boot(ctx, b)
	}
	err = m.reach(ctx, Call{Op: PowerBoot}, func() (err error) {
		boot, err = m.outside.Power.Boot(ctx, b)
		return err
	})
	return boot, err
}

func (f outsidePower) SetBoot(ctx context.Context, b power.BMC, boot power.Boot) error {
	m := f.behind(b)
	if m == nil {
		return f.powerFace.SetBoot(ctx, b, boot)
	}
	return m.reach(ctx, Call{Op: PowerSetBoot, Writes: true}, func() error { return m.outside.Power.SetBoot(ctx, b, boot) })
}
