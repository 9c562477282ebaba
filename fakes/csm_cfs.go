package fakes

import (
	"context"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/csm"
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
	current, before csm.Component
	changes         int
}

func (c *cfsComponent) setState(current csm.Component) {
	c.before, c.current = c.current, current
	c.changes++
}

// addCFSComponent adds a configured node to CFS.
func (c *Cluster) addCFSComponent(m *Machine) {
	c.components[m.node.XName] = &cfsComponent{
		current: csm.Component{
			Status: csm.FullyConfigured, Enabled: true, Desired: firstConfiguration,
		},
	}
}

// CFS returns the cluster's configuration service, safe for concurrent use.
//
// A boot or an installation changes nothing in CFS. 5 s after the end of each boot, the node's
// state reporter enables the component and sets its status to pending. 60 s later, the status is
// configured. Without a desired configuration, the status is unconfigured instead. Sources:
// cfs-state-reporter, components/state.py; config-framework-service, controllers/components.py.
func (c *Cluster) CFS() csm.Configuration { return cfsClient{c} }

type cfsClient struct{ cluster *Cluster }

// Component implements [csm.Configuration].
func (c cfsClient) Component(ctx context.Context, xname string) (csm.Component, error) {
	var found csm.Component
	host := c.cluster.nodeNameOfXName(xname)
	err := c.cluster.runCallUnderLock(ctx, Call{Op: CFSRead, Host: host, Name: xname}, func(call *Call) error {
		comp := c.cluster.components[xname]
		if comp == nil {
			return lifecycle.Wrap(lifecycle.NotFound.Errorf("Component %s could not be found", xname), host)
		}

		found = comp.current
		if call.fault.stale {
			found = comp.before
		}
		return nil
	})
	return found, err
}

// CheckConfiguration implements [csm.Configuration].
func (c cfsClient) CheckConfiguration(ctx context.Context, name string) error {
	return c.cluster.runCallUnderLock(ctx, Call{Op: CFSRead, Name: name}, func(*Call) error {
		if !slices.Contains(c.cluster.configurations, name) {
			return lifecycle.NotFound.Errorf("Configuration %s could not be found", name)
		}
		return nil
	})
}

// SetDesired implements [csm.Configuration]. Like CFS, it accepts an unknown configuration.
func (c cfsClient) SetDesired(ctx context.Context, xname, name string, enabled bool) error {
	host := c.cluster.nodeNameOfXName(xname)
	call := Call{Op: CFSPatch, Host: host, Name: xname, Detail: name, Writes: true}
	return c.cluster.runCallUnderLock(ctx, call, func(*Call) error {
		comp := c.cluster.components[xname]
		if comp == nil {
			return lifecycle.Wrap(lifecycle.NotFound.Errorf("Component %s could not be found", xname), host)
		}

		status := comp.current.Status
		if name != comp.current.Desired || status == csm.FailedConfig { // the patch clears the error count
			status = csm.Configuring
		}
		comp.setState(csm.Component{Status: status, Desired: name, Enabled: enabled})
		if m := c.cluster.byXName[xname]; m != nil {
			m.startCFSSession()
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

// SetCFSComponent sets or adds a node's component, until the next boot of the node.
func (c *Cluster) SetCFSComponent(xname string, current csm.Component) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clock.RunDueTimers()

	comp := c.components[xname]
	if comp == nil {
		comp = &cfsComponent{current: current}
		c.components[xname] = comp
	}
	comp.setState(current)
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

// startStateReporter simulates cfs-state-reporter, which each boot starts. On a new storage node,
// the reporter gets its token only after the node has joined Spire.
func (m *Machine) startStateReporter() {
	comp := m.cluster.components[m.node.XName]
	boot := m.boots
	if comp == nil || boot == 0 { // a new cluster is configured
		return
	}

	m.retryUntil(func() bool { return !m.disabled[spireUnit] }, func() {
		m.cluster.clock.ScheduleAfter(m.cluster.clock.ScaleByPace(reportDelay), func() {
			if boot != m.boots {
				return
			}

			current := csm.Component{Status: csm.Configuring, Enabled: true, Desired: comp.current.Desired}
			if current.Desired == "" {
				current.Status = csm.Unconfigured
			}
			comp.setState(current)
			m.startCFSSession()
		})
	})
}

// startCFSSession simulates CFS's batcher, which configures each enabled component that is pending.
func (m *Machine) startCFSSession() {
	comp := m.cluster.components[m.node.XName]
	boot := m.boots
	if !comp.current.Enabled || comp.current.Status != csm.Configuring {
		return
	}

	changes := comp.changes
	m.cluster.clock.ScheduleAfter(m.cluster.clock.ScaleByPace(configureTime), func() {
		if boot == m.boots && changes == comp.changes {
			m.configureDVSAndISCSI()
			comp.setState(csm.Component{Status: csm.FullyConfigured, Enabled: true, Desired: comp.current.Desired})
		}
	})
}
