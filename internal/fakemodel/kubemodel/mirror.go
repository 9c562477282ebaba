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

func (k *Cluster) findMirrorPod(m *machine, p StaticPod) *item {
	return k.pods.findItem(p.Namespace, p.Name+"-"+m.Node.Name)
}

// HandleFileChange simulates a kubelet that reads its manifests again. New pods are ready at once.
func (k *Cluster) HandleFileChange(name string) {
	if m := k.machines[name]; m != nil && m.kubelet && k.nodes.findItem("", name) != nil {
		for _, it := range k.syncMirrorPods(m) {
			k.runPod(it)
		}
		k.runControllers()
	}
}

// syncMirrorPods makes the mirror pods follow the manifests, and returns the pods to start. The
// pods of the control plane are workloads, and always exist.
func (k *Cluster) syncMirrorPods(m *machine) (starting []*item) {
	if m.StaticPods == nil {
		return nil
	}
	before := m.manifests
	m.manifests = m.StaticPods()
	for _, old := range before {
		at := slices.IndexFunc(m.manifests, func(p StaticPod) bool {
			return p.Namespace == old.Namespace && p.Name == old.Name
		})
		switch it := k.findMirrorPod(m, old); {
		case it == nil:
		case at < 0 && it.workload == nil:
			k.deletePod(it, 0)
		case at >= 0 && old.Fails:
			starting = append(starting, it)
		}
	}
	for _, p := range m.manifests {
		isWorkload := func(s *workload) bool { return s.Kind == staticPods && s.Name == p.Name }
		if k.findMirrorPod(m, p) != nil || slices.ContainsFunc(k.workloads, isWorkload) {
			continue
		}
		pod := kube.Pod{Node: m.Node.Name, Phase: kube.Pending, HostPaths: p.HostPaths, Meta: kube.Meta{
			Namespace: p.Namespace, Name: p.Name + "-" + m.Node.Name,
			Annotations: map[string]string{"kubernetes.io/config.mirror": k.nextPodSuffix()},
		}}
		starting = append(starting, k.addPod(withPodDefaults(pod, k.now()), nil, 0))
	}
	return starting
}

func (k *Cluster) isFailingMirrorPod(it *item) bool {
	m := k.machines[it.rec.Pod.Node]
	return m != nil &&
		slices.ContainsFunc(m.manifests, func(p StaticPod) bool { return p.Fails && k.findMirrorPod(m, p) == it })
}
