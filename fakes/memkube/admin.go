package memkube

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// Admin has the actions of tests and administrators on the Kubernetes part of the cluster. Injected
// faults do not apply to them. Actions on an unknown node or pod do nothing, and a [kube.PodRef]
// without UID matches any pod of that name. Admin is safe for concurrent use.
type Admin struct{ k *Cluster }

// withLockedCluster calls f with the lock held, and then runs the controllers.
func (d Admin) withLockedCluster(f func(k *Cluster)) {
	d.k.env.Lock()
	defer d.k.env.Unlock()
	d.k.env.RunDueTimers()
	f(d.k)
	d.k.runControllers()
}

// withPod calls f for a pod. A ref without UID matches any pod of that name.
func (d Admin) withPod(p kube.PodRef, f func(k *Cluster, it *item)) {
	d.withLockedCluster(func(k *Cluster) {
		if it := k.pods.findItem(p.Namespace, p.Name); it != nil && (p.UID == "" || p.UID == it.rec.Pod.UID) {
			f(k, it)
		}
	})
}

// AddPod adds a pod without a workload, and returns the pod. By default, the pod is in the
// namespace default, is running and ready, and has a grace period of 30 s. If a pod of that name
// exists, AddPod returns the existing pod unchanged.
func (d Admin) AddPod(p kube.Pod) kube.Pod {
	d.withLockedCluster(func(k *Cluster) {
		p.Namespace = cmp.Or(p.Namespace, "default")
		it := k.pods.findItem(p.Namespace, p.Name)
		if it == nil {
			it = k.addPod(withPodDefaults(p, k.now()), nil, 0)
		}
		p = *it.rec.Pod
	})
	return p
}

// withPodDefaults returns the pod with defaults for the empty fields.
func withPodDefaults(p kube.Pod, now time.Time) kube.Pod {
	p.Phase = cmp.Or(p.Phase, kube.Running)
	p.GracePeriod = cmp.Or(p.GracePeriod, 30*time.Second)
	running := p.Phase == kube.Running
	if p.Containers == nil {
		p.Containers = []kube.Container{{Name: "main", Image: "registry.local/main:1", Ready: running}}
	}
	if p.Conditions == nil {
		ready := kube.Condition{Type: "Ready", Status: "True", Since: now}
		if !running {
			ready.Status, ready.Reason = "False", "ContainersNotReady"
		}
		p.Conditions = []kube.Condition{ready}
	}
	return p
}

// AddWorkload adds a workload with its pods, which are running and ready at once.
func (d Admin) AddWorkload(w Workload) {
	d.withLockedCluster(func(k *Cluster) {
		k.runWithoutDelays(func() { k.addWorkload(w) })
	})
}

// runWithoutDelays runs f and the controllers, with all effects at once.
func (k *Cluster) runWithoutDelays(f func()) {
	k.instant = true
	f()
	k.runControllers()
	k.instant = false
}

// AddBudget adds a disruption budget. Its status is counted from the pods.
func (d Admin) AddBudget(b kube.Budget) {
	d.withLockedCluster(func(k *Cluster) {
		b.Namespace = cmp.Or(b.Namespace, "default")
		if k.budgets.findItem(b.Namespace, b.Name) == nil {
			k.queueBudgetUpdate(k.insertRecord(k.budgets, &record{AnyObject: AnyObject{Budget: &b}}))
		}
	})
}

// RemoveBudget removes a disruption budget.
func (d Admin) RemoveBudget(namespace, name string) {
	d.withLockedCluster(func(k *Cluster) {
		if it := k.budgets.findItem(namespace, name); it != nil {
			k.removeItem(it)
		}
	})
}

// SetObject adds or replaces an object. o.JSON must have apiVersion and kind; otherwise, the error
// is Invalid. Metadata missing in o.Meta are taken from o.JSON.
func (d Admin) SetObject(o kube.Object) (err error) {
	d.withLockedCluster(func(k *Cluster) {
		t, rec, e := k.parseObject(o)
		if err = e; err != nil {
			return
		}
		m := rec.objectMeta()
		it := t.findItem(m.Namespace, m.Name)
		if it == nil {
			k.insertRecord(t, rec)
			return
		}
		was := it.rec.objectMeta()
		m.UID, m.Created = was.UID, was.Created
		rec.Group, rec.Version, rec.Resource = it.rec.Group, it.rec.Version, it.rec.Resource
		k.storeNewVersion(it, rec)
	})
	return err
}

// RemoveObjects removes the objects that match the query, ignoring its labels.
func (d Admin) RemoveObjects(q kube.ObjectQuery) {
	d.withLockedCluster(func(k *Cluster) {
		t := k.findTable(q.Group, q.Resource)
		if t == nil || t == k.pods || t == k.nodes {
			return
		}
		for _, it := range slices.Clone(t.inNamespace(q.Namespace)) {
			if q.Name == "" || it.name == q.Name {
				k.removeItem(it)
			}
		}
	})
}

// Pods returns all pods, by namespace and name.
func (d Admin) Pods() []kube.Pod {
	var all []kube.Pod
	d.withLockedCluster(func(k *Cluster) {
		for _, it := range k.pods.items {
			all = append(all, *it.rec.Pod)
		}
	})
	return all
}

// Node returns a node, and reports whether the node exists.
func (d Admin) Node(name string) (node kube.Node, ok bool) {
	d.withLockedCluster(func(k *Cluster) {
		if it := k.nodes.findItem("", name); it != nil {
			node, ok = *it.rec.Node, true
		}
	})
	return node, ok
}

// Cordon cordons a node on behalf of the administrator by. A cordoned node stays unchanged.
func (d Admin) Cordon(name, by string) {
	d.withLockedCluster(func(k *Cluster) { k.CordonAsAdmin(name, by) })
}

// Uncordon uncordons a node on behalf of an administrator, regardless of the cordon's owner.
func (d Admin) Uncordon(name string) {
	d.withLockedCluster(func(k *Cluster) { k.UncordonAsAdmin(name) })
}

// ChangeNode changes a node on behalf of another client. change gets a copy of the node, and may
// change its maps and slices.
func (d Admin) ChangeNode(name string, change func(*kube.Node)) {
	d.withLockedCluster(func(k *Cluster) {
		if it := k.nodes.findItem("", name); it != nil {
			k.updateNode(it, func(n *kube.Node) { *n = cloneNode(*n); change(n) })
		}
	})
}

// RemoveNode deletes a Node on behalf of an administrator.
func (d Admin) RemoveNode(name string) {
	d.withLockedCluster(func(k *Cluster) {
		if it := k.nodes.findItem("", name); it != nil {
			k.deleteNode(it)
		}
	})
}

// ChangePod changes a pod's labels, annotations, phase or conditions, like a kubelet or operator.
func (d Admin) ChangePod(p kube.PodRef, change func(*kube.Pod)) {
	d.withPod(p, func(k *Cluster, it *item) {
		k.updatePod(it, func(p *kube.Pod) {
			p.Labels, p.Annotations = maps.Clone(p.Labels), maps.Clone(p.Annotations)
			p.Conditions, p.Containers = slices.Clone(p.Conditions), slices.Clone(p.Containers)
			change(p)
		})
	})
}

// RemovePod removes a pod at once, like a forced deletion by another client.
func (d Admin) RemovePod(p kube.PodRef) {
	d.withPod(p, func(k *Cluster, it *item) { k.deletePod(it, 0) })
}

// SetFinalizers sets a pod's finalizers, which keep the object after the end of its containers. An
// empty list lets a deleted pod go.
func (d Admin) SetFinalizers(p kube.PodRef, finalizers ...string) {
	d.withPod(p, func(k *Cluster, it *item) {
		k.updatePod(it, func(p *kube.Pod) { p.Finalizers = slices.Clone(finalizers) })
		if it.ended && len(finalizers) == 0 {
			k.removeItem(it)
		}
	})
}

// SetPodStopTime sets how long the pod takes to stop after its deletion, up to its grace period.
// Default: 2 s.
func (d Admin) SetPodStopTime(p kube.PodRef, takes time.Duration) {
	d.withPod(p, func(_ *Cluster, it *item) { it.stopTime = takes })
}

// CompactWatchHistory ends all watches, and drops all resource versions so far, like a compaction
// of etcd.
func (d Admin) CompactWatchHistory() {
	d.withLockedCluster(func(k *Cluster) {
		k.version++
		k.log, k.oldest = nil, k.version
		k.watchEpoch++
		k.WakeWatchers()
	})
}

// EndWatches ends all watches, like a restart of the API server. No versions are lost.
func (d Admin) EndWatches() {
	d.withLockedCluster(func(k *Cluster) {
		k.watchEpoch++
		k.WakeWatchers()
	})
}

// StopAPIServer makes the API server unreachable for a time, and ends all watches with an error.
func (d Admin) StopAPIServer(long time.Duration) {
	d.withLockedCluster(func(k *Cluster) {
		k.downUntil = k.env.Now().Add(long)
		k.watchEpoch++
		k.WakeWatchers()
	})
}

// AllowBudgetOverride permits deletions of the namespace's pods against their disruption budgets.
// By default, such deletions violate I8.
func (d Admin) AllowBudgetOverride(namespace string) {
	d.withLockedCluster(func(k *Cluster) { k.overrides[namespace] = true })
}

// NodeOutage reports whether a node is out of service in Kubernetes: cordoned by somebody other
// than a run, or not ready.
func (k *Cluster) NodeOutage(name string) (lifecycle.Outage, bool) {
	it := k.nodes.findItem("", name)
	if it == nil {
		return lifecycle.Outage{}, false
	}
	n := it.rec.Node
	switch {
	case n.Unschedulable && kube.CordonedBy(*n) == "":
		return lifecycle.Outage{Host: name, By: cmp.Or(k.cordons[name], "an administrator"), Reason: "cordoned"}, true
	case !hasReadyCondition(n.Conditions):
		return lifecycle.Outage{Host: name, Reason: "NotReady"}, true
	}
	return lifecycle.Outage{}, false
}

// NodeLabel returns a label of a node, or "". The caller holds the lock.
func (k *Cluster) NodeLabel(name, key string) string {
	if it := k.nodes.findItem("", name); it != nil {
		return it.rec.Node.Labels[key]
	}
	return ""
}

// SetNodeLabel labels a node, if the node exists. The caller holds the lock.
func (k *Cluster) SetNodeLabel(name, key, value string) {
	if it := k.nodes.findItem("", name); it != nil && it.rec.Node.Labels[key] != value {
		k.updateNode(it, func(n *kube.Node) { *n = cloneNode(*n); n.Labels[key] = value })
	}
}

// StopKubelet ends a node's kubelet, while the machine and its containers go on. 40 s later, the
// Node is not ready. Deleted pods on the node do not end. The next boot starts the kubelet again.
func (d Admin) StopKubelet(name string) {
	d.withLockedCluster(func(k *Cluster) { k.HandleKubeletStop(name) })
}
