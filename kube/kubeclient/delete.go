package kubeclient

import (
	"context"
	"net/http"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/ncnkit/lifecycle/kube"
)

// DeleteNode deletes the Node object with the given name and UID. An empty UID is Invalid, because
// a node that has rejoined has the same name. The error is NotFound if no node has that name, and
// Conflict if the node has a different UID.
func (c *client) DeleteNode(ctx context.Context, name, uid string) error {
	p, err := nodePath(name)
	if err != nil {
		return invalidError(name, "%w", err)
	}
	if uid == "" {
		return invalidError(name, "the node's UID is empty: read the node and pass its UID")
	}

	r := request{
		host: name, action: "delete node " + name,
		method: http.MethodDelete, path: p, body: c.newDeleteOptions(uid, nil),
	}
	return c.doRequest(ctx, r, nil)
}

// DeletePod deletes the pod with the given UID, bypassing PodDisruptionBudgets. A grace of 0
// removes the object even if its containers are still running, and nil means the pod's own grace
// period. NotFound and Conflict have the same meaning as for Evict.
func (c *client) DeletePod(ctx context.Context, p kube.PodRef, grace *time.Duration) error {
	urlPath, err := podPath(p, "")
	if err != nil {
		return invalidError("", "%w", err)
	}

	r := request{
		action: "delete pod " + p.String(),
		method: http.MethodDelete, path: urlPath, body: c.newDeleteOptions(p.UID, grace),
	}
	return c.doRequest(ctx, r, nil)
}

func (c *client) newDeleteOptions(uid string, grace *time.Duration) *metav1.DeleteOptions {
	o := &metav1.DeleteOptions{TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "DeleteOptions"}}
	if c.isDryRun { // the server ignores the query parameters of a deletion that has a body
		o.DryRun = []string{metav1.DryRunAll}
	}
	if uid != "" {
		id := types.UID(uid)
		o.Preconditions = &metav1.Preconditions{UID: &id}
	}
	if grace != nil {
		// Round up to whole seconds, because 0 would remove the pod at once.
		seconds := int64((max(*grace, 0) + time.Second - 1) / time.Second)
		o.GracePeriodSeconds = &seconds
	}
	return o
}
