package fakes

import (
	"context"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/power"
)

// judgeCordon checks an uncordon. A run may undo only its own cordon, or that of an ended run of this module (I8). Only
// [ncn.Uncordon] may undo a cordon that was made outside a run. Calls without a run are those of an administrator.
func (c *Cluster) judgeCordon(call *Call, old, changed *kube.Node) {
	if !old.Unschedulable || changed.Unschedulable {
		return
	}
	if call.By.Run == "" {
		delete(c.kube.cordons, old.Name)
		return
	}
	c.checkBack(old.Name, call.By.Run)
	asked := kube.CordonedOutsideRun(*old) && c.kind(call.By.Run) == "ncn.uncordon"
	if owner := kube.CordonedBy(*old); owner != call.By.Run && !c.over(owner) && !asked {
		c.breach("I8", "the run %s uncordons %s, which it did not cordon", call.By.Run, old.Name)
	}
}

// over reports whether the run exists and has ended.
func (c *Cluster) over(run string) bool {
	records, err := c.watched.Records(context.Background(), run)
	return err == nil && len(records) > 0 && lifecycle.Summarize(records).State != lifecycle.Open
}

// kind returns the kind of the run's plan, or "" for an unknown run.
func (c *Cluster) kind(run string) string {
	status, _ := lifecycle.StatusOf(context.Background(), c.watched, run)
	return status.Kind
}

// judgePodEnd checks the deletion of a pod. A run may delete only pods on its own node (I2). A StatefulSet's pod must not be
// removed while its containers may be running, because its successor has the same name (I9).
func (c *Cluster) judgePodEnd(call *Call, it *kubeItem, grace *time.Duration) {
	p := it.rec.Pod
	if call.By.Run != "" && p.Node != "" && p.Node != call.By.Target {
		c.breach("I2", "a step of the run for %s ends the pod %s of %s", call.By.Target, p.Ref(), p.Node)
	}
	m := c.machines[p.Node]
	if grace != nil && *grace <= 0 && m != nil && m.power == power.On && !it.ended && !p.Finished() && singular(p) {
		c.breach("I9", "the pod %s of a StatefulSet was forgotten while its node %s is on: a second one of its name may run beside it", p.Ref(), p.Node)
	}
}

// judgeOrphan checks a pod that is removed because its Node was deleted.
func (k *kubeWorld) judgeOrphan(it *kubeItem) {
	p := it.rec.Pod
	if m := k.c.machines[p.Node]; m != nil && m.kubelet && !it.ended && !p.Finished() && singular(p) {
		k.c.breach("I9", "the Node %s was deleted while it runs the pod %s of a StatefulSet: a second one of its name may run beside it", p.Node, p.Ref())
	}
}

// singular reports whether there must never be two pods of that name.
func singular(p *kube.Pod) bool {
	o := p.ControlledBy()
	return o != nil && o.Kind == statefulSet
}

// judgeOverride checks the deletion of a pod against its disruption budgets (I8).
func (c *Cluster) judgeOverride(call *Call, it *kubeItem) {
	if why := c.kube.blocked(it); why != "" && !c.kube.overrides[it.namespace] {
		c.breach("I8", "the pod %s was deleted on %s past its disruption budgets, and no rule allows that: %s", it.rec.Pod.Ref(), call.Host, why)
	}
}

// checkCordon checks that a completed run has kept an administrator's cordon (I8).
func (c *Cluster) checkCordon(s lifecycle.Status) {
	by, cordoned := c.kube.cordons[s.Target]
	if !cordoned || s.State != lifecycle.Done {
		return
	}
	if n := c.kube.nodes.find("", s.Target); n != nil && !n.rec.Node.Unschedulable {
		c.breach("I8", "the run %s is done, and the cordon of %s by %s is gone", s.Run, s.Target, by)
	}
}
