package kubemodel

import (
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle/kube"
)

const (
	cordonTaint      = "node.kubernetes.io/unschedulable"
	notReadyTaint    = "node.kubernetes.io/not-ready"
	unreachableTaint = "node.kubernetes.io/unreachable"
)

// syncCordonTaints simulates the controller that adds a taint to cordoned nodes, and removes it
// from others.
func (c *Cluster) syncCordonTaints() {
	if !c.needsScheduling {
		return // no node has changed
	}
	for _, n := range c.nodes.items {
		node := n.rec.Node
		tainted := slices.ContainsFunc(node.Taints, func(t kube.Taint) bool { return t.Key == cordonTaint })
		switch {
		case node.Unschedulable && !tainted:
			c.updateNode(n, func(n *kube.Node) {
				n.Taints = withTaints(n.Taints, kube.Taint{Key: cordonTaint, Effect: "NoSchedule"})
			})
		case !node.Unschedulable && tainted:
			c.updateNode(n, func(n *kube.Node) { n.Taints = withoutTaints(n.Taints, cordonTaint) })
		}
	}
}

func withTaints(all []kube.Taint, more ...kube.Taint) []kube.Taint {
	all = slices.Clone(all)
	for _, t := range more {
		if !slices.Contains(all, t) {
			all = append(all, t)
		}
	}
	return all
}

func withoutTaints(all []kube.Taint, keys ...string) []kube.Taint {
	var left []kube.Taint
	for _, t := range all {
		if !slices.Contains(keys, t.Key) {
			left = append(left, t)
		}
	}
	return left
}

// kubectlManager is the field manager of an administrator's changes.
const kubectlManager = "kubectl"

// CordonAsAdmin cordons a node on behalf of the administrator by.
func (c *Cluster) CordonAsAdmin(name, by string) {
	n := c.nodes.findItem("", name)
	if n == nil || n.rec.Node.Unschedulable {
		return
	}
	c.updateNode(n, func(n *kube.Node) { n.Unschedulable, n.CordonManager = true, kubectlManager })
	c.cordons[name] = by
	c.runControllers()
}

// UncordonAsAdmin uncordons a node on behalf of an administrator.
func (c *Cluster) UncordonAsAdmin(name string) {
	delete(c.cordons, name)
	n := c.nodes.findItem("", name)
	if n == nil || !n.rec.Node.Unschedulable {
		return
	}

	// Like kubectl, leave this module's annotation in place.
	c.updateNode(n, func(n *kube.Node) { n.Unschedulable, n.CordonManager = false, "" })
	c.runControllers()
}

// isTransientTaint reports whether Kubernetes sets a taint for the state of its node. Unlike
// Cilium's taint, DaemonSets tolerate these by default.
func isTransientTaint(t kube.Taint) bool { return strings.HasPrefix(t.Key, "node.kubernetes.io/") }
