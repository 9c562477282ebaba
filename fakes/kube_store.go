package fakes

import (
	"context"
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// Operations on the Kubernetes API. Call.Host is the node, if any. Call.Name is namespace/pod, or the resource of a read.
const (
	KubeRead  Op = "kube.read"
	KubeWatch Op = "kube.watch"

	KubeEvict      Op = "kube.evict"
	KubeDeletePod  Op = "kube.delete-pod"
	KubePatchNode  Op = "kube.patch-node"
	KubeDeleteNode Op = "kube.delete-node"

	// Call.Name is the resource, and Call.Detail is namespace/name.
	KubeCreateObject Op = "kube.create-object"
	KubeDeleteObject Op = "kube.delete-object"
)

// KubeObject is one object of the Kubernetes API. Exactly one of the pointers is set.
type KubeObject struct {
	Group, Version, Resource string // "", "v1", "pods"
	Node                     *kube.Node
	Pod                      *kube.Pod
	Budget                   *kube.Budget
	Object                   *kube.Object
}

// Meta returns the object's metadata.
func (o KubeObject) Meta() kube.Meta {
	switch {
	case o.Node != nil:
		return o.Node.Meta
	case o.Pod != nil:
		return o.Pod.Meta
	case o.Budget != nil:
		return o.Budget.Meta
	}
	return o.Object.Meta
}

// KubeQuery selects objects. Empty fields match everything, but Resource is required.
type KubeQuery struct {
	Group, Resource, Namespace, Name string
	Node                             string // of pods
}

// matchesNode reports whether a record matches q.Node.
func (q KubeQuery) matchesNode(r *kubeRecord) bool {
	return q.Node == "" || r != nil && r.Pod != nil && r.Pod.Node == q.Node
}

// KubeStore is the store of the cluster's API server, for HTTP servers. Callers may change returned objects, but not the maps
// and slices in them. A KubeStore is safe for concurrent use.
type KubeStore struct{ c *Cluster }

// KubeStore returns the objects of the Kubernetes API.
func (c *Cluster) KubeStore() KubeStore { return KubeStore{c} }

// Resources returns the resources in the store.
func (s KubeStore) Resources() []KubeResource {
	s.c.mu.Lock()
	defer s.c.mu.Unlock()
	all := make([]KubeResource, 0, len(s.c.kube.tables))
	for _, t := range s.c.kube.tables {
		all = append(all, t.KubeResource)
	}
	return all
}

// KubeResource is a resource in the store.
type KubeResource struct {
	Group, Version, Resource, Kind string
	Namespaced                     bool
	Short                          []string // "po"
}

// List returns the objects that match q, sorted by namespace and name, and the version of the store. host is the node for
// faults and records, and may be empty. An unknown resource is NotFound.
func (s KubeStore) List(ctx context.Context, q KubeQuery, host string) (objects []KubeObject, version int64, err error) {
	version, err = s.forEachObject(ctx, q, host, func(k *kubeState, r *kubeRecord) { objects = append(objects, k.copyObject(r)) })
	return objects, version, err
}

// forEachObject calls each for every object that matches q, with the lock held.
func (s KubeStore) forEachObject(ctx context.Context, q KubeQuery, host string, each func(*kubeState, *kubeRecord)) (version int64, err error) {
	k := s.c.kube
	err = s.c.runCall(ctx, Call{Op: KubeRead, Host: host, Name: q.Resource, Detail: q.Name}, func(call *Call) error {
		if err := k.checkReachable(host); err != nil {
			return err
		}
		t := k.findTable(q.Group, q.Resource)
		if t == nil {
			return unknownResourceError(q)
		}
		var recs []*kubeRecord
		recs, version = k.listRecords(t, q.Namespace, q.Name, call.fault.stale)
		for _, r := range recs {
			if q.matchesNode(r) {
				each(k, r)
			}
		}
		return nil
	})
	return version, err
}

func unknownResourceError(q KubeQuery) error {
	return lifecycle.OpErrorf(lifecycle.NotFound, "fakes.Kube", "the server could not find the requested resource (%s %s)", q.Group, q.Resource)
}

// UpdateNode applies change to the node, and returns the changed node, or the error of change. version must be the node's
// current version, or "".
func (s KubeStore) UpdateNode(ctx context.Context, name, version string, change func(*kube.Node) error) (kube.Node, error) {
	return s.updateNode(ctx, name, version, "", change)
}

func (s KubeStore) updateNode(ctx context.Context, name, version, detail string, change func(*kube.Node) error) (kube.Node, error) {
	var node kube.Node
	k := s.c.kube
	err := s.c.runCall(ctx, Call{Op: KubePatchNode, Host: name, Name: "nodes", Writes: true, Detail: detail}, func(call *Call) error {
		it, err := k.getNode(name)
		if err != nil {
			return err
		}
		old := it.rec.Node
		node = *old
		if version != "" && version != old.Version {
			return lifecycle.Errorf(lifecycle.Conflict, "fakes.Kube", name,
				"Operation cannot be fulfilled on nodes %q: the object has been modified; please apply your changes to the latest version and try again", name)
		}
		n := cloneNode(*old)
		if err := change(&n); err != nil {
			return err
		}
		n.Namespace, n.Name, n.UID, n.Version, n.Created = "", old.Name, old.UID, old.Version, old.Created
		if reflect.DeepEqual(n, cloneNode(*old)) {
			return nil
		}
		s.c.checkUncordon(call, old, &n)
		k.setNode(it, func(to *kube.Node) { *to = n })
		node = *it.rec.Node
		k.runControllers()
		return nil
	})
	return node, err
}

// cloneNode returns a copy of the node whose maps and slices may be changed.
func cloneNode(n kube.Node) kube.Node {
	n.Labels, n.Annotations = maps.Clone(n.Labels), maps.Clone(n.Annotations)
	n.Finalizers, n.Owners = slices.Clone(n.Finalizers), slices.Clone(n.Owners)
	n.Taints, n.Conditions = slices.Clone(n.Taints), slices.Clone(n.Conditions)
	n.Volumes = slices.Clone(n.Volumes)
	return n
}

// getNode returns a node, or an error if the API server is down.
func (k *kubeState) getNode(name string) (*kubeItem, error) {
	if err := k.checkReachable(name); err != nil {
		return nil, err
	}
	it := k.nodes.findItem("", name)
	if it == nil {
		return nil, lifecycle.Errorf(lifecycle.NotFound, "fakes.Kube", name, "nodes %q not found", name)
	}
	return it, nil
}

// DeleteNode deletes a node. uid must be the node's UID, or "".
func (s KubeStore) DeleteNode(ctx context.Context, name, uid string) error {
	k := s.c.kube
	return s.c.runCall(ctx, Call{Op: KubeDeleteNode, Host: name, Name: "nodes", Writes: true}, func(*Call) error {
		it, err := k.getNode(name)
		if err != nil {
			return err
		}
		if err := checkUID(uid, it.rec.Node.UID, "nodes", name, name); err != nil {
			return err
		}
		k.deleteNode(it)
		k.runControllers()
		return nil
	})
}

func checkUID(want, is, resource, name, host string) error {
	if want == "" || want == is {
		return nil
	}
	return lifecycle.Errorf(lifecycle.Conflict, "fakes.Kube", host,
		"Operation cannot be fulfilled on %s %q: Precondition failed: UID in precondition: %s, UID in object meta: %s", resource, name, want, is)
}

// Evict evicts a pod if its budgets allow that, like the API server. Otherwise, the error is a [kube.BlockedError] of kind
// Precondition. With dryRun, nothing is changed.
func (s KubeStore) Evict(ctx context.Context, p kube.PodRef, grace *time.Duration, dryRun bool) error {
	k := s.c.kube
	if err := s.c.waitEvictTime(ctx, dryRun); err != nil {
		return err
	}
	call := Call{Op: KubeEvict, Host: s.nodeOfPod(p), Name: p.String(), Writes: !dryRun}
	return s.c.runCall(ctx, call, func(call *Call) error {
		it, err := k.getPod(p, call.Host)
		if err != nil {
			return err
		}
		if why := k.evictionBlocker(it); why != "" {
			return &lifecycle.Error{Op: "fakes.Kube", Host: call.Host, Kind: lifecycle.Precondition, Err: &kube.BlockedError{Pod: p, Message: why}}
		}
		if !dryRun {
			s.c.checkPodDeletion(call, it, grace)
			k.setPod(it, func(p *kube.Pod) {
				p.Conditions = setCondition(p.Conditions, kube.Condition{
					Type: "DisruptionTarget", Status: "True", Reason: "EvictionByEvictionAPI", Message: "Eviction API: evicting", Since: k.now(),
				})
			})
			k.deletePod(it, effectiveGrace(it, grace))
			k.runControllers()
		}
		return nil
	})
}

// DeletePod deletes a pod. A grace of 0 removes the pod at once, unless it has finalizers.
func (s KubeStore) DeletePod(ctx context.Context, p kube.PodRef, grace *time.Duration) error {
	k := s.c.kube
	call := Call{Op: KubeDeletePod, Host: s.nodeOfPod(p), Name: p.String(), Writes: true}
	return s.c.runCall(ctx, call, func(call *Call) error {
		it, err := k.getPod(p, call.Host)
		if err != nil {
			return err
		}
		s.c.checkPodDeletion(call, it, grace)
		s.c.checkBudgetOverride(call, it)
		k.deletePod(it, effectiveGrace(it, grace))
		k.runControllers()
		return nil
	})
}

func effectiveGrace(it *kubeItem, grace *time.Duration) time.Duration {
	if grace != nil {
		return *grace
	}
	return it.rec.Pod.GracePeriod
}

// getPod returns the pod for a reference, or an error if the API server is down.
func (k *kubeState) getPod(p kube.PodRef, host string) (*kubeItem, error) {
	if err := k.checkReachable(host); err != nil {
		return nil, err
	}
	it := k.pods.findItem(p.Namespace, p.Name)
	if it == nil {
		return nil, lifecycle.Errorf(lifecycle.NotFound, "fakes.Kube", host, "pods %q not found", p.Name)
	}
	return it, checkUID(p.UID, it.rec.Pod.UID, "pods", p.Name, host)
}

// nodeOfPod returns the node of a pod, for faults and records.
func (s KubeStore) nodeOfPod(p kube.PodRef) string {
	s.c.mu.Lock()
	defer s.c.mu.Unlock()
	s.c.runDueTimers()
	it := s.c.kube.pods.findItem(p.Namespace, p.Name)
	if it == nil || p.UID != "" && it.rec.Pod.UID != p.UID {
		return ""
	}
	return it.rec.Pod.Node
}

// waitEvictTime waits for Layout.EvictTime.
func (c *Cluster) waitEvictTime(ctx context.Context, dryRun bool) error {
	if c.layout.EvictTime == 0 {
		return nil
	}
	timer := time.NewTimer(c.layout.EvictTime)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return lifecycle.OpErrorf(lifecycle.KindOf(ctx.Err()), "fakes.Kube", "the eviction was not sent: %w", ctx.Err())
	}
}

// Writable reports whether clients can create and delete objects of the resource.
func (r KubeResource) Writable() bool {
	return r.Resource == "leases" || r.Resource == "configmaps" || r.Resource == "endpoints"
}

// CreateObject creates an object of a writable resource. An existing name is a Conflict.
func (s KubeStore) CreateObject(ctx context.Context, q kube.ObjectQuery, manifest json.RawMessage) error {
	return s.writeObject(ctx, KubeCreateObject, q, func(k *kubeState, t *kubeTable) error {
		kind, rec, err := k.parseObject(kube.Object{Meta: kube.Meta{Namespace: q.Namespace}, JSON: manifest})
		switch {
		case err != nil:
			return err
		case kind != t || rec.objectMeta().Name != q.Name:
			return lifecycle.OpErrorf(lifecycle.Invalid, "fakes.Kube", "the manifest does not describe the %s %q", t.Kind, q.Name)
		case t.findItem(q.Namespace, q.Name) != nil:
			return lifecycle.OpErrorf(lifecycle.Conflict, "fakes.Kube", "%s %q already exists", q.Resource, q.Name)
		}
		it := k.insertRecord(t, rec)
		for _, p := range k.patroni {
			p.handleSwitchoverRequest(it)
		}
		return nil
	})
}

// DeleteObject deletes an object of a writable resource. uid must be the object's UID.
func (s KubeStore) DeleteObject(ctx context.Context, q kube.ObjectQuery, uid string) error {
	if q.Name == "" || uid == "" {
		return lifecycle.OpErrorf(lifecycle.Invalid, "fakes.Kube", "the object's name or UID is empty")
	}
	return s.writeObject(ctx, KubeDeleteObject, q, func(k *kubeState, t *kubeTable) error {
		it := t.findItem(q.Namespace, q.Name)
		if it == nil {
			return lifecycle.OpErrorf(lifecycle.NotFound, "fakes.Kube", "%s %q not found", q.Resource, q.Name)
		}
		if err := checkUID(uid, it.rec.objectMeta().UID, q.Resource, q.Name, ""); err != nil {
			return err
		}
		k.removeItem(it)
		return nil
	})
}

func (s KubeStore) writeObject(ctx context.Context, op Op, q kube.ObjectQuery, write func(*kubeState, *kubeTable) error) error {
	k := s.c.kube
	return s.c.runCall(ctx, Call{Op: op, Name: q.Resource, Detail: q.Namespace + "/" + q.Name, Writes: true}, func(*Call) error {
		if err := k.checkReachable(""); err != nil {
			return err
		}
		t := k.findTable(q.Group, q.Resource)
		if t == nil || !t.Writable() || q.Namespace == "" {
			return unknownResourceError(KubeQuery{Group: q.Group, Resource: q.Resource})
		}
		return write(k, t)
	})
}
