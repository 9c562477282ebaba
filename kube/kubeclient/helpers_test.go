package kubeclient_test

import (
	"context"
	"encoding/json"
	"io"
	"net/http"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/ncnkit/lifecycle/kube"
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

// A clientCall calls one method of the client with valid arguments.
type clientCall func(context.Context, kube.API) error

func getNode(ctx context.Context, api kube.API) error {
	_, err := api.Node(ctx, "w1")
	return err
}

func listPods(ctx context.Context, api kube.API) error {
	_, err := api.Pods(ctx, kube.PodQuery{})
	return err
}

func getObject(ctx context.Context, api kube.API) error {
	_, err := api.Objects(ctx, kube.ObjectQuery{Version: "v1", Resource: "configmaps", Namespace: "a", Name: "b"})
	return err
}

func watchPods(ctx context.Context, api kube.API) error {
	return api.WatchPods(ctx, kube.PodQuery{Node: "w1"}, "5", func(kube.PodChange) error { return nil })
}

func patchNode(ctx context.Context, api kube.API) error {
	_, err := api.PatchNode(ctx, "w1", kube.NodePatch{Version: "7", Unschedulable: new(true)})
	return err
}

func deleteNode(ctx context.Context, api kube.API) error { return api.DeleteNode(ctx, "w1", "u-9") }
func deletePod(ctx context.Context, api kube.API) error {
	return api.DeletePod(ctx, webPodRef, zeroGrace)
}
func evictPod(ctx context.Context, api kube.API) error { return api.Evict(ctx, webPodRef, nil) }
