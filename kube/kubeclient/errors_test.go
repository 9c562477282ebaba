package kubeclient_test

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/kube/kubeclient"
)

// Each response of the server has the right error kind.
func TestErrorKinds(t *testing.T) {
	type calls map[string]clientCall
	reads := calls{"read": getNode, "list": listPods, "object": getObject, "watch": watchPods}
	writes := calls{"patch": patchNode, "delete node": deleteNode, "delete pod": deletePod, "evict": evictPod}
	all := maps.Clone(reads)
	maps.Copy(all, writes)

	tests := []struct {
		name     string
		response http.HandlerFunc
		calls    calls
		want     lifecycle.Kind
		wantText string
	}{
		{
			name:     "401",
			response: statusHandler(401, metav1.StatusReasonUnauthorized, "Unauthorized", nil),
			calls:    all,
			want:     lifecycle.Unauthenticated,
			wantText: "renew",
		},
		{
			name:     "403",
			response: statusHandler(403, metav1.StatusReasonForbidden, "pods is forbidden", nil),
			calls:    all,
			want:     lifecycle.Denied,
			wantText: "pods is forbidden",
		},
		{
			name:     "403 of a proxy",
			response: textHandler(403, "no"),
			calls:    all,
			want:     lifecycle.Denied,
			wantText: "ClusterRole",
		},
		{
			name: "404",
			response: statusHandler(404, metav1.StatusReasonNotFound, `nodes "w1" not found`,
				&metav1.StatusDetails{Name: "w1", Kind: "nodes"}),
			calls:    all,
			want:     lifecycle.NotFound,
			wantText: "not found",
		},
		{
			name:     "404 without a Status",
			response: textHandler(404, "404 page not found"),
			calls: calls{
				"read": getNode, "list": listPods, "watch": watchPods, "patch": patchNode,
				"delete node": deleteNode, "delete pod": deletePod, "evict": evictPod,
			},
			want:     lifecycle.Invalid,
			wantText: "check the address",
		},
		{
			name:     "404 of a resource that is not served",
			response: textHandler(404, "404 page not found"),
			calls:    calls{"object": getObject},
			want:     lifecycle.NotFound,
			wantText: "configmaps",
		},
		{
			name: "409",
			response: statusHandler(409, metav1.StatusReasonConflict,
				"the UID in the precondition (u-1) does not match", nil),
			calls:    writes,
			want:     lifecycle.Conflict,
			wantText: "precondition",
		},
		{
			name:     "410",
			response: statusHandler(410, metav1.StatusReasonExpired, "too old resource version", nil),
			calls:    all,
			want:     lifecycle.Conflict,
		},
		{
			name:     "422",
			response: statusHandler(422, metav1.StatusReasonInvalid, "spec.taints: Invalid value", nil),
			calls:    writes,
			want:     lifecycle.Invalid,
			wantText: "spec.taints",
		},
		{
			name:     "400",
			response: statusHandler(400, metav1.StatusReasonBadRequest, "unable to parse the selector", nil),
			calls:    all,
			want:     lifecycle.Invalid,
			wantText: "selector",
		},
		{
			name:     "405",
			response: statusHandler(405, metav1.StatusReasonMethodNotAllowed, "not allowed", nil),
			calls:    all,
			want:     lifecycle.Invalid,
			wantText: "not allowed",
		},
		{
			name:     "429 of the priority levels",
			response: textHandler(429, "Too many requests, please try again later."),
			calls:    all,
			want:     lifecycle.Unavailable,
			wantText: "too busy",
		},
		{
			name: "429 of a budget",
			response: statusHandler(429, metav1.StatusReasonTooManyRequests, "Cannot evict pod",
				statusDetails(policyv1.DisruptionBudgetCause, 0)),
			calls:    calls{"evict": evictPod},
			want:     lifecycle.Precondition,
			wantText: "cannot evict default/web-0: Cannot evict pod",
		},
		{
			name: "409 of a contended budget",
			response: statusHandler(409, metav1.StatusReasonConflict, "the object has been modified",
				&metav1.StatusDetails{Group: "policy", Kind: "poddisruptionbudgets", Name: "web"}),
			calls:    calls{"evict": evictPod},
			want:     lifecycle.Unavailable,
			wantText: "competing",
		},
		{
			name: "409 of another pod",
			response: statusHandler(409, metav1.StatusReasonConflict, "Precondition failed: UID in precondition",
				&metav1.StatusDetails{Kind: "Pod", Name: "web-0"}),
			calls: calls{"evict": evictPod},
			want:  lifecycle.Conflict,
		},
		{
			name: "403 of a full budget",
			response: statusHandler(403, metav1.StatusReasonForbidden, "DisruptedPods map too big",
				&metav1.StatusDetails{Group: "policy", Kind: "poddisruptionbudget", Name: "web"}),
			calls:    calls{"evict": evictPod},
			want:     lifecycle.Precondition,
			wantText: "too big",
		},
		{
			name: "403 of RBAC for budgets",
			response: statusHandler(403, metav1.StatusReasonForbidden, "poddisruptionbudgets.policy is forbidden",
				&metav1.StatusDetails{Group: "policy", Kind: "poddisruptionbudgets"}),
			calls: calls{"evict": evictPod},
			want:  lifecycle.Denied,
		},
		{
			name: "429 with the cause of a budget, not of an eviction",
			response: statusHandler(429, metav1.StatusReasonTooManyRequests, "odd",
				statusDetails(policyv1.DisruptionBudgetCause, 0)),
			calls:    calls{"delete pod": deletePod},
			want:     lifecycle.Unavailable,
			wantText: "too busy",
		},
		{
			name: "500 of two budgets",
			response: statusHandler(500, metav1.StatusReasonInternalError,
				"This pod has more than one PodDisruptionBudget, "+
					"which the eviction subresource does not support.", nil),
			calls:    calls{"evict": evictPod},
			want:     lifecycle.Precondition,
			wantText: "more than one",
		},
		{
			name: "403 in a terminating namespace",
			response: statusHandler(403, metav1.StatusReasonForbidden, "unable to create new content",
				statusDetails(corev1.NamespaceTerminatingCause, 0)),
			calls:    calls{"evict": evictPod},
			want:     lifecycle.Unavailable,
			wantText: "namespace",
		},
		{
			name:     "500 for a read",
			response: statusHandler(500, metav1.StatusReasonInternalError, "etcdserver: leader changed", nil),
			calls:    reads,
			want:     lifecycle.Unavailable,
			wantText: "leader changed",
		},
		{
			name:     "500 for a write",
			response: statusHandler(500, metav1.StatusReasonInternalError, "etcdserver: leader changed", nil),
			calls:    writes,
			want:     lifecycle.Unknown,
			wantText: "check before",
		},
		{
			name:     "502 for a read",
			response: textHandler(502, "bad gateway"),
			calls:    reads,
			want:     lifecycle.Unavailable,
			wantText: "502",
		},
		{
			name:     "502 for a write",
			response: textHandler(502, "bad gateway"),
			calls:    writes,
			want:     lifecycle.Unknown,
			wantText: "502",
		},
		{
			name:     "503 for a read",
			response: statusHandler(503, metav1.StatusReasonServiceUnavailable, "apiserver is shutting down", nil),
			calls:    reads,
			want:     lifecycle.Unavailable,
			wantText: "shutting down",
		},
		{
			name: "503 for a write",
			response: statusHandler(503, metav1.StatusReasonServiceUnavailable,
				"apiserver is shutting down", nil),
			calls:    writes,
			want:     lifecycle.Unknown,
			wantText: "shutting down",
		},
		{
			name:     "504 for a read",
			response: statusHandler(504, metav1.StatusReasonTimeout, "request did not complete", nil),
			calls:    reads,
			want:     lifecycle.Unavailable,
		},
		{
			name:     "504 for a write",
			response: statusHandler(504, metav1.StatusReasonTimeout, "request did not complete", nil),
			calls:    writes,
			want:     lifecycle.Unknown,
		},
		{
			name:     "a login page for a read",
			response: textHandler(200, "<html>sign in</html>"),
			calls:    reads,
			want:     lifecycle.Invalid,
			wantText: "not from an API server",
		},
		{
			name:     "a login page for a write",
			response: textHandler(200, "<html>sign in</html>"),
			calls:    writes,
			want:     lifecycle.Unknown,
			wantText: "not from an API server",
		},
		{
			name:     "another service for a read",
			response: textHandler(200, `{"hello":"world"}`),
			calls: calls{
				"read": getNode, "list": listPods, "object": getObject,
			},
			want:     lifecycle.Invalid,
			wantText: "not from an API server",
		},
		{
			name:     "half a response to a read",
			response: truncatingHandler(20),
			calls:    calls{"read": getNode, "list": listPods, "object": getObject},
			want:     lifecycle.Unavailable,
			wantText: "unexpected EOF",
		},
		{
			name:     "half a response to a write",
			response: truncatingHandler(20),
			calls:    writes,
			want:     lifecycle.Unknown,
			wantText: "unexpected EOF",
		},
		{
			name:     "half an event",
			response: truncatingHandler(20),
			calls:    calls{"watch": watchPods},
			want:     lifecycle.Unavailable,
			wantText: "unexpected EOF",
		},
		{
			name:     "no response to a read",
			response: truncatingHandler(0),
			calls:    calls{"read": getNode, "list": listPods, "object": getObject},
			want:     lifecycle.Unavailable,
		},
		{
			name:     "no response to a write",
			response: func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) },
			calls:    writes,
			want:     lifecycle.Unknown,
			wantText: "EOF",
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			for name, do := range tt.calls {
				t.Run(name, func(t *testing.T) {
					_, cfg := startTestServer(t, tt.response)

					err := do(t.Context(), kubeclient.NewFromConfig(cfg))

					require.Error(t, err)
					require.Equal(t, tt.want, lifecycle.KindOf(err), "%v", err)
					require.ErrorContains(t, err, tt.wantText)
					var failure *lifecycle.Error
					require.ErrorAs(t, err, &failure)
				})
			}
		})
	}
}

func TestErrorDetails(t *testing.T) {
	refuse := statusHandler(429, metav1.StatusReasonTooManyRequests, "needs 8 healthy pods and has 8 currently",
		statusDetails(policyv1.DisruptionBudgetCause, 60))
	serveInBubble(t, refuse, overHTTP2, func(t *testing.T, cfg kubeclient.Config) {
		began := time.Now()

		err := evictPod(t.Context(), kubeclient.NewFromConfig(cfg))

		var blocked *kube.BlockedError
		require.ErrorAs(t, err, &blocked)
		require.Equal(t, &kube.BlockedError{
			Pod:        webPodRef,
			Message:    "needs 8 healthy pods and has 8 currently",
			RetryAfter: lifecycle.Duration(time.Minute),
		}, blocked)
		require.Zero(t, time.Since(began), "client-go would sleep for Retry-After")
	})

	_, cfg := startTestServer(t, statusHandler(410, metav1.StatusReasonExpired, "too old resource version: 5 (9)", nil))
	var gone *kube.GoneError
	require.ErrorAs(t, watchPods(t.Context(), kubeclient.NewFromConfig(cfg)), &gone)
	require.Equal(t, "5", gone.Version)

	var e *lifecycle.Error
	require.ErrorAs(t, getNode(t.Context(), kubeclient.NewFromConfig(cfg)), &e)
	require.Equal(t, "w1", e.Host)
}

// A write that was not sent has no effect, so its error is not Unknown.
func TestConnectionRefused(t *testing.T) {
	api := kubeclient.NewFromConfig(kubeclient.Config{
		REST: &rest.Config{Host: "http://127.0.0.1:1", Transport: newTestTransport(t)},
	})

	for name, do := range map[string]clientCall{"read": getNode, "watch": watchPods, "write": evictPod} {
		t.Run(name, func(t *testing.T) {
			err := do(t.Context(), api)
			require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "%s: %v", name, err)
		})
	}

	t.Run("canceled write", func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		cancel()

		err := patchNode(ctx, api)

		require.Equal(t, lifecycle.Canceled, lifecycle.KindOf(err), "%v", err)
		require.ErrorIs(t, err, context.Canceled)
	})
}

// A call without a response ends at its first limit. A write that was sent is Unknown.
func TestNoResponse(t *testing.T) {
	const first, later = time.Second, time.Hour
	silent := func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		<-r.Context().Done()
	}
	tests := []struct {
		name        string
		do          clientCall
		timeout     time.Duration // of the client
		cancelAfter time.Duration
		deadline    time.Duration // of the caller
		want        lifecycle.Kind
	}{
		{name: "silent read", do: getNode, timeout: first, want: lifecycle.Unavailable},
		{name: "silent watch", do: watchPods, timeout: first, want: lifecycle.Unavailable},
		{name: "silent write", do: evictPod, timeout: first, want: lifecycle.Unknown},
		{name: "canceled read", do: getNode, cancelAfter: first, want: lifecycle.Canceled},
		{name: "canceled watch", do: watchPods, cancelAfter: first, want: lifecycle.Canceled},
		{name: "canceled write", do: patchNode, cancelAfter: first, want: lifecycle.Unknown},
		{name: "read out of time", do: getNode, deadline: first, want: lifecycle.Timeout},
		{name: "watch out of time", do: watchPods, deadline: first, want: lifecycle.Timeout},
		{name: "write out of time", do: deletePod, deadline: first, want: lifecycle.Unknown},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			forEachHTTPVersion(t, silent, func(t *testing.T, cfg kubeclient.Config) {
				ctx, cancel := context.WithTimeout(t.Context(), cmp.Or(tt.deadline, later))
				defer cancel()
				time.AfterFunc(cmp.Or(tt.cancelAfter, later), cancel)
				cfg.Timeout = cmp.Or(tt.timeout, later)
				began := time.Now()

				err := tt.do(ctx, kubeclient.NewFromConfig(cfg))

				require.Equal(t, tt.want, lifecycle.KindOf(err), "%v", err)
				require.Equal(t, first, time.Since(began))
				if tt.want == lifecycle.Canceled {
					require.ErrorIs(t, err, context.Canceled)
				}
			})
		})
	}
}

// No error contains credentials, even if a proxy returns them.
func TestErrorsHaveNoCredentials(t *testing.T) {
	echo := func(code int) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			seen := r.Header.Get("Authorization")
			user, password, _ := r.BasicAuth()
			textHandler(code, "dump of your request: "+seen+" "+user+" "+password)(w, r)
		}
	}
	structured := func(w http.ResponseWriter, r *http.Request) {
		statusHandler(429, metav1.StatusReasonTooManyRequests, "no: "+r.Header.Get("Authorization"),
			statusDetails(policyv1.DisruptionBudgetCause, 0))(w, r)
	}
	const token, password = "tok-3f9a1c77", "pw-55aa77ee"

	tests := map[string]http.HandlerFunc{
		"401": echo(401), "403": echo(403), "404": echo(404), "500": echo(500), "200": echo(200), "budget": structured,
	}
	for name, response := range tests {
		t.Run(name, func(t *testing.T) {
			for _, do := range []clientCall{getNode, evictPod, watchPods, getObject} {
				srv, cfg := startTestServer(t, response)
				for _, rc := range []*rest.Config{
					{Host: srv.URL, BearerToken: token, Transport: cfg.REST.Transport},
					{Host: srv.URL, Username: "admin", Password: password, Transport: cfg.REST.Transport},
				} {
					err := do(t.Context(), kubeclient.NewFromConfig(kubeclient.Config{REST: rc}))

					require.Error(t, err, name)
					walkErrorChain(err, func(e error) {
						require.NotContains(t, e.Error(), token, name)
						require.NotContains(t, e.Error(), password, name)
					})
				}
			}
		})
	}
}

// walkErrorChain calls f for err and everything that it wraps.
func walkErrorChain(err error, f func(error)) {
	f(err)
	switch w := err.(type) { //nolint:errorlint // every level is looked at
	case interface{ Unwrap() error }:
		walkErrorChain(w.Unwrap(), f)
	case interface{ Unwrap() []error }:
		for _, e := range w.Unwrap() {
			walkErrorChain(e, f)
		}
	}
}

// Refusals by an API server that has just started are retried.
func TestServerThatHasJustStarted(t *testing.T) {
	tests := map[string]clientCall{
		"read": getNode, "list": listPods, "watch": watchPods,
		"patch": patchNode, "delete node": deleteNode, "delete pod": deletePod, "evict": evictPod,
	}
	for name, use := range tests {
		for _, code := range []int{401, 403} {
			t.Run(fmt.Sprint(name, " ", code), func(t *testing.T) {
				requests := 0
				_, cfg := startTestServer(t, func(w http.ResponseWriter, r *http.Request) {
					requests++
					if requests < 3 {
						statusHandler(code, "", "User cannot do this", nil)(w, r)
						return
					}
					textHandler(200, `{"kind":"Something"}`)(w, r)
				})

				err := use(t.Context(), kubeclient.NewFromConfig(cfg))

				if name == "watch" { // the response is not an event
					require.NotContains(t, []lifecycle.Kind{lifecycle.Denied, lifecycle.Unauthenticated},
						lifecycle.KindOf(err))
					return
				}
				require.NoError(t, err)
				require.Equal(t, 3, requests)
			})
		}
	}
}

// After Retry-After, a read is retried, and a write is not.
func TestRetryAfter(t *testing.T) {
	var calls atomic.Int32
	var pause atomic.Value
	pause.Store("1")
	busyOnce := func(w http.ResponseWriter, r *http.Request) {
		if calls.Add(1) == 1 {
			w.Header().Set("Retry-After", pause.Load().(string))
			textHandler(429, "Too many requests, please try again later.")(w, r)
			return
		}
		textHandler(200, `{"kind":"Node","apiVersion":"v1","metadata":{"name":"w1"}}`)(w, r)
	}

	serveInBubble(t, busyOnce, overHTTP2, func(t *testing.T, cfg kubeclient.Config) {
		began := time.Now()
		require.NoError(t, getNode(t.Context(), kubeclient.NewFromConfig(cfg)))
		require.EqualValues(t, 2, calls.Load())
		require.Equal(t, time.Second, time.Since(began))

		calls.Store(0)
		require.ErrorIs(t, evictPod(t.Context(), kubeclient.NewFromConfig(cfg)), lifecycle.Unavailable)
		require.EqualValues(t, 1, calls.Load())

		calls.Store(0)
		pause.Store("60")
		cfg.Timeout = 50 * time.Second
		began = time.Now()
		require.ErrorContains(t, getNode(t.Context(), kubeclient.NewFromConfig(cfg)), "too busy",
			"the response is returned when there is no time to wait")
		require.Zero(t, time.Since(began))
	})
}

func TestOnlyAnAuthorizersDenialPointsToRBAC(t *testing.T) {
	tests := map[string]struct {
		message      string
		pointsToRBAC bool
	}{
		"RBAC":    {`pods is forbidden: User "ops" cannot create resource "pods" in API group ""`, true},
		"quota":   {`pods "probe" is forbidden: failed quota: default: must specify limits.cpu`, false},
		"webhook": {`admission webhook "validation.gatekeeper.sh" denied the request: bad registry`, false},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			_, cfg := startTestServer(t, statusHandler(403, metav1.StatusReasonForbidden, tt.message, nil))
			pod := kube.ObjectQuery{Version: "v1", Resource: "pods", Namespace: "a", Name: "probe"}

			err := kubeclient.NewFromConfig(cfg).CreateObject(t.Context(), pod, []byte(`{"metadata":{"name":"probe"}}`))

			require.ErrorIs(t, err, lifecycle.Denied)
			require.Equal(t, tt.pointsToRBAC, strings.Contains(err.Error(), "RBAC"), err)
		})
	}
}
