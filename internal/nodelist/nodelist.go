// Package nodelist avoids lists of all Nodes, which are costly in a large cluster. A job makes one
// before each start. Its runs take names from that list, and read the state of single Nodes again.
// Callers must not change a returned list.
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
	maxGets = 20          // more single reads take longer than a list: a clientset makes 5 calls a second
	maxAge  = time.Minute // from the list before a start to the end of the node's planning
)

type snapshot struct {
	nodes []kube.Node
	time  time.Time
}

func newest(ctx context.Context) *atomic.Pointer[snapshot] {
	return jobscope.SharedValue[atomic.Pointer[snapshot]](ctx)
}

// All returns a fresh list. The hosts of a preview share one.
func All(ctx context.Context, api kube.Nodes) ([]kube.Node, error) {
	nodes, err := jobscope.ReadOnceInPreview(ctx, api.Nodes)
	if err == nil {
		newest(ctx).Store(&snapshot{nodes, time.Now()})
	}
	return nodes, err
}

// Hints returns the job's last result of [All], or nil. Hints may be old, and are never evidence.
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

// Named returns the fresh state of those of the named Nodes that exist, sorted by name.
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

// Reread returns [Hints] with the fresh state of the named Nodes. The other Nodes may be old.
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

// ControlPlane returns the names of the Nodes for which [kube.Node.IsControlPlane] holds now. Names
// may repeat. A label selector has no "or", so each role takes a query.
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

// Inventory returns the nodes of an inventory. A [kube.Inventory] takes them from known.
func Inventory(ctx context.Context, inventory lifecycle.Inventory, known []kube.Node) ([]lifecycle.Node, error) {
	if kubeInventory, ok := inventory.(kube.Inventory); ok {
		kubeInventory.API = fixedList{kubeInventory.API, known}
		return kubeInventory.Nodes(ctx)
	}
	return jobscope.ReadOnceInPreview(ctx, inventory.Nodes)
}

// InventoryAtStart is [Inventory] for planning, with the list that has preceded the start.
func InventoryAtStart(ctx context.Context, inventory lifecycle.Inventory) (_ []lifecycle.Node, err error) {
	var known []kube.Node
	if kubeInventory, ok := inventory.(kube.Inventory); ok {
		if known, err = Recent(ctx, kubeInventory.API); err != nil {
			return nil, err
		}
	}
	return Inventory(ctx, inventory, known)
}

// OfRole returns the inventory's present nodes of a role. For masters and storage nodes, a
// [kube.Inventory] reads only the Nodes that may have the role.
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

func readCandidates(ctx context.Context, i kube.Inventory, api kube.API, role lifecycle.Role) ([]kube.Node, error) {
	if role == lifecycle.Worker || api == nil {
		return All(ctx, i.API)
	}
	names, err := ControlPlane(ctx, api)
	if err != nil {
		return nil, err
	}
	for name, override := range i.Overrides {
		if override.Role == role {
			names = append(names, name)
		}
	}
	return Named(ctx, i.API, names)
}

type nodeAPI = kube.Nodes // a field named Nodes would collide with the method

type fixedList struct {
	nodeAPI
	nodes []kube.Node
}

// Nodes implements [kube.Nodes].
func (f fixedList) Nodes(context.Context) ([]kube.Node, error) { return f.nodes, nil }
