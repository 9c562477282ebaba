package kubemodel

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
	if !it.awaitsSandbox {
		k.markPodReady(it)
	}
}
