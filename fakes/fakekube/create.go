package fakekube

import (
	"encoding/json"
	"net/http"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// handleCreate creates an object, and answers with the manifest.
func (h *Handler) handleCreate(w http.ResponseWriter, q *request) error {
	if q.name != "" || q.isDryRun() {
		return methodNotSupportedError(q)
	}
	if _, err := checkContentType(q, mediaJSON); err != nil {
		return err
	}
	var object metav1.PartialObjectMetadata
	if err := json.Unmarshal(q.body, &object); err != nil {
		return badRequestError(err.Error())
	}
	q.name = object.Name
	err := h.store.CreateObject(q.http.Context(), q.objectQuery(), q.body)
	if lifecycle.KindOf(err) == lifecycle.Conflict {
		return apierrors.NewAlreadyExists(q.groupResource(), q.name)
	}
	if err == nil {
		respondRawJSON(w, http.StatusCreated, q.body)
	}
	return err
}

func (q *request) objectQuery() kube.ObjectQuery {
	return kube.ObjectQuery{
		Group: q.kind.Group, Version: q.kind.Version, Resource: q.kind.Resource, Namespace: q.namespace, Name: q.name,
	}
}
