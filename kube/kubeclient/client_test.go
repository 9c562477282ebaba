package kubeclient_test

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
	"k8s.io/client-go/rest"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/kube/kubeclient"
)

// recordedRequest is a request as it arrived.
type recordedRequest struct{ Line, Type, Body string }

// requestRecorder responds to every request with a matching object, and records the requests.
type requestRecorder struct {
	mu   sync.Mutex
	seen []recordedRequest
}

func (rec *requestRecorder) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	rec.mu.Lock()
	defer rec.mu.Unlock()
	rec.seen = append(rec.seen, recordedRequest{
		r.Method + " " + r.URL.RequestURI(), r.Header.Get("Content-Type"), string(body),
	})
	w.Header().Set("Content-Type", "application/json")
	_, _ = io.WriteString(w, `{"kind":"Something","apiVersion":"v1","metadata":{"name":"x"}}`)
}

// Each method sends the right request.
func TestRequests(t *testing.T) {
	rec := &requestRecorder{}
	_, cfg := startTestServer(t, rec.ServeHTTP)
	api := kubeclient.NewFromConfig(cfg)
	ctx := t.Context()

	tests := []struct {
		name string
		do   func() error
		want recordedRequest
	}{
		{
			name: "node",
			do:   func() error { _, err := api.Node(ctx, "w1"); return err },
			want: recordedRequest{Line: "GET /api/v1/nodes/w1"},
		},
		{
			name: "nodes",
			do:   func() error { _, err := api.Nodes(ctx); return err },
			want: recordedRequest{Line: "GET /api/v1/nodes?limit=500"},
		},
		{
			name: "pods of a node",
			do:   func() error { _, err := api.Pods(ctx, kube.PodQuery{Node: "w1"}); return err },
			want: recordedRequest{Line: "GET /api/v1/pods?fieldSelector=spec.nodeName%3Dw1"},
		},
		{
			name: "pods by label",
			do: func() error {
				_, err := api.Pods(ctx, kube.PodQuery{Namespace: "a", Labels: "app=b,c!=d"})
				return err
			},
			want: recordedRequest{Line: "GET /api/v1/namespaces/a/pods?labelSelector=app%3Db%2Cc%21%3Dd&limit=500"},
		},
		{
			name: "cordon",
			do: func() error {
				_, err := api.PatchNode(ctx, "w1", kube.NodePatch{Unschedulable: new(true)})
				return err
			},
			want: recordedRequest{
				Line: "PATCH /api/v1/nodes/w1?fieldManager=lifecycle",
				Type: "application/merge-patch+json",
				Body: `{"metadata":{},"spec":{"unschedulable":true}}`,
			},
		},
		{
			name: "patch",
			do: func() error {
				_, err := api.PatchNode(ctx, "w1", kube.NodePatch{
					Version: "12", Labels: map[string]*string{"a": new("b"), "c": nil},
					Annotations: map[string]*string{"d": nil},
					Taints:      &[]kube.Taint{{Key: "k", Value: "v", Effect: "NoSchedule"}},
				})
				return err
			},
			want: recordedRequest{
				Line: "PATCH /api/v1/nodes/w1?fieldManager=lifecycle-settings",
				Type: "application/merge-patch+json",
				Body: `{"metadata":{"resourceVersion":"12","labels":{"a":"b","c":null},"annotations":{"d":null}},` +
					`"spec":{"taints":[{"key":"k","value":"v","effect":"NoSchedule"}]}}`,
			},
		},
		{
			name: "no taints",
			do: func() error {
				_, err := api.PatchNode(ctx, "w1", kube.NodePatch{Version: "12", Taints: &[]kube.Taint{}})
				return err
			},
			want: recordedRequest{
				Line: "PATCH /api/v1/nodes/w1?fieldManager=lifecycle-settings",
				Type: "application/merge-patch+json",
				Body: `{"metadata":{"resourceVersion":"12"},"spec":{"taints":[]}}`,
			},
		},
		{
			name: "delete a node",
			do:   func() error { return api.DeleteNode(ctx, "w1", "u-9") },
			want: recordedRequest{
				Line: "DELETE /api/v1/nodes/w1",
				Type: "application/json",
				Body: `{"kind":"DeleteOptions","apiVersion":"v1","preconditions":{"uid":"u-9"}}`,
			},
		},
		{
			name: "evict",
			do:   func() error { return api.Evict(ctx, webPodRef, new(90*time.Second)) },
			want: recordedRequest{
				Line: "POST /api/v1/namespaces/default/pods/web-0/eviction",
				Type: "application/json",
				Body: `{"kind":"Eviction","apiVersion":"policy/v1","metadata":{"name":"web-0","namespace":"default"},` +
					`"deleteOptions":{"kind":"DeleteOptions","apiVersion":"v1","gracePeriodSeconds":90,"preconditions":{"uid":"u-1"}}}`,
			},
		},
		{
			name: "evict without a UID",
			do:   func() error { return api.Evict(ctx, kube.PodRef{Namespace: "default", Name: "web-0"}, nil) },
			want: recordedRequest{
				Line: "POST /api/v1/namespaces/default/pods/web-0/eviction",
				Type: "application/json",
				Body: `{"kind":"Eviction","apiVersion":"policy/v1","metadata":{"name":"web-0","namespace":"default"},` +
					`"deleteOptions":{"kind":"DeleteOptions","apiVersion":"v1"}}`,
			},
		},
		{
			name: "a short grace period is rounded up",
			do:   func() error { return api.DeletePod(ctx, webPodRef, new(time.Millisecond)) },
			want: recordedRequest{
				Line: "DELETE /api/v1/namespaces/default/pods/web-0",
				Type: "application/json",
				Body: `{"kind":"DeleteOptions","apiVersion":"v1","gracePeriodSeconds":1,"preconditions":{"uid":"u-1"}}`,
			},
		},
		{
			name: "no grace period",
			do:   func() error { return api.DeletePod(ctx, webPodRef, zeroGrace) },
			want: recordedRequest{
				Line: "DELETE /api/v1/namespaces/default/pods/web-0",
				Type: "application/json",
				Body: `{"kind":"DeleteOptions","apiVersion":"v1","gracePeriodSeconds":0,"preconditions":{"uid":"u-1"}}`,
			},
		},
		{
			name: "budgets",
			do:   func() error { _, err := api.Budgets(ctx, "a"); return err },
			want: recordedRequest{Line: "GET /apis/policy/v1/namespaces/a/poddisruptionbudgets?limit=500"},
		},
		{
			name: "an object",
			do: func() error {
				_, err := api.Objects(ctx, kube.ObjectQuery{
					Version: "v1", Resource: "secrets", Namespace: "a", Name: "b",
				})
				return err
			},
			want: recordedRequest{Line: "GET /api/v1/namespaces/a/secrets/b"},
		},
		{
			name: "objects of a group",
			do: func() error {
				_, err := api.Objects(ctx, kube.ObjectQuery{
					Group: "acid.zalan.do", Version: "v1", Resource: "postgresqls", Labels: "a=b",
				})
				return err
			},
			want: recordedRequest{Line: "GET /apis/acid.zalan.do/v1/postgresqls?labelSelector=a%3Db&limit=500"},
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			rec.seen = nil

			require.NoError(t, tt.do())

			require.Len(t, rec.seen, 1)
			require.Empty(t, cmp.Diff(tt.want, rec.seen[0]))
		})
	}
}

// Lists across the cluster are read page by page, and at once if the server has dropped their
// version.
func TestPages(t *testing.T) {
	var lines []string
	isTokenExpired := false
	_, cfg := startTestServer(t, func(w http.ResponseWriter, r *http.Request) {
		lines = append(lines, r.URL.RawQuery)
		writePage := func(version, next, name string) {
			const page = `{"kind":"PodList","apiVersion":"v1","metadata":{"resourceVersion":%q,"continue":%q},` +
				`"items":[{"metadata":{"name":%q}}]}`
			w.Header().Set("Content-Type", "application/json")
			fmt.Fprintf(w, page, version, next, name)
		}
		switch q := r.URL.Query(); {
		case q.Get("limit") == "":
			writePage("30", "", "all")
		case q.Get("continue") == "":
			writePage("20", "more", "first")
		case isTokenExpired:
			statusHandler(410, "Expired", "the continue parameter is too old", nil)(w, r)
		default:
			writePage("20", "", "second")
		}
	})
	api := kubeclient.NewFromConfig(cfg)
	names := func(list kube.PodList) (all []string) {
		for _, p := range list.Pods {
			all = append(all, p.Name)
		}
		return all
	}

	list, err := api.Pods(t.Context(), kube.PodQuery{})
	require.NoError(t, err)
	require.Equal(t, []string{"first", "second"}, names(list))
	require.Equal(t, "20", list.Version)
	require.Equal(t, []string{"limit=500", "continue=more&limit=500"}, lines)

	isTokenExpired = true
	list, err = api.Pods(t.Context(), kube.PodQuery{})
	require.NoError(t, err)
	require.Equal(t, []string{"all"}, names(list))
	require.Equal(t, "30", list.Version)
}

// Invalid arguments are refused before anything is sent.
func TestInvalid(t *testing.T) {
	rec := &requestRecorder{}
	srv, cfg := startTestServer(t, rec.ServeHTTP)
	api := kubeclient.NewFromConfig(cfg)
	ctx := t.Context()
	firstCallWith := func(cfg kubeclient.Config) func() error {
		return func() error { _, err := kubeclient.NewFromConfig(cfg).Node(ctx, "w1"); return err }
	}
	writeKubeconfig := func(text string) string {
		file := filepath.Join(t.TempDir(), "kubeconfig")
		require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
		return file
	}

	tests := map[string]func() error{
		"no server":              firstCallWith(kubeclient.Config{}),
		"two servers":            firstCallWith(kubeclient.Config{REST: cfg.REST, InCluster: true}),
		"context without a file": firstCallWith(kubeclient.Config{REST: cfg.REST, Context: "site"}),
		"no such file":           firstCallWith(kubeclient.Config{Kubeconfig: filepath.Join(t.TempDir(), "none")}),
		"not a kubeconfig": firstCallWith(kubeclient.Config{
			Kubeconfig: writeKubeconfig("users: [{name: a, user: {token: tok-1234}}"),
		}),
		"no such context": firstCallWith(kubeclient.Config{
			Kubeconfig: writeKubeconfig(kubeconfigFor(srv.URL)), Context: "elsewhere",
		}),
		"invalid address": firstCallWith(kubeclient.Config{REST: &rest.Config{Host: "http://a b"}}),

		"no node":           func() error { _, err := api.Node(ctx, ""); return err },
		"a path for a node": func() error { _, err := api.Node(ctx, "../secrets"); return err },
		"patch of no node":  func() error { _, err := api.PatchNode(ctx, "", kube.NodePatch{}); return err },
		"taints without a version": func() error {
			_, err := api.PatchNode(ctx, "w1", kube.NodePatch{Taints: &[]kube.Taint{}})
			return err
		},
		"deletion of no node":     func() error { return api.DeleteNode(ctx, "", "u") },
		"deletion without a UID":  func() error { return api.DeleteNode(ctx, "w1", "") },
		"deletion of all pods":    func() error { return api.DeletePod(ctx, kube.PodRef{Namespace: "default"}, nil) },
		"eviction of no pod":      func() error { return api.Evict(ctx, kube.PodRef{Namespace: "default"}, nil) },
		"pod without a namespace": func() error { return api.Evict(ctx, kube.PodRef{Name: "web-0"}, nil) },
		"a path for a pod": func() error {
			return api.Evict(ctx, kube.PodRef{Namespace: "a/b", Name: "web-0"}, nil)
		},
		"pods of a path":    func() error { _, err := api.Pods(ctx, kube.PodQuery{Namespace: ".."}); return err },
		"budgets of a path": func() error { _, err := api.Budgets(ctx, ".."); return err },
		"no resource": func() error {
			_, err := api.Objects(ctx, kube.ObjectQuery{Version: "v1"})
			return err
		},
		"no version": func() error {
			_, err := api.Objects(ctx, kube.ObjectQuery{Resource: "secrets"})
			return err
		},
		"watch without a version": func() error { return api.WatchPods(ctx, kube.PodQuery{}, "", nil) },
	}
	for name, do := range tests {
		t.Run(name, func(t *testing.T) {
			err := do()
			require.ErrorIs(t, err, lifecycle.Invalid)
			require.NotContains(t, err.Error(), "tok-1234")
		})
	}

	require.Empty(t, rec.seen)
}

func kubeconfigFor(url string) string {
	return strings.ReplaceAll(`
apiVersion: v1
kind: Config
current-context: site
clusters: [{name: site, cluster: {server: "URL", insecure-skip-tls-verify: true}}]
users: [{name: me, user: {token: tok-1234}}]
contexts:
  - {name: site, context: {cluster: site, user: me}}
  - {name: other, context: {cluster: site}}
`, "URL", url)
}

// A kubeconfig is read at the first call, and again after a failure.
func TestKubeconfig(t *testing.T) {
	var tokens []string
	// client-go sends no credentials of a kubeconfig without TLS.
	srv := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		tokens = append(tokens, r.Header.Get("Authorization"))
		textHandler(200, `{"kind":"Node","apiVersion":"v1","metadata":{"name":"w1"}}`)(w, r)
	}))
	t.Cleanup(srv.Close)
	file := filepath.Join(t.TempDir(), "kubeconfig")
	current := kubeclient.NewFromConfig(kubeclient.Config{Kubeconfig: file})
	other := kubeclient.NewFromConfig(kubeclient.Config{Kubeconfig: file, Context: "other"})

	require.ErrorIs(t, getNode(t.Context(), current), lifecycle.Invalid)

	require.NoError(t, os.WriteFile(file, []byte(kubeconfigFor(srv.URL)), 0o600))
	require.NoError(t, getNode(t.Context(), current))
	require.NoError(t, getNode(t.Context(), other))
	require.Equal(t, []string{"Bearer tok-1234", ""}, tokens)
}

// Calls are slowed down only by a limit in Config.REST.
func TestLimits(t *testing.T) {
	serveInBubble(t, (&requestRecorder{}).ServeHTTP, overHTTP2, func(t *testing.T, cfg kubeclient.Config) {
		calls := func(api kube.API, n int) time.Duration {
			began := time.Now()
			for range n {
				require.NoError(t, getNode(t.Context(), api))
			}
			return time.Since(began)
		}

		require.Zero(t, calls(kubeclient.NewFromConfig(cfg), 30), "client-go's default is 5 per second, after 10")

		cfg.REST.QPS = 2
		cfg.REST.Burst = 1
		require.Equal(t, 5*time.Second, calls(kubeclient.NewFromConfig(cfg), 11))
	})

	require.Equal(t, 128, kubeclient.NewFromConfig(kubeclient.Config{}).EvictionLimiter().Limit())
	limited := kubeclient.NewFromConfig(kubeclient.Config{MaxEvictions: 3})
	require.Equal(t, 3, limited.EvictionLimiter().Limit())
}

// ToleratesCordon agrees with the scheduler.
func TestToleratesCordon(t *testing.T) {
	tests := map[string]bool{
		`{"operator":"Exists"}`:                                          true,
		`{"operator":"Exists","effect":"NoSchedule"}`:                    true,
		`{"key":"node.kubernetes.io/unschedulable"}`:                     true,
		`{"operator":"Exists","effect":"NoExecute"}`:                     false,
		`{"key":"CriticalAddonsOnly","operator":"Exists"}`:               false,
		`{"key":"node.kubernetes.io/unschedulable","value":"x"}`:         false,
		`{"key":"node.kubernetes.io/unschedulable","operator":"Exists"}`: true,
	}
	for toleration, want := range tests {
		t.Run(toleration, func(t *testing.T) {
			change, _, err := kubeclient.PodChange("ADDED",
				json.RawMessage(`{"spec":{"tolerations":[{"key":"other"},`+toleration+`]}}`))

			require.NoError(t, err)
			require.Equal(t, want, change.Pod.ToleratesCordon, toleration)
		})
	}
}

// Only a pod that was created with spec.nodeName has a manager for that field.
func TestReplacementOfAPodWithAFixedNodeNeedNotLeave(t *testing.T) {
	tests := map[string]struct {
		managedFields string
		want          bool
	}{
		"created with nodeName":  {`{"f:spec":{"f:containers":{},"f:nodeName":{}}}`, true},
		"bound by the scheduler": {`{"f:spec":{"f:containers":{}}}`, false},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			pod := `{"spec":{"nodeName":"worker1"},"metadata":{"managedFields":[
				{"manager":"kube-controller-manager","fieldsV1":` + tt.managedFields + `}]}}`

			change, _, err := kubeclient.PodChange("ADDED", json.RawMessage(pod))

			require.NoError(t, err)
			require.Equal(t, tt.want, change.Pod.ToleratesCordon)
		})
	}
}

// Init containers run again whenever the pod's sandbox is recreated, so counting them would turn
// one restart of the pod into many.
func TestRestartsCountContainersAndSidecars(t *testing.T) {
	const pod = `{
		"spec": {
			"initContainers": [{"name": "setup"}, {"name": "proxy", "restartPolicy": "Always"}],
			"containers": [{"name": "agent"}]
		},
		"status": {
			"initContainerStatuses": [{"name": "setup", "restartCount": 100}, {"name": "proxy", "restartCount": 10}],
			"containerStatuses": [{"name": "agent", "restartCount": 1, "ready": true}]
		}
	}`

	change, _, err := kubeclient.PodChange("ADDED", json.RawMessage(pod))

	require.NoError(t, err)
	require.Equal(t, []kube.Container{{Name: "agent", Ready: true}, {Name: "proxy"}}, change.Pod.Containers)
	require.Equal(t, 11, change.Pod.Restarts)
}

func TestRestartedIsTheLatestStartOfARestartedContainer(t *testing.T) {
	const pod = `{
		"spec": {"initContainers": [{"name": "proxy", "restartPolicy": "Always"}], "containers": [{"name": "agent"}]},
		"status": {
			"initContainerStatuses": [{"name": "proxy", %s}],
			"containerStatuses": [
				{"name": "agent", "restartCount": 1, "state": {"running": {"startedAt": "2030-01-02T00:00:00Z"}}}
			]
		}
	}`
	tests := map[string]struct {
		sidecar string
		wantDay int
	}{
		"earlier restart": {`"restartCount": 1, "state": {"running": {"startedAt": "2030-01-01T00:00:00Z"}}`, 2},
		"later restart":   {`"restartCount": 1, "state": {"running": {"startedAt": "2030-01-03T00:00:00Z"}}`, 3},
		"first start":     {`"restartCount": 0, "state": {"running": {"startedAt": "2030-01-03T00:00:00Z"}}`, 2},
		"waiting":         {`"restartCount": 1, "state": {"waiting": {"reason": "CrashLoopBackOff"}}`, 2},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			change, _, err := kubeclient.PodChange("ADDED", fmt.Appendf(nil, pod, tt.sidecar))

			require.NoError(t, err)
			require.Equal(t, time.Date(2030, 1, tt.wantDay, 0, 0, 0, 0, time.UTC), change.Pod.Restarted)
		})
	}
}

// CordonManager is the client that the server recorded, whatever the annotations are.
func TestCordonManager(t *testing.T) {
	_, cfg := startTestServer(t, textHandler(200,
		`{"kind":"Node","apiVersion":"v1","spec":{"unschedulable":true},"metadata":{"name":"w1","managedFields":[
		{"manager":"lifecycle","time":"2026-11-20T09:00:00Z","fieldsV1":{"f:metadata":{"f:annotations":{}}}},
		{"manager":"kubectl","time":"2026-11-20T10:00:00Z","fieldsV1":{"f:spec":{"f:unschedulable":{}}}},
		{"manager":"kubelet","time":"2026-11-20T11:00:00Z","fieldsV1":{"f:status":{}}}]}}`))

	n, err := kubeclient.NewFromConfig(cfg).Node(t.Context(), "w1")

	require.NoError(t, err)
	require.Equal(t, "kubectl", n.CordonManager)
	require.Equal(t, time.Date(2026, 11, 20, 10, 0, 0, 0, time.UTC), n.CordonedAt)
}
