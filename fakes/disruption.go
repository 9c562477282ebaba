package fakes

import (
	"context"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// TakeOutOfService cordons nodes on behalf of the administrator named in by, with the reason given
// in why. Nothing else changes on the nodes.
func (c *Cluster) TakeOutOfService(by, why string, names ...string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, name := range names {
		c.disruptions[name] = lifecycle.Disruption{Host: name, By: by, Reason: why}
		c.kube.CordonAsAdmin(name, by)
	}
}

// ReturnToService undoes [Cluster.TakeOutOfService].
func (c *Cluster) ReturnToService(names ...string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, name := range names {
		delete(c.disruptions, name)
		c.kube.UncordonAsAdmin(name)
	}
}

// UnavailableNodes returns the nodes that are out of service. These are the
// nodes of [Cluster.TakeOutOfService], machines that do not respond, and Kubernetes nodes that are
// not ready or were cordoned outside a run.
func (c clusterInternals) UnavailableNodes(ctx context.Context) ([]lifecycle.Disruption, error) {
	var all []lifecycle.Disruption
	err := c.runCallUnderLock(ctx, Call{Op: "out.read"}, func(*Call) error {
		for _, disruption := range c.disruptions {
			all = append(all, disruption)
		}

		for _, m := range c.sortedMachines() {
			disruption, isOut := c.kube.NodeDisruption(m.node.Name)
			switch _, taken := c.disruptions[m.node.Name]; {
			case taken:
			case !m.up && disruption.By == "":
				all = append(all, lifecycle.Disruption{Host: m.node.Name, Reason: "it is unreachable"})
			case isOut:
				all = append(all, disruption)
			}
		}
		return nil
	})

	slices.SortFunc(all, func(a, b lifecycle.Disruption) int { return strings.Compare(a.Host, b.Host) })
	return all, err
}
