package fakekube

import (
	"fmt"
	"net/http"
	"slices"

	policyv1 "k8s.io/api/policy/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/ncnkit/lifecycle/kube"
)

// handleEviction evicts a pod (API-initiated eviction).
func (h *Handler) handleEviction(w http.ResponseWriter, q *request) error {
	var eviction policyv1.Eviction
	if err := q.decodeBody(&eviction, policyv1.SchemeGroupVersion.WithKind("Eviction")); err != nil {
		return err
	}
	if eviction.Name != q.name {
		return badRequestError(fmt.Sprintf("name in URL does not match name in Eviction object: %s, %s", q.name,
			eviction.Name))
	}
	if eviction.Namespace != "" && eviction.Namespace != q.namespace {
		return badRequestError("the namespace of the provided object does not match the namespace sent on the request")
	}
	var options metav1.DeleteOptions
	if eviction.DeleteOptions != nil {
		options = *eviction.DeleteOptions
	}
	uid, version := deletePreconditions(options)
	if version != "" {
		if _, err := h.getIfPreconditionsMet(q, uid, version); err != nil {
			return err
		}
	}
	dry := q.isDryRun() || slices.Contains(options.DryRun, metav1.DryRunAll)
	err := h.store.Evict(q.http.Context(), kube.PodRef{Namespace: q.namespace, Name: q.name, UID: uid},
		gracePeriodOf(options), dry)
	if err != nil {
		return h.toPreconditionConflict(q, uid, err)
	}
	writeSuccessStatus(w, q, http.StatusCreated, "")
	return nil
}
