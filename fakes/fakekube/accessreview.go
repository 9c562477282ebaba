package fakekube

import (
	"net/http"

	authorizationv1 "k8s.io/api/authorization/v1"

	"github.com/ncnkit/lifecycle/internal/fakemodel/kubemodel"
)

// accessReviewResource is the only resource that is not in the cluster's store.
var accessReviewResource = kubemodel.APIResource{
	Group: "authorization.k8s.io", Version: "v1", Resource: "selfsubjectaccessreviews", Kind: "SelfSubjectAccessReview",
}

// servedResources returns the store's resources, and access reviews.
func (h *Handler) servedResources() []kubemodel.APIResource {
	return append(h.store.Resources(), accessReviewResource)
}

// handleAccessReview reports whether the user may do something (kubectl auth can-i).
func (h *Handler) handleAccessReview(w http.ResponseWriter, req *request) error {
	if req.verb != "create" {
		return methodNotSupportedError(req)
	}

	var review authorizationv1.SelfSubjectAccessReview
	kind := authorizationv1.SchemeGroupVersion.WithKind(accessReviewResource.Kind)
	if err := req.decodeBody(&review, kind); err != nil {
		return err
	}

	review.Status.Allowed = true
	if a := review.Spec.ResourceAttributes; a != nil && h.cfg.Allow != nil {
		review.Status.Allowed = h.cfg.Allow(a.Verb, a.Group, a.Resource, a.Subresource, a.Namespace)
	}
	respondJSON(w, http.StatusCreated, review)
	return nil
}
