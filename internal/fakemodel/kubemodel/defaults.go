package kubemodel

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/kube"
)

// addDefaultNodesAndWorkloads creates the nodes of the masters and workers, and their pods.
func (c *Cluster) addDefaultNodesAndWorkloads() {
	var workers []*machine
	for _, m := range c.sortedMachines {
		switch m.Node.Role {
		case lifecycle.Master:
			c.masters = append(c.masters, m)
		case lifecycle.Worker:
			workers = append(workers, m)
		}
	}

	c.runWithoutDelays(func() {
		for _, m := range c.sortedMachines {
			if m.isKubernetesNode() {
				c.addReadyNode(m, len(workers) > 0 && m == workers[0])
			}
		}

		if c.cfg.Kubeadm {
			c.addKubeadmWorkloads(len(workers))
			return
		}
		if len(c.nodes.items) > 0 {
			c.addSystemPods()
		}
		if len(workers) > 0 {
			c.addSampleWorkloads(min(3, len(workers)))
		}
	})

	for _, name := range c.cfg.Namespaces {
		c.addNamespace(name)
	}
	c.log = nil // watches cannot see the setup
	c.oldest = c.version
}

// addReadyNode adds a node with the site's labels. The first worker also gets a taint and an
// annotation. No kubelet sets these, so they are lost when a deleted node registers again.
func (c *Cluster) addReadyNode(m *machine, first bool) {
	m.kubelet = true
	c.uptimes[m.Node.Name] = kubeletUptime{from: c.now()}

	c.updateNode(c.registerNode(m), func(n *kube.Node) {
		n.Labels["topology.kubernetes.io/zone"] = fmt.Sprintf("%.5s", cmp.Or(m.Node.XName, "rack1"))
		n.Conditions = []kube.Condition{kubeletReadyCondition(c.now())}
		if first {
			n.Annotations["site.ncnkit.io/contact"] = "hardware team"
		}
		if first && c.cfg.CPS {
			n.Labels["cps-pm-node"] = "True"
			n.Taints = append(n.Taints, kube.Taint{Key: "cps-pm-node", Value: "True", Effect: "PreferNoSchedule"})
		}
	})
}

// addSystemPods adds the system's pods on each node.
func (c *Cluster) addSystemPods() {
	const system = "kube-system"
	network := memkube.Workload{
		Kind: daemonSet, Namespace: system, Name: "weave-net", Labels: map[string]string{"name": "weave-net"},
		ToleratesAllTaints: true,
	}
	if c.cfg.Cilium {
		network.Name = "cilium"
		network.Labels = map[string]string{"k8s-app": "cilium"}
	}
	c.addWorkload(network)
	c.addWorkload(memkube.Workload{
		Kind: daemonSet, Namespace: "metallb-system", Name: "cray-metallb-speaker",
		Labels: map[string]string{"component": "speaker"},
	})

	if len(c.masters) == 0 {
		return
	}
	for _, name := range []string{"kube-apiserver", "kube-controller-manager"} {
		labels := map[string]string{"component": name, "tier": "control-plane"}
		c.addWorkload(memkube.Workload{Kind: staticPods, Namespace: system, Name: name, Labels: labels})
	}
}

// addKubeadmWorkloads adds the pods of "kubeadm init" and of Flannel, and one service with a
// budget.
func (c *Cluster) addKubeadmWorkloads(workers int) {
	const system = "kube-system"
	add := func(w memkube.Workload, image string) {
		w.Containers = []kube.Container{{Name: w.Name, Image: image}}
		c.addWorkload(w)
	}

	for _, name := range []string{"etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"} {
		labels := map[string]string{"component": name, "tier": "control-plane"}
		c.addWorkload(memkube.Workload{Kind: staticPods, Namespace: system, Name: name, Labels: labels})
	}
	add(memkube.Workload{
		Kind: daemonSet, Namespace: system, Name: "kube-proxy", Labels: map[string]string{"k8s-app": "kube-proxy"},
		ToleratesAllTaints: true,
	}, "registry.k8s.io/kube-proxy:"+c.cfg.Version)
	add(
		memkube.Workload{Kind: daemonSet, Namespace: "kube-flannel", Name: "flannel", ToleratesAllTaints: true},
		"ghcr.io/flannel-io/flannel:v0.27.4",
	)

	if workers == 0 {
		return
	}
	add(memkube.Workload{
		Kind: deployment, Namespace: system, Name: "coredns", Replicas: 2,
		Labels: map[string]string{"k8s-app": "kube-dns"},
	}, "registry.k8s.io/coredns/coredns:v1.12.1")
	add(memkube.Workload{Kind: deployment, Namespace: "default", Name: "web", Replicas: min(3, workers)}, "nginx:1.29")
	if workers > 1 {
		c.addBudget(kube.PodDisruptionBudget{
			Meta: kube.Meta{Namespace: "default", Name: "web"}, MinAvailable: "1",
			Selector: &kube.Selector{MatchLabels: map[string]string{"app": "web"}},
		})
	}
}

// addSampleWorkloads adds a few services. They are small enough to drain one node after the other.
func (c *Cluster) addSampleWorkloads(n int) {
	const services = "services"
	budget := func(b kube.PodDisruptionBudget, name string, labels map[string]string) {
		b.Meta = kube.Meta{Namespace: services, Name: name}
		b.Selector = &kube.Selector{MatchLabels: labels}
		c.addBudget(b)
	}

	labels := map[string]string{"app.kubernetes.io/name": "cray-bss"}
	c.addWorkload(
		memkube.Workload{Kind: deployment, Namespace: services, Name: "cray-bss", Replicas: n, Labels: labels},
	)
	if n > 1 {
		budget(kube.PodDisruptionBudget{MinAvailable: "1"}, "cray-bss", labels)
	}

	labels = map[string]string{"app": "etcd", "etcd_cluster": "cray-bos-etcd"}
	const etcdImage = "artifactory.algol60.net/csm-docker/stable/quay.io/coreos/etcd:v3.5.0"
	c.addWorkload(memkube.Workload{
		Kind: statefulSet, Namespace: services, Name: "cray-bos-etcd", Replicas: n, Labels: labels,
		Annotations: map[string]string{"kubectl.kubernetes.io/default-container": "etcd"},
		Containers:  []kube.Container{{Name: "etcd", Image: etcdImage}},
	})
	budget(kube.PodDisruptionBudget{MaxUnavailable: "1"}, "cray-bos-etcd", labels)
	if c.cfg.EtcdClusterObjects {
		meta := kube.Meta{Namespace: services, Name: "cray-bos-etcd"}
		c.addObject(c.findTable("etcd.database.coreos.com", "etcdclusters"), meta, map[string]json.RawMessage{
			"spec":   fmt.Appendf(nil, `{"repository":"quay.io/coreos/etcd","size":%d,"version":"3.5.0"}`, n),
			"status": fmt.Appendf(nil, `{"phase":"Running","size":%d}`, n),
		})
	}

	c.addWorkflowHookObjects()
	c.addPatroniCluster(services, "cray-smd-postgres", n)

	const precachedImages = `{"images_to_cache":"registry.local/sonatype/nexus3:3.38.0\n` +
		`registry.local/csm-docker/busybox:1.34\nregistry.local/istio/proxyv2:1.11.8"}`
	c.addObject(c.findTable("", "configmaps"), kube.Meta{Namespace: "nexus", Name: "cray-precache-images"},
		map[string]json.RawMessage{"data": json.RawMessage(precachedImages)})
}

// addWorkflowHookObjects adds the objects of Config.Hooks.
func (c *Cluster) addWorkflowHookObjects() {
	hooks := c.cfg.Hooks
	for _, name := range slices.Sorted(maps.Keys(hooks)) {
		meta := kube.Meta{Namespace: "argo", Name: name, Labels: map[string]string{hooks[name]: "true"}}
		c.addObject(c.findTable("cray-nls.hpe.com", "hooks"), meta, map[string]json.RawMessage{
			"spec": json.RawMessage(`{"scriptContent":"true","templateRefName":"ssh-template"}`),
		})
	}
}
