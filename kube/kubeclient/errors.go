package kubeclient

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// multipleBudgetsText identifies the otherwise generic 500 response with which the API server
// refuses to evict a pod that several PodDisruptionBudgets cover
// (pkg/registry/core/pod/storage/eviction.go).
const multipleBudgetsText = "more than one PodDisruptionBudget"

// Admission webhook results can be recognized only by their message, because each webhook chooses
// its own status code and reason (k8s.io/apiserver, pkg/admission/plugin/webhook/errors).
var (
	webhookDenied   = regexp.MustCompile(`admission webhook "[^"]*" denied the request`)
	webhookNoDryRun = regexp.MustCompile(`admission webhook "[^"]*" does not support dry run`)
	webhookFailed   = regexp.MustCompile(`failed calling (admission )?webhook "`)
)

// classifyError converts a server response or a connection failure into an error with a kind. ctx
// is the caller's context, and limited adds the per-call timeout.
func (r request) classifyError(ctx, limited context.Context, trace *requestTrace, err error) error {
	var statusErr *apierrors.StatusError
	if errors.As(err, &statusErr) {
		return r.statusError(trace.redactStatus(statusErr.ErrStatus))
	}

	sent := trace.wasSent()
	text := trace.redactCredentials(err.Error())
	if text != err.Error() {
		err = errors.New(text) // drop the wrapped errors, which contain the secret
	}

	if r.isWrite() && sent {
		return r.errorf(lifecycle.Unknown, "the outcome is unknown; check before you try again: %w", err)
	}
	switch ended := ctx.Err(); {
	case ended != nil:
		return r.errorf(lifecycle.KindOf(ended), "stopped before the API server responded: %w", ended)
	case errors.Is(context.Cause(limited), errNoResponse):
		return r.errorf(lifecycle.Unavailable, "%w", context.Cause(limited))
	case errors.Is(err, errNotAPIServer):
		return r.errorf(lifecycle.Invalid, "%w", err)
	case oidcLoginExpired.MatchString(text):
		return r.errorf(lifecycle.Unauthenticated,
			"the OIDC token has expired; log in again with a writable kubeconfig, and restart this program: %w", err)
	}
	return r.errorf(lifecycle.Unavailable, "the API server is unreachable or closed the connection: %w", err)
}

// statusError returns the error for a Status from the server.
func (r request) statusError(s metav1.Status) error {
	err := error(&apierrors.StatusError{ErrStatus: s})
	if r.evictedPod != nil && isBlockedByBudget(s) {
		return r.errorf(lifecycle.Precondition, "%w",
			&kube.BlockedError{Pod: *r.evictedPod, Message: s.Message, RetryAfter: lifecycle.Duration(retryAfter(s))})
	}

	switch code := int(s.Code); {
	case r.evictedPod != nil && webhookDenied.MatchString(s.Message):
		// Kubernetes operators deny an eviction while they move the pod themselves. This is not a
		// BlockedError, because a drain may bypass a pod's budgets but never its operator.
		return r.errorf(lifecycle.Unavailable, "an admission webhook denied the eviction for now: %w", err)
	case r.isDryRun && webhookDenied.MatchString(s.Message):
		return r.errorf(lifecycle.Denied, "%w; exempt this account from the webhook", err)
	case r.isDryRun && webhookNoDryRun.MatchString(s.Message):
		return r.errorf(lifecycle.Invalid, "%w: %w", errors.ErrUnsupported, err)
	case code == http.StatusInternalServerError && webhookFailed.MatchString(s.Message):
		return r.errorf(lifecycle.Unavailable, "an admission webhook is unreachable, and nothing was changed: %w", err)
	case code == http.StatusUnauthorized:
		return r.errorf(lifecycle.Unauthenticated, "the API server rejected the credentials; renew them: %w",
			err)
	case code == http.StatusForbidden && r.evictedPod != nil && hasStatusCause(s, corev1.NamespaceTerminatingCause):
		return r.errorf(lifecycle.Unavailable, "the namespace is being deleted; wait until it is gone: %w", err)
	case code == http.StatusForbidden && isAdmissionDenial(s.Message):
		return r.errorf(lifecycle.Denied, "admission control denied the request: %w", err)
	case code == http.StatusForbidden:
		return r.errorf(lifecycle.Denied, "missing RBAC permissions; bind the lifecycle ClusterRole and Roles: %w", err)
	case code == http.StatusNotFound && !r.mayBeUnserved && hasStatusCause(s, metav1.CauseTypeUnexpectedServerResponse):
		return r.errorf(lifecycle.Invalid, "%w: %w", errNotAPIServer, err) // a proxy's 404 must not mean "no such pod"
	case code == http.StatusNotFound:
		return r.errorf(lifecycle.NotFound, "%w", err)
	case code == http.StatusConflict && r.evictedPod != nil && isAboutBudget(s, "poddisruptionbudgets"):
		return r.errorf(lifecycle.Unavailable, "other evictions are competing for the PodDisruptionBudget: %w", err)
	case code == http.StatusConflict, code == http.StatusGone:
		return r.errorf(lifecycle.Conflict, "%w", err)
	case code == http.StatusTooManyRequests:
		return r.errorf(lifecycle.Unavailable, "the API server is too busy; try again later: %w", err)
	case code >= 400 && code < 500:
		return r.errorf(lifecycle.Invalid, "%w", err)
	case r.isWrite():
		return r.errorf(lifecycle.Unknown, "the outcome is unknown; check before you try again: HTTP %d: %w", code, err)
	default:
		return r.errorf(lifecycle.Unavailable, "HTTP %d: %w", code, err)
	}
}

// isAdmissionDenial reports whether the message of a 403 comes from admission control, such as a
// quota or a webhook. An authorizer's reason begins with the user (k8s.io/apiserver,
// pkg/endpoints/handlers/responsewriters/errors.go).
func isAdmissionDenial(message string) bool {
	_, reason, hasReason := strings.Cut(message, " is forbidden: ")
	isFromPlugin := hasReason && !strings.HasPrefix(reason, `User "`)
	return isFromPlugin || webhookDenied.MatchString(message)
}

// errorf returns an error of the given kind that names the request's action.
func (r request) errorf(kind lifecycle.Kind, format string, args ...any) error {
	return lifecycle.Wrap(kind.Errorf("cannot %s: %w", r.action, fmt.Errorf(format, args...)), r.host)
}

// isAuthError reports whether the client is missing credentials or an RBAC permission. Denials by a
// webhook or in a terminating namespace do not count.
func isAuthError(err error) bool {
	var s apierrors.APIStatus
	if !errors.As(err, &s) || webhookDenied.MatchString(s.Status().Message) {
		return false
	}
	switch s.Status().Code {
	case http.StatusUnauthorized:
		return true
	case http.StatusForbidden:
		return !hasStatusCause(s.Status(), corev1.NamespaceTerminatingCause) && !isBlockedByBudget(s.Status())
	}
	return false
}

func isBlockedByBudget(s metav1.Status) bool {
	switch s.Code {
	case http.StatusTooManyRequests:
		return hasStatusCause(s, policyv1.DisruptionBudgetCause)
	case http.StatusForbidden: // the budget is negative, or has over 2,000 unconfirmed evictions
		return isAboutBudget(s, "poddisruptionbudget") // RBAC uses the plural
	case http.StatusInternalServerError:
		return strings.Contains(s.Message, multipleBudgetsText)
	}
	return false
}

// isAboutBudget reports whether a Status names a PodDisruptionBudget, by the given resource name
// (pkg/registry/core/pod/storage/eviction.go).
func isAboutBudget(s metav1.Status, resource string) bool {
	return s.Details != nil && s.Details.Group == policyv1.GroupName && s.Details.Kind == resource
}

func hasStatusCause(s metav1.Status, cause metav1.CauseType) bool {
	if s.Details == nil {
		return false
	}
	for _, c := range s.Details.Causes {
		if c.Type == cause {
			return true
		}
	}
	return false
}

func retryAfter(s metav1.Status) time.Duration {
	if s.Details == nil {
		return 0
	}
	return time.Duration(s.Details.RetryAfterSeconds) * time.Second
}

func isHTTPGone(err error) bool {
	var s apierrors.APIStatus
	return errors.As(err, &s) && s.Status().Code == http.StatusGone
}

// wrapGoneError converts a watch's 410 response into a GoneError for the expired version.
func wrapGoneError(err error, version string) error {
	var e *lifecycle.Error
	if isHTTPGone(err) && errors.As(err, &e) {
		return lifecycle.Wrap(e.Kind.Errorf("%w", &kube.GoneError{Version: version}), e.Host)
	}
	return err
}
