package fakes

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// Kubernetes has the actions of tests and administrators on the Kubernetes part of the cluster. Injected faults do not apply to them. Actions on an unknown node or pod do nothing, and a [kube.PodRef] without UID matches any pod of that name. Kubernetes is safe for concurrent use.
type Kubernetes struct{ c *Cluster }

// Kubernetes returns the actions on the Kubernetes part of the cluster.
func (c *Cluster) Kubernetes() Kubernetes { return Kubernetes{c} }

// withState calls f with the lock held, and then runs the controllers.
func (d Kubernetes) withState(f func(k *kubeState)) {
	d.c.mu.Lock()
	defer d.c.mu.Unlock()
	d.c.runDueTimers()
	f(d.c.kube)
	d.c.kube.runControllers()
}

// withPod calls f for a pod. A ref without UID matches any pod of that name.
func (d Kubernetes) withPod(p kube.PodRef, f func(k *kubeState, it *kubeItem)) {
	d.withState(func(k *kubeState) {
		if it := k.pods.findItem(p.Namespace, p.Name); it != nil && (p.UID == "" || p.UID == it.rec.Pod.UID) {
			f(k, it)
		}
	})
}

// AddPod adds a pod without a workload, and returns the pod. By default, the pod is in the namespace default, is running and
// ready, and has a grace period of 30 s. If a pod of that name exists, AddPod returns the existing pod unchanged.
func (d Kubernetes) AddPod(p kube.Pod) kube.Pod {
	d.withState(func(k *kubeState) {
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
func (d Kubernetes) AddWorkload(w Workload) {
	d.withState(func(k *kubeState) {
		k.runInstantly(func() { k.addWorkload(w) })
	})
}

// runInstantly runs f and the controllers, with all effects at once.
func (k *kubeState) runInstantly(f func()) {
	k.instant = true
	f()
	k.runControllers()
	k.instant = false
}

// AddBudget adds a disruption budget. Its status is counted from the pods.
func (d Kubernetes) AddBudget(b kube.Budget) {
	d.withState(func(k *kubeState) {
		b.Namespace = cmp.Or(b.Namespace, "default")
		if k.budgets.findItem(b.Namespace, b.Name) == nil {
			k.queueBudgetUpdate(k.insertRecord(k.budgets, &kubeRecord{KubeObject: KubeObject{Budget: &b}}))
		}
	})
}

// RemoveBudget removes a disruption budget.
func (d Kubernetes) RemoveBudget(namespace, name string) {
	d.withState(func(k *kubeState) {
		if it := k.budgets.findItem(namespace, name); it != nil {
			k.removeItem(it)
		}
	})
}

// SetObject adds or replaces an object. o.JSON must have apiVersion and kind; otherwise, the error is Invalid. Metadata missing
// in o.Meta are taken from o.JSON.
func (d Kubernetes) SetObject(o kube.Object) (err error) {
	d.withState(func(k *kubeState) {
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
		k.storeRecord(it, rec)
	})
	return err
}

// RemoveObjects removes the objects that match the query, ignoring its labels.
func (d Kubernetes) RemoveObjects(q kube.ObjectQuery) {
	d.withState(func(k *kubeState) {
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
func (d Kubernetes) Pods() []kube.Pod {
	var all []kube.Pod
	d.withState(func(k *kubeState) {
		for _, it := range k.pods.items {
			all = append(all, *it.rec.Pod)
		}
	})
	return all
}

// Node returns a node, and reports whether the node exists.
func (d Kubernetes) Node(name string) (node kube.Node, ok bool) {
	d.withState(func(k *kubeState) {
		if it := k.nodes.findItem("", name); it != nil {
			node, ok = *it.rec.Node, true
		}
	})
	return node, ok
}

// Cordon cordons a node on behalf of the administrator by. A cordoned node stays unchanged.
func (d Kubernetes) Cordon(name, by string) {
	d.withState(func(k *kubeState) { k.cordonAsAdmin(name, by) })
}

// Uncordon uncordons a node on behalf of an administrator, regardless of the cordon's owner.
func (d Kubernetes) Uncordon(name string) {
	d.withState(func(k *kubeState) { k.uncordonAsAdmin(name) })
}

// ChangeNode changes a node on behalf of another client. change gets a copy of the node, and may change its maps and slices.
func (d Kubernetes) ChangeNode(name string, change func(*kube.Node)) {
	d.withState(func(k *kubeState) {
		if it := k.nodes.findItem("", name); it != nil {
			k.setNode(it, func(n *kube.Node) { *n = cloneNode(*n); change(n) })
		}
	})
}

// RemoveNode deletes a Node on behalf of an administrator.
func (d Kubernetes) RemoveNode(name string) {
	d.withState(func(k *kubeState) {
		if it := k.nodes.findItem("", name); it != nil {
			k.deleteNode(it)
		}
	})
}

// ChangePod changes a pod's labels, annotations, phase or conditions, like a kubelet or operator.
func (d Kubernetes) ChangePod(p kube.PodRef, change func(*kube.Pod)) {
	d.withPod(p, func(k *kubeState, it *kubeItem) {
		k.setPod(it, func(p *kube.Pod) {
			p.Labels, p.Annotations = maps.Clone(p.Labels), maps.Clone(p.Annotations)
			p.Conditions, p.Containers = slices.Clone(p.Conditions), slices.Clone(p.Containers)
			change(p)
		})
	})
}

// RemovePod removes a pod at once, like a forced deletion by another client.
func (d Kubernetes) RemovePod(p kube.PodRef) {
	d.withPod(p, func(k *kubeState, it *kubeItem) { k.deletePod(it, 0) })
}

// SetFinalizers sets a pod's finalizers, which keep the object after the end of its containers. An empty list lets a deleted pod go.
func (d Kubernetes) SetFinalizers(p kube.PodRef, finalizers ...string) {
	d.withPod(p, func(k *kubeState, it *kubeItem) {
		k.setPod(it, func(p *kube.Pod) { p.Finalizers = slices.Clone(finalizers) })
		if it.ended && len(finalizers) == 0 {
			k.removeItem(it)
		}
	})
}

// SetPodStopTime sets how long the pod takes to stop after its deletion, up to its grace period. Default: 2 s.
func (d Kubernetes) SetPodStopTime(p kube.PodRef, takes time.Duration) {
	d.withPod(p, func(_ *kubeState, it *kubeItem) { it.stopTime = takes })
}

// Compact ends all watches, and drops all resource versions so far, like a compaction of etcd.
func (d Kubernetes) Compact() {
	d.withState(func(k *kubeState) {
		k.version++
		k.log, k.oldest = nil, k.version
		k.watchEpoch++
		k.wakeWatchers()
	})
}

// EndWatches ends all watches, like a restart of the API server. No versions are lost.
func (d Kubernetes) EndWatches() {
	d.withState(func(k *kubeState) {
		k.watchEpoch++
		k.wakeWatchers()
	})
}

// StopAPIServer makes the API server unreachable for a time, and ends all watches with an error.
func (d Kubernetes) StopAPIServer(long time.Duration) {
	d.withState(func(k *kubeState) {
		k.downUntil = k.c.now().Add(long)
		k.watchEpoch++
		k.wakeWatchers()
	})
}

// AllowBudgetOverride permits deletions of the namespace's pods against their disruption budgets. By default, such deletions violate I8.
func (d Kubernetes) AllowBudgetOverride(namespace string) {
	d.withState(func(k *kubeState) { k.overrides[namespace] = true })
}

// nodeOutage reports whether a node is out of service in Kubernetes: cordoned by somebody other than a run, or not ready.
func (k *kubeState) nodeOutage(name string) (lifecycle.Outage, bool) {
	it := k.nodes.findItem("", name)
	if it == nil {
		return lifecycle.Outage{}, false
	}
	n := it.rec.Node
	switch {
	case n.Unschedulable && kube.CordonedBy(*n) == "":
		return lifecycle.Outage{Host: name, By: cmp.Or(k.cordons[name], "an administrator"), Reason: "cordoned"}, true
	case !isReady(n.Conditions):
		return lifecycle.Outage{Host: name, Reason: "NotReady"}, true
	}
	return lifecycle.Outage{}, false
}

// StopKubelet ends a node's kubelet, while the machine and its containers go on. 40 s later, the Node is not ready. Deleted
// pods on the node do not end. The next boot starts the kubelet again.
func (d Kubernetes) StopKubelet(name string) {
	d.withState(func(k *kubeState) { k.handleKubeletStop(k.c.machines[name]) })
}
