package kubemodel

import (
	"slices"

	"github.com/ncnkit/lifecycle/kube"
)

// BreakRuntime implements [memkube.Admin].
func (d Admin) BreakRuntime(name string) {
	d.withLockedCluster(func(k *Cluster) {
		if m := k.machines[name]; m != nil {
			m.hasBrokenRuntime = true
		}
	})
}

// RepairRuntime implements [memkube.Admin].
func (d Admin) RepairRuntime(name string) {
	d.withLockedCluster(func(k *Cluster) {
		if m := k.machines[name]; m != nil {
			m.hasBrokenRuntime = false
		}
		for _, it := range k.podsOn(name) {
			if it.awaitsSandbox {
				k.startPod(it)
			}
		}
	})
}

// runPod simulates the container runtime, which creates a pod's sandbox and then its containers. If
// the sandbox fails, the kubelet keeps trying, and the Node stays ready (observed with Kubernetes
// 1.33 and containerd 1.6).
func (k *Cluster) runPod(it *item) {
	m := k.machines[it.rec.Pod.Node]
	it.awaitsSandbox = m != nil && m.hasBrokenRuntime
	switch {
	case it.isImageMissing:
		k.reportMissingImage(it)
	case !it.awaitsSandbox:
		k.markPodReady(it)
	}
}

// reportMissingImage writes the status of a pod whose containers cannot start. The kubelet looks
// for the image only once the sandbox exists. It reports PodReadyToStartContainers by default since
// Kubernetes 1.29 ("Pod Lifecycle", section "Pod network readiness").
func (k *Cluster) reportMissingImage(it *item) {
	hasSandbox, reason := "True", "ErrImageNeverPull"
	if it.awaitsSandbox {
		hasSandbox, reason = "False", "ContainerCreating"
	}
	conditions := []kube.Condition{
		{Type: "Initialized", Status: "True"}, {Type: "Ready", Status: "False", Reason: "ContainersNotReady"},
	}
	if k.hasKubeletSince(it, 29) {
		conditions = append(conditions, kube.Condition{Type: "PodReadyToStartContainers", Status: hasSandbox})
	}

	k.updatePod(it, func(p *kube.Pod) {
		for _, c := range conditions {
			c.Since = k.now()
			p.Conditions = setCondition(p.Conditions, c)
		}
		p.Containers = slices.Clone(p.Containers)
		for i := range p.Containers {
			p.Containers[i].Waiting = reason
		}
	})
}
