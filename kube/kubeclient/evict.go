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

// Evict requests the eviction of the pod with that UID. A nil grace means the pod's own grace
// period. Evict returns nil when the server accepts the eviction; the pod terminates later.
//
// Errors: NotFound if no pod has that name; Conflict if the pod has a different UID; Precondition
// with a [kube.BlockedError] if a PodDisruptionBudget blocks the eviction; Unavailable if an
// admission webhook denies it with any status, if concurrent evictions compete for the budget, or
// if the namespace is being deleted, because the pod is then about to terminate anyway.
func (c *client) Evict(ctx context.Context, p kube.PodRef, grace *time.Duration) error {
	urlPath, err := podPath(p, "eviction")
	if err != nil {
		return invalidError("", "%w", err)
	}

	apiVersion := evictionV1
	if c.betaEvictions.Load() {
		apiVersion = evictionV1beta1
	}
	body := &policyv1.Eviction{
		TypeMeta:      metav1.TypeMeta{APIVersion: apiVersion, Kind: "Eviction"},
		ObjectMeta:    metav1.ObjectMeta{Namespace: p.Namespace, Name: p.Name},
		DeleteOptions: c.newDeleteOptions(p.UID, grace),
	}
	r := request{
		action: "evict pod " + p.String(), evictedPod: &p, method: http.MethodPost, path: urlPath, body: body,
	}

	err = c.doRequest(ctx, r, nil)
	if apiVersion == evictionV1 && isBadRequest(err) && c.serverUsesBetaEvictions(ctx) {
		c.betaEvictions.Store(true) // newer servers accept this version too
		body.APIVersion = evictionV1beta1
		err = c.doRequest(ctx, r, nil)
	}
	return err
}

// Both Eviction API versions have the same fields. Kubernetes before 1.22 supports only v1beta1.
const (
	evictionV1      = "policy/v1"
	evictionV1beta1 = "policy/v1beta1"
)

// serverUsesBetaEvictions reports whether the server advertises evictions as policy/v1beta1.
func (c *client) serverUsesBetaEvictions(ctx context.Context) bool {
	r := request{action: "discover API resources", method: http.MethodGet, path: "/api/v1"}
	var served metav1.APIResourceList
	if err := c.doRequest(ctx, r, &served); err != nil {
		return false
	}

	return slices.ContainsFunc(served.APIResources, func(a metav1.APIResource) bool {
		return a.Name == "pods/eviction" && a.Group+"/"+a.Version == evictionV1beta1
	})
}

func isBadRequest(err error) bool {
	var s apierrors.APIStatus
	return errors.As(err, &s) && s.Status().Code == http.StatusBadRequest
}
