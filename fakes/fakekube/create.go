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
func (h *Handler) handleCreate(w http.ResponseWriter, req *request) error {
	if req.name != "" {
		return methodNotSupportedError(req)
	}
	if _, err := checkContentType(req, mediaJSON); err != nil {
		return err
	}
	var object metav1.PartialObjectMetadata
	if err := json.Unmarshal(req.body, &object); err != nil {
		return badRequestError(err.Error())
	}

	req.name = object.Name
	err := h.storeFor(req.isDryRun()).CreateObject(req.http.Context(), req.objectQuery(), req.body)
	if lifecycle.KindOf(err) == lifecycle.NotFound {
		return apierrors.NewNotFound(schema.GroupResource{Resource: "namespaces"}, req.namespace)
	}
	if lifecycle.KindOf(err) == lifecycle.Conflict {
		return apierrors.NewAlreadyExists(req.groupResource(), req.name)
	}
	if err != nil {
		return err
	}

	respondRawJSON(w, http.StatusCreated, req.body)
	return nil
}

// handleUpdate replaces an object, and responds with the manifest.
func (h *Handler) handleUpdate(w http.ResponseWriter, req *request) error {
	if req.name == "" {
		return methodNotSupportedError(req)
	}
	if _, err := checkContentType(req, mediaJSON); err != nil {
		return err
	}

	err := h.storeFor(req.isDryRun()).UpdateObject(req.http.Context(), req.objectQuery(), req.body)
	if err != nil {
		return err
	}
	respondRawJSON(w, http.StatusOK, req.body)
	return nil
}

// handleNodeCreate creates a node. Of its status, only the capacity is stored.
func (h *Handler) handleNodeCreate(w http.ResponseWriter, req *request) error {
	if req.name != "" {
		return methodNotSupportedError(req)
	}

	var node corev1.Node
	if err := req.decodeBody(&node, corev1.SchemeGroupVersion.WithKind("Node")); err != nil {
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

	n, err := h.storeFor(req.isDryRun()).CreateNode(req.http.Context(), n, fieldManagerOf(req.http))
	if lifecycle.KindOf(err) == lifecycle.Conflict {
		return apierrors.NewAlreadyExists(req.groupResource(), node.Name)
	}
	if err != nil {
		return err
	}

	respondJSON(w, http.StatusCreated, toAPINode(n, ""))
	return nil
}

func (r *request) objectQuery() kube.ObjectQuery {
	return kube.ObjectQuery{
		Group: r.kind.Group, Version: r.kind.Version, Resource: r.kind.Resource, Namespace: r.namespace, Name: r.name,
	}
}
