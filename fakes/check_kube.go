package fakes

import (
	"context"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/power"
)

// checkUncordon checks an uncordon. A run may undo only its own cordon, or that of an ended run of this module (I8). Only
// [ncn.Uncordon] may undo a cordon that was made outside a run. Calls without a run are those of an administrator.
func (c *Cluster) checkUncordon(call *Call, old, changed *kube.Node) {
	if !old.Unschedulable || changed.Unschedulable {
		return
	}
	if call.By.Run == "" {
		delete(c.kube.cordons, old.Name)
		return
	}
	c.checkUpBeforeUncordon(old.Name, call.By.Run)
	asked := kube.CordonedOutsideRun(*old) && c.kindOfRun(call.By.Run) == "ncn.uncordon"
	if owner := kube.CordonedBy(*old); owner != call.By.Run && !c.hasRunEnded(owner) && !asked {
		c.addViolation("I8", "the run %s uncordons %s, which it did not cordon", call.By.Run, old.Name)
	}
}

// hasRunEnded reports whether the run exists and has ended.
func (c *Cluster) hasRunEnded(run string) bool {
	records, err := c.watchedJournal.Records(context.Background(), run)
	return err == nil && len(records) > 0 && lifecycle.Summarize(records).State != lifecycle.StateOpen
}

// kindOfRun returns the kind of the run's plan, or "" for an unknown run.
func (c *Cluster) kindOfRun(run string) string {
	status, _ := lifecycle.StatusOf(context.Background(), c.watchedJournal, run)
	return status.Kind
}

// checkPodDeletion checks the deletion of a pod. A run may delete only pods on its own node (I2). A StatefulSet's pod must not be
// removed while its containers may be running, because its successor has the same name (I9).
func (c *Cluster) checkPodDeletion(call *Call, it *kubeItem, grace *time.Duration) {
	p := it.rec.Pod
	if call.By.Run != "" && p.Node != "" && p.Node != call.By.Target {
		c.addViolation("I2", "a step of the run for %s ends the pod %s of %s", call.By.Target, p.Ref(), p.Node)
	}
	m := c.machines[p.Node]
	if grace != nil && *grace <= 0 && m != nil && m.power == power.On && !it.ended && !p.IsFinished() && isStatefulSetPod(p) {
		c.addViolation("I9", "the StatefulSet pod %s was force-deleted while its node %s is on: a duplicate pod may start", p.Ref(), p.Node)
	}
}

// checkOrphanedPod checks a pod that is removed because its Node was deleted.
func (k *kubeState) checkOrphanedPod(it *kubeItem) {
	p := it.rec.Pod
	if m := k.c.machines[p.Node]; m != nil && m.kubelet && !it.ended && !p.IsFinished() && isStatefulSetPod(p) {
		k.c.addViolation("I9", "the Node %s was deleted while it runs the StatefulSet pod %s: a duplicate pod may start", p.Node, p.Ref())
	}
}

// isStatefulSetPod reports whether the pod belongs to a StatefulSet, so that two pods of its name must never run at once.
func isStatefulSetPod(p *kube.Pod) bool {
	o := p.ControlledBy()
	return o != nil && o.Kind == statefulSet
}

// checkBudgetOverride checks the deletion of a pod against its disruption budgets (I8).
func (c *Cluster) checkBudgetOverride(call *Call, it *kubeItem) {
	if why := c.kube.evictionBlocker(it); why != "" && !c.kube.overrides[it.namespace] {
		c.addViolation("I8", "the pod %s was deleted on %s against its disruption budgets, without an override: %s", it.rec.Pod.Ref(), call.Host, why)
	}
}

// checkAdminCordonKept checks that a completed run has kept an administrator's cordon (I8).
func (c *Cluster) checkAdminCordonKept(s lifecycle.Status) {
	by, cordoned := c.kube.cordons[s.Target]
	if !cordoned || s.State != lifecycle.StateDone {
		return
	}
	if n := c.kube.nodes.findItem("", s.Target); n != nil && !n.rec.Node.Unschedulable {
		c.addViolation("I8", "the run %s is done, but the cordon of %s by %s was lost", s.Run, s.Target, by)
	}
}
