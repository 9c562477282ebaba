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

	// Delete the pods whose manifests are gone, and retry those that failed.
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

	// Create the pods of new manifests.
	for _, p := range m.manifests {
		isWorkload := func(w *workload) bool { return w.Kind == staticPods && w.Name == p.Name }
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

// HandleControlPlaneUpgrade simulates the kubelets after the manifests of their static pods have
// changed. The pods stay ready.
func (c *Cluster) HandleControlPlaneUpgrade() {
	for _, m := range c.masters {
		if m.kubelet {
			c.syncStaticPods(m)
		}
	}
	c.runControllers()
}

// syncStaticPods gives the static pods of a machine the version in their manifests.
func (c *Cluster) syncStaticPods(m *machine) {
	for _, w := range c.workloads {
		it := w.byNode[m.Node.Name]
		if w.Kind != staticPods || it == nil {
			continue
		}
		if want := m.staticContainers(w.Name); it.rec.Pod.Containers[0].Image != want[0].Image {
			c.updatePod(it, func(p *kube.Pod) { p.Containers = want })
		}
	}
}

// staticContainers returns the containers of a master's static pod, such as kube-apiserver.
func (m *machine) staticContainers(name string) []kube.Container {
	return []kube.Container{{Name: name, Image: "k8s.gcr.io/" + name + ":" + m.State().APIServerVersion}}
}
