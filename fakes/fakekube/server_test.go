package fakekube_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakekube"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/kube"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// newTestCluster returns a cluster with some pods.
func newTestCluster(t *testing.T) *fakes.Cluster {
	t.Helper()
	cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 3})
	admin := cluster.Kubernetes()
	admin.AddWorkload(memkube.Workload{
		Kind: "Deployment", Namespace: "services", Name: "web", Replicas: 4, Grace: time.Second,
		StopTime: time.Millisecond,
	})
	admin.AddWorkload(memkube.Workload{
		Kind: "StatefulSet", Namespace: "services", Name: "db", Replicas: 3, Grace: time.Second,
		StopTime: time.Millisecond, On: []string{"ncn-w001", "ncn-w002", "ncn-w003"},
	})
	return cluster
}

// sendRequest sends one request straight to the handler, without a network.
func sendRequest(h http.Handler, method, path, body string, header ...string) *httptest.ResponseRecorder {
	req := httptest.NewRequestWithContext(context.Background(), method, path, strings.NewReader(body))
	for i := 0; i+1 < len(header); i += 2 {
		req.Header.Set(header[i], header[i+1])
	}
	w := httptest.NewRecorder()
	h.ServeHTTP(w, req)
	return w
}

func TestContentNegotiation(t *testing.T) {
	h := fakekube.New(fakekube.Config{Cluster: newTestCluster(t)})
	const proto, table = "application/vnd.kubernetes.protobuf", "application/json;as=Table;v=v1;g=meta.k8s.io"

	tests := []struct {
		accept string
		status int
		kind   string
	}{
		{status: 200, kind: "NodeList"},
		{accept: "*/*", status: 200, kind: "NodeList"},
		{accept: proto + ",application/json", status: 200, kind: "NodeList"},
		{accept: proto, status: 406, kind: "Status"},
		{accept: "application/yaml", status: 406, kind: "Status"},
		{accept: table + ",application/json", status: 200, kind: "Table"},
		{
			accept: "application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/json",
			status: 200,
			kind:   "NodeList",
		},
		{
			accept: "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io",
			status: 406,
			kind:   "Status",
		},
	}
	for _, tt := range tests {
		t.Run("Accept: "+tt.accept, func(t *testing.T) {
			response := sendRequest(h, "GET", "/api/v1/nodes", "", "Accept", tt.accept)

			require.Equal(t, tt.status, response.Code)
			require.Equal(t, tt.kind, responseKind(t, response))
			require.Equal(t, "application/json", response.Header().Get("Content-Type"))
		})
	}

	writes := map[string]string{
		"/api/v1/nodes/ncn-w001":                                 "PATCH",
		"/api/v1/namespaces/services/pods/db-0/eviction":         "POST",
		"/api/v1/namespaces/services/pods/db-0":                  "DELETE",
		"/apis/authorization.k8s.io/v1/selfsubjectaccessreviews": "POST",
	}
	for path, method := range writes {
		t.Run("YAML body for "+path, func(t *testing.T) {
			response := sendRequest(h, method, path, "a: b", "Content-Type", "application/yaml")

			require.Equal(t, 415, response.Code)
			require.Equal(t, "Status", responseKind(t, response))
		})
	}

	unknownPaths := []string{
		"/api/v2/nodes", "/apis/example.com/v1/jobs", "/apis/example.com", "/",
		"/api/v1/namespaces/services/pods/db-0/log",
	}
	for _, path := range unknownPaths {
		t.Run("unknown path "+path, func(t *testing.T) {
			require.Equal(t, 404, sendRequest(h, "GET", path, "").Code)
		})
	}

	t.Run("body above 3 MiB", func(t *testing.T) {
		body := strings.Repeat("x", 4<<20)

		response := sendRequest(h, "PATCH", "/api/v1/nodes/ncn-w001", body,
			"Content-Type", "application/merge-patch+json")

		require.Equal(t, 413, response.Code)
	})

	t.Run("health endpoint", func(t *testing.T) {
		require.Equal(t, "ok", sendRequest(h, "GET", "/readyz", "").Body.String())
	})

	t.Run("no cluster", func(t *testing.T) {
		require.Equal(t, 500, sendRequest(fakekube.New(fakekube.Config{}), "GET", "/api/v1/nodes", "").Code)
	})
}

func responseKind(t *testing.T, response *httptest.ResponseRecorder) string {
	t.Helper()
	var o metav1.TypeMeta
	require.NoError(t, json.Unmarshal(response.Body.Bytes(), &o), response.Body)
	return o.Kind
}

// The server returns the Tables that kubectl get prints.
func TestTables(t *testing.T) {
	cluster := newTestCluster(t)
	cluster.Kubernetes().Cordon("ncn-w001", "root")
	h := fakekube.New(fakekube.Config{Cluster: cluster})
	read := func(path string) (heads []string, rows map[string][]any) {
		response := sendRequest(h, "GET", path, "", "Accept", "application/json;as=Table;v=v1;g=meta.k8s.io")
		require.Equal(t, 200, response.Code)
		var table metav1.Table
		require.NoError(t, json.Unmarshal(response.Body.Bytes(), &table))

		rows = map[string][]any{}
		for _, c := range table.ColumnDefinitions {
			heads = append(heads, c.Name)
		}
		for _, r := range table.Rows {
			require.Len(t, r.Cells, len(heads))
			rows[fmt.Sprint(r.Cells[0])] = r.Cells
			var object metav1.PartialObjectMetadata
			require.NoError(t, json.Unmarshal(r.Object.Raw, &object))
			require.Equal(t, r.Cells[0], object.Name)
		}
		return heads, rows
	}

	heads, rows := read("/api/v1/nodes")
	require.Empty(t, cmp.Diff([]string{
		"Name", "Status", "Roles", "Age", "Version", "Internal-IP", "External-IP", "OS-Image", "Kernel-Version",
		"Container-Runtime",
	}, heads))
	require.Equal(t, "Ready,SchedulingDisabled", rows["ncn-w001"][1])
	require.Equal(t, "Ready", rows["ncn-w002"][1])

	heads, rows = read("/api/v1/namespaces/services/pods")
	require.Equal(t, "Node", heads[6])
	require.Equal(t, "1/1", rows["db-0"][1])
	require.Equal(t, "ncn-w001", rows["db-0"][6])

	_, rows = read("/api/v1/namespaces/services/pods/db-0")
	require.Len(t, rows, 1)

	_, rows = read("/apis/apps/v1/statefulsets")
	require.Contains(t, rows, "db")
}

func TestAccessReview(t *testing.T) {
	h := fakekube.New(fakekube.Config{Cluster: newTestCluster(t), Allow: func(verb, _, resource, _, _ string) bool {
		return resource == "selfsubjectaccessreviews" || verb == "get"
	}})

	for verb, want := range map[string]bool{"get": true, "delete": false} {
		t.Run(verb, func(t *testing.T) {
			const path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews"
			body := fmt.Sprintf(`{"kind":"SelfSubjectAccessReview","apiVersion":"authorization.k8s.io/v1",`+
				`"spec":{"resourceAttributes":{"verb":%q,"resource":"pods"}}}`, verb)

			response := sendRequest(h, "POST", path, body, "Content-Type", "application/json")

			require.Equal(t, 201, response.Code)
			var review struct{ Status struct{ Allowed bool } }
			require.NoError(t, json.Unmarshal(response.Body.Bytes(), &review))
			require.Equal(t, want, review.Status.Allowed, verb)
		})
	}
}

// OnEvent receives every request, with its verb and resource.
func TestOnEvent(t *testing.T) {
	var seen []string
	h := fakekube.New(fakekube.Config{Cluster: newTestCluster(t), OnEvent: func(e fakekube.Event) {
		seen = append(seen, fmt.Sprint(e.Method, " ", e.Path, " ", e.Verb, " ", e.Resource, " ", e.Status, " ", e.Body))
	}})

	sendRequest(h, "GET", "/api/v1/pods?limit=1", "")
	sendRequest(h, "POST", "/api/v1/namespaces/services/pods/none/eviction", `{"kind":"Eviction"}`, "Content-Type",
		"application/json")
	sendRequest(h, "GET", "/apis", "")

	require.Empty(t, cmp.Diff([]string{
		"GET /api/v1/pods?limit=1 list pods 200 ",
		`POST /api/v1/namespaces/services/pods/none/eviction create pods/eviction 400 {"kind":"Eviction"}`,
		"GET /apis   200 ",
	}, seen))
}

// A list of 10,000 pods takes well under a second the first time, and less when the pods are
// cached.
func BenchmarkList(b *testing.B) {
	cluster := fakes.New(fakes.Layout{Masters: 1, Workers: 20})
	for i := range 10_000 {
		cluster.Kubernetes().AddPod(kube.Pod{
			Meta: kube.Meta{Namespace: "many", Name: fmt.Sprintf("p-%05d", i)}, Node: fmt.Sprintf("ncn-w%03d", 1+i%20),
		})
	}
	h := fakekube.New(fakekube.Config{Cluster: cluster})

	for b.Loop() {
		sendRequest(h, "GET", "/api/v1/pods", "")
	}
}

// A rebuild creates the replacement Node before its kubelet starts.
func TestTableListsANodeWithoutAddresses(t *testing.T) {
	cluster := newTestCluster(t)
	cluster.Kubernetes().ChangeNode("ncn-w001", func(n *kube.Node) { n.BootID, n.KubeletVersion = "", "" })
	h := fakekube.New(fakekube.Config{Cluster: cluster})

	response := sendRequest(h, "GET", "/api/v1/nodes", "", "Accept", "application/json;as=Table;v=v1;g=meta.k8s.io")

	require.Equal(t, 200, response.Code)
	require.Contains(t, response.Body.String(), "ncn-w001")
}
