package rest_test

import (
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/rest"
	"github.com/ncnkit/lifecycle/rest/bearer"
	"github.com/ncnkit/lifecycle/sitefile"
)

// serverFixture is a lab and a server for it.
type serverFixture struct {
	lab         *lab.Lab
	site        *sitefile.Site
	url         string
	admin, read string                // bearer tokens with these scopes
	changes     map[string]nodeChange // by request

	plugins     recordingPlugins
	downloadDir string
	session     *session // nil until runSessionLifecycle

	root string // of the files for nodes that boot
}

func startLab(t *testing.T, cfg lab.Config) *lab.Lab {
	cfg.Dir = filepath.Join(t.TempDir(), "lab")
	cfg.Speed = 1000
	if !cfg.Kubeadm && cfg.Standalone == 0 {
		cfg.Release = fakes.CSM12 // the rows name its images
	}
	l, err := lab.Start(t.Context(), cfg)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, l.Close()) })

	filesToBackUp := []struct{ node, path string }{
		{"ncn-m001", "/etc/sysconfig/network/ifcfg-lan0"},
		{"ncn-m002", "/root/.config/sat/sat.toml"},
		{"ncn-s001", "/etc/ceph/ceph.conf"},
		{"ncn-s001", "/var/lib/ceph/fsid"},
	}
	for _, file := range filesToBackUp {
		if m := l.Cluster().Machine(file.node); m != nil {
			require.NoError(t, m.PutFile(file.path, fakes.File{Mode: 0o600, Data: []byte("content\n")}))
		}
	}
	return l
}

// newServerFixture runs a server for the lab until the test ends.
func newServerFixture(t *testing.T, l *lab.Lab, middleware ...func(http.Handler) http.Handler) *serverFixture {
	s, err := sitefile.Load(l.SiteFile())
	require.NoError(t, err)
	text, err := os.ReadFile(l.ServerConfigPath())
	require.NoError(t, err)
	var file struct {
		Tokens struct {
			bearer.Config
			URL string
		}
	}
	require.NoError(t, yaml.Unmarshal(text, &file))

	fixture := &serverFixture{lab: l, site: s, downloadDir: t.TempDir(), changes: map[string]nodeChange{}}
	stop := make(chan struct{})
	ended := make(chan error, 1)
	s.NCN.Actions = fixture.plugins.fenixActions()
	sessions := maintenance.Config{Source: &fixture.plugins, DownloadDir: fixture.downloadDir}
	server := rest.New(rest.Config{
		Site: s.NCN, Jobs: sitefile.NewJobService(s.NCN, s.Compute, sessions).With(lifecycle.WithStop(stop)),
		Authorize: bearer.New(file.Tokens.Config).Authorize, TokenURL: file.Tokens.URL,
		Docs: filepath.Dir(l.SiteFile()), GlobalData: map[string]any{"upgrade": "2026-12"},
		Log: slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn})),
	})
	go func() { ended <- server.Serve(t.Context()) }()

	handler := checkAgainstOpenAPI(t, server.Handler())
	for _, wrap := range middleware {
		handler = wrap(handler)
	}
	web := httptest.NewServer(handler)
	t.Cleanup(func() {
		close(stop)
		require.NoError(t, <-ended)
		web.Close()
		require.NoError(t, s.Close())
	})

	fixture.url = web.URL
	fixture.admin = fetchToken(t, l, file.Tokens.URL, "admin")
	fixture.read = fetchToken(t, l, file.Tokens.URL, "read")
	return fixture
}

// fetchToken gets a bearer token with the OAuth2 client credentials grant.
func fetchToken(t require.TestingT, l *lab.Lab, tokenURL, scope string) string {
	text, err := os.ReadFile(filepath.Join(filepath.Dir(l.SiteFile()), "credentials.json"))
	require.NoError(t, err)
	var secrets map[string]struct{ Username, Password string }
	require.NoError(t, json.Unmarshal(text, &secrets))

	client := secrets["token"]
	resp, err := http.PostForm(tokenURL, url.Values{
		"grant_type": {"client_credentials"}, "client_id": {client.Username}, "client_secret": {client.Password},
		"scope": {scope},
	})
	require.NoError(t, err)
	defer resp.Body.Close()

	var response struct {
		Token string `json:"access_token"`
	}
	body, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(body, &response), string(body))
	require.NotEmpty(t, response.Token, string(body))
	return response.Token
}

type reply struct {
	code   int
	body   string
	header http.Header
}

// sendRequest sends a request with a token. A header is "Name: value".
func (sf *serverFixture) sendRequest(token, method, path, body string, headers ...string) reply {
	req, err := http.NewRequest(method, sf.url+path, strings.NewReader(body))
	if err != nil {
		return reply{body: err.Error()}
	}
	if token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		req.Header.Set(name, value)
	}

	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return reply{body: err.Error()}
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		return reply{body: err.Error()}
	}
	return reply{resp.StatusCode, strings.TrimSpace(string(text)), resp.Header}
}
