package kubeclient

import (
	"context"
	"errors"
	"net/http"

	"k8s.io/apimachinery/pkg/fields"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// Pods returns the current pods that match the query, and the version of the list.
//
// A query for one node is read in a single response. Other queries are read in pages of 500.
func (c *client) Pods(ctx context.Context, q kube.PodQuery) (kube.PodList, error) {
	r, err := newPodListRequest("list pods", q)
	if err != nil {
		return kube.PodList{}, err
	}
	r.isPaged = q.Node == ""

	pods, version, err := listAllPages(ctx, c, r, convertPod)
	if err != nil {
		return kube.PodList{}, err
	}
	return kube.PodList{Pods: pods, Version: version}, nil
}

// Budgets returns the PodDisruptionBudgets in a namespace; "" means all namespaces.
func (c *client) Budgets(ctx context.Context, namespace string) ([]kube.PodDisruptionBudget, error) {
	all, err := c.listBudgets(ctx, namespace, "v1")
	if lifecycle.KindOf(err) != lifecycle.NotFound {
		return all, err
	}

	all, err = c.listBudgets(ctx, namespace, "v1beta1") // Kubernetes before 1.21
	for i := range all {
		if s := all[i].Selector; s != nil && len(s.MatchLabels) == 0 && len(s.MatchExpressions) == 0 {
			all[i].Selector = nil // in v1beta1, an empty selector matches nothing
		}
	}
	return all, err
}

func (c *client) listBudgets(ctx context.Context, namespace, version string) ([]kube.PodDisruptionBudget, error) {
	ref := resourceRef{group: "policy", version: version, namespace: namespace, resource: "poddisruptionbudgets"}
	p, err := ref.urlPath()
	if err != nil {
		return nil, invalidError("", "%w", err)
	}

	r := request{
		action: "list PodDisruptionBudgets", method: http.MethodGet, path: p, mayBeUnserved: true, isPaged: true,
	}
	all, _, err := listAllPages(ctx, c, r, convertBudget)
	return all, err
}

func newPodListRequest(action string, q kube.PodQuery) (request, error) {
	p, err := resourceRef{version: "v1", namespace: q.Namespace, resource: "pods"}.urlPath()
	if err != nil {
		return request{}, invalidError(q.Node, "%w", err)
	}
	r := request{host: q.Node, action: action, method: http.MethodGet, path: p}
	r.params = map[string]string{"labelSelector": q.Labels}

	var terms []fields.Selector
	if q.Node != "" {
		r.action += " on node " + q.Node
		terms = append(terms, fields.OneTermEqualSelector("spec.nodeName", q.Node))
	}
	if q.Phase != "" {
		terms = append(terms, fields.OneTermEqualSelector("status.phase", string(q.Phase)))
	}
	r.params["fieldSelector"] = fields.AndSelectors(terms...).String()
	return r, nil
}

// podPath returns a pod's URL path. It rejects an incomplete reference, because a path without a
// name would address all pods.
func podPath(p kube.PodRef, sub string) (string, error) {
	if p.Namespace == "" || p.Name == "" {
		return "", errors.New("the pod's namespace or name is empty: set both")
	}
	return resourceRef{version: "v1", namespace: p.Namespace, resource: "pods", name: p.Name, sub: sub}.urlPath()
}

func nodePath(name string) (string, error) {
	if name == "" {
		return "", errors.New("the node's name is empty: set it")
	}
	return resourceRef{version: "v1", resource: "nodes", name: name}.urlPath()
}
