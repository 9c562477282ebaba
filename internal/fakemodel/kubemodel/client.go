package kubemodel

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/labelsel"
	"github.com/ncnkit/lifecycle/kube"
)

// client implements [kube.API] on a Store, without HTTP.
type client struct{ store Store }

// Node implements [kube.Nodes].
func (c client) Node(ctx context.Context, name string) (kube.Node, error) {
	var node *kube.Node
	_, err := c.store.forEachObject(ctx, Query{Resource: "nodes", Name: name}, name,
		func(_ *Cluster, r *record) { node = r.Node })
	switch {
	case err != nil:
		return kube.Node{}, err
	case node == nil:
		return kube.Node{}, lifecycle.Wrap(lifecycle.NotFound.Errorf("nodes %q not found", name), name)
	}
	return *node, nil
}

// Nodes implements [kube.Nodes].
func (c client) Nodes(ctx context.Context) ([]kube.Node, error) {
	var nodes []kube.Node
	_, err := c.store.forEachObject(ctx, Query{Resource: "nodes"}, "", func(_ *Cluster, r *record) {
		nodes = append(nodes, *r.Node)
	})
	return nodes, err
}

// PatchNode implements [kube.Nodes].
func (c client) PatchNode(ctx context.Context, name string, p kube.NodePatch) (kube.Node, error) {
	if p.Taints != nil && p.Version == "" {
		return kube.Node{}, lifecycle.Wrap(lifecycle.Invalid.Errorf(
			"a patch that replaces the taints needs a resource version"), name)
	}

	// Like kubeclient, use the cordon's field manager only for a patch of the cordon.
	manager := kube.FieldManager
	if p.Unschedulable == nil {
		manager += "-settings"
	}

	return c.store.updateNode(ctx, name, p.Version, manager, describePatch(p), func(n *kube.Node) error {
		if p.Unschedulable != nil {
			n.Unschedulable = *p.Unschedulable
			n.CordonManager = ""
			if n.Unschedulable {
				n.CordonManager = kube.FieldManager
			}
		}
		n.Labels = applyMapPatch(n.Labels, p.Labels)
		n.Annotations = applyMapPatch(n.Annotations, p.Annotations)
		if p.Taints != nil {
			n.Taints = slices.Clone(*p.Taints)
		}
		return nil
	})
}

func applyMapPatch(m map[string]string, changes map[string]*string) map[string]string {
	if m == nil && len(changes) > 0 {
		m = map[string]string{}
	}
	for key, v := range changes {
		if v == nil {
			delete(m, key)
		} else {
			m[key] = *v
		}
	}
	return m
}

// describePatch describes a patch for the call log, with sorted keys.
func describePatch(p kube.NodePatch) string {
	var parts []string
	if p.Unschedulable != nil {
		parts = append(parts, fmt.Sprintf("unschedulable=%v", *p.Unschedulable))
	}
	for _, key := range slices.Sorted(maps.Keys(p.Labels)) {
		parts = append(parts, "label "+key)
	}
	for _, key := range slices.Sorted(maps.Keys(p.Annotations)) {
		parts = append(parts, "annotation "+key)
	}
	if p.Taints != nil {
		parts = append(parts, "taints")
	}
	return strings.Join(parts, ", ")
}

// CreateNode implements [kube.Nodes].
func (c client) CreateNode(ctx context.Context, n kube.Node) error {
	_, err := c.store.CreateNode(ctx, n, kube.FieldManager)
	return err
}

// DeleteNode implements [kube.Nodes].
func (c client) DeleteNode(ctx context.Context, name, uid string) error {
	return c.store.DeleteNode(ctx, name, uid)
}

// podFilter is a parsed [kube.PodQuery].
type podFilter struct {
	namespace, node string
	phase           kube.Phase
	labels          []kube.Requirement
}

func newPodFilter(q kube.PodQuery) (podFilter, error) {
	labels, err := labelsel.Parse(q.Labels)
	if err != nil {
		return podFilter{}, lifecycle.Wrap(lifecycle.Invalid.Errorf("%w", err), q.Node)
	}
	return podFilter{q.Namespace, q.Node, q.Phase, labels}, nil
}

func (f podFilter) matchesPod(p *kube.Pod) bool {
	return matchesFilter(f.namespace, p.Namespace) && matchesFilter(f.node, p.Node) &&
		matchesFilter(f.phase, p.Phase) && labelsel.MatchesAll(f.labels, p.Labels)
}

// Pods implements [kube.Pods].
func (c client) Pods(ctx context.Context, q kube.PodQuery) (kube.PodList, error) {
	filter, err := newPodFilter(q)
	if err != nil {
		return kube.PodList{}, err
	}

	var list kube.PodList
	query := Query{Resource: "pods", Namespace: q.Namespace, Node: q.Node}
	version, err := c.store.forEachObject(ctx, query, q.Node, func(_ *Cluster, r *record) {
		if filter.matchesPod(r.Pod) {
			list.Pods = append(list.Pods, *r.Pod)
		}
	})
	list.Version = strconv.FormatInt(version, 10)
	return list, err
}

// WatchPods implements [kube.Pods].
func (c client) WatchPods(ctx context.Context, q kube.PodQuery, version string, on func(kube.PodChange) error) error {
	filter, err := newPodFilter(q)
	if err != nil {
		return err
	}
	from, err := strconv.ParseInt(version, 10, 64)
	if err != nil {
		return lifecycle.Wrap(lifecycle.Invalid.Errorf("invalid resource version %q: use the version of a list",
			version), q.Node)
	}

	query := Query{Resource: "pods", Namespace: q.Namespace, Node: q.Node}
	return c.store.Watch(ctx, query, from, q.Node, func(change Change) error {
		switch {
		case change.New != nil && filter.matchesPod(change.New.Pod):
			return on(kube.PodChange{Pod: *change.New.Pod})
		case change.Old != nil && filter.matchesPod(change.Old.Pod): // the pod is gone, or no longer matches
			p := *change.Old.Pod
			p.Version = strconv.FormatInt(change.Version, 10)
			return on(kube.PodChange{Deleted: true, Pod: p})
		}
		return nil
	})
}

// Evict implements [kube.Pods].
func (c client) Evict(ctx context.Context, p kube.PodRef, grace *time.Duration) error {
	return c.store.Evict(ctx, p, grace, false)
}

// DeletePod implements [kube.Pods].
func (c client) DeletePod(ctx context.Context, p kube.PodRef, grace *time.Duration) error {
	return c.store.DeletePod(ctx, p, grace)
}

// DryRun implements [kube.API].
func (c client) DryRun() kube.DryRunner { return client{c.store.DryRun()} }

// EvictionLimiter sets no limit.
func (client) EvictionLimiter() kube.EvictionLimiter { return kube.EvictionLimiter{} }

// Budgets implements [kube.Pods].
func (c client) Budgets(ctx context.Context, namespace string) ([]kube.PodDisruptionBudget, error) {
	var budgets []kube.PodDisruptionBudget
	q := Query{Group: "policy", Resource: "poddisruptionbudgets", Namespace: namespace}
	_, err := c.store.forEachObject(ctx, q, "", func(_ *Cluster, r *record) { budgets = append(budgets, *r.Budget) })
	return budgets, err
}

// Objects implements [kube.Objects].
func (c client) Objects(ctx context.Context, q kube.ObjectQuery) ([]kube.Object, error) {
	if q.Resource == "" {
		return nil, lifecycle.Invalid.Errorf("the query has no resource")
	}
	labels, err := labelsel.Parse(q.Labels)
	if err != nil {
		return nil, lifecycle.Invalid.Errorf("%w", err)
	}

	query := Query{Group: q.Group, Resource: q.Resource, Namespace: q.Namespace, Name: q.Name}
	resource := c.store.findResource(q.Group, q.Resource)
	if resource.Resource == "" || !matchesFilter(q.Version, resource.Version) {
		query.Group = q.Group + "/" + q.Version // no such group exists, so the call fails
	}

	var objects []kube.Object
	_, err = c.store.forEachObject(ctx, query, "", func(cluster *Cluster, r *record) {
		if !labelsel.MatchesAll(labels, r.objectMeta().Labels) {
			return
		}
		o := cluster.copyObject(r)
		if o.Node != nil { // the JSON has only the name and the labels
			meta := map[string]any{"name": o.Node.Name, "labels": o.Node.Labels}
			text, _ := json.Marshal(map[string]any{"apiVersion": "v1", "kind": "Node", "metadata": meta})
			o.Object = &kube.Object{Meta: o.Node.Meta, JSON: text}
		}
		if o.Pod != nil {
			o.Object = &kube.Object{Meta: o.Pod.Meta, JSON: podJSON(o.Pod)}
		}
		if o.Object != nil {
			objects = append(objects, *o.Object)
		}
	})
	if err != nil {
		return objects, err
	}

	if q.Name != "" && len(objects) == 0 {
		return nil, lifecycle.NotFound.Errorf("%s %q not found", q.Resource, q.Name)
	}
	return objects, nil
}

// CreateObject implements [kube.ObjectWriter].
func (c client) CreateObject(ctx context.Context, q kube.ObjectQuery, manifest json.RawMessage) error {
	return c.store.CreateObject(ctx, q, manifest)
}

// UpdateObject implements [kube.ObjectWriter].
func (c client) UpdateObject(ctx context.Context, q kube.ObjectQuery, manifest json.RawMessage) error {
	return c.store.UpdateObject(ctx, q, manifest)
}

// DeleteObject implements [kube.ObjectWriter].
func (c client) DeleteObject(ctx context.Context, q kube.ObjectQuery, uid string) error {
	return c.store.DeleteObject(ctx, q, uid)
}

func (s Store) findResource(group, resource string) APIResource {
	s.cluster.env.Lock()
	defer s.cluster.env.Unlock()
	if t := s.cluster.findTable(group, resource); t != nil {
		return t.APIResource
	}
	return APIResource{}
}
