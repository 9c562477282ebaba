package kubemodel

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/kube"
)

// Admin implements [memkube.Admin].
type Admin struct{ k *Cluster }

// withLockedCluster calls f with the lock held, and then runs the controllers.
func (a Admin) withLockedCluster(f func(k *Cluster)) {
	a.k.env.Lock()
	defer a.k.env.Unlock()
	a.k.env.RunDueTimers()
	f(a.k)
	a.k.runControllers()
}

// withPod calls f for a pod. A ref without UID matches any pod of that name.
func (a Admin) withPod(p kube.PodRef, f func(k *Cluster, it *item)) {
	a.withLockedCluster(func(k *Cluster) {
		if it := k.pods.findItem(p.Namespace, p.Name); it != nil && (p.UID == "" || p.UID == it.rec.Pod.UID) {
			f(k, it)
		}
	})
}

// AddPod implements [memkube.Admin].
func (a Admin) AddPod(p kube.Pod) kube.Pod {
	a.withLockedCluster(func(k *Cluster) {
		p.Namespace = cmp.Or(p.Namespace, "default")
		it := k.pods.findItem(p.Namespace, p.Name)
		if it == nil {
			if n := k.nodes.findItem("", p.Node); n != nil && n.rec.Node.Unschedulable && p.ControlledBy() != nil {
				p.ToleratesCordon = true
			}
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

// AddWorkload implements [memkube.Admin].
func (a Admin) AddWorkload(w memkube.Workload) {
	a.withLockedCluster(func(k *Cluster) {
		k.runWithoutDelays(func() { k.addWorkload(w) })
	})
}

// runWithoutDelays runs f and the controllers, with all effects at once.
func (c *Cluster) runWithoutDelays(f func()) {
	c.instant = true
	f()
	c.runControllers()
	c.instant = false
}

// AddBudget implements [memkube.Admin].
func (a Admin) AddBudget(b kube.PodDisruptionBudget) {
	a.withLockedCluster(func(k *Cluster) {
		b.Namespace = cmp.Or(b.Namespace, "default")
		if k.budgets.findItem(b.Namespace, b.Name) == nil {
			k.queueBudgetUpdate(k.insertRecord(k.budgets, &record{AnyObject: AnyObject{Budget: &b}}))
		}
	})
}

// RemoveBudget implements [memkube.Admin].
func (a Admin) RemoveBudget(namespace, name string) {
	a.withLockedCluster(func(k *Cluster) {
		if it := k.budgets.findItem(namespace, name); it != nil {
			k.removeItem(it)
		}
	})
}

// SetObject implements [memkube.Admin].
func (a Admin) SetObject(o kube.Object) (err error) {
	a.withLockedCluster(func(k *Cluster) {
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

// RemoveObjects implements [memkube.Admin].
func (a Admin) RemoveObjects(q kube.ObjectQuery) {
	a.withLockedCluster(func(k *Cluster) {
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

// Pods implements [memkube.Admin].
func (a Admin) Pods() []kube.Pod {
	var all []kube.Pod
	a.withLockedCluster(func(k *Cluster) {
		for _, it := range k.pods.items {
			all = append(all, *it.rec.Pod)
		}
	})
	return all
}

// Node implements [memkube.Admin].
func (a Admin) Node(name string) (node kube.Node, ok bool) {
	a.withLockedCluster(func(k *Cluster) {
		if it := k.nodes.findItem("", name); it != nil {
			node, ok = *it.rec.Node, true
		}
	})
	return node, ok
}

// Cordon implements [memkube.Admin].
func (a Admin) Cordon(name, by string) {
	a.withLockedCluster(func(k *Cluster) { k.CordonAsAdmin(name, by) })
}

// Uncordon implements [memkube.Admin].
func (a Admin) Uncordon(name string) {
	a.withLockedCluster(func(k *Cluster) { k.UncordonAsAdmin(name) })
}

// ChangeNode implements [memkube.Admin].
func (a Admin) ChangeNode(name string, change func(*kube.Node)) {
	a.withLockedCluster(func(k *Cluster) {
		if it := k.nodes.findItem("", name); it != nil {
			k.updateNode(it, func(n *kube.Node) { *n = cloneNode(*n); change(n) })
		}
	})
}

// RemoveNode implements [memkube.Admin].
func (a Admin) RemoveNode(name string) {
	a.withLockedCluster(func(k *Cluster) {
		if it := k.nodes.findItem("", name); it != nil {
			k.deleteNode(it)
		}
	})
}

// ChangePod implements [memkube.Admin].
func (a Admin) ChangePod(p kube.PodRef, change func(*kube.Pod)) {
	a.withPod(p, func(k *Cluster, it *item) {
		k.updatePod(it, func(p *kube.Pod) {
			p.Labels, p.Annotations = maps.Clone(p.Labels), maps.Clone(p.Annotations)
			p.Conditions, p.Containers = slices.Clone(p.Conditions), slices.Clone(p.Containers)
			change(p)
		})
	})
}

// RemovePod implements [memkube.Admin].
func (a Admin) RemovePod(p kube.PodRef) {
	a.withPod(p, func(k *Cluster, it *item) { k.deletePod(it, 0) })
}

// SetFinalizers implements [memkube.Admin].
func (a Admin) SetFinalizers(p kube.PodRef, finalizers ...string) {
	a.withPod(p, func(k *Cluster, it *item) {
		k.updatePod(it, func(p *kube.Pod) { p.Finalizers = slices.Clone(finalizers) })
		if it.ended && len(finalizers) == 0 {
			k.removeItem(it)
		}
	})
}

// SetPodStopTime implements [memkube.Admin].
func (a Admin) SetPodStopTime(p kube.PodRef, takes time.Duration) {
	a.withPod(p, func(_ *Cluster, it *item) { it.stopTime = takes })
}

// CompactWatchHistory implements [memkube.Admin].
func (a Admin) CompactWatchHistory() {
	a.withLockedCluster(func(k *Cluster) {
		k.version++
		k.log, k.oldest = nil, k.version
		k.watchEpoch++
		k.WakeWatchers()
	})
}

// EndWatches implements [memkube.Admin].
func (a Admin) EndWatches() {
	a.withLockedCluster(func(k *Cluster) {
		k.watchEpoch++
		k.WakeWatchers()
	})
}

// StopAPIServer implements [memkube.Admin].
func (a Admin) StopAPIServer(long time.Duration) {
	a.withLockedCluster(func(k *Cluster) {
		k.downUntil = k.env.Now().Add(long)
		k.watchEpoch++
		k.WakeWatchers()
	})
}

// AllowBudgetOverride implements [memkube.Admin].
func (a Admin) AllowBudgetOverride(namespace string) {
	a.withLockedCluster(func(k *Cluster) { k.overrides[namespace] = true })
}

// NodeDisruption reports whether a node is out of service in Kubernetes: cordoned by somebody other
// than a run, or not ready.
func (c *Cluster) NodeDisruption(name string) (lifecycle.Disruption, bool) {
	it := c.nodes.findItem("", name)
	if it == nil {
		return lifecycle.Disruption{}, false
	}
	n := it.rec.Node
	switch {
	case n.Unschedulable && kube.CordonedBy(*n) == "":
		return lifecycle.Disruption{
			Host:   name,
			By:     cmp.Or(c.cordons[name], "an administrator"),
			Reason: "cordoned",
		}, true
	case !hasReadyCondition(n.Conditions):
		return lifecycle.Disruption{Host: name, Reason: "NotReady"}, true
	}
	return lifecycle.Disruption{}, false
}

// NodeLabel returns a label of a node, or "". The caller holds the lock.
func (c *Cluster) NodeLabel(name, key string) string {
	if it := c.nodes.findItem("", name); it != nil {
		return it.rec.Node.Labels[key]
	}
	return ""
}

// SetNodeLabel labels a node, if the node exists. The caller holds the lock.
func (c *Cluster) SetNodeLabel(name, key, value string) {
	if it := c.nodes.findItem("", name); it != nil && it.rec.Node.Labels[key] != value {
		c.updateNode(it, func(n *kube.Node) { *n = cloneNode(*n); n.Labels[key] = value })
	}
}

// StopKubelet implements [memkube.Admin].
func (a Admin) StopKubelet(name string) {
	a.withLockedCluster(func(k *Cluster) { k.HandleKubeletStop(name) })
}
