package fakekube

import (
	"net/http"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/ncnkit/lifecycle/internal/fakemodel/kubemodel"
)

// handleGet responds to a request for one object.
func (h *Handler) handleGet(w http.ResponseWriter, q *request) error {
	object, err := h.getObject(q)
	if err != nil {
		return err
	}
	if q.table {
		table, err := h.codec.buildTable(q, []kubemodel.AnyObject{object}, true)
		if err != nil {
			return err
		}
		table.ResourceVersion = object.Meta().Version
		respondJSON(w, http.StatusOK, table)
		return nil
	}
	encoded, err := h.codec.encodeObject(object)
	if err != nil {
		return err
	}
	respondRawJSON(w, http.StatusOK, encoded)
	return nil
}

// getObject returns the object in the request's path.
func (h *Handler) getObject(q *request) (kubemodel.AnyObject, error) {
	objects, _, err := h.readObjects(q, objectSelector{})
	if err != nil {
		return kubemodel.AnyObject{}, err
	}
	if len(objects) == 0 {
		return kubemodel.AnyObject{}, apierrors.NewNotFound(q.groupResource(), q.name)
	}
	return objects[0], nil
}

// readObjects returns the objects for the request from the cluster. readObjects uses s only to
// narrow the query, so callers must still apply s to the result.
func (h *Handler) readObjects(q *request, s objectSelector) ([]kubemodel.AnyObject, int64, error) {
	asked := storeQuery(q)
	host := ""
	if s.fields != nil {
		if name := s.requiredFieldValue("metadata.name"); asked.Name == "" {
			asked.Name = name
		}
		host = s.requiredFieldValue("spec.nodeName")
		asked.Node = host
	}
	if q.kind.Resource == "nodes" {
		host = asked.Name
	}
	return h.store.List(q.http.Context(), asked, host)
}

// storeQuery returns the query for the request.
func storeQuery(q *request) kubemodel.Query {
	return kubemodel.Query{Group: q.kind.Group, Resource: q.kind.Resource, Namespace: q.namespace, Name: q.name}
}
