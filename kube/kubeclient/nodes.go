package kubeclient

import (
	"cmp"
	"context"
	"net/http"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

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

// Nodes returns all nodes, sorted by name.
func (c *client) Nodes(ctx context.Context) ([]kube.Node, error) {
	r := request{action: "list nodes", method: http.MethodGet, path: "/api/v1/nodes", isPaged: true}
	all, _, err := listAllPages(ctx, c, r, convertNode)
	if err != nil {
		return nil, err
	}

	slices.SortFunc(all, func(a, b kube.Node) int { return cmp.Compare(a.Name, b.Name) })
	return all, nil
}

// CreateNode creates a Node whose status contains only the capacity, which the API server also uses
// as the allocatable resources. The error is Conflict if the name is already in use.
func (c *client) CreateNode(ctx context.Context, n kube.Node) error {
	if _, err := nodePath(n.Name); err != nil {
		return invalidError(n.Name, "%w", err)
	}

	body := map[string]any{
		"apiVersion": "v1", "kind": "Node",
		"metadata": metav1.ObjectMeta{Name: n.Name, Labels: n.Labels, Annotations: n.Annotations},
		"spec": corev1.NodeSpec{
			Unschedulable: n.Unschedulable, Taints: toAPITaints(n.Taints), ProviderID: n.ProviderID,
		},
		"status": map[string]any{"capacity": n.Capacity},
	}
	return c.doRequest(ctx, request{
		host: n.Name, action: "create node " + n.Name,
		method: http.MethodPost, path: "/api/v1/nodes", body: body,
		params: map[string]string{"fieldManager": kube.FieldManager},
	}, nil)
}
