package fakekube

import (
	"fmt"
	"net/http"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/kubemodel"
	"github.com/ncnkit/lifecycle/kube"
)

// handleDelete deletes one object.
func (h *Handler) handleDelete(w http.ResponseWriter, req *request) error {
	options, err := parseDeleteOptions(req)
	if err != nil {
		return err
	}
	uid, version := deletePreconditions(options)
	isDryRun := slices.Contains(options.DryRun, metav1.DryRunAll)
	if len(req.body) == 0 { // a body overrides the query (k8s.io/apiserver, handlers.DeleteResource)
		isDryRun = req.isDryRun()
	}

	deleted := uid
	if isDryRun || version != "" || uid == "" { // the response has the object's UID
		object, err := h.getIfPreconditionsMet(req, uid, version)
		if err != nil {
			return err
		}
		deleted = object.Meta().UID
	}

	if err := h.deleteFromStore(req, deleted, gracePeriodOf(options), isDryRun); err != nil {
		return err
	}
	writeSuccessStatus(w, req, http.StatusOK, deleted)
	return nil
}

// parseDeleteOptions reads the options from the body. The grace period may also be in the query.
func parseDeleteOptions(req *request) (metav1.DeleteOptions, error) {
	var options metav1.DeleteOptions
	if len(req.body) > 0 {
		if err := req.decodeDeleteOptions(&options); err != nil {
			return options, err
		}
	}

	if req.query.Has("gracePeriodSeconds") && options.GracePeriodSeconds == nil {
		seconds, err := parseIntParam(req, "gracePeriodSeconds")
		if err != nil {
			return options, err
		}
		grace := int64(seconds)
		options.GracePeriodSeconds = &grace
	}
	return options, nil
}

// deleteFromStore deletes the object that has that UID.
func (h *Handler) deleteFromStore(req *request, uid string, grace *time.Duration, isDryRun bool) error {
	store := h.storeFor(isDryRun)
	var err error
	switch {
	case req.kind.Writable() && isDryRun:
		return nil
	case req.kind.Writable():
		err = store.DeleteObject(req.http.Context(), req.objectQuery(), uid)
	case req.kind.Resource == "nodes":
		err = store.DeleteNode(req.http.Context(), req.name, uid)
	default:
		pod := kube.PodRef{Namespace: req.namespace, Name: req.name, UID: uid}
		err = store.DeletePod(req.http.Context(), pod, grace)
	}
	return h.toPreconditionConflict(req, uid, err)
}

// toPreconditionConflict returns a Conflict as the API server's error for the failed precondition.
func (h *Handler) toPreconditionConflict(req *request, uid string, err error) error {
	if lifecycle.KindOf(err) != lifecycle.Conflict || uid == "" {
		return err
	}
	if _, preconditionErr := h.getIfPreconditionsMet(req, uid, ""); preconditionErr != nil {
		return preconditionErr
	}
	return err
}

// getIfPreconditionsMet returns the object, or an error if it does not meet the preconditions of a
// deletion.
func (h *Handler) getIfPreconditionsMet(req *request, uid, version string) (kubemodel.AnyObject, error) {
	object, err := h.getObject(req)
	if err != nil {
		return object, err
	}

	meta := object.Meta()
	kind := schema.GroupResource{Group: req.kind.Group, Resource: req.kind.Kind}
	switch {
	case uid != "" && uid != meta.UID:
		err = apierrors.NewConflict(kind, req.name,
			fmt.Errorf("the UID in the precondition (%s) does not match the UID in record (%s). "+
				"The object might have been deleted and then recreated", uid, meta.UID))
	case version != "" && version != meta.Version:
		err = apierrors.NewConflict(kind, req.name, fmt.Errorf(
			"the ResourceVersion in the precondition (%s) does not match the ResourceVersion in record (%s). "+
				"The object might have been modified", version, meta.Version))
	}
	return object, err
}

// deletePreconditions returns the required UID and version of a deletion; "" means any.
func deletePreconditions(options metav1.DeleteOptions) (uid, version string) {
	if p := options.Preconditions; p != nil {
		if p.UID != nil {
			uid = string(*p.UID)
		}
		if p.ResourceVersion != nil {
			version = *p.ResourceVersion
		}
	}
	return uid, version
}

// gracePeriodOf returns the requested grace period; nil means the pod's own.
func gracePeriodOf(options metav1.DeleteOptions) *time.Duration {
	if options.GracePeriodSeconds == nil || *options.GracePeriodSeconds < 0 {
		return nil
	}
	grace := time.Duration(*options.GracePeriodSeconds) * time.Second
	return &grace
}
