package fakes

import (
	"context"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/services"
)

// CFSRead is a read of the configuration service. Call.Host is the node, and Call.Name its xname.
const CFSRead Op = "cfs.read"

// CFSPatch is a change of a node's desired configuration. Call.Detail is the configuration.
const CFSPatch Op = "cfs.patch"

const firstConfiguration = "management-23.11"

const (
	reportDelay   = 5 * time.Second  // from the end of cloud-init until the node's state reporter enables its component
	configureTime = 60 * time.Second // from there until the configuration is applied
)

// cfsComponent is CFS's record of a node.
type cfsComponent struct {
	now, before          services.Component
	configuredGeneration int // the generation of the operating system that is completely configured
}

func (c *cfsComponent) setState(now services.Component) { c.before, c.now = c.now, now }

// addCFSComponent adds a configured node to CFS.
func (c *Cluster) addCFSComponent(m *Machine) {
	c.components[m.node.XName] = &cfsComponent{
		now: services.Component{
			Status: services.FullyConfigured, Enabled: true, Desired: firstConfiguration,
		},
		configuredGeneration: m.generation,
	}
}

// CFS returns the cluster's configuration service, safe for concurrent use.
//
// An installation disables the node's component, which keeps its status. 5 s after the end of
// cloud-init, the node's state reporter enables the component with the status pending. 60 s later,
// the status is configured. Without a desired configuration, the status is unconfigured instead.
func (c *Cluster) CFS() services.Configuration { return cfsClient{c} }

type cfsClient struct{ c *Cluster }

// Component implements [services.Configuration].
func (f cfsClient) Component(ctx context.Context, xname string) (services.Component, error) {
	var found services.Component
	host := f.c.nodeNameOfXName(xname)
	err := f.c.runCallUnderLock(ctx, Call{Op: CFSRead, Host: host, Name: xname}, func(call *Call) error {
		comp := f.c.components[xname]
		if comp == nil {
			return lifecycle.Errorf(lifecycle.NotFound, "fakes.CFS", host, "Component %s could not be found", xname)
		}
		if found = comp.now; call.fault.stale {
			found = comp.before
		}
		return nil
	})
	return found, err
}

// CheckConfiguration implements [services.Configuration].
func (f cfsClient) CheckConfiguration(ctx context.Context, name string) error {
	return f.c.runCallUnderLock(ctx, Call{Op: CFSRead, Name: name}, func(*Call) error {
		if !slices.Contains(f.c.configurations, name) {
			return lifecycle.OpErrorf(lifecycle.NotFound, "fakes.CFS", "Configuration %s could not be found", name)
		}
		return nil
	})
}

// SetDesired implements [services.Configuration]. Like CFS, it accepts an unknown configuration.
func (f cfsClient) SetDesired(ctx context.Context, xname, name string, enabled bool) error {
	host := f.c.nodeNameOfXName(xname)
	return f.c.runCallUnderLock(ctx, Call{Op: CFSPatch, Host: host, Name: xname, Detail: name, Writes: true},
		func(*Call) error {
			comp := f.c.components[xname]
			if comp == nil {
				return lifecycle.Errorf(lifecycle.NotFound, "fakes.CFS", host, "Component %s could not be found", xname)
			}
			comp.setState(services.Component{Status: services.Configuring, Desired: name, Enabled: enabled})
			comp.configuredGeneration = 0 // the next boot configures the node
			if m := f.c.byXName[xname]; enabled && m != nil {
				// CFS's batcher starts a session for each enabled component that is pending
				m.scheduleCFSConfiguration()
			}
			return nil
		})
}

// AddCFSConfiguration adds a configuration to CFS. A new cluster has management-23.11.
func (c *Cluster) AddCFSConfiguration(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.configurations = append(c.configurations, name)
}

// CFSComponents returns all components by xname, for HTTP servers. Each call is one [CFSRead]
// without a host.
func (c *Cluster) CFSComponents(ctx context.Context) (map[string]services.Component, error) {
	all := map[string]services.Component{}
	err := c.runCallUnderLock(ctx, Call{Op: CFSRead}, func(*Call) error {
		for xname, comp := range c.components {
			all[xname] = comp.now
		}
		return nil
	})
	return all, err
}

// SetCFSComponent sets or adds a node's component, until the next installation of the node.
func (c *Cluster) SetCFSComponent(xname string, now services.Component) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clock.RunDueTimers()
	comp := c.components[xname]
	if comp == nil {
		comp = &cfsComponent{now: now}
		c.components[xname] = comp
	}
	comp.setState(now)
	if m := c.byXName[xname]; m != nil {
		comp.configuredGeneration = m.generation
	}
}

// nodeNameOfXName returns the name of the node with that xname, or "".
func (c *Cluster) nodeNameOfXName(xname string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if m := c.byXName[xname]; m != nil {
		return m.node.Name
	}
	return ""
}

// disableCFSComponent disables a node's component at an installation, until the new system is up.
func (m *Machine) disableCFSComponent() {
	comp := m.c.components[m.node.XName]
	now := comp.now
	now.Enabled = false
	comp.setState(now)
}

// scheduleCFSConfiguration simulates the node's state reporter, which cloud-init starts.
func (m *Machine) scheduleCFSConfiguration() {
	comp := m.c.components[m.node.XName]
	boot, generation := m.boots, m.generation
	stands := func() bool { return boot == m.boots && comp.configuredGeneration != generation }
	if !stands() {
		return
	}
	m.c.clock.ScheduleAfter(m.c.clock.ScaleByPace(reportDelay), func() {
		if !stands() {
			return
		}
		now := services.Component{Status: services.Configuring, Enabled: true, Desired: comp.now.Desired}
		if now.Desired == "" {
			now.Status, comp.configuredGeneration = services.Unconfigured, generation
		}
		comp.setState(now)
		m.c.clock.ScheduleAfter(m.c.clock.ScaleByPace(configureTime), func() {
			if stands() {
				now.Status, comp.configuredGeneration = services.FullyConfigured, generation
				m.configureDVSAndISCSI()
				comp.setState(now)
			}
		})
	})
}
