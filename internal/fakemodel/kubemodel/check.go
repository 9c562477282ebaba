package kubemodel

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
	"github.com/ncnkit/lifecycle/kube"
)

// checkPodDeletion checks the deletion of a pod. A run may delete only pods on its own node (I2). A
// StatefulSet's pod must not be removed while its containers may be running, because its successor
// has the same name (I9).
func (c *Cluster) checkPodDeletion(call *simenv.Call, it *item, grace *time.Duration) {
	p := it.rec.Pod
	if call.By.Run != "" && p.Node != "" && p.Node != call.By.Target {
		c.env.AddViolation("I2", "a step of the run for %s ends the pod %s of %s", call.By.Target, p.Ref(), p.Node)
	}
	m := c.machines[p.Node]
	if grace != nil && *grace <= 0 && m != nil && m.State().PoweredOn && !it.ended && !p.IsFinished() &&
		isStatefulSetPod(p) && !c.isOrphaned(p) {
		c.env.AddViolation("I9", "the StatefulSet pod %s was force-deleted while its node %s is on: a duplicate "+
			"pod may start", p.Ref(), p.Node)
	}
}

// isOrphaned reports whether the pod's system has ended, and its Node was replaced. The machine may
// be on, and run an installer.
func (c *Cluster) isOrphaned(p *kube.Pod) bool {
	m := c.machines[p.Node]
	return m != nil && !m.kubelet && c.awaitsKubelet(p.Node)
}

// checkOrphanedStatefulPod checks a pod that is removed because its Node was deleted.
func (c *Cluster) checkOrphanedStatefulPod(it *item) {
	p := it.rec.Pod
	if m := c.machines[p.Node]; m != nil && m.kubelet && !it.ended && !p.IsFinished() && isStatefulSetPod(p) {
		c.env.AddViolation("I9",
			"the Node %s was deleted while it runs the StatefulSet pod %s: a duplicate pod may start", p.Node, p.Ref())
	}
}

// isStatefulSetPod reports whether the pod belongs to a StatefulSet, so that two pods of its name
// must never run at once.
func isStatefulSetPod(p *kube.Pod) bool {
	o := p.ControlledBy()
	return o != nil && o.Kind == statefulSet
}

// checkDeletionRespectsBudget checks the deletion of a pod against its disruption budgets (I8).
func (c *Cluster) checkDeletionRespectsBudget(call *simenv.Call, it *item) {
	if why := c.evictionRefusalReason(it); why != "" && !c.overrides[it.namespace] && !c.isOrphaned(it.rec.Pod) {
		c.env.AddViolation("I8", "the pod %s was deleted on %s against its disruption budgets, without an override: %s",
			it.rec.Pod.Ref(), call.Host, why)
	}
}

// handlePatch passes a patch by a run to Config.OnPatchByRun. Calls without a run are those of an
// administrator.
func (c *Cluster) handlePatch(call *simenv.Call, old, changed *kube.Node) {
	switch {
	case call.By.Run != "":
		c.cfg.OnPatchByRun(call.By, *old, *changed)
	case old.Unschedulable && !changed.Unschedulable:
		delete(c.cordons, old.Name)
	}
}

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

// checkUnverifiedNodesTakeNoPods checks the Nodes that a run has joined. The cluster checks the
// later uncordon.
func (c *Cluster) checkUnverifiedNodesTakeNoPods() {
	if !c.cfg.Kubeadm {
		return
	}
	for _, it := range c.nodes.items {
		m := c.machines[it.name]
		if m == nil || !m.isUnverified {
			continue
		}
		m.isUnverified = !it.rec.Node.Unschedulable
		if canScheduleOnNode(it.rec.Node, &kube.Pod{}) {
			c.env.AddViolation("I20", "the new Node of %s accepts pods before it is verified", it.name)
		}
	}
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

// AreAllNodesReady reports whether no node is cordoned, and all nodes besides the asking one are
// ready.
func (c *Cluster) AreAllNodesReady(asking string) bool {
	return !slices.ContainsFunc(c.outNodes, func(it *item) bool {
		isReady, _ := it.rec.Node.Ready()
		return it.rec.Node.Unschedulable || !isReady && it.name != asking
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
	for _, s := range c.workloads {
		if s.isPerNode() {
			fmt.Fprintf(b, "pods of %s %s/%s: %v\n", s.Kind, s.Namespace, s.Name, s.byNode[name] != nil)
		}
	}
}
