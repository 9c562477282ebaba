package api_test

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/examples/server/api"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

var lifecyclePrefixes = []string{"/api/v1", "/apis/nls/v1", ""}

func TestEveryLifecycleRouteHasAllPrefixes(t *testing.T) {
	e := newEmbeddedServer(t, fakes.Layout{Workers: 1})
	for name := range seedOperations() {
		method, path, _ := strings.Cut(pathValue.ReplaceAllString(name, "ncn-w001"), " ")
		for _, prefix := range lifecyclePrefixes {
			reply := e.sendRequest("no-scope", method, "/lifecycle"+prefix+path, "")
			require.Equal(t, http.StatusForbidden, reply.Code, "%s below %q", name, prefix)
		}
	}
}

func TestWrongMethodOnAKnownPath(t *testing.T) {
	e := newEmbeddedServer(t, fakes.Layout{Workers: 1})
	for _, c := range []struct {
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
	} {
		response := e.sendRequest(api.Admin, c.method, "/lifecycle"+c.path, "")
		require.Equal(t, c.code, response.Code, c.path)
		require.Equal(t, c.allow, response.Header().Get("Allow"), c.path)
		requireProblem(t, reply{body: response.Body.String()})
	}
}

func TestPrefixesShareJobsLimitsAndRecords(t *testing.T) {
	e := newEmbeddedServer(t, fakes.Layout{Workers: 3})
	var log strings.Builder
	e.Log = slog.New(slog.NewTextHandler(&log, nil))
	const body = `{"hosts":["ncn-w001"]}`
	for _, prefix := range lifecyclePrefixes {
		path := "/lifecycle" + prefix + "/ncn/rebuild"
		rebuild := func(key, body string) *httptest.ResponseRecorder {
			r, w := httptest.NewRequest(http.MethodPost, path, strings.NewReader(body)), httptest.NewRecorder()
			r.Header.Set("Authorization", "Bearer "+api.Admin)
			r.Header.Set("Idempotency-Key", key)
			e.handler.ServeHTTP(w, r)
			return w
		}
		require.Equal(t, path+"/t1", rebuild("t1", body).Header().Get("Location"))
		require.Equal(t, 200, e.sendRequest(api.Read, "GET", path+"/t1", "").Code)
		require.Contains(t, log.String(), "route="+prefix+"/ncn/rebuild actor=alice code=202")

		require.Equal(t, 400, rebuild("t1", `{"hosts":["ncn-w002"]}`).Code, "the key belongs to another request")
		require.Equal(t, 400, rebuild("t2", body).Code, "the node belongs to another job")
		require.Equal(t, 400, rebuild("t1", body+strings.Repeat(" ", 1<<20)).Code, "the body is too long")
	}
	jobs, err := e.Jobs.List(t.Context(), job.Filter{})
	require.NoError(t, err)
	require.Len(t, jobs, 1)
	status, err := journal.ReadStatus(t.Context(), e.Site.Journal, "t1")
	require.NoError(t, err)
	require.Equal(t, "alice", status.Actor)
}

func TestAPIThatIsNotConfiguredNamesItsSetting(t *testing.T) {
	site := fakes.NewCluster(t, fakes.Layout{Workers: 1}).Site()
	s := api.New(api.Config{Site: site, Jobs: job.New(site.Journal, ncn.Kind(site)), Authorize: tokenIsScope})
	e := embeddedServer{handler: s.Handler()}
	for _, c := range []struct {
		method, path string
		code         int
		setting      string
	}{
		{"POST", "/session", 404, "set slurm"},
		{"GET", "/apis/crus/session/1", 404, "set slurm"},
		{"POST", "/jobs", 400, "set slurm"},
		{"GET", "/v1/maintenance/", 404, "maintenance.Kind"},
	} {
		reply := e.sendRequest(api.Admin, c.method, c.path, `{"kind": "crus", "spec": {}}`)
		require.Equal(t, c.code, reply.Code, c.path)
		require.Contains(t, reply.Body.String(), c.setting)
		require.Equal(t, 403, e.sendRequest("no-scope", c.method, c.path, "").Code)
	}
}
