package kubemodel

import (
	"context"
	"maps"
	"reflect"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
	"github.com/ncnkit/lifecycle/kube"
)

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
	c := s.cluster
	patch := simenv.Call{Op: OpPatchNode, Host: name, Name: "nodes", Writes: !s.isDryRun, Detail: detail}
	err := c.env.RunCall(ctx, patch, func(call *simenv.Call) error {
		it, err := c.getNode(name)
		if err != nil {
			return err
		}
		old := it.rec.Node
		node = *old
		if version != "" && version != old.Version {
			const format = "Operation cannot be fulfilled on nodes %q: the object has been modified; " +
				"please apply your changes to the latest version and try again"
			return lifecycle.Wrap(lifecycle.Conflict.Errorf(format, name), name)
		}

		n := cloneNode(*old)
		if err := change(&n); err != nil {
			return err
		}
		// Clients cannot change the identity of a node.
		n.Namespace = ""
		n.Name = old.Name
		n.UID = old.UID
		n.Version = old.Version
		n.Created = old.Created
		if reflect.DeepEqual(n, cloneNode(*old)) {
			return nil
		}
		if s.isDryRun {
			node = n
			return nil
		}

		if n.Unschedulable && n.CordonManager == manager && setsAField(*old, n) {
			n.CordonedAt = c.now()
		}
		c.handlePatch(call, old, &n)
		c.updateNode(it, func(to *kube.Node) { *to = n })
		node = *it.rec.Node
		c.runControllers()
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
	n.Finalizers = slices.Clone(n.Finalizers)
	n.Owners = slices.Clone(n.Owners)
	n.Taints = slices.Clone(n.Taints)
	n.Conditions = slices.Clone(n.Conditions)
	n.Volumes = slices.Clone(n.Volumes)
	n.Capacity = maps.Clone(n.Capacity)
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
	c := s.cluster
	isValid := validateLabels(n.Labels) == nil
	call := simenv.Call{Op: OpCreateNode, Host: n.Name, Name: "nodes", Writes: isValid && !s.isDryRun}
	err = c.env.RunCall(ctx, call, func(*simenv.Call) error {
		if err := validateLabels(n.Labels); err != nil {
			return lifecycle.Wrap(err, n.Name)
		}
		if c.nodes.findItem("", n.Name) != nil {
			return lifecycle.Wrap(lifecycle.Conflict.Errorf("nodes %q already exists", n.Name), n.Name)
		}
		if s.isDryRun {
			created = n
			return nil
		}

		created = *c.createNode(cloneNode(n), manager).rec.Node
		c.runControllers()
		return nil
	})
	return created, err
}

// DeleteNode deletes a node. uid must be the node's UID, or "".
func (s Store) DeleteNode(ctx context.Context, name, uid string) error {
	c := s.cluster
	call := simenv.Call{Op: OpDeleteNode, Host: name, Name: "nodes", Writes: !s.isDryRun}
	return c.env.RunCall(ctx, call, func(*simenv.Call) error {
		it, err := c.getNode(name)
		if err != nil {
			return err
		}
		if err := checkUIDPrecondition(uid, it.rec.Node.UID, "nodes", name, name); err != nil {
			return err
		}
		if s.isDryRun {
			return nil
		}

		c.deleteNode(it)
		c.runControllers()
		return nil
	})
}
