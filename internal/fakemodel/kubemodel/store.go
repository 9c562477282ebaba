package kubemodel

import (
	"context"

	"github.com/ncnkit/lifecycle"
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
	Node                             string // only for pods
}

// matchesNode reports whether a record matches q.Node.
func (q Query) matchesNode(r *record) bool {
	if q.Node == "" {
		return true
	}
	return r != nil && r.Pod != nil && r.Pod.Node == q.Node
}

// matchesName reports whether an object matches q.Namespace and q.Name.
func (q Query) matchesName(m *kube.Meta) bool {
	return matchesFilter(q.Namespace, m.Namespace) && matchesFilter(q.Name, m.Name)
}

// matchesFilter reports whether value equals filter. An empty filter matches every value.
func matchesFilter[T ~string](filter, value T) bool { return filter == "" || filter == value }

// Store is the store of the cluster's API server, for HTTP servers. Callers may change returned
// objects, but not the maps and slices in them. A Store is safe for concurrent use.
type Store struct {
	cluster  *Cluster
	isDryRun bool
}

// DryRun returns a store that checks writes of nodes and pods, and creations and updates of other
// objects, without applying them, like DryRunnableStorage in k8s.io/apiserver,
// pkg/registry/generic/registry.
func (s Store) DryRun() Store { return Store{cluster: s.cluster, isDryRun: true} }

// ServerVersion returns the version of the API server on the first master that is up, such as
// "v1.24.17".
func (s Store) ServerVersion() string {
	s.cluster.env.Lock()
	defer s.cluster.env.Unlock()
	for _, m := range s.cluster.masters {
		if state := m.State(); state.Up {
			return state.APIServerVersion
		}
	}
	return s.cluster.cfg.Version
}

// Resources returns the resources in the store.
func (s Store) Resources() []APIResource {
	s.cluster.env.Lock()
	defer s.cluster.env.Unlock()
	all := make([]APIResource, 0, len(s.cluster.tables))
	for _, t := range s.cluster.tables {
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
// store. host is the node for injected faults and the call log, and may be empty. An unknown
// resource is NotFound.
func (s Store) List(ctx context.Context, q Query, host string) (objects []AnyObject, version int64, err error) {
	version, err = s.forEachObject(ctx, q, host, func(c *Cluster, r *record) {
		objects = append(objects, c.copyObject(r))
	})
	return objects, version, err
}

// forEachObject calls each for every object that matches q, with the lock held.
func (s Store) forEachObject(
	ctx context.Context, q Query, host string, each func(*Cluster, *record),
) (version int64, err error) {
	c := s.cluster
	read := simenv.Call{Op: OpRead, Host: host, Name: q.Resource, Detail: q.Name}
	err = c.env.RunCall(ctx, read, func(call *simenv.Call) error {
		if err := c.checkAPIServerUp(host); err != nil {
			return err
		}
		t := c.findTable(q.Group, q.Resource)
		if t == nil {
			return unknownResourceError(q)
		}

		var recs []*record
		recs, version = c.listRecords(t, q, call.Stale)
		for _, r := range recs {
			if q.matchesNode(r) {
				each(c, r)
			}
		}
		return nil
	})
	return version, err
}

func unknownResourceError(q Query) error {
	return lifecycle.NotFound.Errorf("the server could not find the requested resource (%s %s)", q.Group, q.Resource)
}

func checkUIDPrecondition(want, actual, resource, name, host string) error {
	if want == "" || want == actual {
		return nil
	}
	return lifecycle.Wrap(lifecycle.Conflict.Errorf(
		"Operation cannot be fulfilled on %s %q: Precondition failed: UID in precondition: %s, UID in object meta: %s",
		resource, name, want, actual), host)
}
