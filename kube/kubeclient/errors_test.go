package kubeclient_test

import (
	"context"
	"encoding/json"
	"io"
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

// statusHandler responds with a Status, as the API server does.
func statusHandler(
	code int, reason metav1.StatusReason, message string, details *metav1.StatusDetails,
) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(code)
		_ = json.NewEncoder(w).Encode(metav1.Status{
			TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "Status"}, Status: metav1.StatusFailure,
			Code: int32(code), Reason: reason, Message: message, Details: details,
		})
	}
}

func textHandler(code int, body string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/plain")
		w.WriteHeader(code)
		_, _ = io.WriteString(w, body)
	}
}

func statusDetails(cause metav1.CauseType, retryAfter int32) *metav1.StatusDetails {
	return &metav1.StatusDetails{RetryAfterSeconds: retryAfter, Causes: []metav1.StatusCause{{Type: cause}}}
}

// truncatingHandler responds with n bytes of an object, and closes the connection.
func truncatingHandler(n int) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		w.Header().Set("Content-Length", "1000")
		_, _ = io.WriteString(w, `{"kind":"Node","apiVersion":"v1"`[:n])
		if n > 0 {
			_ = http.NewResponseController(w).Flush()
		}
		panic(http.ErrAbortHandler)
	}
}

type clientCall func(context.Context, kube.API) error

var (
	read clientCall = func(ctx context.Context, c kube.API) error {
		_, err := c.Node(ctx, "w1")
		return err
	}
	listAllPages clientCall = func(ctx context.Context, c kube.API) error {
		_, err := c.Pods(ctx, kube.PodQuery{})
		return err
	}
	convertObject clientCall = func(ctx context.Context, c kube.API) error {
		_, err := c.Objects(ctx, kube.ObjectQuery{Version: "v1", Resource: "configmaps", Namespace: "a", Name: "b"})
		return err
	}
	patch clientCall = func(ctx context.Context, c kube.API) error {
		_, err := c.PatchNode(ctx, "w1", kube.NodePatch{Version: "7", Unschedulable: ptrTo(true)})
		return err
	}
	remove clientCall = func(ctx context.Context, c kube.API) error { return c.DeleteNode(ctx, "w1", "u-9") }
	end    clientCall = func(ctx context.Context, c kube.API) error {
		return c.DeletePod(ctx, webPodRef, zeroGrace)
	}
	evict clientCall = func(ctx context.Context, c kube.API) error { return c.Evict(ctx, webPodRef, nil) }
	watch clientCall = func(ctx context.Context, c kube.API) error {
		return c.WatchPods(ctx, kube.PodQuery{Node: "w1"}, "5", func(kube.PodChange) error { return nil })
	}
)

// Each response of the server has the right error kind.
func TestErrorKinds(t *testing.T) {
	type uses map[string]clientCall
	reads, writes := uses{"read": read, "list": listAllPages, "object": convertObject, "watch": watch}, uses{
		"patch": patch, "remove": remove, "end": end, "evict": evict,
	}
	all := uses{
		"read": read, "list": listAllPages, "object": convertObject, "watch": watch, "patch": patch, "remove": remove,
		"end": end, "evict": evict,
	}
	for _, tt := range []struct {
		name     string
		response http.HandlerFunc
		uses     uses
		want     lifecycle.Kind
		say      string
	}{
		{
			"401", statusHandler(401, metav1.StatusReasonUnauthorized, "Unauthorized", nil), all,
			lifecycle.Unauthenticated, "renew",
		},
		{
			"403", statusHandler(403, metav1.StatusReasonForbidden, "pods is forbidden", nil), all, lifecycle.Denied,
			"pods is forbidden",
		},
		{"403 of a proxy", textHandler(403, "no"), all, lifecycle.Denied, "ClusterRole"},
		{"404", statusHandler(404, metav1.StatusReasonNotFound, `nodes "w1" not found`,
			&metav1.StatusDetails{Name: "w1", Kind: "nodes"}),
			all, lifecycle.NotFound, "not found"},
		{"404 without a Status", textHandler(404, "404 page not found"),
			uses{"read": read, "list": listAllPages, "watch": watch, "patch": patch,
				"remove": remove, "end": end, "evict": evict}, lifecycle.Invalid, "check the address"},
		{
			"404 of a resource that is not served", textHandler(404, "404 page not found"),
			uses{"object": convertObject}, lifecycle.NotFound, "configmaps",
		},
		{"409", statusHandler(409, metav1.StatusReasonConflict,
			"the UID in the precondition (u-1) does not match", nil), writes,
			lifecycle.Conflict, "precondition"},
		{
			"410", statusHandler(410, metav1.StatusReasonExpired, "too old resource version", nil), all,
			lifecycle.Conflict, "",
		},
		{
			"422", statusHandler(422, metav1.StatusReasonInvalid, "spec.taints: Invalid value", nil), writes,
			lifecycle.Invalid, "spec.taints",
		},
		{
			"400", statusHandler(400, metav1.StatusReasonBadRequest, "unable to parse the selector", nil), all,
			lifecycle.Invalid, "selector",
		},
		{
			"405", statusHandler(405, metav1.StatusReasonMethodNotAllowed, "not allowed", nil), all, lifecycle.Invalid,
			"not allowed",
		},
		{
			"429 of the priority levels", textHandler(429, "Too many requests, please try again later."), all,
			lifecycle.Unavailable, "too busy",
		},
		{"429 of a budget", statusHandler(429, metav1.StatusReasonTooManyRequests, "Cannot evict pod",
			statusDetails(policyv1.DisruptionBudgetCause, 0)),
			uses{"evict": evict}, lifecycle.Precondition, "cannot evict default/web-0: Cannot evict pod"},
		{"429 with the cause of a budget, not of an eviction",
			statusHandler(429, metav1.StatusReasonTooManyRequests, "odd",
				statusDetails(policyv1.DisruptionBudgetCause, 0)), uses{"end": end}, lifecycle.Unavailable, "too busy"},
		{"500 of two budgets", statusHandler(500, metav1.StatusReasonInternalError,
			"This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.", nil),
			uses{"evict": evict}, lifecycle.Precondition, "more than one"},
		{"403 in a namespace that ends",
			statusHandler(403, metav1.StatusReasonForbidden, "unable to create new content",
				statusDetails(corev1.NamespaceTerminatingCause, 0)), uses{"evict": evict},
			lifecycle.Unavailable, "namespace"},
		{"500 for a read", statusHandler(500, metav1.StatusReasonInternalError, "etcdserver: leader changed", nil),
			reads,
			lifecycle.Unavailable, "leader changed"},
		{"500 for a write", statusHandler(500, metav1.StatusReasonInternalError, "etcdserver: leader changed", nil),
			writes,
			lifecycle.Unknown, "check before"},
		{"502 for a read", textHandler(502, "bad gateway"), reads, lifecycle.Unavailable, "502"},
		{"502 for a write", textHandler(502, "bad gateway"), writes, lifecycle.Unknown, "502"},
		{"503 for a read", statusHandler(503, metav1.StatusReasonServiceUnavailable, "apiserver is shutting down", nil),
			reads,
			lifecycle.Unavailable, "shutting down"},
		{"503 for a write", statusHandler(503, metav1.StatusReasonServiceUnavailable,
			"apiserver is shutting down", nil), writes,
			lifecycle.Unknown, "shutting down"},
		{
			"504 for a read", statusHandler(504, metav1.StatusReasonTimeout, "request did not complete", nil), reads,
			lifecycle.Unavailable, "",
		},
		{
			"504 for a write", statusHandler(504, metav1.StatusReasonTimeout, "request did not complete", nil), writes,
			lifecycle.Unknown, "",
		},
		{
			"a page of login for a read", textHandler(200, "<html>sign in</html>"), reads, lifecycle.Invalid,
			"not from an API server",
		},
		{
			"a page of login for a write", textHandler(200, "<html>sign in</html>"), writes, lifecycle.Unknown,
			"not from an API server",
		},
		{"another service for a read", textHandler(200, `{"hello":"world"}`), uses{
			"read": read, "list": listAllPages, "object": convertObject,
		},
			lifecycle.Invalid, "not from an API server"},
		{
			"half a response to a read", truncatingHandler(20), uses{"read": read, "list": listAllPages,
				"object": convertObject}, lifecycle.Unavailable, "unexpected EOF",
		},
		{"half a response to a write", truncatingHandler(20), writes, lifecycle.Unknown, "unexpected EOF"},
		{"half an event", truncatingHandler(20), uses{"watch": watch}, lifecycle.Unavailable, "unexpected EOF"},
		{
			"no response to a read", truncatingHandler(0),
			uses{"read": read, "list": listAllPages, "object": convertObject}, lifecycle.Unavailable, "",
		},
		{
			"no response to a write", func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }, writes,
			lifecycle.Unknown, "EOF",
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			for name, do := range tt.uses {
				_, cfg := startTestServer(t, tt.response)
				err := do(t.Context(), kubeclient.NewFromConfig(cfg))
				require.Error(t, err, name)
				require.Equal(t, tt.want, lifecycle.KindOf(err), "%s: %v", name, err)
				require.ErrorContains(t, err, tt.say, name)
				var failure *lifecycle.Error
				require.ErrorAs(t, err, &failure)
			}
		})
	}
}

func TestErrorDetails(t *testing.T) {
	refuse := statusHandler(429, metav1.StatusReasonTooManyRequests, "needs 8 healthy pods and has 8 currently",
		statusDetails(policyv1.DisruptionBudgetCause, 60))
	serveInBubble(t, refuse, overHTTP2, func(t *testing.T, cfg kubeclient.Config) {
		began := time.Now()
		err := evict(t.Context(), kubeclient.NewFromConfig(cfg))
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
	require.ErrorAs(t, watch(t.Context(), kubeclient.NewFromConfig(cfg)), &gone)
	require.Equal(t, "5", gone.Version)

	var e *lifecycle.Error
	require.ErrorAs(t, read(t.Context(), kubeclient.NewFromConfig(cfg)), &e)
	require.Equal(t, "w1", e.Host)
}

// A write that was not sent has no effect, so its error is not Unknown.
func TestConnectionRefused(t *testing.T) {
	c := kubeclient.NewFromConfig(kubeclient.Config{
		REST: &rest.Config{Host: "http://127.0.0.1:1", Transport: newTestTransport(t)},
	})
	for name, do := range map[string]clientCall{"read": read, "watch": watch, "write": evict} {
		err := do(t.Context(), c)
		require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "%s: %v", name, err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	err := patch(ctx, c)
	require.Equal(t, lifecycle.Canceled, lifecycle.KindOf(err), "%v", err)
	require.ErrorIs(t, err, context.Canceled)
}

// A call without a response ends at its first limit. A write that was sent is Unknown.
func TestNoResponse(t *testing.T) {
	const first, later = time.Second, time.Hour
	silent := func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		<-r.Context().Done()
	}
	for _, tt := range []struct {
		name        string
		do          clientCall
		timeout     time.Duration // of the client
		cancelAfter time.Duration
		deadline    time.Duration // of the caller
		want        lifecycle.Kind
	}{
		{"silent read", read, first, later, later, lifecycle.Unavailable},
		{"silent watch", watch, first, later, later, lifecycle.Unavailable},
		{"silent write", evict, first, later, later, lifecycle.Unknown},
		{"stopped read", read, later, first, later, lifecycle.Canceled},
		{"stopped watch", watch, later, first, later, lifecycle.Canceled},
		{"stopped write", patch, later, first, later, lifecycle.Unknown},
		{"read out of time", read, later, later, first, lifecycle.Timeout},
		{"watch out of time", watch, later, later, first, lifecycle.Timeout},
		{"write out of time", end, later, later, first, lifecycle.Unknown},
	} {
		t.Run(tt.name, func(t *testing.T) {
			forEachHTTPVersion(t, silent, func(t *testing.T, cfg kubeclient.Config) {
				ctx, cancel := context.WithTimeout(t.Context(), tt.deadline)
				defer cancel()
				time.AfterFunc(tt.cancelAfter, cancel)
				cfg.Timeout = tt.timeout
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
	for name, response := range map[string]http.HandlerFunc{
		"401": echo(401), "403": echo(403), "404": echo(404), "500": echo(500), "200": echo(200), "budget": structured,
	} {
		for _, do := range []clientCall{read, evict, watch, convertObject} {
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
	for name, use := range map[string]clientCall{
		"read": read, "list": listAllPages, "watch": watch, "patch": patch, "remove": remove, "end": end,
		"evict": evict,
	} {
		for _, code := range []int{401, 403} {
			asked := 0
			_, cfg := startTestServer(t, func(w http.ResponseWriter, r *http.Request) {
				if asked++; asked < 3 {
					statusHandler(code, "", "User cannot do this", nil)(w, r)
					return
				}
				textHandler(200, `{"kind":"Something"}`)(w, r)
			})
			err := use(t.Context(), kubeclient.NewFromConfig(cfg))
			if name == "watch" { // the response is not an event
				require.NotContains(t, []lifecycle.Kind{lifecycle.Denied, lifecycle.Unauthenticated},
					lifecycle.KindOf(err))
				continue
			}
			require.NoError(t, err, "%s %d", name, code)
			require.Equal(t, 3, asked)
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
		require.NoError(t, read(t.Context(), kubeclient.NewFromConfig(cfg)))
		require.EqualValues(t, 2, calls.Load())
		require.Equal(t, time.Second, time.Since(began))

		calls.Store(0)
		require.ErrorIs(t, evict(t.Context(), kubeclient.NewFromConfig(cfg)), lifecycle.Unavailable)
		require.EqualValues(t, 1, calls.Load())

		calls.Store(0)
		pause.Store("60")
		cfg.Timeout = 50 * time.Second
		began = time.Now()
		require.ErrorContains(t, read(t.Context(), kubeclient.NewFromConfig(cfg)), "too busy",
			"the response is told when there is no time to wait")
		require.Zero(t, time.Since(began))
	})
}

func TestOnlyAnAuthorizersDenialPointsToRBAC(t *testing.T) {
	for name, tt := range map[string]struct {
		message      string
		pointsToRBAC bool
	}{
		"RBAC":    {`pods is forbidden: User "ops" cannot create resource "pods" in API group ""`, true},
		"quota":   {`pods "probe" is forbidden: failed quota: default: must specify limits.cpu`, false},
		"webhook": {`admission webhook "validation.gatekeeper.sh" denied the request: bad registry`, false},
	} {
		t.Run(name, func(t *testing.T) {
			_, cfg := startTestServer(t, statusHandler(403, metav1.StatusReasonForbidden, tt.message, nil))
			pod := kube.ObjectQuery{Version: "v1", Resource: "pods", Namespace: "a", Name: "probe"}

			err := kubeclient.NewFromConfig(cfg).CreateObject(t.Context(), pod, []byte(`{"metadata":{"name":"probe"}}`))

			require.ErrorIs(t, err, lifecycle.Denied)
			require.Equal(t, tt.pointsToRBAC, strings.Contains(err.Error(), "RBAC"), err)
		})
	}
}
