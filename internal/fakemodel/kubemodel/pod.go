package kubemodel

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle/kube"
)

const (
	podStartTime = 10 * time.Second // from the assignment to a node until the pod is ready
	sandboxTime  = 2 * time.Second  // until the pod has a sandbox (observed with Kubernetes 1.33)
	podStopTime  = 2 * time.Second  // from a pod's deletion to its end, unless the test says otherwise

	// initialPodAge is how long the pods of a new cluster or workload have been ready.
	initialPodAge = time.Hour
)

// addPod adds a pod. If the pod has a node, the kubelet starts the pod. Otherwise, the pod waits
// for the scheduler. The owner may be nil, and a stopTime of 0 means podStopTime.
func (c *Cluster) addPod(p kube.Pod, owner *workload, stopTime time.Duration) *item {
	it := c.insertPod(p, owner, stopTime)
	c.placePod(it)
	return it
}

func (c *Cluster) insertPod(p kube.Pod, owner *workload, stopTime time.Duration) *item {
	it := c.insertRecord(c.pods, &record{AnyObject: AnyObject{Pod: &p}})
	it.stopTime = cmp.Or(stopTime, c.scaleByPace(podStopTime))
	it.workload = owner
	if owner != nil {
		owner.pods = append(owner.pods, it)
	}
	return it
}

func (c *Cluster) placePod(it *item) {
	switch p := it.rec.Pod; {
	case p.Phase != kube.Pending:
	case p.Node != "":
		c.startPod(it)
	default:
		c.unbound = append(c.unbound, it)
		c.dirty = true
		c.needsScheduling = true
	}
}

// schedulePods simulates the scheduler.
func (c *Cluster) schedulePods() {
	if !c.needsScheduling {
		return
	}
	c.needsScheduling = false
	c.checkUnverifiedNodesTakeNoPods()

	left := c.unbound[:0]
	for _, it := range slices.Clone(c.unbound) {
		if !c.isStored(it) {
			continue
		}
		node := c.chooseLeastLoadedNode(it)
		if node == "" {
			left = append(left, it)
			continue
		}
		c.updatePod(it, func(p *kube.Pod) { p.Node = node })
		c.startPod(it)
	}
	c.unbound = left
}

// chooseLeastLoadedNode chooses the node with the fewest pods of the workload, then with the fewest
// pods, then by name.
func (c *Cluster) chooseLeastLoadedNode(it *item) string {
	siblings := map[string]int{}
	if it.workload != nil {
		for _, other := range it.workload.pods {
			if other.rec.Pod.Deleting.IsZero() {
				siblings[other.rec.Pod.Node]++
			}
		}
	}

	best := ""
	for _, n := range c.nodes.items {
		if !canScheduleOnNode(n.rec.Node, it.rec.Pod) || !it.workload.allowsNode(n.name, siblings[n.name]) {
			continue
		}
		hasFewerSiblings := siblings[n.name] < siblings[best]
		winsTie := siblings[n.name] == siblings[best] && len(c.podsByNode[n.name]) < len(c.podsByNode[best])
		if best == "" || hasFewerSiblings || winsTie {
			best = n.name
		}
	}
	return best
}

func canScheduleOnNode(n *kube.Node, p *kube.Pod) bool {
	isBlockedByCordon := n.Unschedulable && !p.ToleratesCordon
	if isBlockedByCordon || !n.Deleting.IsZero() || !hasReadyCondition(n.Conditions) {
		return false
	}
	return !slices.ContainsFunc(n.Taints, func(t kube.Taint) bool {
		repelsPods := t.Effect == "NoSchedule" || t.Effect == "NoExecute"
		return t.Key != cordonTaint && repelsPods
	})
}

func hasReadyCondition(conditions []kube.Condition) bool {
	for _, c := range conditions {
		if c.Type == "Ready" {
			return c.Status == "True"
		}
	}
	return false
}

// startPod simulates the kubelet that starts a pod's containers.
func (c *Cluster) startPod(it *item) {
	it.started++
	start := it.started
	if !c.podHasRunningKubelet(it) || it.rec.Pod.IsFinished() {
		return // the kubelet starts them when it is up
	}
	if c.instant {
		c.runPod(it)
		return
	}

	delay := c.scaleByPace(podStartTime)
	switch {
	case it.isImageMissing:
		delay = c.scaleByPace(sandboxTime)
	case it.workload != nil:
		delay = cmp.Or(it.workload.StartTime, delay)
	}
	c.scheduleAfter(delay, func() {
		if c.isStored(it) && it.started == start && c.podHasRunningKubelet(it) && it.rec.Pod.Deleting.IsZero() {
			c.runPod(it)
		}
	})
}

func (c *Cluster) markPodReady(it *item) {
	isEtcd := it.workload != nil && it.workload.Kind == staticPods && it.workload.Name == "etcd"
	isFailingEtcd := isEtcd && c.machines[it.rec.Pod.Node].State().EtcdIsDown
	if isFailingEtcd || c.isFailingMirrorPod(it) {
		return
	}

	if it.workload != nil && it.workload.NeverReady && !c.instant {
		c.updatePod(it, func(p *kube.Pod) { p.Phase = kube.Running })
		return
	}

	since := c.now()
	if c.instant {
		since = since.Add(-initialPodAge)
	}
	c.updatePod(it, func(p *kube.Pod) {
		p.Phase = kube.Running
		p.Conditions = setCondition(p.Conditions, kube.Condition{Type: "Ready", Status: "True", Since: since})
		if c.hasKubeletSince(it, 29) {
			p.Conditions = setCondition(p.Conditions, sandboxCondition("True", since))
		}
		p.Containers = slices.Clone(p.Containers)
		for i := range p.Containers {
			p.Containers[i].Ready = true
		}
	})
	c.scheduleCrash(it)
}

func (c *Cluster) markPodNotReady(it *item, reason, message string) {
	if !hasReadyCondition(it.rec.Pod.Conditions) {
		return
	}
	c.updatePod(it, func(p *kube.Pod) {
		p.Conditions = setCondition(p.Conditions, kube.Condition{
			Type: "Ready", Status: "False", Reason: reason, Message: message, Since: c.now(),
		})
		p.Containers = slices.Clone(p.Containers)
		for i := range p.Containers {
			p.Containers[i].Ready = false
		}
	})
}

// setCondition returns the conditions with c added, or in place of the old condition of the same
// type.
func setCondition(all []kube.Condition, c kube.Condition) []kube.Condition {
	all = slices.Clone(all)
	for i := range all {
		if all[i].Type == c.Type {
			if all[i].Status == c.Status {
				c.Since = all[i].Since
			}
			all[i] = c
			return all
		}
	}
	return append(all, c)
}

// podHasRunningKubelet reports whether a kubelet runs on the pod's node. Nodes without a machine
// always have one.
func (c *Cluster) podHasRunningKubelet(it *item) bool {
	m := c.machines[it.rec.Pod.Node]
	return m == nil || m.kubelet
}

// deletePod deletes a pod with a grace period. A pod with running containers is removed when the
// kubelet has ended them, and other pods at once.
func (c *Cluster) deletePod(it *item, grace time.Duration) {
	p := it.rec.Pod
	if p.Deleting.IsZero() {
		c.updatePod(it, func(p *kube.Pod) { p.Deleting = c.now() })
	}
	switch {
	case grace <= 0 || p.Node == "" || p.IsFinished():
		c.handlePodStopped(it)
	case c.podHasRunningKubelet(it):
		c.stopPodAfter(it, min(it.stopTime, grace))
	}
}

// stopPodAfter simulates the kubelet that ends a pod's containers.
func (c *Cluster) stopPodAfter(it *item, delay time.Duration) {
	start := it.started
	c.scheduleAfter(delay, func() {
		if c.isStored(it) && it.started == start && c.podHasRunningKubelet(it) {
			c.handlePodStopped(it)
		}
	})
}

// handlePodStopped removes a pod whose containers have ended, unless the pod has finalizers.
func (c *Cluster) handlePodStopped(it *item) {
	it.ended = true
	if len(it.rec.Pod.Finalizers) == 0 {
		c.removeItem(it)
		return
	}

	c.markPodNotReady(it, "PodCompleted", "")
	if c.kubeletFinishesDeletedPods(it) && !it.rec.Pod.IsFinished() {
		c.updatePod(it, func(p *kube.Pod) { p.Phase = kube.Succeeded })
	}
}

// kubeletFinishesDeletedPods reports whether the pod's kubelet gives a deleted pod a terminal
// phase, as it does since Kubernetes 1.27 ("Pod Lifecycle", section "Pod phase").
func (c *Cluster) kubeletFinishesDeletedPods(it *item) bool { return c.hasKubeletSince(it, 27) }

// hasKubeletSince reports whether the pod's node runs a kubelet of at least that minor version.
func (c *Cluster) hasKubeletSince(it *item, since int) bool {
	m := c.machines[it.rec.Pod.Node]
	if m == nil || !m.kubelet {
		return false
	}
	var minor int
	_, err := fmt.Sscanf(m.State().KubeletVersion, "v1.%d", &minor)
	return err == nil && minor >= since
}
