package kubemodel

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
	"github.com/ncnkit/lifecycle/kube"
)

// AnyObject is one object of the Kubernetes API. Exactly one of the pointers is set.
type AnyObject struct {
	Group, Version, Resource string // "", "v1", "pods"
	Node                     *kube.Node
	Pod                      *kube.Pod
	Budget                   *kube.PodDisruptionBudget
	Object                   *kube.Object
}

// Meta returns the object's metadata.
func (o AnyObject) Meta() kube.Meta {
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

// Query selects objects. Empty fields match everything, but Resource is required.
type Query struct {
	Group, Resource, Namespace, Name string
	Node                             string // of pods
}

// matchesNode reports whether a record matches q.Node.
func (q Query) matchesNode(r *record) bool {
	return q.Node == "" || r != nil && r.Pod != nil && r.Pod.Node == q.Node
}

// Store is the store of the cluster's API server, for HTTP servers. Callers may change returned
// objects, but not the maps and slices in them. A Store is safe for concurrent use.
type Store struct {
	k        *Cluster
	isDryRun bool
}

// DryRun returns a store that checks writes of nodes and pods, and creations of other objects,
// without applying them, like DryRunnableStorage in k8s.io/apiserver,
// pkg/registry/generic/registry.
func (s Store) DryRun() Store { return Store{k: s.k, isDryRun: true} }

// ServerVersion returns the version of the API server on the first master that is up, such as
// "v1.24.17".
func (s Store) ServerVersion() string {
	s.k.env.Lock()
	defer s.k.env.Unlock()
	for _, m := range s.k.masters {
		if state := m.State(); state.Up {
			return state.APIServerVersion
		}
	}
	return s.k.cfg.Version
}

// Resources returns the resources in the store.
func (s Store) Resources() []APIResource {
	s.k.env.Lock()
	defer s.k.env.Unlock()
	all := make([]APIResource, 0, len(s.k.tables))
	for _, t := range s.k.tables {
		all = append(all, t.APIResource)
	}
	return all
}

// APIResource is a resource in the store.
type APIResource struct {
	Group, Version, Resource, Kind string
	Namespaced                     bool
	Short                          []string // "po"
}

// List returns the objects that match q, sorted by namespace and name, and the version of the
// store. host is the node for faults and records, and may be empty. An unknown resource is
// NotFound.
func (s Store) List(ctx context.Context, q Query, host string) (objects []AnyObject, version int64, err error) {
	version, err = s.forEachObject(ctx, q, host, func(k *Cluster, r *record) {
		objects = append(objects, k.copyObject(r))
	})
	return objects, version, err
}

// forEachObject calls each for every object that matches q, with the lock held.
func (s Store) forEachObject(
	ctx context.Context, q Query, host string, each func(*Cluster, *record),
) (version int64, err error) {
	k := s.k
	err = s.k.env.RunCall(ctx, simenv.Call{Op: OpRead, Host: host, Name: q.Resource, Detail: q.Name},
		func(call *simenv.Call) error {
			if err := k.checkAPIServerUp(host); err != nil {
				return err
			}
			t := k.findTable(q.Group, q.Resource)
			if t == nil {
				return unknownResourceError(q)
			}
			var recs []*record
			recs, version = k.listRecords(t, q, call.Stale)
			for _, r := range recs {
				if q.matchesNode(r) {
					each(k, r)
				}
			}
			return nil
		})
	return version, err
}

func unknownResourceError(q Query) error {
	return lifecycle.NotFound.Errorf("the server could not find the requested resource (%s %s)", q.Group, q.Resource)
}

// UpdateNode applies change to the node for the field manager, and returns the changed node, or the
// error of change. version must be the node's current version, or "".
func (s Store) UpdateNode(
	ctx context.Context, name, version, manager string, change func(*kube.Node) error,
) (kube.Node, error) {
	return s.updateNode(ctx, name, version, manager, "", change)
}

func (s Store) updateNode(
	ctx context.Context, name, version, manager, detail string, change func(*kube.Node) error,
) (kube.Node, error) {
	var node kube.Node
	k := s.k
	patch := simenv.Call{Op: OpPatchNode, Host: name, Name: "nodes", Writes: !s.isDryRun, Detail: detail}
	err := s.k.env.RunCall(ctx, patch,
		func(call *simenv.Call) error {
			it, err := k.getNode(name)
			if err != nil {
				return err
			}
			old := it.rec.Node
			node = *old
			if version != "" && version != old.Version {
				return lifecycle.Wrap(
					lifecycle.Conflict.Errorf(
						"Operation cannot be fulfilled on nodes %q: the object has been modified; please apply "+
							"your changes "+
							"to the latest version and try again",
						name,
					),
					name,
				)
			}
			n := cloneNode(*old)
			if err := change(&n); err != nil {
				return err
			}
			n.Namespace, n.Name, n.UID, n.Version, n.Created = "", old.Name, old.UID, old.Version, old.Created
			if reflect.DeepEqual(n, cloneNode(*old)) {
				return nil
			}
			if s.isDryRun {
				node = n
				return nil
			}
			if n.Unschedulable && n.CordonManager == manager && setsAField(*old, n) {
				n.CordonedAt = k.now()
			}
			k.handlePatch(call, old, &n)
			k.updateNode(it, func(to *kube.Node) { *to = n })
			node = *it.rec.Node
			k.runControllers()
			return nil
		})
	return node, err
}

// setsAField reports whether a write adds or changes a label, an annotation or the taints. The API
// server then updates the only timestamp that it keeps for all fields of the writer's field manager
// (apimachinery, pkg/util/managedfields/internal/managedfieldsupdater.go).
func setsAField(old, n kube.Node) bool {
	setsTaints := len(n.Taints) > 0 && !slices.Equal(old.Taints, n.Taints)
	return setsTaints || setsAKey(old.Labels, n.Labels) || setsAKey(old.Annotations, n.Annotations)
}

func setsAKey(before, after map[string]string) bool {
	for key, value := range after {
		if old, ok := before[key]; !ok || old != value {
			return true
		}
	}
	return false
}

// cloneNode returns a copy of the node whose maps and slices may be changed.
func cloneNode(n kube.Node) kube.Node {
	n.Labels, n.Annotations = maps.Clone(n.Labels), maps.Clone(n.Annotations)
	n.Finalizers, n.Owners = slices.Clone(n.Finalizers), slices.Clone(n.Owners)
	n.Taints, n.Conditions = slices.Clone(n.Taints), slices.Clone(n.Conditions)
	n.Volumes, n.Capacity = slices.Clone(n.Volumes), maps.Clone(n.Capacity)
	return n
}

// getNode returns a node, or an error if the API server is down.
func (c *Cluster) getNode(name string) (*item, error) {
	if err := c.checkAPIServerUp(name); err != nil {
		return nil, err
	}
	it := c.nodes.findItem("", name)
	if it == nil {
		return nil, lifecycle.Wrap(lifecycle.NotFound.Errorf("nodes %q not found", name), name)
	}
	return it, nil
}

// CreateNode creates a Node with the writable fields of n, for the field manager.
func (s Store) CreateNode(ctx context.Context, n kube.Node, manager string) (created kube.Node, err error) {
	k := s.k
	isValid := validateLabels(n.Labels) == nil
	err = k.env.RunCall(ctx, simenv.Call{Op: OpCreateNode, Host: n.Name, Name: "nodes", Writes: isValid && !s.isDryRun},
		func(*simenv.Call) error {
			if err := validateLabels(n.Labels); err != nil {
				return lifecycle.Wrap(err, n.Name)
			}
			if k.nodes.findItem("", n.Name) != nil {
				return lifecycle.Wrap(lifecycle.Conflict.Errorf("nodes %q already exists", n.Name), n.Name)
			}
			if s.isDryRun {
				created = n
				return nil
			}
			created = *k.createNode(cloneNode(n), manager).rec.Node
			k.runControllers()
			return nil
		})
	return created, err
}

// DeleteNode deletes a node. uid must be the node's UID, or "".
func (s Store) DeleteNode(ctx context.Context, name, uid string) error {
	k := s.k
	return s.k.env.RunCall(ctx, simenv.Call{Op: OpDeleteNode, Host: name, Name: "nodes", Writes: !s.isDryRun},
		func(*simenv.Call) error {
			it, err := k.getNode(name)
			if err != nil {
				return err
			}
			if err := checkUIDPrecondition(uid, it.rec.Node.UID, "nodes", name, name); err != nil {
				return err
			}
			if s.isDryRun {
				return nil
			}
			k.deleteNode(it)
			k.runControllers()
			return nil
		})
}

func checkUIDPrecondition(want, is, resource, name, host string) error {
	if want == "" || want == is {
		return nil
	}
	return lifecycle.Wrap(lifecycle.Conflict.Errorf(
		"Operation cannot be fulfilled on %s %q: Precondition failed: UID in precondition: %s, UID in object meta: %s",
		resource, name, want, is), host)
}

// Evict evicts a pod if its budgets allow that, like the API server. Otherwise, the error is a
// [kube.BlockedError] of kind Precondition. With dryRun, nothing is changed.
func (s Store) Evict(ctx context.Context, p kube.PodRef, grace *time.Duration, dryRun bool) error {
	k := s.k
	if err := k.simulateEvictionLatency(ctx, dryRun); err != nil {
		return err
	}
	call := simenv.Call{Op: OpEvict, Host: s.nodeOfPod(p), Name: p.String(), Writes: !dryRun}
	return s.k.env.RunCall(ctx, call, func(call *simenv.Call) error {
		it, err := k.getPod(p, call.Host)
		if err != nil {
			return err
		}
		if why := k.evictionRefusalReason(it); why != "" {
			return &lifecycle.Error{
				Host: call.Host, Kind: lifecycle.Precondition,
				Err: &kube.BlockedError{Pod: p, Message: why},
			}
		}
		if !dryRun {
			k.checkPodDeletion(call, it, grace)
			k.updatePod(it, func(p *kube.Pod) {
				p.Conditions = setCondition(p.Conditions, kube.Condition{
					Type: "DisruptionTarget", Status: "True", Reason: "EvictionByEvictionAPI",
					Message: "Eviction API: evicting", Since: k.now(),
				})
			})
			k.deletePod(it, effectiveGracePeriod(it, grace))
			k.runControllers()
		}
		return nil
	})
}

// DeletePod deletes a pod. A grace of 0 removes the pod at once, unless it has finalizers.
func (s Store) DeletePod(ctx context.Context, p kube.PodRef, grace *time.Duration) error {
	k := s.k
	call := simenv.Call{Op: OpDeletePod, Host: s.nodeOfPod(p), Name: p.String(), Writes: !s.isDryRun}
	return s.k.env.RunCall(ctx, call, func(call *simenv.Call) error {
		it, err := k.getPod(p, call.Host)
		if err != nil {
			return err
		}
		if s.isDryRun {
			return nil
		}
		k.checkPodDeletion(call, it, grace)
		k.checkDeletionRespectsBudget(call, it)
		k.deletePod(it, effectiveGracePeriod(it, grace))
		k.runControllers()
		return nil
	})
}

func effectiveGracePeriod(it *item, grace *time.Duration) time.Duration {
	if grace != nil {
		return *grace
	}
	return it.rec.Pod.GracePeriod
}

// getPod returns the pod for a reference, or an error if the API server is down.
func (c *Cluster) getPod(p kube.PodRef, host string) (*item, error) {
	if err := c.checkAPIServerUp(host); err != nil {
		return nil, err
	}
	it := c.pods.findItem(p.Namespace, p.Name)
	if it == nil {
		return nil, lifecycle.Wrap(lifecycle.NotFound.Errorf("pods %q not found", p.Name), host)
	}
	return it, checkUIDPrecondition(p.UID, it.rec.Pod.UID, "pods", p.Name, host)
}

// nodeOfPod returns the node of a pod, for faults and records.
func (s Store) nodeOfPod(p kube.PodRef) string {
	s.k.env.Lock()
	defer s.k.env.Unlock()
	s.k.env.RunDueTimers()
	it := s.k.pods.findItem(p.Namespace, p.Name)
	if it == nil || p.UID != "" && it.rec.Pod.UID != p.UID {
		return ""
	}
	return it.rec.Pod.Node
}

// simulateEvictionLatency waits for Config.EvictTime.
func (c *Cluster) simulateEvictionLatency(ctx context.Context, dryRun bool) error {
	if c.cfg.EvictTime == 0 {
		return nil
	}
	if err := clock.Sleep(ctx, c.cfg.EvictTime); err != nil {
		return lifecycle.KindOf(err).Errorf("the eviction was not sent: %w", err)
	}
	return nil
}

// Writable reports whether clients can create, update and delete objects of the resource.
func (r APIResource) Writable() bool {
	return r.Resource == "leases" || r.Resource == "configmaps" || r.Resource == "endpoints"
}

// CreateObject creates a pod, or an object of a writable resource. An existing name is a Conflict.
func (s Store) CreateObject(ctx context.Context, q kube.ObjectQuery, manifest json.RawMessage) error {
	if q.Group == "" && q.Resource == "pods" {
		return s.createPod(ctx, q, manifest)
	}
	return s.writeObject(ctx, OpCreateObject, q, func(k *Cluster, t *table) error {
		rec, err := k.parseManifest(t, q, manifest)
		switch {
		case err != nil:
			return err
		case t.findItem(q.Namespace, q.Name) != nil:
			return lifecycle.Conflict.Errorf("%s %q already exists", q.Resource, q.Name)
		case s.isDryRun:
			return nil
		}
		it := k.insertRecord(t, rec)
		for _, p := range k.patroni {
			p.handleSwitchoverRequest(it)
		}
		return nil
	})
}

// UpdateObject replaces an object of a writable resource. An update that changes nothing keeps the
// version (GuaranteedUpdate in k8s.io/apiserver, pkg/storage/etcd3).
func (s Store) UpdateObject(ctx context.Context, q kube.ObjectQuery, manifest json.RawMessage) error {
	var head struct{ Metadata objectMetaJSON }
	if err := json.Unmarshal(manifest, &head); err != nil || head.Metadata.ResourceVersion == "" {
		return lifecycle.Invalid.Errorf("the manifest has no resourceVersion")
	}
	return s.writeObject(ctx, OpUpdateObject, q, func(k *Cluster, t *table) error {
		rec, err := k.parseManifest(t, q, manifest)
		if err != nil {
			return err
		}
		it := t.findItem(q.Namespace, q.Name)
		if it == nil {
			return lifecycle.NotFound.Errorf("%s %q not found", q.Resource, q.Name)
		}
		old := it.rec.Object
		if err := checkUIDPrecondition(head.Metadata.UID, old.UID, q.Resource, q.Name, ""); err != nil {
			return err
		}
		if head.Metadata.ResourceVersion != old.Version {
			return lifecycle.Conflict.Errorf("%s %q: the object has been modified", q.Resource, q.Name)
		}
		if maps.EqualFunc(rec.body, it.rec.body, slices.Equal) && maps.Equal(rec.Object.Labels, old.Labels) &&
			maps.Equal(rec.Object.Annotations, old.Annotations) {
			return nil
		}
		k.updateObject(it, func(r *record) {
			r.body = rec.body
			r.Object.Labels = rec.Object.Labels
			r.Object.Annotations = rec.Object.Annotations
		})
		return nil
	})
}

// parseManifest parses and validates an object that a client writes to t.
func (c *Cluster) parseManifest(t *table, q kube.ObjectQuery, manifest json.RawMessage) (*record, error) {
	kind, rec, err := c.parseObject(kube.Object{Meta: kube.Meta{Namespace: q.Namespace}, JSON: manifest})
	switch {
	case err != nil:
		return nil, err
	case kind != t || rec.objectMeta().Name != q.Name:
		return nil, lifecycle.Invalid.Errorf("the manifest does not describe the %s %q", t.Kind, q.Name)
	case t.Resource == "configmaps":
		return rec, cmp.Or(validateLabels(rec.Object.Labels), validateConfigMap(q.Name, manifest))
	}
	return rec, nil
}

// validateLabels refuses an empty key, like ValidateLabels in k8s.io/apimachinery,
// pkg/apis/meta/v1/validation.
func validateLabels(labels map[string]string) error {
	if _, has := labels[""]; has {
		return lifecycle.Invalid.Errorf(`metadata.labels: Invalid value: "": name part must be non-empty`)
	}
	return nil
}

// validateConfigMap limits the total size of the values, like ValidateConfigMap in Kubernetes,
// pkg/apis/core/validation.
func validateConfigMap(name string, manifest json.RawMessage) error {
	const maxSize = 1 << 20
	if len(manifest) <= maxSize {
		return nil
	}
	var configMap struct {
		Data       map[string]string
		BinaryData map[string][]byte
	}
	if err := json.Unmarshal(manifest, &configMap); err != nil {
		return lifecycle.Invalid.Errorf("ConfigMap %q is invalid: %w", name, err)
	}
	size := 0
	for _, value := range configMap.Data {
		size += len(value)
	}
	for _, value := range configMap.BinaryData {
		size += len(value)
	}
	if size > maxSize {
		return lifecycle.Invalid.Errorf("ConfigMap %q is invalid: Too long: must have at most %d bytes", name, maxSize)
	}
	return nil
}

// DeleteObject deletes an object of a writable resource. uid must be the object's UID.
func (s Store) DeleteObject(ctx context.Context, q kube.ObjectQuery, uid string) error {
	if q.Name == "" || uid == "" {
		return lifecycle.Invalid.Errorf("the object's name or UID is empty")
	}
	return s.writeObject(ctx, OpDeleteObject, q, func(k *Cluster, t *table) error {
		it := t.findItem(q.Namespace, q.Name)
		if it == nil {
			return lifecycle.NotFound.Errorf("%s %q not found", q.Resource, q.Name)
		}
		if err := checkUIDPrecondition(uid, it.rec.objectMeta().UID, q.Resource, q.Name, ""); err != nil {
			return err
		}
		k.removeItem(it)
		return nil
	})
}

func (s Store) writeObject(
	ctx context.Context, op string, q kube.ObjectQuery, write func(*Cluster, *table) error,
) error {
	k := s.k
	isRecord := q.Namespace == disruption.Namespace && q.Name == disruption.Name // bookkeeping, like the journal
	call := simenv.Call{Op: op, Name: q.Resource, Detail: q.Namespace + "/" + q.Name, Writes: !isRecord && !s.isDryRun}
	return s.k.env.RunCall(ctx, call,
		func(*simenv.Call) error {
			if err := k.checkAPIServerUp(""); err != nil {
				return err
			}
			t := k.findTable(q.Group, q.Resource)
			if t == nil || !t.Writable() || q.Namespace == "" {
				return unknownResourceError(Query{Group: q.Group, Resource: q.Resource})
			}
			return write(k, t)
		})
}
