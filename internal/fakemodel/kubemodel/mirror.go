package kubemodel

import (
	"slices"

	"github.com/ncnkit/lifecycle/kube"
)

// StaticPod is a manifest on a machine.
type StaticPod struct {
	Namespace, Name string
	HostPaths       []string // see kube.Pod
	Fails           bool     // its containers cannot start
}

func (c *Cluster) findMirrorPod(m *machine, p StaticPod) *item {
	return c.pods.findItem(p.Namespace, p.Name+"-"+m.Node.Name)
}

// HandleFileChange simulates a kubelet that reads its manifests again. New pods are ready at once.
func (c *Cluster) HandleFileChange(name string) {
	if m := c.machines[name]; m != nil && m.kubelet && c.nodes.findItem("", name) != nil {
		for _, it := range c.syncMirrorPods(m) {
			c.runPod(it)
		}
		c.runControllers()
	}
}

// syncMirrorPods makes the mirror pods follow the manifests, and returns the pods to start. The
// pods of the control plane are workloads, and always exist.
func (c *Cluster) syncMirrorPods(m *machine) (starting []*item) {
	if m.StaticPods == nil {
		return nil
	}
	before := m.manifests
	m.manifests = m.StaticPods()
	for _, old := range before {
		at := slices.IndexFunc(m.manifests, func(p StaticPod) bool {
			return p.Namespace == old.Namespace && p.Name == old.Name
		})
		switch it := c.findMirrorPod(m, old); {
		case it == nil:
		case at < 0 && it.workload == nil:
			c.deletePod(it, 0)
		case at >= 0 && old.Fails:
			starting = append(starting, it)
		}
	}
	for _, p := range m.manifests {
		isWorkload := func(s *workload) bool { return s.Kind == staticPods && s.Name == p.Name }
		if c.findMirrorPod(m, p) != nil || slices.ContainsFunc(c.workloads, isWorkload) {
			continue
		}
		pod := kube.Pod{Node: m.Node.Name, Phase: kube.Pending, HostPaths: p.HostPaths, Meta: kube.Meta{
			Namespace: p.Namespace, Name: p.Name + "-" + m.Node.Name,
			Annotations: map[string]string{"kubernetes.io/config.mirror": c.nextPodSuffix()},
		}}
		starting = append(starting, c.addPod(withPodDefaults(pod, c.now()), nil, 0))
	}
	return starting
}

func (c *Cluster) isFailingMirrorPod(it *item) bool {
	m := c.machines[it.rec.Pod.Node]
	return m != nil &&
		slices.ContainsFunc(m.manifests, func(p StaticPod) bool { return p.Fails && c.findMirrorPod(m, p) == it })
}
