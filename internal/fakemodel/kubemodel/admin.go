package kubemodel

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/kube"
)

// Admin implements [memkube.Admin].
type Admin struct{ cluster *Cluster }

// withLockedCluster calls f with the lock held, and then runs the controllers.
func (a Admin) withLockedCluster(f func(c *Cluster)) {
	a.cluster.env.Lock()
	defer a.cluster.env.Unlock()

	a.cluster.env.RunDueTimers()
	f(a.cluster)
	a.cluster.runControllers()
}

// withPod calls f for a pod. A ref without UID matches any pod of that name.
func (a Admin) withPod(p kube.PodRef, f func(c *Cluster, it *item)) {
	a.withLockedCluster(func(c *Cluster) {
		if it := c.findPod(p); it != nil {
			f(c, it)
		}
	})
}

// AddPod implements [memkube.Admin].
func (a Admin) AddPod(p kube.Pod) kube.Pod {
	a.withLockedCluster(func(c *Cluster) {
		p.Namespace = cmp.Or(p.Namespace, "default")
		it := c.pods.findItem(p.Namespace, p.Name)
		if it == nil {
			if n := c.nodes.findItem("", p.Node); n != nil && n.rec.Node.Unschedulable && p.ControlledBy() != nil {
				p.ToleratesCordon = true
			}
			it = c.addPod(withPodDefaults(p, c.now()), nil, 0)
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
	a.withLockedCluster(func(c *Cluster) {
		c.runWithoutDelays(func() { c.addWorkload(w) })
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
	a.withLockedCluster(func(c *Cluster) {
		b.Namespace = cmp.Or(b.Namespace, "default")
		if c.budgets.findItem(b.Namespace, b.Name) == nil {
			c.addBudget(b)
		}
	})
}

// RemoveBudget implements [memkube.Admin].
func (a Admin) RemoveBudget(namespace, name string) {
	a.withLockedCluster(func(c *Cluster) {
		if it := c.budgets.findItem(namespace, name); it != nil {
			c.removeItem(it)
		}
	})
}

// SetObject implements [memkube.Admin].
func (a Admin) SetObject(o kube.Object) (err error) {
	a.withLockedCluster(func(c *Cluster) {
		t, rec, parseErr := c.parseObject(o)
		if parseErr != nil {
			err = parseErr
			return
		}

		m := rec.objectMeta()
		it := t.findItem(m.Namespace, m.Name)
		if it == nil {
			c.insertRecord(t, rec)
			return
		}

		old := it.rec.objectMeta()
		m.UID = old.UID
		m.Created = old.Created
		rec.Group, rec.Version, rec.Resource = it.rec.Group, it.rec.Version, it.rec.Resource
		c.storeNewVersion(it, rec)
	})
	return err
}

// RemoveObjects implements [memkube.Admin].
func (a Admin) RemoveObjects(q kube.ObjectQuery) {
	a.withLockedCluster(func(c *Cluster) {
		t := c.findTable(q.Group, q.Resource)
		if t == nil || t == c.pods || t == c.nodes {
			return
		}
		for _, it := range slices.Clone(t.inNamespace(q.Namespace)) {
			if q.Name == "" || it.name == q.Name {
				c.removeItem(it)
			}
		}
	})
}

// Pods implements [memkube.Admin].
func (a Admin) Pods() []kube.Pod {
	var all []kube.Pod
	a.withLockedCluster(func(c *Cluster) {
		for _, it := range c.pods.items {
			all = append(all, *it.rec.Pod)
		}
	})
	return all
}

// Node implements [memkube.Admin].
func (a Admin) Node(name string) (node kube.Node, ok bool) {
	a.withLockedCluster(func(c *Cluster) {
		if it := c.nodes.findItem("", name); it != nil {
			node, ok = *it.rec.Node, true
		}
	})
	return node, ok
}

// Cordon implements [memkube.Admin].
func (a Admin) Cordon(name, by string) {
	a.withLockedCluster(func(c *Cluster) { c.CordonAsAdmin(name, by) })
}

// Uncordon implements [memkube.Admin].
func (a Admin) Uncordon(name string) {
	a.withLockedCluster(func(c *Cluster) { c.UncordonAsAdmin(name) })
}

// ChangeNode implements [memkube.Admin].
func (a Admin) ChangeNode(name string, change func(*kube.Node)) {
	a.withLockedCluster(func(c *Cluster) {
		if it := c.nodes.findItem("", name); it != nil {
			c.updateNode(it, func(n *kube.Node) {
				*n = cloneNode(*n)
				change(n)
			})
		}
	})
}

// RemoveNode implements [memkube.Admin].
func (a Admin) RemoveNode(name string) {
	a.withLockedCluster(func(c *Cluster) {
		if it := c.nodes.findItem("", name); it != nil {
			c.deleteNode(it)
		}
	})
}

// ChangePod implements [memkube.Admin].
func (a Admin) ChangePod(p kube.PodRef, change func(*kube.Pod)) {
	a.withPod(p, func(c *Cluster, it *item) {
		c.updatePod(it, func(p *kube.Pod) {
			p.Labels = maps.Clone(p.Labels)
			p.Annotations = maps.Clone(p.Annotations)
			p.Conditions = slices.Clone(p.Conditions)
			p.Containers = slices.Clone(p.Containers)
			change(p)
		})
	})
}

// RemovePod implements [memkube.Admin].
func (a Admin) RemovePod(p kube.PodRef) {
	a.withPod(p, func(c *Cluster, it *item) { c.deletePod(it, 0) })
}

// SetFinalizers implements [memkube.Admin].
func (a Admin) SetFinalizers(p kube.PodRef, finalizers ...string) {
	a.withPod(p, func(c *Cluster, it *item) {
		c.updatePod(it, func(p *kube.Pod) { p.Finalizers = slices.Clone(finalizers) })
		if it.ended && len(finalizers) == 0 {
			c.removeItem(it)
		}
	})
}

// SetPodStopTime implements [memkube.Admin].
func (a Admin) SetPodStopTime(p kube.PodRef, d time.Duration) {
	a.withPod(p, func(_ *Cluster, it *item) { it.stopTime = d })
}

// CompactWatchHistory ends all watches, and drops all resource versions so far, like an etcd
// compaction.
func (a Admin) CompactWatchHistory() {
	a.withLockedCluster(func(c *Cluster) {
		c.version++
		c.log = nil
		c.oldest = c.version
		c.endWatches()
	})
}

// EndWatches ends all watches, like an API server restart. No versions are lost.
func (a Admin) EndWatches() {
	a.withLockedCluster((*Cluster).endWatches)
}

// StopAPIServer implements [memkube.Admin].
func (a Admin) StopAPIServer(d time.Duration) {
	a.withLockedCluster(func(c *Cluster) {
		c.downUntil = c.env.Now().Add(d)
		c.endWatches()
	})
}

// AllowBudgetOverride implements [memkube.Admin].
func (a Admin) AllowBudgetOverride(namespace string) {
	a.withLockedCluster(func(c *Cluster) { c.overrides[namespace] = true })
}

// SetNodeLabel labels a node, if the node exists. The caller holds the lock.
func (c *Cluster) SetNodeLabel(name, key, value string) {
	if it := c.nodes.findItem("", name); it != nil && it.rec.Node.Labels[key] != value {
		c.updateNode(it, func(n *kube.Node) {
			*n = cloneNode(*n)
			n.Labels[key] = value
		})
	}
}

// StopKubelet implements [memkube.Admin].
func (a Admin) StopKubelet(name string) {
	a.withLockedCluster(func(c *Cluster) { c.HandleKubeletStop(name) })
}
