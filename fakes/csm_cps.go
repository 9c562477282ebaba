package fakes

import (
	"context"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/stableid"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

// Operations on the projection service. Call.Host is the node if there is exactly one.
const (
	CPSRead   Op = "cps.read"
	CPSDeploy Op = "cps.deploy"
)

// projectorStartTime is the time until a new projector is running.
const projectorStartTime = 10 * time.Second

const (
	projectorWaiting = "waiting"
	projectorRunning = "running"
)

// cpsState is the state of the content projection service.
type cpsState struct {
	removed bool
	pods    map[string]*csm.Projector // by node name
	started int                       // number of projectors so far, for their names
}

// addInitialCPSPod adds a projector on the first worker of a new cluster.
func (c *Cluster) addInitialCPSPod() {
	if c.cps.removed {
		return
	}
	for _, m := range c.sortedMachines() {
		if m.node.Role == lifecycle.Worker {
			c.cps.addPod(m.node.Name, projectorRunning)
			return
		}
	}
}

func (s *cpsState) addPod(node, state string) *csm.Projector {
	s.started++
	pod := &csm.Projector{Node: node, Pod: "cray-cps-cm-pm-" + stableid.PodSuffix(node, s.started), State: state}
	s.pods[node] = pod
	return pod
}

// CPS returns the cluster's projection service, safe for concurrent use.
//
// Initially, the first worker has a projector. A projector stops when its machine goes down, and is
// not restarted automatically. A new projector is running after 10 s, or 10 s after the end of
// cloud-init if the node is not up yet. From [CSM17] on, the service is not installed, and every
// call returns NotFound.
func (c *Cluster) CPS() csm.Projection { return cpsClient{c} }

type cpsClient struct{ cluster *Cluster }

// Projectors implements [csm.Projection].
func (cc cpsClient) Projectors(ctx context.Context, nodes ...string) ([]csm.Projector, error) {
	all, err := clusterInternals{cc.cluster}.ListCPSWorkers(ctx, nodes...)
	return slices.DeleteFunc(all, func(p csm.Projector) bool { return p.Pod == "" }), err
}

// ListCPSWorkers returns CPS's list of workers, for HTTP servers: all workers, or the given nodes.
// The Pod of a worker without a projector is empty. Each call is one [CPSRead].
func (c clusterInternals) ListCPSWorkers(ctx context.Context, nodes ...string) ([]csm.Projector, error) {
	call := Call{Op: CPSRead}
	if len(nodes) == 1 {
		call.Host = nodes[0]
	}

	var all []csm.Projector
	err := c.runCallUnderLock(ctx, call, func(call *Call) error {
		if c.cps.removed {
			return cpsMissingError(call.Host)
		}

		machines := []*Machine{c.machines[call.Host]}
		if machines[0] == nil {
			machines = c.sortedMachines()
		}
		for _, m := range machines {
			isSelected := len(nodes) == 0 || slices.Contains(nodes, m.node.Name)
			if m.node.Role != lifecycle.Worker || !isSelected {
				continue
			}
			p := csm.Projector{Node: m.node.Name}
			if pod := c.cps.pods[m.node.Name]; pod != nil {
				p = *pod
			}
			all = append(all, p)
		}
		return nil
	})
	return all, err
}

// Project implements [csm.Projection].
func (cc cpsClient) Project(ctx context.Context, node string) error {
	c := cc.cluster
	return c.runCallUnderLock(ctx, Call{Op: CPSDeploy, Host: node, Writes: true}, func(*Call) error {
		m := c.machines[node]
		switch {
		case c.cps.removed:
			return cpsMissingError(node)
		case m == nil || m.node.Role != lifecycle.Worker:
			return lifecycle.Wrap(lifecycle.NotFound.Errorf("there is no worker node %s", node), node)
		case c.cps.pods[node] != nil:
			return nil // the service ignores nodes with a projector
		}

		c.cps.addPod(node, projectorWaiting)
		if m.bootFinished && m.up {
			m.startPendingCPSPod()
		}
		return nil
	})
}

func cpsMissingError(host string) error {
	return lifecycle.Wrap(lifecycle.NotFound.Errorf("the projection service is not installed"), host)
}

// SetCPSPodState sets the state of a node's projector, or removes the projector if the state is "".
func (c *Cluster) SetCPSPodState(node, state string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clock.RunDueTimers()
	delete(c.cps.pods, node)
	if state != "" {
		c.cps.addPod(node, state)
	}
}

// RemoveCPS removes the projection service from the site.
func (c clusterInternals) RemoveCPS() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.cps.removed = true
}

// HasCPS reports whether the site has the projection service.
func (c clusterInternals) HasCPS() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.cps.removed
}

// removeCPSPod removes the projector of a machine that goes down.
func (m *Machine) removeCPSPod() { delete(m.cluster.cps.pods, m.node.Name) }

// startPendingCPSPod starts a waiting projector of the node.
func (m *Machine) startPendingCPSPod() {
	pod := m.cluster.cps.pods[m.node.Name]
	if pod == nil || pod.State != projectorWaiting {
		return
	}
	m.cluster.clock.ScheduleAfter(m.cluster.clock.ScaleByPace(projectorStartTime), func() {
		if m.cluster.cps.pods[m.node.Name] == pod && pod.State == projectorWaiting {
			pod.State = projectorRunning
		}
	})
}
