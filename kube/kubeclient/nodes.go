package kubeclient

import (
	"cmp"
	"context"
	"net/http"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"github.com/ncnkit/lifecycle/kube"
)

// Node returns the current state of a node. An unknown node is NotFound.
func (c *client) Node(ctx context.Context, name string) (kube.Node, error) {
	p, err := nodePath(name)
	if err != nil {
		return kube.Node{}, invalidError(name, "%w", err)
	}
	var n corev1.Node
	r := request{host: name, action: "read node " + name, method: http.MethodGet, path: p}
	if err := c.doRequest(ctx, r, &n); err != nil {
		return kube.Node{}, err
	}
	return convertNode(n), nil
}

// Nodes returns all nodes, in the order of their names.
func (c *client) Nodes(ctx context.Context) ([]kube.Node, error) {
	r := request{action: "list nodes", method: http.MethodGet, path: "/api/v1/nodes"}
	var all []kube.Node
	_, err := listAllPages(ctx, c, r, true, func() { all = nil }, func(n corev1.Node) {
		all = append(all, convertNode(n))
	})
	if err != nil {
		return nil, err
	}
	slices.SortFunc(all, func(a, b kube.Node) int { return cmp.Compare(a.Name, b.Name) })
	return all, nil
}
