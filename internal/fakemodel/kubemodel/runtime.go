package kubemodel

import (
	"slices"
	"time"

	"github.com/ncnkit/lifecycle/kube"
)

// BreakRuntime implements [memkube.Admin].
func (a Admin) BreakRuntime(name string) {
	a.withLockedCluster(func(c *Cluster) {
		if m := c.machines[name]; m != nil {
			m.hasBrokenRuntime = true
		}
	})
}

// RepairRuntime implements [memkube.Admin].
func (a Admin) RepairRuntime(name string) {
	a.withLockedCluster(func(c *Cluster) {
		if m := c.machines[name]; m != nil {
			m.hasBrokenRuntime = false
		}
		for _, it := range c.podsOn(name) {
			if it.awaitsSandbox {
				c.startPod(it)
			}
		}
	})
}

// runPod simulates the container runtime, which creates a pod's sandbox and then its containers. If
// the sandbox fails, the kubelet keeps trying, and the Node stays ready (observed with Kubernetes
// 1.33 and containerd 1.6).
func (c *Cluster) runPod(it *item) {
	m := c.machines[it.rec.Pod.Node]
	it.awaitsSandbox = m != nil && m.hasBrokenRuntime
	switch {
	case it.isImageMissing:
		c.reportMissingImage(it)
	case !it.awaitsSandbox:
		c.markPodReady(it)
	}
}

// reportMissingImage writes the status of a pod whose containers cannot start. The kubelet looks
// for the image only once the sandbox exists. It reports PodReadyToStartContainers by default since
// Kubernetes 1.29 ("Pod Lifecycle", section "Pod network readiness").
func (c *Cluster) reportMissingImage(it *item) {
	hasSandbox, reason := "True", "ErrImageNeverPull"
	if it.awaitsSandbox {
		hasSandbox, reason = "False", "ContainerCreating"
	}
	conditions := []kube.Condition{
		{Type: "Initialized", Status: "True"}, {Type: "Ready", Status: "False", Reason: "ContainersNotReady"},
	}
	if c.hasKubeletSince(it, 29) {
		conditions = append(conditions, sandboxCondition(hasSandbox, c.now()))
	}

	c.updatePod(it, func(p *kube.Pod) {
		for _, condition := range conditions {
			condition.Since = c.now()
			p.Conditions = setCondition(p.Conditions, condition)
		}
		p.Containers = slices.Clone(p.Containers)
		for i := range p.Containers {
			p.Containers[i].Waiting = reason
		}
	})
}

// sandboxCondition returns the condition that is false while a pod needs a new sandbox, as it does
// after a reboot but not after a container's crash (kubernetes, pkg/kubelet/status/generate.go).
func sandboxCondition(status string, since time.Time) kube.Condition {
	return kube.Condition{Type: "PodReadyToStartContainers", Status: status, Since: since}
}
