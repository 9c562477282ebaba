package fakekube

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"

	jsonpatch "gopkg.in/evanphx/json-patch.v4"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/validation"
	metav1validation "k8s.io/apimachinery/pkg/apis/meta/v1/validation"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/strategicpatch"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/ncnkit/lifecycle/internal/fakemodel/kubemodel"
	"github.com/ncnkit/lifecycle/kube"
)

// handleNodePatch changes a node by a JSON patch, a merge patch or a strategic merge patch.
func (h *Handler) handleNodePatch(w http.ResponseWriter, req *request) error {
	media, err := checkContentType(req, string(types.JSONPatchType), string(types.MergePatchType),
		string(types.StrategicMergePatchType))
	if err != nil {
		return err
	}
	return h.applyNodeEdit(w, req, func(current []byte) ([]byte, error) {
		return applyPatch(types.PatchType(media), current, req.body)
	})
}

// handleNodeUpdate replaces a node.
func (h *Handler) handleNodeUpdate(w http.ResponseWriter, req *request) error {
	var node corev1.Node
	if err := req.decodeBody(&node, corev1.SchemeGroupVersion.WithKind("Node")); err != nil {
		return err
	}
	edited, err := json.Marshal(&node)
	if err != nil {
		return err
	}
	return h.applyNodeEdit(w, req, func([]byte) ([]byte, error) { return edited, nil })
}

// applyNodeEdit applies an edit to a node's JSON, and responds with the changed node.
func (h *Handler) applyNodeEdit(w http.ResponseWriter, req *request, edit func([]byte) ([]byte, error)) error {
	change := func(n *kube.Node) error {
		wasCordoned := n.Unschedulable
		if err := editAndValidateNode(n, edit); err != nil {
			return err
		}
		switch {
		case !n.Unschedulable:
			n.CordonManager = ""
		case !wasCordoned:
			n.CordonManager = fieldManagerOf(req.http)
		}
		return nil
	}

	store := h.storeFor(req.isDryRun())
	node, err := store.UpdateNode(req.http.Context(), req.name, "", fieldManagerOf(req.http), change)
	if err != nil {
		return err
	}
	return h.respondWithNode(w, node, !req.isDryRun())
}

// fieldManagerOf returns the client's field manager: the parameter fieldManager, or else the name
// of the program.
func fieldManagerOf(r *http.Request) string {
	program, _, _ := strings.Cut(r.UserAgent(), "/")
	return cmp.Or(r.URL.Query().Get("fieldManager"), program, "unknown")
}

func (h *Handler) respondWithNode(w http.ResponseWriter, n kube.Node, stored bool) error {
	if !stored {
		respondJSON(w, http.StatusOK, toAPINode(n, h.cfg.NodeAddrs[n.Name]))
		return nil
	}

	b, err := h.codec.encodeObject(kubemodel.AnyObject{Version: "v1", Resource: "nodes", Node: &n})
	if err != nil {
		return err
	}
	respondRawJSON(w, http.StatusOK, b)
	return nil
}

// editAndValidateNode applies an edit of JSON to a node, and checks the result like the API server.
func editAndValidateNode(n *kube.Node, edit func([]byte) ([]byte, error)) error {
	current, err := json.Marshal(toAPINode(*n, "")) // the status is not writable
	if err != nil {
		return err
	}
	edited, err := edit(current)
	if err != nil {
		return err
	}

	var node corev1.Node
	if err := json.Unmarshal(edited, &node); err != nil {
		return badRequestError(fmt.Sprintf("Node in version \"v1\" cannot be handled as a Node: %v", err))
	}
	if err := checkSameNodeAndVersion(n.Meta, &node); err != nil {
		return err
	}
	if errs := validateNode(&node); len(errs) > 0 {
		return apierrors.NewInvalid(schema.GroupKind{Kind: "Node"}, n.Name, errs)
	}

	copyWritableNodeFields(&node, n)
	return nil
}

// checkSameNodeAndVersion returns an error if the edited object is another one, or is based on
// another version.
func checkSameNodeAndVersion(current kube.Meta, node *corev1.Node) error {
	nodes := schema.GroupResource{Resource: "nodes"}
	isOtherKind := node.Kind != "" && node.Kind != "Node"
	isOtherAPIVersion := node.APIVersion != "" && node.APIVersion != "v1"

	switch {
	case isOtherKind, isOtherAPIVersion:
		return badRequestError(fmt.Sprintf("no kind %q is registered for version %q in the server's scheme", node.Kind,
			node.APIVersion))
	case node.Name != "" && node.Name != current.Name:
		return badRequestError(fmt.Sprintf("the name of the object (%s) does not match the name on the URL (%s)",
			node.Name, current.Name))
	case node.ResourceVersion != "" && node.ResourceVersion != current.Version:
		return apierrors.NewConflict(nodes, current.Name, errModified)
	case node.UID != "" && string(node.UID) != current.UID:
		return apierrors.NewConflict(nodes, current.Name,
			fmt.Errorf("Precondition failed: UID in precondition: %s, UID in object meta: %s", node.UID, current.UID))
	}
	return nil
}

// validateNode checks the fields of a node that the cluster stores.
func validateNode(node *corev1.Node) field.ErrorList {
	errs := metav1validation.ValidateLabels(node.Labels, field.NewPath("metadata", "labels"))
	errs = append(errs, validation.ValidateAnnotations(node.Annotations, field.NewPath("metadata", "annotations"))...)

	effects := []corev1.TaintEffect{
		corev1.TaintEffectNoSchedule, corev1.TaintEffectPreferNoSchedule, corev1.TaintEffectNoExecute,
	}
	seen := map[string]bool{}
	for i, t := range node.Spec.Taints {
		at := field.NewPath("spec", "taints").Index(i)
		errs = append(errs, metav1validation.ValidateLabelName(t.Key, at.Child("key"))...)
		if !slices.Contains(effects, t.Effect) {
			errs = append(errs, field.NotSupported(at.Child("effect"), t.Effect, effects))
		}

		id := t.Key + ":" + string(t.Effect)
		if seen[id] {
			errs = append(errs, field.Duplicate(at, t))
		}
		seen[id] = true
	}
	return errs
}

// applyPatch applies a patch to the JSON of a node (RFC 6902, RFC 7386, Kubernetes API conventions,
// "Strategic Merge Patch").
func applyPatch(kind types.PatchType, current, patch []byte) (edited []byte, err error) {
	defer func() { // package strategicpatch panics for some malformed lists
		if cause := recover(); cause != nil {
			err = badRequestError(fmt.Sprintf("the patch cannot be applied: %v", cause))
		}
	}()

	switch kind {
	case types.JSONPatchType:
		operations, err := jsonpatch.DecodePatch(patch)
		if err != nil {
			return nil, badRequestError(err.Error())
		}
		if edited, err = operations.Apply(current); err != nil {
			return nil, apierrors.NewGenericServerResponse(http.StatusUnprocessableEntity, "", schema.GroupResource{},
				"", err.Error(), 0, false)
		}
		return edited, nil
	case types.MergePatchType:
		edited, err = jsonpatch.MergePatch(current, patch)
	default:
		edited, err = strategicpatch.StrategicMergePatch(current, patch, corev1.Node{})
	}
	if err != nil {
		return nil, badRequestError(err.Error())
	}
	return edited, nil
}
