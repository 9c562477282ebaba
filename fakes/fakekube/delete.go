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
func (h *Handler) handleDelete(w http.ResponseWriter, q *request) error {
	var options metav1.DeleteOptions
	if len(q.body) > 0 {
		if err := q.decodeDeleteOptions(&options); err != nil {
			return err
		}
	}
	if q.query.Has("gracePeriodSeconds") && options.GracePeriodSeconds == nil {
		seconds, err := parseIntParam(q, "gracePeriodSeconds")
		if err != nil {
			return err
		}
		grace := int64(seconds)
		options.GracePeriodSeconds = &grace
	}
	uid, version := deletePreconditions(options)
	dry := slices.Contains(options.DryRun, metav1.DryRunAll)
	if len(q.body) == 0 { // a body overrides the query (k8s.io/apiserver, handlers.DeleteResource)
		dry = q.isDryRun()
	}
	deleted := uid
	if dry || version != "" || uid == "" { // the response has the object's UID
		object, err := h.getIfPreconditionsMet(q, uid, version)
		if err != nil {
			return err
		}
		deleted = object.Meta().UID
	}
	if err := h.deleteFromStore(q, deleted, gracePeriodOf(options), dry); err != nil {
		return err
	}
	writeSuccessStatus(w, q, http.StatusOK, deleted)
	return nil
}

// deleteFromStore deletes the object that has that UID.
func (h *Handler) deleteFromStore(q *request, uid string, grace *time.Duration, isDryRun bool) error {
	store := h.storeFor(isDryRun)
	var err error
	switch {
	case q.kind.Writable() && isDryRun:
		return nil
	case q.kind.Writable():
		err = store.DeleteObject(q.http.Context(), q.objectQuery(), uid)
	case q.kind.Resource == "nodes":
		err = store.DeleteNode(q.http.Context(), q.name, uid)
	default:
		err = store.DeletePod(q.http.Context(), kube.PodRef{Namespace: q.namespace, Name: q.name, UID: uid}, grace)
	}
	return h.toPreconditionConflict(q, uid, err)
}

// toPreconditionConflict returns a Conflict as the API server's error for the failed precondition.
func (h *Handler) toPreconditionConflict(q *request, uid string, err error) error {
	if lifecycle.KindOf(err) != lifecycle.Conflict || uid == "" {
		return err
	}
	if _, told := h.getIfPreconditionsMet(q, uid, ""); told != nil {
		return told
	}
	return err
}

// getIfPreconditionsMet returns the object, or an error if it does not meet the preconditions of a
// deletion.
func (h *Handler) getIfPreconditionsMet(q *request, uid, version string) (kubemodel.AnyObject, error) {
	object, err := h.getObject(q)
	if err != nil {
		return object, err
	}
	meta, kind := object.Meta(), schema.GroupResource{Group: q.kind.Group, Resource: q.kind.Kind}
	switch {
	case uid != "" && uid != meta.UID:
		err = apierrors.NewConflict(kind, q.name,
			fmt.Errorf("the UID in the precondition (%s) does not match the UID in record (%s). "+
				"The object might have been deleted and then recreated", uid, meta.UID))
	case version != "" && version != meta.Version:
		err = apierrors.NewConflict(kind, q.name, fmt.Errorf(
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
