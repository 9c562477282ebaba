package fakekube

import (
	"encoding/json"
	"net/http"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// handleCreate creates an object, and responds with the manifest.
func (h *Handler) handleCreate(w http.ResponseWriter, q *request) error {
	if q.name != "" {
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
	err := h.storeFor(q.isDryRun()).CreateObject(q.http.Context(), q.objectQuery(), q.body)
	if lifecycle.KindOf(err) == lifecycle.NotFound {
		return apierrors.NewNotFound(schema.GroupResource{Resource: "namespaces"}, q.namespace)
	}
	if lifecycle.KindOf(err) == lifecycle.Conflict {
		return apierrors.NewAlreadyExists(q.groupResource(), q.name)
	}
	if err == nil {
		respondRawJSON(w, http.StatusCreated, q.body)
	}
	return err
}

// handleUpdate replaces an object, and responds with the manifest.
func (h *Handler) handleUpdate(w http.ResponseWriter, q *request) error {
	if q.name == "" || q.isDryRun() {
		return methodNotSupportedError(q)
	}
	if _, err := checkContentType(q, mediaJSON); err != nil {
		return err
	}
	if err := h.store.UpdateObject(q.http.Context(), q.objectQuery(), q.body); err != nil {
		return err
	}
	respondRawJSON(w, http.StatusOK, q.body)
	return nil
}

// handleNodeCreate creates a node. Of its status, only the capacity is stored.
func (h *Handler) handleNodeCreate(w http.ResponseWriter, q *request) error {
	if q.name != "" {
		return methodNotSupportedError(q)
	}
	var node corev1.Node
	if err := q.decodeBody(&node, corev1.SchemeGroupVersion.WithKind("Node")); err != nil {
		return err
	}
	if node.Name == "" {
		return badRequestError("name is required")
	}
	if errs := validateNode(&node); len(errs) > 0 {
		return apierrors.NewInvalid(schema.GroupKind{Kind: "Node"}, node.Name, errs)
	}
	n := kube.Node{Meta: kube.Meta{Name: node.Name}, Capacity: map[string]string{}}
	for name, quantity := range node.Status.Capacity {
		n.Capacity[string(name)] = quantity.String()
	}
	copyWritableNodeFields(&node, &n)
	n, err := h.storeFor(q.isDryRun()).CreateNode(q.http.Context(), n, fieldManagerOf(q.http))
	if lifecycle.KindOf(err) == lifecycle.Conflict {
		return apierrors.NewAlreadyExists(q.groupResource(), node.Name)
	}
	if err == nil {
		respondJSON(w, http.StatusCreated, toAPINode(n, ""))
	}
	return err
}

func (r *request) objectQuery() kube.ObjectQuery {
	return kube.ObjectQuery{
		Group: r.kind.Group, Version: r.kind.Version, Resource: r.kind.Resource, Namespace: r.namespace, Name: r.name,
	}
}
