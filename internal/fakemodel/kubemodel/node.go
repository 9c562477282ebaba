package kubemodel

import (
	"maps"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// Times of Kubernetes with its default settings.
const (
	kubeletRegisterDelay = 5 * time.Second  // from the end of cloud-init
	kubeletReadyDelay    = 10 * time.Second // from the end of cloud-init
	nodeGrace            = 40 * time.Second // from a kubelet's last status until its node is not ready
	nodeStartupGrace     = time.Minute      // the same from the creation of a Node without a status
	taintTolerationTime  = 5 * time.Minute  // from then to the deletion of the node's pods
	podGCDelay           = 20 * time.Second // from the deletion of a Node to that of its pods
)

// registerNode simulates a kubelet that creates the machine's Node, with only the labels of the
// kubelet and kubeadm.
func (c *Cluster) registerNode(m *machine) *item {
	n := kube.Node{Meta: kube.Meta{Name: m.Node.Name}, Taints: slices.Clone(m.State().KubeletTaints)}
	c.adoptNode(m, &n)
	return c.insertRecord(c.nodes, &record{AnyObject: AnyObject{Node: &n}})
}

// adoptNode simulates the first report of a kubelet to a Node, and kubeadm's patches. The kubelet
// sets its default labels, and leaves the cordon and the taints alone (kubernetes,
// pkg/kubelet/kubelet_node_status.go, tryRegisterWithAPIServer).
func (c *Cluster) adoptNode(m *machine, n *kube.Node) {
	n.Labels = withEntries(n.Labels, map[string]string{
		"beta.kubernetes.io/arch": "amd64", "beta.kubernetes.io/os": "linux",
		"kubernetes.io/arch": "amd64", "kubernetes.io/os": "linux", "kubernetes.io/hostname": m.Node.Name,
	})
	n.Annotations = withEntries(n.Annotations, map[string]string{
		"kubeadm.alpha.kubernetes.io/cri-socket":                 "unix:///run/containerd/containerd.sock",
		"node.alpha.kubernetes.io/ttl":                           "0",
		"volumes.kubernetes.io/controller-managed-attach-detach": "true",
	})
	n.BootID, n.SystemUUID = m.State().BootID, m.State().UUID
	n.KubeletVersion = m.State().KubeletVersion
	n.Capacity = withEntries(n.Capacity, map[string]string{ // pkg/kubelet/nodestatus, MachineInfo
		"cpu": "64", "memory": "528Gi", "ephemeral-storage": "200Gi", "pods": "250",
	})

	isMarked := !c.cfg.Kubeadm || c.instant // see HandleControlPlaneJoin
	if m.Node.Role == lifecycle.Master && isMarked {
		markControlPlane(n, kube.Taint{Key: controlPlaneRole, Effect: "NoSchedule"})
	}
}

func withEntries(old, more map[string]string) map[string]string {
	all := maps.Collect(maps.All(old))
	maps.Copy(all, more)
	return all
}

// createNode simulates the creation of a Node by a client other than its kubelet. The admission
// plugin TaintNodesByCondition taints the Node, and the node lifecycle controller later gives up on
// its status (kubernetes, pkg/controller/nodelifecycle, tryUpdateNodeHealth).
func (c *Cluster) createNode(from kube.Node, manager string) *item {
	n := kube.Node{
		Meta:       kube.Meta{Name: from.Name, Labels: from.Labels, Annotations: from.Annotations},
		Taints:     withTaints(from.Taints, kube.Taint{Key: notReadyTaint, Effect: "NoSchedule"}),
		ProviderID: from.ProviderID,
		Capacity:   from.Capacity,
	}
	if from.Unschedulable {
		n.Unschedulable = true
		n.CordonManager = manager
		n.CordonedAt = c.now()
	}
	it := c.insertRecord(c.nodes, &record{AnyObject: AnyObject{Node: &n}})
	it.wasCordoned = n.Unschedulable

	c.scheduleAfter(c.scaleByPace(nodeStartupGrace), func() {
		if c.isStored(it) && c.awaitsKubelet(it.name) {
			c.setStatusUnknown(it, "NodeStatusNeverUpdated", "Kubelet never posted node status.")
		}
	})
	return it
}

// awaitsKubelet reports whether the Node exists, and no kubelet has ever reported to it.
func (c *Cluster) awaitsKubelet(name string) bool {
	it := c.nodes.findItem("", name)
	return it != nil && it.rec.Node.BootID == ""
}

func (c *Cluster) setStatusUnknown(it *item, reason, message string) {
	c.updateNode(it, func(n *kube.Node) {
		n.Conditions = setCondition(n.Conditions,
			kube.Condition{Type: "Ready", Status: "Unknown", Reason: reason, Message: message, Since: c.now()})
		n.Taints = withTaints(n.Taints, kube.Taint{Key: unreachableTaint, Effect: "NoSchedule"},
			kube.Taint{Key: unreachableTaint, Effect: "NoExecute"})
	})
}

const controlPlaneRole = "node-role.kubernetes.io/control-plane"

// markControlPlane simulates kubeadm's phase mark-control-plane.
func markControlPlane(n *kube.Node, taints ...kube.Taint) {
	n.Labels = maps.Clone(n.Labels)
	n.Labels[controlPlaneRole] = ""
	n.Labels["node.kubernetes.io/exclude-from-external-load-balancers"] = ""
	n.Taints = withTaints(n.Taints, taints...)
}

// HandleJoin simulates the phase kubelet-start of "kubeadm join". If a run has called kubeadm, the
// Node must get no pods before a cordon (I20).
func (c *Cluster) HandleJoin(name string, isByRun bool) {
	c.machines[name].isUnverified = isByRun
	c.HandleMachineBoot(name)
}

// HandleControlPlaneJoin simulates the end of "kubeadm join" on a master, whose etcd now runs.
// kubeadm marks the Node once: a kubelet that registers again does not. nil means the default
// taint.
func (c *Cluster) HandleControlPlaneJoin(name string, taints []kube.Taint) {
	if taints == nil {
		taints = []kube.Taint{{Key: controlPlaneRole, Effect: "NoSchedule"}}
	}
	if n := c.nodes.findItem("", name); n != nil {
		c.updateNode(n, func(n *kube.Node) { markControlPlane(n, taints...) })
	}

	for _, it := range c.podsOn(name) {
		if !hasReadyCondition(it.rec.Pod.Conditions) && it.rec.Pod.Deleting.IsZero() {
			c.startPod(it)
		}
	}
	c.runControllers()
}

// HandleKubeletStop simulates the effects of a machine's shutdown.
func (c *Cluster) HandleKubeletStop(name string) {
	m := c.machines[name]
	if !m.isKubernetesNode() {
		return
	}

	if up := c.uptimes[m.Node.Name]; up.until.IsZero() {
		c.uptimes[m.Node.Name] = kubeletUptime{up.from, c.now()}
	}
	m.kubelet = false
	m.kubeletEpoch++
	c.WakeWatchers()

	epoch := m.kubeletEpoch
	c.scheduleAfter(c.scaleByPace(nodeGrace), func() {
		if m.kubeletEpoch == epoch {
			c.markNodeUnreachable(m, epoch)
		}
	})
}

// markNodeUnreachable simulates the node lifecycle controller after a kubelet has stopped
// reporting.
func (c *Cluster) markNodeUnreachable(m *machine, epoch int) {
	name := m.Node.Name
	n := c.nodes.findItem("", name)
	if n == nil || c.awaitsKubelet(name) {
		return
	}

	c.setStatusUnknown(n, "NodeStatusUnknown", "Kubelet stopped posting node status.")
	for _, it := range c.podsOn(name) {
		c.markPodNotReady(it, "", "")
	}

	c.scheduleAfter(c.scaleByPace(taintTolerationTime), func() {
		if m.kubeletEpoch != epoch {
			return
		}
		for _, it := range c.podsOn(name) {
			if it.workload == nil || !it.workload.isPerNode() {
				c.deletePod(it, it.rec.Pod.GracePeriod)
			}
		}
	})
}

// HandleMachineBoot simulates the effects of a machine's boot: its kubelet joins.
func (c *Cluster) HandleMachineBoot(name string) {
	m := c.machines[name]
	if !m.isKubernetesNode() {
		return
	}

	boot := m.State().Boots
	c.scheduleAfter(c.scaleByPace(kubeletRegisterDelay), func() {
		if boot == m.State().Boots {
			c.reportKubeletStart(m)
		}
	})
	c.scheduleAfter(c.scaleByPace(kubeletReadyDelay), func() {
		if n := c.nodes.findItem("", m.Node.Name); boot == m.State().Boots && n != nil {
			c.markNodeReady(m, n)
		}
	})
}

// reportKubeletStart simulates a kubelet's first status after a boot, when the network is not ready
// yet. The kubelet creates its Node if there is none.
func (c *Cluster) reportKubeletStart(m *machine) {
	m.kubeletEpoch++ // the kubelet reports again
	c.uptimes[m.Node.Name] = kubeletUptime{from: c.now()}
	n := c.nodes.findItem("", m.Node.Name)
	if n == nil {
		n = c.registerNode(m)
	}

	c.updateNode(n, func(n *kube.Node) {
		if n.BootID == "" {
			c.adoptNode(m, n)
		}
		n.BootID, n.SystemUUID = m.State().BootID, m.State().UUID
		n.KubeletVersion = m.State().KubeletVersion

		// After a quick reboot, only the boot ID changes, and the pods keep their old status
		// for a moment (observed with Kubernetes 1.34).
		if hasReadyCondition(n.Conditions) {
			return
		}
		n.Conditions = setCondition(n.Conditions, kube.Condition{
			Type: "Ready", Status: "False", Reason: "KubeletNotReady", Since: c.now(),
			Message: "container runtime network not ready: NetworkReady=false reason:NetworkPluginNotReady " +
				"message:Network plugin returns error: cni plugin not initialized",
		})
		n.Taints = withoutTaints(n.Taints, unreachableTaint)
		n.Taints = withTaints(n.Taints, kube.Taint{Key: notReadyTaint, Effect: "NoSchedule"})
	})
}

func kubeletReadyCondition(since time.Time) kube.Condition {
	return kube.Condition{
		Type: "Ready", Status: "True", Reason: "KubeletReady", Message: "kubelet is posting ready status", Since: since,
	}
}

// markNodeReady simulates a kubelet after its start. The kubelet starts the pods on its node, and
// ends deleted ones.
func (c *Cluster) markNodeReady(m *machine, n *item) {
	m.kubelet = true
	m.OnNodeReady()
	c.syncMirrorPods(m)
	c.syncStaticPods(m)

	c.updateNode(n, func(n *kube.Node) {
		n.BootID, n.SystemUUID = m.State().BootID, m.State().UUID
		n.Conditions = setCondition(n.Conditions, kubeletReadyCondition(c.now()))
		n.Taints = withoutTaints(n.Taints, notReadyTaint, unreachableTaint)
	})

	for _, it := range c.podsOn(m.Node.Name) {
		it.started++
		c.markPodNotReady(it, "ContainersNotReady", "containers are not ready")
		if it.rec.Pod.Deleting.IsZero() {
			c.noteRebootOfNode(it)
			c.startPod(it)
		} else {
			c.stopPodAfter(it, c.scaleByPace(podStopTime))
		}
	}
	m.hasLostContainers = false

	for _, w := range c.workloads {
		w.dirty = w.dirty || w.isPerNode()
	}
	c.dirty = true
}

// deleteNode removes a Node. Some time later, its pods are removed, even if their containers are
// running. A Node with finalizers is only marked (Kubernetes, "Finalizers").
func (c *Cluster) deleteNode(n *item) {
	if node := n.rec.Node; len(node.Finalizers) > 0 {
		if node.Deleting.IsZero() {
			c.updateNode(n, func(n *kube.Node) { n.Deleting = c.now() })
		}
		return
	}

	name := n.name
	c.removeItem(n)
	c.scheduleAfter(c.scaleByPace(podGCDelay), func() {
		if c.nodes.findItem("", name) != nil {
			return
		}
		for _, it := range c.podsOn(name) {
			c.checkOrphanedStatefulPod(it)
			c.deletePod(it, 0)
		}
	})
}

// podsOn returns the pods assigned to a node.
func (c *Cluster) podsOn(node string) []*item { return slices.Clone(c.podsByNode[node]) }

// isKubernetesNode reports whether the machine is a node of Kubernetes.
func (m *machine) isKubernetesNode() bool {
	return m.Node.Role == lifecycle.Master || m.Node.Role == lifecycle.Worker
}
