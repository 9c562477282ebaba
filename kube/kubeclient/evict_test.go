package kubeclient_test

import (
	"encoding/json"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/kube/kubeclient"
)

// Kubernetes 1.20, which CSM 1.2 has, knows neither evictions nor disruption budgets of policy/v1.
// The refusal is recorded from 1.20.3; internal/test/itest runs the whole suite on that server.
func TestKubernetesBeforeV1Policies(t *testing.T) {
	const (
		resourceList = `{"kind":"APIResourceList","groupVersion":"v1",` +
			`"resources":[{"name":"pods/eviction","group":"policy","version":"v1beta1","kind":"Eviction"}]}`
		budgetList = `{"kind":"PodDisruptionBudgetList","apiVersion":"policy/v1beta1","metadata":{},` +
			`"items":[{"metadata":{"name":"none"},"spec":{"selector":{}}}]}`
		refusal = `{"kind":"Status","apiVersion":"v1","status":"Failure","reason":"BadRequest","code":400,` +
			`"message":"Eviction in version \"v1\" cannot be handled as a Eviction: no kind \"Eviction\" is ` +
			`registered for version \"policy/v1\" in scheme \"k8s.io/kubernetes/pkg/api/legacyscheme/scheme.go:30\""}`
	)
	var requests []string
	_, cfg := startTestServer(t, func(w http.ResponseWriter, r *http.Request) {
		var body struct{ APIVersion string }
		_ = json.NewDecoder(r.Body).Decode(&body)
		requests = append(requests, r.Method+" "+r.URL.Path+" "+body.APIVersion)

		switch {
		case r.URL.Path == "/api/v1":
			textHandler(200, resourceList)(w, r)
		case r.URL.Path == "/apis/policy/v1beta1/poddisruptionbudgets":
			textHandler(200, budgetList)(w, r)
		case r.Method == http.MethodGet:
			textHandler(404, "404 page not found\n")(w, r)
		case body.APIVersion == "policy/v1beta1":
			textHandler(201, `{"kind":"Status","apiVersion":"v1","status":"Success"}`)(w, r)
		default:
			textHandler(400, refusal)(w, r)
		}
	})
	api := kubeclient.NewFromConfig(cfg)

	require.NoError(t, api.Evict(t.Context(), webPodRef, nil))
	require.NoError(t, api.Evict(t.Context(), webPodRef, nil))
	const eviction = "POST /api/v1/namespaces/default/pods/web-0/eviction policy/"
	require.Equal(t, []string{eviction + "v1", "GET /api/v1 ", eviction + "v1beta1", eviction + "v1beta1"}, requests)

	budgets, err := api.Budgets(t.Context(), "")
	require.NoError(t, err)
	require.Equal(t, []kube.PodDisruptionBudget{{Meta: kube.Meta{Name: "none"}}}, budgets,
		"an empty selector of v1beta1 selects nothing")
}
