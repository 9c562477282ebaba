package kubemodel

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// PeekObjects returns the objects of a resource other than nodes, pods and budgets, without a call.
func (c *Cluster) PeekObjects(group, resource string) (objects []kube.Object) {
	if t := c.findTable(group, resource); t != nil {
		for _, it := range t.items {
			objects = append(objects, *c.copyObject(it.rec).Object)
		}
	}
	return objects
}

// PeekNode returns a Node, or the zero Node. Do not change its maps and slices.
func (c *Cluster) PeekNode(name string) kube.Node {
	if it := c.nodes.findItem("", name); it != nil {
		return *it.rec.Node
	}
	return kube.Node{}
}

// IsNodeReady reports whether a Node of that name exists, and is ready.
func (c *Cluster) IsNodeReady(name string) bool {
	it := c.nodes.findItem("", name)
	return it != nil && hasReadyCondition(it.rec.Node.Conditions)
}

// LostAdminCordon reports whether the node is schedulable although the administrator by has
// cordoned it.
func (c *Cluster) LostAdminCordon(name string) (by string, lost bool) {
	by, cordoned := c.cordons[name]
	n := c.nodes.findItem("", name)
	return by, cordoned && n != nil && !n.rec.Node.Unschedulable
}

// NeverCordonedSince returns when a Node was registered, if nobody has ever cordoned that Node.
func (c *Cluster) NeverCordonedSince(name string) (registered time.Time, ok bool) {
	it := c.nodes.findItem("", name)
	if it == nil || it.wasCordoned {
		return time.Time{}, false
	}
	return it.rec.Node.Created, true
}

// IsKubeletRunning reports whether the machine's kubelet runs, and its node is registered.
func (c *Cluster) IsKubeletRunning(name string) bool { return c.machines[name].kubelet }

// ActivePods returns the pods on a node, except those whose containers have ended after a deletion.
func (c *Cluster) ActivePods(node string) (pods []*kube.Pod) {
	for _, it := range c.podsOn(node) {
		if !it.ended {
			pods = append(pods, it.rec.Pod)
		}
	}
	return pods
}

// LentPods returns the running pods that a Deployment controls in place of its ReplicaSet.
func (c *Cluster) LentPods() (pods []*kube.Pod) {
	for _, it := range c.pods.items {
		p := it.rec.Pod
		if owner := p.ControlledBy(); owner != nil && owner.Kind == deployment && isActivePod(p) {
			pods = append(pods, p)
		}
	}
	return pods
}

// AreAllNodesReady reports whether no node is cordoned, and all nodes except the caller's are
// ready.
func (c *Cluster) AreAllNodesReady(callerNode string) bool {
	return !slices.ContainsFunc(c.unavailableNodes, func(it *item) bool {
		isReady, _ := it.rec.Node.Ready()
		isOtherNodeDown := !isReady && it.name != callerNode
		return it.rec.Node.Unschedulable || isOtherNodeDown
	})
}

// HasNodeWithoutPods reports whether a registered node has no pod.
func (c *Cluster) HasNodeWithoutPods() bool {
	return slices.ContainsFunc(c.nodes.items, func(it *item) bool { return len(c.podsByNode[it.name]) == 0 })
}

// HasControlPlaneTaint reports whether the node is registered with the taint of a master.
func (c *Cluster) HasControlPlaneTaint(name string) bool {
	it := c.nodes.findItem("", name)
	return it != nil && slices.ContainsFunc(it.rec.Node.Taints, func(t kube.Taint) bool {
		return t.Key == controlPlaneRole && t.Effect == "NoSchedule"
	})
}

// PodsWithPrefix returns the pods of a namespace whose names have the prefix. Do not change them.
func (c *Cluster) PodsWithPrefix(namespace, prefix string) (pods []*kube.Pod) {
	from, _ := c.pods.searchIndex(namespace, prefix)
	to, _ := c.pods.searchIndex(namespace, prefix+"\xff")
	for _, it := range c.pods.items[from:to] {
		pods = append(pods, it.rec.Pod)
	}
	return pods
}

// DescribeNode describes the node, and the pods that belong to this node. Other pods are left out,
// because their nodes depend on the scheduler.
func (c *Cluster) DescribeNode(b *strings.Builder, name string) {
	it := c.nodes.findItem("", name)
	if it == nil {
		fmt.Fprintln(b, "no Node")
		return
	}

	n := it.rec.Node
	taints := slices.DeleteFunc(slices.Clone(n.Taints), isTransientTaint)
	fmt.Fprintf(b, "node labels %v taints %v cordoned %v\n", n.Labels, taints, n.Unschedulable)
	for _, key := range slices.Sorted(maps.Keys(n.Annotations)) {
		value := n.Annotations[key]
		if strings.HasPrefix(key, "lifecycle.ncnkit.io/") {
			value = "…" // a run's ID
		}
		fmt.Fprintf(b, "annotation %s %s\n", key, value)
	}

	for _, w := range c.workloads {
		if w.isPerNode() {
			fmt.Fprintf(b, "pods of %s %s/%s: %v\n", w.Kind, w.Namespace, w.Name, w.byNode[name] != nil)
		}
	}
}

// NodeDisruption reports whether a node is out of service in Kubernetes: not ready, or cordoned by
// anyone but a run.
func (c *Cluster) NodeDisruption(name string) (lifecycle.Disruption, bool) {
	it := c.nodes.findItem("", name)
	if it == nil {
		return lifecycle.Disruption{}, false
	}

	n := it.rec.Node
	switch {
	case n.Unschedulable && kube.CordonedBy(*n) == "":
		return lifecycle.Disruption{
			Host:   name,
			By:     cmp.Or(c.cordons[name], "an administrator"),
			Reason: "cordoned",
		}, true
	case !hasReadyCondition(n.Conditions):
		return lifecycle.Disruption{Host: name, Reason: "NotReady"}, true
	}
	return lifecycle.Disruption{}, false
}

// NodeLabel returns a label of a node, or "". The caller holds the lock.
func (c *Cluster) NodeLabel(name, key string) string {
	if it := c.nodes.findItem("", name); it != nil {
		return it.rec.Node.Labels[key]
	}
	return ""
}
