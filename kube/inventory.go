package kube

import (
	"cmp"
	"context"

	"github.com/ncnkit/lifecycle"
)

// Inventory is a [lifecycle.Inventory] of the nodes that Kubernetes knows, under their full names.
// Every call asks the API server, and returns its errors.
//
// A node for which [Node.IsControlPlane] holds is a master. Other nodes are workers. The address
// for SSH is [Node.Address].
//
// An Inventory cannot serve a rebuild, which replaces the Node by one without an address.
// So its nodes are Transient. For rebuilds, use a [lifecycle.StaticInventory].
type Inventory struct {
	API Nodes
	// Overrides replaces Role, Addr, BMC or XName of the node with that name. Empty fields, and
	// names that Kubernetes does not know, are ignored.
	Overrides map[string]lifecycle.Node
}

// Node returns the node of that name, or a NotFound error.
func (i Inventory) Node(ctx context.Context, name string) (lifecycle.Node, error) {
	if err := validateAPIAndNodeName(i.API, name); err != nil {
		return lifecycle.Node{}, err
	}
	n, err := i.API.Node(ctx, name)
	if err != nil {
		return lifecycle.Node{}, lifecycle.Wrap(err, name)
	}
	return i.convertNode(n), nil
}

// Nodes returns all nodes in the order of their names.
func (i Inventory) Nodes(ctx context.Context) ([]lifecycle.Node, error) {
	if i.API == nil {
		return nil, lifecycle.Invalid.Errorf("the kube.API is nil: set one, such as kubeclient.New(…)")
	}
	all, err := i.API.Nodes(ctx)
	if err != nil {
		return nil, lifecycle.Wrap(err, "")
	}
	var nodes []lifecycle.Node
	for _, n := range all {
		nodes = append(nodes, i.convertNode(n))
	}
	return nodes, nil
}

func (i Inventory) convertNode(n Node) lifecycle.Node {
	role := lifecycle.Worker
	if n.IsControlPlane() {
		role = lifecycle.Master
	}
	node := i.Overrides[n.Name]
	node.Name, node.Role, node.Addr = n.Name, cmp.Or(node.Role, role), cmp.Or(node.Addr, n.Address)
	node.Transient = true
	return node
}

// IsControlPlane reports whether the node has the label node-role.kubernetes.io/control-plane, that
// label's name before 1.24 (master), or [Node.HasEtcdRole].
func (n Node) IsControlPlane() bool {
	_, current := n.Labels["node-role.kubernetes.io/control-plane"]
	_, before124 := n.Labels["node-role.kubernetes.io/master"]
	return current || before124 || n.HasEtcdRole()
}

// HasEtcdRole reports whether the node has the label node-role.kubernetes.io/etcd, which k3s and
// RKE2 give to each member of etcd (docs.k3s.io/installation/server-roles).
func (n Node) HasEtcdRole() bool {
	_, ok := n.Labels["node-role.kubernetes.io/etcd"]
	return ok
}
