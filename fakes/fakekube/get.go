package fakekube

import (
	"net/http"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/ncnkit/lifecycle/internal/fakemodel/kubemodel"
)

// handleGet responds to a request for one object.
func (h *Handler) handleGet(w http.ResponseWriter, req *request) error {
	object, err := h.getObject(req)
	if err != nil {
		return err
	}

	if req.table {
		table, err := h.codec.buildTable(req, []kubemodel.AnyObject{object})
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
func (h *Handler) getObject(req *request) (kubemodel.AnyObject, error) {
	objects, _, err := h.readObjects(req, objectSelector{})
	if err != nil {
		return kubemodel.AnyObject{}, err
	}
	if len(objects) == 0 {
		return kubemodel.AnyObject{}, apierrors.NewNotFound(req.groupResource(), req.name)
	}
	return objects[0], nil
}

// readObjects returns the objects for the request from the cluster. The selector only narrows the
// query, so callers must still apply it to the result.
func (h *Handler) readObjects(req *request, selector objectSelector) ([]kubemodel.AnyObject, int64, error) {
	query := storeQuery(req)
	host := ""
	if selector.fields != nil {
		if query.Name == "" {
			query.Name = selector.requiredFieldValue("metadata.name")
		}
		host = selector.requiredFieldValue("spec.nodeName")
		query.Node = host
	}
	if req.kind.Resource == "nodes" {
		host = query.Name
	}
	return h.store.List(req.http.Context(), query, host)
}

// storeQuery returns the query for the request.
func storeQuery(req *request) kubemodel.Query {
	return kubemodel.Query{Group: req.kind.Group, Resource: req.kind.Resource, Namespace: req.namespace, Name: req.name}
}
