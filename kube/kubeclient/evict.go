package kubeclient

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	policyv1 "k8s.io/api/policy/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/ncnkit/lifecycle/kube"
)

// Evict asks for the eviction of the pod that has that UID. A nil grace means the pod's own. Evict returns nil when the server
// accepts the eviction; the pod ends later. NotFound when there is no pod of that name, Conflict when the pod has another UID. A
// refusal because of disruption budgets is a [kube.BlockedError] of kind Precondition; a refusal because the namespace is being
// deleted is Unavailable, because the pod is about to end by itself. So is a refusal by an admission webhook, whatever its status.
func (c *Client) Evict(ctx context.Context, p kube.PodRef, grace *time.Duration) error {
	const op = "kubeclient.Evict"
	where, err := podPath(p, "eviction")
	if err != nil {
		return invalid(op, "", "%w", err)
	}
	form := evictionV1
	if c.oldEvictions.Load() {
		form = evictionV1beta1
	}
	body := &policyv1.Eviction{
		TypeMeta:      metav1.TypeMeta{APIVersion: form, Kind: "Eviction"},
		ObjectMeta:    metav1.ObjectMeta{Namespace: p.Namespace, Name: p.Name},
		DeleteOptions: deleteOptions(p.UID, grace),
	}
	r := request{op: op, about: "evict pod " + p.String(), evicts: &p, method: http.MethodPost, path: where, body: body}
	err = c.call(ctx, r, nil)
	if form == evictionV1 && isBadRequest(err) && c.hasOldEvictions(ctx) {
		c.oldEvictions.Store(true) // later servers accept this form too
		body.APIVersion = evictionV1beta1
		err = c.call(ctx, r, nil)
	}
	return err
}

// The two forms of an eviction have the same fields. Kubernetes before 1.22 knows only the older one.
const (
	evictionV1      = "policy/v1"
	evictionV1beta1 = "policy/v1beta1"
)

// hasOldEvictions asks the server which form of an eviction it prefers.
func (c *Client) hasOldEvictions(ctx context.Context) bool {
	r := request{op: "kubeclient.Evict", about: "read the resources of the server", method: http.MethodGet, path: "/api/v1"}
	var served metav1.APIResourceList
	return c.call(ctx, r, &served) == nil && slices.ContainsFunc(served.APIResources, func(a metav1.APIResource) bool {
		return a.Name == "pods/eviction" && a.Group+"/"+a.Version == evictionV1beta1
	})
}

func isBadRequest(err error) bool {
	var s apierrors.APIStatus
	return errors.As(err, &s) && s.Status().Code == http.StatusBadRequest
}
