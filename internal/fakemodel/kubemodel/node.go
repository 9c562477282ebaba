package kubemodel

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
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

const (
	cordonTaint      = "node.kubernetes.io/unschedulable"
	notReadyTaint    = "node.kubernetes.io/not-ready"
	unreachableTaint = "node.kubernetes.io/unreachable"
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
	n.BootID, n.KubeletVersion = m.State().BootID, m.State().KubeletVersion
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
		n.Unschedulable, n.CordonManager, n.CordonedAt = true, manager, c.now()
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

// HandleKubeletStop simulates the effects of the end of a machine's operating system.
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
	was := m.kubeletEpoch
	c.WakeWatchers()
	c.scheduleAfter(c.scaleByPace(nodeGrace), func() {
		if m.kubeletEpoch == was {
			c.markNodeUnreachable(m, was)
		}
	})
}

// markNodeUnreachable simulates the node lifecycle controller after a kubelet has stopped
// reporting.
func (c *Cluster) markNodeUnreachable(m *machine, was int) {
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
		if m.kubeletEpoch != was {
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
		if boot != m.State().Boots {
			return
		}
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
			n.BootID, n.KubeletVersion = m.State().BootID, m.State().KubeletVersion
			// After a quick reboot, only the boot ID changes, and the pods keep their old status
			// for a moment (observed with Kubernetes 1.34).
			if hasReadyCondition(n.Conditions) {
				return
			}
			n.Conditions = setCondition(n.Conditions,
				kube.Condition{Type: "Ready", Status: "False", Reason: "KubeletNotReady",
					Message: "container runtime network not ready: NetworkReady=false reason:NetworkPluginNotReady " +
						"message:Network plugin returns error: cni plugin not initialized", Since: c.now()})
			n.Taints = withTaints(withoutTaints(n.Taints, unreachableTaint),
				kube.Taint{Key: notReadyTaint, Effect: "NoSchedule"})
		})
	})
	c.scheduleAfter(c.scaleByPace(kubeletReadyDelay), func() {
		if n := c.nodes.findItem("", m.Node.Name); boot == m.State().Boots && n != nil {
			c.markNodeReady(m, n)
		}
	})
}

// markNodeReady simulates a kubelet after its start. The kubelet starts the pods on its node, and
// ends deleted ones.
func (c *Cluster) markNodeReady(m *machine, n *item) {
	m.kubelet = true
	m.OnNodeReady()
	c.syncMirrorPods(m)
	c.syncStaticPods(m)
	c.updateNode(n, func(n *kube.Node) {
		n.BootID = m.State().BootID
		n.Conditions = setCondition(n.Conditions, kube.Condition{Type: "Ready", Status: "True", Reason: "KubeletReady",
			Message: "kubelet is posting ready status", Since: c.now()})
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
	for _, s := range c.workloads {
		s.dirty = s.dirty || s.isPerNode()
	}
	c.dirty = true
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
	for _, s := range c.workloads {
		it := s.byNode[m.Node.Name]
		if s.Kind != staticPods || it == nil {
			continue
		}
		if want := m.staticContainers(s.Name); it.rec.Pod.Containers[0].Image != want[0].Image {
			c.updatePod(it, func(p *kube.Pod) { p.Containers = want })
		}
	}
}

// staticContainers returns the containers of a master's static pod, such as kube-apiserver.
func (m *machine) staticContainers(name string) []kube.Container {
	return []kube.Container{{Name: name, Image: "k8s.gcr.io/" + name + ":" + m.State().APIServerVersion}}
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

// syncCordonTaints simulates the controller that adds a taint to cordoned nodes, and removes it
// from others.
func (c *Cluster) syncCordonTaints() {
	if !c.needsScheduling {
		return // no node has changed
	}
	for _, n := range c.nodes.items {
		node := n.rec.Node
		tainted := slices.ContainsFunc(node.Taints, func(t kube.Taint) bool { return t.Key == cordonTaint })
		switch {
		case node.Unschedulable && !tainted:
			c.updateNode(n, func(n *kube.Node) {
				n.Taints = withTaints(n.Taints, kube.Taint{Key: cordonTaint, Effect: "NoSchedule"})
			})
		case !node.Unschedulable && tainted:
			c.updateNode(n, func(n *kube.Node) { n.Taints = withoutTaints(n.Taints, cordonTaint) })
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

// kubectlManager is the field manager of an administrator's changes.
const kubectlManager = "kubectl"

// CordonAsAdmin cordons a node on behalf of the administrator by.
func (c *Cluster) CordonAsAdmin(name, by string) {
	n := c.nodes.findItem("", name)
	if n == nil || n.rec.Node.Unschedulable {
		return
	}
	c.updateNode(n, func(n *kube.Node) { n.Unschedulable, n.CordonManager = true, kubectlManager })
	c.cordons[name] = by
	c.runControllers()
}

// UncordonAsAdmin uncordons a node on behalf of an administrator.
func (c *Cluster) UncordonAsAdmin(name string) {
	delete(c.cordons, name)
	n := c.nodes.findItem("", name)
	if n == nil || !n.rec.Node.Unschedulable {
		return
	}
	// like kubectl, leave this module's annotation
	c.updateNode(n, func(n *kube.Node) { n.Unschedulable, n.CordonManager = false, "" })
	c.runControllers()
}

// isTransientTaint reports whether Kubernetes sets a taint for the state of its node. Unlike
// Cilium's taint, DaemonSets tolerate these by default.
func isTransientTaint(t kube.Taint) bool { return strings.HasPrefix(t.Key, "node.kubernetes.io/") }

// A kubelet renews its Lease every 10 s. The Node owns the Lease, so both are deleted together
// (Kubernetes reference, "Node Status", heartbeats).
const (
	heartbeatInterval  = 10 * time.Second
	heartbeatNamespace = "kube-node-lease"
)

// kubeletUptime is the time in which a kubelet last reported. until is zero while the kubelet runs.
type kubeletUptime struct{ from, until time.Time }

// renewNodeLeases brings the kubelets' Leases up to date before a read of one, or of all.
func (c *Cluster) renewNodeLeases(leases *table, only string) {
	machines := c.sortedMachines
	if m := c.machines[only]; m != nil {
		machines = []*machine{m}
	}
	for _, m := range machines {
		name := m.Node.Name
		lease := leases.findItem(heartbeatNamespace, name)
		if c.nodes.findItem("", name) == nil || c.awaitsKubelet(name) {
			if lease != nil {
				c.removeItem(lease)
			}
			continue
		}
		up := c.uptimes[name]
		last := up.from.Add(cmp.Or(up.until, c.now()).Sub(up.from).Truncate(c.scaleByPace(heartbeatInterval)))
		spec := fmt.Sprintf(`{"holderIdentity":%q,"leaseDurationSeconds":40,"renewTime":%q}`,
			name, last.UTC().Format("2006-01-02T15:04:05.000000Z"))
		body := map[string]json.RawMessage{"spec": json.RawMessage(spec)}
		if lease == nil {
			c.addObject(leases, kube.Meta{Namespace: heartbeatNamespace, Name: name}, body)
		} else if string(lease.rec.body["spec"]) != spec {
			c.updateObject(lease, func(r *record) { r.body = body })
		}
	}
}

// isKubernetesNode reports whether the machine is a node of Kubernetes.
func (m *machine) isKubernetesNode() bool {
	return m.Node.Role == lifecycle.Master || m.Node.Role == lifecycle.Worker
}
