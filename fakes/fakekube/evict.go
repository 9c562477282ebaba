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
func (h *Handler) handleEviction(w http.ResponseWriter, req *request) error {
	var eviction policyv1.Eviction
	if err := req.decodeBody(&eviction, policyv1.SchemeGroupVersion.WithKind("Eviction")); err != nil {
		return err
	}
	if eviction.Name != req.name {
		return badRequestError(fmt.Sprintf("name in URL does not match name in Eviction object: %s, %s", req.name,
			eviction.Name))
	}
	if eviction.Namespace != "" && eviction.Namespace != req.namespace {
		return badRequestError("the namespace of the provided object does not match the namespace sent on the request")
	}

	var options metav1.DeleteOptions
	if eviction.DeleteOptions != nil {
		options = *eviction.DeleteOptions
	}
	uid, version := deletePreconditions(options)
	if version != "" {
		if _, err := h.getIfPreconditionsMet(req, uid, version); err != nil {
			return err
		}
	}

	isDryRun := req.isDryRun() || slices.Contains(options.DryRun, metav1.DryRunAll)
	pod := kube.PodRef{Namespace: req.namespace, Name: req.name, UID: uid}
	if err := h.store.Evict(req.http.Context(), pod, gracePeriodOf(options), isDryRun); err != nil {
		return h.toPreconditionConflict(req, uid, err)
	}
	writeSuccessStatus(w, req, http.StatusCreated, "")
	return nil
}
