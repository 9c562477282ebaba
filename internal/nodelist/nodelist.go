// Package nodelist avoids listing all Nodes, which is expensive in a large cluster. A job lists
// them once before it starts each run. The runs take node names from that list, and re-read only
// the Nodes whose current state they need. Callers must not modify a returned list.
package nodelist

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/kube"
)

const (
	maxGets = 20          // beyond this, one list is faster: a clientset makes 5 calls per second
	maxAge  = time.Minute // long enough for the list before a run to last through its planning
)

type snapshot struct {
	nodes []kube.Node
	time  time.Time
}

func newest(ctx context.Context) *atomic.Pointer[snapshot] {
	return jobscope.SharedValue[atomic.Pointer[snapshot]](ctx)
}

// All returns a fresh list of all Nodes. In a preview, all nodes share one list.
func All(ctx context.Context, api kube.Nodes) ([]kube.Node, error) {
	nodes, err := jobscope.ReadOnceInPreview(ctx, api.Nodes)
	if err == nil {
		newest(ctx).Store(&snapshot{nodes, time.Now()})
	}
	return nodes, err
}

// Hints returns the job's last result of [All], or nil. The list may be stale, so it must never be
// used as evidence of a node's state.
func Hints(ctx context.Context) []kube.Node {
	if last := newest(ctx).Load(); last != nil {
		return last.nodes
	}
	return nil
}

// Recent returns the job's last result of [All] if that is at most a minute old, or else a fresh
// list.
func Recent(ctx context.Context, api kube.Nodes) ([]kube.Node, error) {
	if last := newest(ctx).Load(); last != nil && time.Since(last.time) <= maxAge {
		return last.nodes, nil
	}
	return All(ctx, api)
}

// Named returns the current state of the named Nodes, sorted by name. Nodes that do not exist are
// omitted.
func Named(ctx context.Context, api kube.Nodes, names []string) (nodes []kube.Node, err error) {
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	if len(names) > maxGets {
		all, err := All(ctx, api)
		return slices.DeleteFunc(slices.Clone(all), func(n kube.Node) bool {
			_, isNamed := slices.BinarySearch(names, n.Name)
			return !isNamed
		}), err
	}

	for _, name := range names {
		switch n, err := api.Node(ctx, name); {
		case err == nil:
			nodes = append(nodes, n)
		case !errors.Is(err, lifecycle.NotFound):
			return nil, err
		}
	}
	return nodes, nil
}

// Reread returns hints (see [Hints]) with the named Nodes refreshed. The other Nodes may be stale.
func Reread(ctx context.Context, api kube.Nodes, hints []kube.Node, names []string) ([]kube.Node, error) {
	if hints == nil || len(names) > maxGets {
		return All(ctx, api)
	}

	fresh, err := Named(ctx, api, names)
	nodes := slices.DeleteFunc(slices.Clone(hints), func(n kube.Node) bool { return slices.Contains(names, n.Name) })
	nodes = append(nodes, fresh...)
	slices.SortFunc(nodes, func(a, b kube.Node) int { return strings.Compare(a.Name, b.Name) })
	return nodes, err
}

// ControlPlane returns the names of the current control plane Nodes (see
// [kube.Node.IsControlPlane]), possibly with duplicates. Label selectors have no OR, so each role
// label needs its own query.
func ControlPlane(ctx context.Context, api kube.Objects) (names []string, err error) {
	for _, role := range []string{"control-plane", "master", "etcd"} {
		q := kube.ObjectQuery{Version: "v1", Resource: "nodes", Labels: "node-role.kubernetes.io/" + role}
		found, err := api.Objects(ctx, q)
		if err != nil {
			return nil, err
		}
		for _, n := range found {
			names = append(names, n.Name)
		}
	}
	return names, nil
}

// Inventory returns the nodes of an inventory. For a [kube.Inventory], it uses known instead of
// listing the Nodes again.
func Inventory(ctx context.Context, inventory lifecycle.Inventory, known []kube.Node) ([]lifecycle.Node, error) {
	if kubeInventory, ok := inventory.(kube.Inventory); ok {
		kubeInventory.API = fixedList{kubeInventory.API, known}
		return kubeInventory.Nodes(ctx)
	}
	return jobscope.ReadOnceInPreview(ctx, inventory.Nodes)
}

// InventoryAtStart is like [Inventory], but reuses the list that the job made before starting the
// run. It is meant for planning.
func InventoryAtStart(ctx context.Context, inventory lifecycle.Inventory) (_ []lifecycle.Node, err error) {
	var known []kube.Node
	if kubeInventory, ok := inventory.(kube.Inventory); ok {
		if known, err = Recent(ctx, kubeInventory.API); err != nil {
			return nil, err
		}
	}
	return Inventory(ctx, inventory, known)
}

// OfRole returns the inventory's current nodes with the given role. For masters and storage nodes,
// a [kube.Inventory] reads only the Nodes that could have that role. Only masters need api.
func OfRole(
	ctx context.Context, inventory lifecycle.Inventory, api kube.API, role lifecycle.Role,
) ([]lifecycle.Node, error) {
	return jobscope.ReadOnceForKey(ctx, string(role), func(ctx context.Context) (nodes []lifecycle.Node, err error) {
		var known []kube.Node
		if kubeInventory, ok := inventory.(kube.Inventory); ok {
			if known, err = readCandidates(ctx, kubeInventory, api, role); err != nil {
				return nil, err
			}
		}

		all, err := Inventory(ctx, inventory, known)
		for _, n := range all {
			if n.Role == role {
				nodes = append(nodes, n)
			}
		}
		return nodes, err
	})
}

// readCandidates returns the Nodes that could have the role, by their labels or by an override.
func readCandidates(
	ctx context.Context,
	inventory kube.Inventory,
	api kube.API,
	role lifecycle.Role,
) ([]kube.Node, error) {
	var names []string
	switch {
	case role == lifecycle.Storage: // only an override gives this role
	case role == lifecycle.Worker || api == nil:
		return All(ctx, inventory.API)
	default:
		var err error
		if names, err = ControlPlane(ctx, api); err != nil {
			return nil, err
		}
	}

	for name, override := range inventory.Overrides {
		if override.Role == role {
			names = append(names, name)
		}
	}
	return Named(ctx, inventory.API, names)
}

type nodeAPI = kube.Nodes // a field named Nodes would collide with the method

type fixedList struct {
	nodeAPI
	nodes []kube.Node
}

// Nodes implements [kube.Nodes].
func (f fixedList) Nodes(context.Context) ([]kube.Node, error) { return f.nodes, nil }
