package itest_test

import (
	"encoding/json"
	"encoding/pem"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	admissionv1 "k8s.io/api/admission/v1"
	registrationv1 "k8s.io/api/admissionregistration/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// denyAdmission responds with 409, which a client must not mistake for a name that is taken.
func denyAdmission(w http.ResponseWriter, r *http.Request) {
	var review admissionv1.AdmissionReview
	if err := json.NewDecoder(r.Body).Decode(&review); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	review.Response = &admissionv1.AdmissionResponse{
		UID: review.Request.UID, Result: &metav1.Status{Code: http.StatusConflict, Message: "protected"},
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(review)
}

// testDryRuns shows that RBAC and admission control judge each dry run of a Node's replacement,
// including the creation of a Node that still exists.
func (s *apiServer) testDryRuns(t *testing.T) {
	ctx := t.Context()
	api := s.newClient(t, "restricted")
	const name = "dry-runs"
	node := kube.Node{Meta: kube.Meta{Name: name}, Unschedulable: true, Capacity: map[string]string{"pods": "110"}}
	require.NoError(t, api.CreateNode(ctx, node))
	created, err := s.admin.CoreV1().Nodes().Get(ctx, name, metav1.GetOptions{})
	require.NoError(t, err)
	require.EqualValues(t, 110, created.Status.Allocatable.Pods().Value(), "kubelets admit pods against this value")

	pod := kube.Pod{Meta: kube.Meta{Namespace: "kubetest", Name: name}, Node: name, Phase: kube.Running}
	require.NoError(t, s.addPod(ctx, pod))
	snapshot, err := kube.SnapshotNode(ctx, api, name)
	require.NoError(t, err)

	require.NoError(t, kube.CheckMayReplaceNode(ctx, api, snapshot))
	require.ErrorIs(t, kube.CheckMayReplaceNode(ctx, s.newClient(t, "nobody"), snapshot), lifecycle.Denied)

	server := httptest.NewTLSServer(http.HandlerFunc(denyAdmission))
	defer server.Close()
	authority := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	webhooks := s.admin.AdmissionregistrationV1().ValidatingWebhookConfigurations()

	// The webhook denies each of these requests in turn.
	requests := []struct {
		operation registrationv1.OperationType
		resource  string
	}{{"CREATE", "nodes"}, {"UPDATE", "nodes"}, {"DELETE", "nodes"}, {"DELETE", "pods"}}
	for _, denied := range requests {
		_, err := webhooks.Create(ctx, &registrationv1.ValidatingWebhookConfiguration{
			ObjectMeta: metav1.ObjectMeta{Name: name},
			Webhooks: []registrationv1.ValidatingWebhook{{
				Name: "deny.example.com", AdmissionReviewVersions: []string{"v1"},
				SideEffects:  new(registrationv1.SideEffectClassNone),
				ClientConfig: registrationv1.WebhookClientConfig{URL: &server.URL, CABundle: authority},
				Rules: []registrationv1.RuleWithOperations{{
					Operations: []registrationv1.OperationType{denied.operation},
					Rule: registrationv1.Rule{
						APIGroups: []string{""}, APIVersions: []string{"v1"}, Resources: []string{denied.resource},
					},
				}},
			}},
		}, metav1.CreateOptions{})
		require.NoError(t, err)
		require.Eventually(t, func() bool {
			return lifecycle.KindOf(kube.CheckMayReplaceNode(ctx, api, snapshot)) == lifecycle.Denied
		}, patience, 50*time.Millisecond, "%v", denied)

		require.NoError(t, webhooks.Delete(ctx, name, metav1.DeleteOptions{}))
		require.Eventually(t, func() bool { return kube.CheckMayReplaceNode(ctx, api, snapshot) == nil },
			patience, 50*time.Millisecond)
	}

	require.NoError(t, api.DeletePod(ctx, pod.Ref(), new(time.Duration)))
	require.NoError(t, api.DeleteNode(ctx, name, snapshot.UID))
}
