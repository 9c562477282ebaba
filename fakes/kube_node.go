package fakes

import (
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// Times of Kubernetes with its default settings.
const (
	kubeletRegisters = 5 * time.Second  // from the end of cloud-init
	kubeletReady     = 10 * time.Second // from the end of cloud-init
	nodeGrace        = 40 * time.Second // from a kubelet's last status until its node is not ready
	tolerated        = 5 * time.Minute  // from then to the deletion of the node's pods
	podGC            = 20 * time.Second // from the deletion of a Node to that of its pods
)

const (
	cordonTaint      = "node.kubernetes.io/unschedulable"
	notReadyTaint    = "node.kubernetes.io/not-ready"
	unreachableTaint = "node.kubernetes.io/unreachable"
)

// inKubernetes reports whether the machine is a node of Kubernetes.
func (m *Machine) inKubernetes() bool {
	return m.node.Role == lifecycle.Master || m.node.Role == lifecycle.Worker
}

// register simulates a kubelet that creates the machine's Node, with only the labels of the kubelet and kubeadm.
func (k *kubeWorld) register(m *Machine) *kubeItem {
	n := kube.Node{
		Meta: kube.Meta{
			Name: m.node.Name,
			Labels: map[string]string{
				"beta.kubernetes.io/arch": "amd64", "beta.kubernetes.io/os": "linux",
				"kubernetes.io/arch": "amd64", "kubernetes.io/os": "linux", "kubernetes.io/hostname": m.node.Name,
			},
			Annotations: map[string]string{
				"kubeadm.alpha.kubernetes.io/cri-socket":                 "unix:///run/containerd/containerd.sock",
				"node.alpha.kubernetes.io/ttl":                           "0",
				"volumes.kubernetes.io/controller-managed-attach-detach": "true",
			},
		},
		BootID: m.bootID, Kubelet: "v1.32.9",
	}
	if m.node.Role == lifecycle.Master {
		n.Labels["node-role.kubernetes.io/control-plane"] = ""
		n.Labels["node.kubernetes.io/exclude-from-external-load-balancers"] = ""
		n.Taints = append(n.Taints, kube.Taint{Key: "node-role.kubernetes.io/control-plane", Effect: "NoSchedule"})
	}
	return k.add(k.nodes, &kubeRecord{KubeObject: KubeObject{Node: &n}})
}

// stopped simulates the effects of the end of a machine's operating system.
func (k *kubeWorld) stopped(m *Machine) {
	if !m.inKubernetes() {
		return
	}
	if up := k.uptimes[m.node.Name]; up.until.IsZero() {
		k.uptimes[m.node.Name] = kubeletUptime{up.from, k.now()}
	}
	m.kubelet = false
	m.kubelets++
	was := m.kubelets
	k.wake()
	k.after(k.pace(nodeGrace), func() {
		if m.kubelets == was {
			k.lost(m, was)
		}
	})
}

// lost simulates the node lifecycle controller after a kubelet has stopped reporting.
func (k *kubeWorld) lost(m *Machine, was int) {
	name := m.node.Name
	n := k.nodes.find("", name)
	if n == nil {
		return
	}
	k.setNode(n, func(n *kube.Node) {
		n.Conditions = setCondition(n.Conditions, kube.Condition{Type: "Ready", Status: "Unknown", Reason: "NodeStatusUnknown",
			Message: "Kubelet stopped posting node status.", Since: k.now()})
		n.Taints = withTaints(n.Taints, kube.Taint{Key: unreachableTaint, Effect: "NoSchedule"}, kube.Taint{Key: unreachableTaint, Effect: "NoExecute"})
	})
	for _, it := range k.podsOn(name) {
		k.podNotReady(it, "", "")
	}
	k.after(k.pace(tolerated), func() {
		if m.kubelets != was {
			return
		}
		for _, it := range k.podsOn(name) {
			if it.set == nil || !it.set.perNode() {
				k.deletePod(it, it.rec.Pod.Grace)
			}
		}
	})
}

// booted simulates the effects of a machine's boot: its kubelet joins.
func (k *kubeWorld) booted(m *Machine) {
	if !m.inKubernetes() {
		return
	}
	boot := m.boots
	k.after(k.pace(kubeletRegisters), func() {
		if boot != m.boots {
			return
		}
		m.kubelets++ // it is not silent any more
		k.uptimes[m.node.Name] = kubeletUptime{from: k.now()}
		n := k.nodes.find("", m.node.Name)
		if n == nil {
			n = k.register(m)
		}
		k.setNode(n, func(n *kube.Node) {
			n.BootID = m.bootID
			n.Conditions = setCondition(n.Conditions, kube.Condition{Type: "Ready", Status: "False", Reason: "KubeletNotReady",
				Message: "container runtime network not ready: NetworkReady=false reason:NetworkPluginNotReady message:Network plugin returns error: cni plugin not initialized", Since: k.now()})
			n.Taints = withTaints(withoutTaints(n.Taints, unreachableTaint), kube.Taint{Key: notReadyTaint, Effect: "NoSchedule"})
		})
	})
	k.after(k.pace(kubeletReady), func() {
		if n := k.nodes.find("", m.node.Name); boot == m.boots && n != nil {
			k.joined(m, n)
		}
	})
}

// joined simulates a kubelet after its start. The kubelet starts the pods on its node, and ends deleted ones.
func (k *kubeWorld) joined(m *Machine, n *kubeItem) {
	m.kubelet = true
	m.noteBack()
	k.setNode(n, func(n *kube.Node) {
		n.BootID = m.bootID
		n.Conditions = setCondition(n.Conditions, kube.Condition{Type: "Ready", Status: "True", Reason: "KubeletReady",
			Message: "kubelet is posting ready status", Since: k.now()})
		n.Taints = withoutTaints(n.Taints, notReadyTaint, unreachableTaint)
	})
	for _, it := range k.podsOn(m.node.Name) {
		it.started++
		k.podNotReady(it, "ContainersNotReady", "containers are not ready")
		if it.rec.Pod.Deleting.IsZero() {
			k.startPod(it)
		} else {
			k.endPod(it, k.pace(podEnd))
		}
	}
	for _, s := range k.sets {
		s.dirty = s.dirty || s.perNode()
	}
	k.dirty = true
}

// deleteNode removes a Node. Some time later, its pods are removed, even if their containers are running.
func (k *kubeWorld) deleteNode(n *kubeItem) {
	name := n.name
	k.remove(n)
	k.after(k.pace(podGC), func() {
		if k.nodes.find("", name) != nil {
			return
		}
		for _, it := range k.podsOn(name) {
			k.judgeOrphan(it)
			k.deletePod(it, 0)
		}
	})
}

// podsOn returns the pods assigned to a node.
func (k *kubeWorld) podsOn(node string) []*kubeItem {
	var all []*kubeItem
	for _, it := range k.pods.items {
		if it.rec.Pod.Node == node {
			all = append(all, it)
		}
	}
	return all
}

// taintCordoned simulates the controller that adds a taint to cordoned nodes, and removes it from others.
func (k *kubeWorld) taintCordoned() {
	if !k.bindable {
		return // no node has changed
	}
	for _, n := range k.nodes.items {
		node := n.rec.Node
		tainted := slices.ContainsFunc(node.Taints, func(t kube.Taint) bool { return t.Key == cordonTaint })
		switch {
		case node.Unschedulable && !tainted:
			k.setNode(n, func(n *kube.Node) {
				n.Taints = withTaints(n.Taints, kube.Taint{Key: cordonTaint, Effect: "NoSchedule"})
			})
		case !node.Unschedulable && tainted:
			k.setNode(n, func(n *kube.Node) { n.Taints = withoutTaints(n.Taints, cordonTaint) })
		}
	}
}

func withTaints(all []kube.Taint, more ...kube.Taint) []kube.Taint {
	all = slices.Clone(all)
	for _, t := range more {
		if !slices.Contains(all, t) {
			all = append(all, t)
		}
	}
	return all
}

func withoutTaints(all []kube.Taint, keys ...string) []kube.Taint {
	var left []kube.Taint
	for _, t := range all {
		if !slices.Contains(keys, t.Key) {
			left = append(left, t)
		}
	}
	return left
}

// cordon is an administrator at work.
// kubectl is the name under which an administrator's tool changes objects.
const kubectl = "kubectl"

func (k *kubeWorld) cordon(name, by string) {
	n := k.nodes.find("", name)
	if n == nil || n.rec.Node.Unschedulable {
		return
	}
	k.setNode(n, func(n *kube.Node) { n.Unschedulable, n.CordonManager = true, kubectl })
	k.cordons[name] = by
	k.settle()
}

func (k *kubeWorld) uncordon(name string) {
	delete(k.cordons, name)
	n := k.nodes.find("", name)
	if n == nil || !n.rec.Node.Unschedulable {
		return
	}
	k.setNode(n, func(n *kube.Node) { n.Unschedulable, n.CordonManager = false, "" }) // as kubectl: the mark of ours stays
	k.settle()
}

// transient reports whether a taint depends on the state of its node.
func transient(t kube.Taint) bool { return strings.HasPrefix(t.Key, "node.kubernetes.io/") }
