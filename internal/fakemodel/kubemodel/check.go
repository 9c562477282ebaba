package kubemodel

import (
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

	if isForced := grace != nil && *grace <= 0; !isForced {
		return
	}
	m := c.machines[p.Node]
	mayBeRunning := m != nil && m.State().PoweredOn && !it.ended && !p.IsFinished()
	if mayBeRunning && isStatefulSetPod(p) && !c.isOrphaned(p) {
		c.env.AddViolation("I9", "the StatefulSet pod %s was force-deleted while its node %s is on: a duplicate "+
			"pod may start", p.Ref(), p.Node)
	}
}

// isOrphaned reports whether the pod's kubelet has stopped, and its Node was replaced. The machine
// may still be on, running an installer.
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
