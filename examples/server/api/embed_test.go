package api_test

import (
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/examples/server/api"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
)

// embeddedServer is the API below /lifecycle of another service, for a cluster in memory.
type embeddedServer struct {
	*api.Server
	world   *fakes.Cluster
	handler http.Handler
}

// tokenIsScope takes the bearer token for the name of a scope.
func tokenIsScope(r *http.Request) (api.Caller, error) {
	scope, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
	if !ok {
		return api.Caller{}, lifecycle.Unauthenticated.Errorf("the token is missing")
	}
	return api.Caller{Name: "alice", Scopes: []string{scope}}, nil
}

func newEmbeddedServer(t *testing.T, layout fakes.Layout, actions ...ncn.Action) embeddedServer {
	cluster := fakes.NewCluster(t, layout)
	site := cluster.Site()
	site.Actions = actions
	return embedServer(t, cluster, site)
}

func embedServer(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) embeddedServer {
	workflows := map[string]ncn.Spec{"rebuild": {Op: ncn.OpRebuild, Role: ncn.Worker}}
	jobs := job.New(site.Journal, ncn.Kind(site),
		maintenance.Kind(maintenance.Config{Site: site, Workflows: workflows}),
		crus.Kind(crus.Session{Groups: cluster.Groups(), Boot: cluster.BOS(), WLM: cluster.Slurm()}))
	s := api.New(api.Config{Site: site, Jobs: jobs, Authorize: tokenIsScope, BasePath: "/lifecycle/"})
	mux := http.NewServeMux()
	mux.Handle("/lifecycle/", http.StripPrefix("/lifecycle", checkAgainstOpenAPI(t, s.Handler())))
	return embeddedServer{s, cluster, mux}
}

func (e embeddedServer) sendRequest(scope, method, path, body string) *httptest.ResponseRecorder {
	r, w := httptest.NewRequest(method, path, strings.NewReader(body)), httptest.NewRecorder()
	r.Header.Set("Authorization", "Bearer "+scope)
	r.Header.Set("Prefer", "respond-async")
	e.handler.ServeHTTP(w, r)
	return w
}

func TestLocationBelowAPrefix(t *testing.T) {
	e := newEmbeddedServer(t, fakes.Layout{Workers: 3})
	for path, body := range map[string]string{
		"/lifecycle/ncn/reboot":              `{"hosts":["ncn-w001"]}`,
		"/lifecycle/apis/nls/v1/ncn/rebuild": `{"hosts":["ncn-w002"]}`,
		"/lifecycle/ncn/ncn-w003/backup":     ``,
	} {
		reply := e.sendRequest(api.Admin, "POST", path, body)
		require.Equal(t, 202, reply.Code, reply.Body)
		location := reply.Header().Get("Location")
		require.Equal(t, 200, e.sendRequest(api.Admin, "GET", location, "").Code, location)
	}
}

func TestServerWithoutAuthorizerRefusesEverybody(t *testing.T) {
	e := newEmbeddedServer(t, fakes.Layout{Workers: 1})
	e.Authorize = nil
	require.Equal(t, 401, e.sendRequest(api.Admin, "GET", "/lifecycle/ncn/reboot", "").Code)
}

func TestFaultOfTheAuthorizerIsLoggedAndNotSent(t *testing.T) {
	e := newEmbeddedServer(t, fakes.Layout{Workers: 1})
	var log strings.Builder
	e.Log = slog.New(slog.NewTextHandler(&log, nil))
	e.Authorize = func(*http.Request) (api.Caller, error) { return api.Caller{}, errors.New("ldap://canary") }
	reply := e.sendRequest(api.Admin, "GET", "/lifecycle/jobs", "")
	require.Equal(t, 500, reply.Code)
	require.NotContains(t, reply.Body.String(), "canary")
	require.Contains(t, log.String(), "canary")
}

func TestOnlyTheKindsOfTheJobServiceHaveRoutes(t *testing.T) {
	site := fakes.NewCluster(t, fakes.Layout{Workers: 1}).Site()
	s := api.New(api.Config{Site: site, Jobs: job.New(site.Journal, ncn.Kind(site)), Authorize: tokenIsScope})
	document := embeddedServer{handler: s.Handler()}.sendRequest("", "GET", "/openapi.json", "").Body.String()
	require.Contains(t, document, `"/ncn/rebuild"`)
	require.NotContains(t, document, `"/v1/maintenance"`)
	require.NotContains(t, document, `"/session"`)
}

func TestReaderSeesNoPluginMetadata(t *testing.T) {
	e := newEmbeddedServer(t, fakes.Layout{Workers: 2}, (&recordingPlugins{}).newAction("flash", ncn.Drained))
	created := e.sendRequest(api.Admin, "POST", "/lifecycle/v1/maintenance",
		`{"hosts": ["ncn-w001"], "state": "MAINTENANCE",
		"maintenance_at": "2999-01-01 00:00:00", "workflow": "default", "metadata": {"a": "canary"},
		"actions": [{"plugin": "flash", "type": "host", "metadata": {"b": "canary"}}]}`)
	require.Equal(t, 200, created.Code, created.Body)
	id := strings.Split(created.Body.String(), `"`)[3]
	for _, c := range e.Contracts() {
		for _, r := range c.Routes {
			reply := e.sendRequest(api.Read, r.Method, "/lifecycle"+pathValue.ReplaceAllString(r.Path, id), "")
			assert.NotContains(t, reply.Body.String(), "canary", r.ID)
		}
	}
	detail := "/lifecycle/v1/maintenance/" + id + "/detail"
	require.Contains(t, e.sendRequest(api.Read, "GET", detail, "").Body.String(), "flash")
	require.Equal(t, 2, strings.Count(e.sendRequest(api.Admin, "GET", detail, "").Body.String(), "canary"))
}

// A service that embeds the API gets no client of Kubernetes, etcd, S3, SSH or BMCs from it.
func TestAPIImportsNoTransport(t *testing.T) {
	out, err := exec.Command("go", "list", "-deps", "-f", "{{with .Module}}{{.Path}}{{end}}", ".").Output()
	require.NoError(t, err)
	require.Subset(t, []string{
		"github.com/ncnkit/lifecycle", "github.com/ncnkit/lifecycle/examples", "go.yaml.in/yaml/v3",
		"github.com/hashicorp/errwrap", "github.com/hashicorp/go-cleanhttp", "github.com/hashicorp/go-multierror",
		"github.com/hashicorp/go-retryablehttp", "github.com/klauspost/compress", "github.com/google/renameio/v2",
	}, strings.Fields(string(out)))
}
