package rest_test

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/rest"
)

var lifecyclePrefixes = []string{"/api/v1", "/apis/nls/v1", ""}

func TestEveryLifecycleRouteHasAllPrefixes(t *testing.T) {
	srv := newEmbeddedServer(t, fakes.Layout{Workers: 1})

	for name := range seedOperations() {
		method, path, _ := strings.Cut(pathValue.ReplaceAllString(name, "ncn-w001"), " ")
		for _, prefix := range lifecyclePrefixes {
			reply := srv.sendRequest("no-scope", method, "/lifecycle"+prefix+path, "")
			require.Equal(t, http.StatusForbidden, reply.Code, "%s below %q", name, prefix)
		}
	}
}

func TestWrongMethodOnAKnownPath(t *testing.T) {
	srv := newEmbeddedServer(t, fakes.Layout{Workers: 1})
	tests := []struct {
		method, path string
		code         int
		allow        string
	}{
		{"POST", "/etcd/ncn-m002/prepare", 405, "PUT"},
		{"GET", "/api/v1/ncn/ncn-w001/wipe", 405, "POST"},
		{"PATCH", "/jobs/1", 405, "GET, HEAD, PUT, DELETE"},
		{"PUT", "/apis/crus/session", 405, "GET, HEAD, POST"},
		{"DELETE", "/v1/maintenance/", 405, "GET, HEAD, POST"},
		{"POST", "/healthz", 405, "GET, HEAD"},
		{"POST", "/", 405, "GET, HEAD"},
		{"POST", "/etcd/ncn-m002/unknown", 404, ""},
	}
	for _, tt := range tests {
		t.Run(tt.method+" "+tt.path, func(t *testing.T) {
			response := srv.sendRequest(rest.Admin, tt.method, "/lifecycle"+tt.path, "")

			require.Equal(t, tt.code, response.Code, tt.path)
			require.Equal(t, tt.allow, response.Header().Get("Allow"), tt.path)
			requireProblem(t, reply{body: response.Body.String()})
		})
	}
}

func TestPrefixesShareJobsLimitsAndRecords(t *testing.T) {
	srv := newEmbeddedServer(t, fakes.Layout{Workers: 3})
	var log strings.Builder
	srv.Log = slog.New(slog.NewTextHandler(&log, nil))
	const body = `{"hosts":["ncn-w001"]}`

	for _, prefix := range lifecyclePrefixes {
		path := "/lifecycle" + prefix + "/ncn/rebuild"
		rebuild := func(key, body string) *httptest.ResponseRecorder {
			r := httptest.NewRequest(http.MethodPost, path, strings.NewReader(body))
			w := httptest.NewRecorder()
			r.Header.Set("Authorization", "Bearer "+rest.Admin)
			r.Header.Set("Idempotency-Key", key)
			srv.handler.ServeHTTP(w, r)
			return w
		}

		require.Equal(t, path+"/t1", rebuild("t1", body).Header().Get("Location"))
		require.Equal(t, 200, srv.sendRequest(rest.Read, "GET", path+"/t1", "").Code)
		require.Contains(t, log.String(), "route="+prefix+"/ncn/rebuild actor=alice code=202")

		require.Equal(t, 400, rebuild("t1", `{"hosts":["ncn-w002"]}`).Code, "the key belongs to another request")
		require.Equal(t, 400, rebuild("t2", body).Code, "the node belongs to another job")
		require.Equal(t, 400, rebuild("t1", body+strings.Repeat(" ", 1<<20)).Code, "the body is too long")
	}

	jobs, err := srv.Jobs.List(t.Context(), job.Filter{})
	require.NoError(t, err)
	require.Len(t, jobs, 1)
	status, err := journal.ReadStatus(t.Context(), srv.Site.Journal, "t1")
	require.NoError(t, err)
	require.Equal(t, "alice", status.Actor)
}

func TestAPIThatIsNotConfiguredNamesItsSetting(t *testing.T) {
	site := fakes.NewCluster(t, fakes.Layout{Workers: 1}).Site()
	s := rest.New(rest.Config{Site: site, Jobs: job.New(site.Journal, ncn.Kind(site)), Authorize: tokenIsScope})
	srv := embeddedServer{handler: s.Handler()}

	tests := []struct {
		method, path string
		code         int
		setting      string
	}{
		{"POST", "/session", 404, "set slurm"},
		{"GET", "/apis/crus/session/1", 404, "set slurm"},
		{"POST", "/jobs", 400, "set slurm"},
		{"GET", "/v1/maintenance/", 404, "maintenance.Kind"},
	}
	for _, tt := range tests {
		t.Run(tt.method+" "+tt.path, func(t *testing.T) {
			reply := srv.sendRequest(rest.Admin, tt.method, tt.path, `{"kind": "crus", "spec": {}}`)

			require.Equal(t, tt.code, reply.Code, tt.path)
			require.Contains(t, reply.Body.String(), tt.setting)
			require.Equal(t, 403, srv.sendRequest("no-scope", tt.method, tt.path, "").Code)
		})
	}
}
