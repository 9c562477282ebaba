package fakekube

import (
	"errors"
	"fmt"
	"math"
	"net/http"
	"strconv"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

var errNoCluster = errors.New("fakekube.Config has no Cluster")

// writeErrorOrDisconnect responds with an error of this package, of the cluster, or of an injected
// fault.
func (h *Handler) writeErrorOrDisconnect(w http.ResponseWriter, req *request, err error) {
	status := toStatusError(req, err)
	if status == nil {
		dropConnection(w)
		return
	}
	writeStatusError(w, status)
}

// toStatusError returns the API server's error for err; nil means that the client must not get a
// response.
func toStatusError(req *request, err error) *apierrors.StatusError {
	var status *apierrors.StatusError
	if errors.As(err, &status) {
		return status
	}
	var blocked *kube.BlockedError
	if errors.As(err, &blocked) {
		return evictionBlockedError(blocked)
	}
	var gone *kube.GoneError
	if errors.As(err, &gone) {
		return apierrors.NewResourceExpired("too old resource version: " + gone.Version)
	}

	switch kind := lifecycle.KindOf(err); kind {
	case lifecycle.Unknown, lifecycle.Canceled, lifecycle.Timeout:
		return nil
	case lifecycle.NotFound:
		return apierrors.NewNotFound(req.groupResource(), req.name)
	case lifecycle.Conflict:
		return apierrors.NewConflict(req.groupResource(), req.name, errModified)
	case lifecycle.Denied:
		return apierrors.NewForbidden(req.groupResource(), req.name, err)
	case lifecycle.Unauthenticated:
		return apierrors.NewUnauthorized("Unauthorized")
	case lifecycle.Invalid, lifecycle.Precondition:
		return apierrors.NewBadRequest(err.Error())
	case lifecycle.Unavailable:
		return apierrors.NewServiceUnavailable(err.Error())
	}
	return apierrors.NewInternalError(err)
}

var errModified = errors.New(
	"the object has been modified; please apply your changes to the latest version and try again")

const budgetViolationMessage = "Cannot evict pod as it would violate the pod's disruption budget."

// evictionBlockedError returns the error for an eviction that budgets do not allow (API-initiated
// eviction, "How API-initiated eviction works").
func evictionBlockedError(b *kube.BlockedError) *apierrors.StatusError {
	if strings.Contains(b.Message, "more than one PodDisruptionBudget") {
		return &apierrors.StatusError{ErrStatus: metav1.Status{
			Status: metav1.StatusFailure, Code: http.StatusInternalServerError,
			Reason: metav1.StatusReasonInternalError, Message: b.Message,
		}}
	}

	retrySeconds := int(math.Ceil(time.Duration(b.RetryAfter).Seconds()))
	status := apierrors.NewTooManyRequests(budgetViolationMessage, retrySeconds)
	status.ErrStatus.Details.Causes = append(status.ErrStatus.Details.Causes, metav1.StatusCause{
		Type: "DisruptionBudget", Message: strings.TrimPrefix(b.Message, budgetViolationMessage+" "),
	})
	return status
}

// forbiddenError returns the error of RBAC for a request without permission.
func forbiddenError(req *request, user string) error {
	where := "at the cluster scope"
	if req.namespace != "" {
		where = fmt.Sprintf("in the namespace %q", req.namespace)
	}
	return apierrors.NewForbidden(req.groupResource(), req.name,
		fmt.Errorf("User %q cannot %s resource %q in API group %q %s", user, req.verb, req.qualifiedResource(),
			req.kind.Group, where))
}

func methodNotSupportedError(req *request) error {
	return apierrors.NewMethodNotSupported(req.groupResource(), req.verb)
}

func notAcceptableError() error {
	return &apierrors.StatusError{ErrStatus: metav1.Status{
		Status: metav1.StatusFailure, Code: http.StatusNotAcceptable, Reason: metav1.StatusReasonNotAcceptable,
		Message: "only the following media types are accepted: application/json",
	}}
}

func unsupportedMediaTypeError(got string, accepted []string) error {
	problem := "the body of the request was in an unknown format"
	if got == "" {
		problem = "no content type was given"
	}
	message := problem + " - accepted media types include: " + strings.Join(accepted, ", ")
	return &apierrors.StatusError{ErrStatus: metav1.Status{
		Status: metav1.StatusFailure, Code: http.StatusUnsupportedMediaType,
		Reason: metav1.StatusReasonUnsupportedMediaType, Message: message,
	}}
}

// writeStatusError responds with a Status.
func writeStatusError(w http.ResponseWriter, err *apierrors.StatusError) {
	status := err.Status()
	status.TypeMeta = metav1.TypeMeta{Kind: "Status", APIVersion: "v1"}
	if d := status.Details; d != nil && d.RetryAfterSeconds > 0 {
		w.Header().Set("Retry-After", strconv.Itoa(int(d.RetryAfterSeconds)))
	}
	respondJSON(w, int(status.Code), status)
}

// writeSuccessStatus responds with a Status of Success.
func writeSuccessStatus(w http.ResponseWriter, req *request, code int, uid string) {
	status := metav1.Status{TypeMeta: metav1.TypeMeta{Kind: "Status", APIVersion: "v1"}, Status: metav1.StatusSuccess}
	if code == http.StatusCreated {
		status.Code = http.StatusCreated
	} else {
		status.Details = &metav1.StatusDetails{
			Name: req.name, Group: req.kind.Group, Kind: req.kind.Resource, UID: types.UID(uid),
		}
	}
	respondJSON(w, code, status)
}

// dropConnection closes the connection without a response. With HTTP/2, the response is 502
// instead.
func dropConnection(w http.ResponseWriter) {
	conn, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		w.WriteHeader(http.StatusBadGateway)
		return
	}
	_ = conn.SetDeadline(time.Now())
	_ = conn.Close()
}
