package api_test

import (
	"bytes"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/examples/server/api"
	"github.com/ncnkit/lifecycle/examples/server/bearer"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/maintenance"
)

// issuer signs tokens for a server whose cluster is in memory.
type issuer struct {
	key    *rsa.PrivateKey
	server *api.Server
	world  *fakes.Cluster
	log    *bytes.Buffer
}

func newIssuer(t testing.TB) *issuer {
	i := &issuer{log: &bytes.Buffer{}}
	var err error
	i.key, err = rsa.GenerateKey(rand.Reader, 2048)
	require.NoError(t, err)
	keys, err := json.Marshal(jose.JSONWebKeySet{
		Keys: []jose.JSONWebKey{{Key: i.key.Public(), KeyID: "k1", Use: "sig"}},
	})
	require.NoError(t, err)
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(keys) }))
	t.Cleanup(web.Close)
	i.world = fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 1, Storage: 1, Compute: 1})
	n := i.world.Site()
	i.server = api.New(api.Config{
		Site: n,
		Jobs: site.NewJobService(n, crus.Session{
			Groups: i.world.Groups(), Boot: i.world.BOS(), WLM: i.world.Slurm(),
		}, maintenance.Config{}),
		Authorize: trustKeysAt(web.URL), TokenURL: "https://idp.test/token",
		Log: slog.New(slog.NewTextHandler(i.log, nil)),
	})
	return i
}

func trustKeysAt(url string) api.Authorizer {
	return bearer.New(bearer.Config{Issuers: []string{"https://idp.test"}, Audience: "lifecycle", Keys: url}).Authorize
}

type claims struct {
	jwt.Claims
	Scope string `json:"scope"`
}

func (i *issuer) signToken(t testing.TB, alg jose.SignatureAlgorithm, key any, change func(*claims)) string {
	c := claims{Scope: "admin", Claims: jwt.Claims{
		Issuer: "https://idp.test", Subject: "alice", Audience: jwt.Audience{"lifecycle"},
		Expiry: jwt.NewNumericDate(time.Now().Add(time.Hour)),
	}}
	if change != nil {
		change(&c)
	}
	signer, err := jose.NewSigner(jose.SigningKey{Algorithm: alg, Key: jose.JSONWebKey{Key: key, KeyID: "k1"}}, nil)
	require.NoError(t, err)
	text, err := jwt.Signed(signer).Claims(c).Serialize()
	require.NoError(t, err)
	return text
}

func (i *issuer) adminToken(t testing.TB) string { return i.signToken(t, jose.RS256, i.key, nil) }

var pathValue = regexp.MustCompile(`\{\w+\}`)

// Each route accepts only tokens of its issuer, for its audience, with one of its scopes.
func TestAuthorization(t *testing.T) {
	i := newIssuer(t)
	h := i.server.Handler()
	der, err := x509.MarshalPKIXPublicKey(i.key.Public())
	require.NoError(t, err)
	public := pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der})
	other, err := rsa.GenerateKey(rand.Reader, 2048)
	require.NoError(t, err)
	admin := i.adminToken(t)
	part := func(s string) string { return base64.RawURLEncoding.EncodeToString([]byte(s)) }
	rs256 := func(change func(*claims)) string { return i.signToken(t, jose.RS256, i.key, change) }
	const authorized = 0
	for name, c := range map[string]struct {
		header string
		code   int // of a route that needs the scope admin
		public bool
	}{
		"no token":           {"", 401, false},
		"not a bearer token": {"Basic " + admin, 401, false},
		"expired": {
			"Bearer " + rs256(func(c *claims) { c.Expiry = jwt.NewNumericDate(time.Now().Add(-time.Minute)) }), 401,
			false,
		},
		"without an end": {"Bearer " + rs256(func(c *claims) { c.Expiry = nil }), 401, false},
		"another audience": {
			"Bearer " + rs256(func(c *claims) { c.Audience = jwt.Audience{"account"} }), 401, false,
		},
		"another issuer": {
			"Bearer " + rs256(func(c *claims) { c.Issuer = "https://evil.test" }), 401, false,
		},
		"another key": {"Bearer " + i.signToken(t, jose.RS256, other, nil), 401, false},
		"alg none": {
			"Bearer " + part(`{"alg":"none"}`) + "." + strings.Split(admin, ".")[1] + ".", 401, false,
		},
		"HS256 with the public key": {"Bearer " + i.signToken(t, jose.HS256, public, nil), 401, false},
		"no scope":                  {"Bearer " + rs256(func(c *claims) { c.Scope = "email" }), 403, false},
		"read":                      {"Bearer " + rs256(func(c *claims) { c.Scope = "email read" }), 403, true},
		"admin":                     {"bearer " + admin, authorized, true},
	} {
		t.Run(name, func(t *testing.T) {
			for _, contract := range i.server.Contracts() {
				for _, route := range contract.Routes {
					for _, prefix := range append([]string{""}, contract.Prefixes...) {
						want := c.code
						if len(route.Scopes) == 2 && c.public {
							want = authorized
						}
						req := httptest.NewRequest(route.Method,
							prefix+pathValue.ReplaceAllString(route.Path, "nothing"), nil)
						if c.header != "" {
							req.Header.Set("Authorization", c.header)
						}
						w := httptest.NewRecorder()
						h.ServeHTTP(w, req)
						if want == authorized {
							require.NotContains(t, []int{401, 403}, w.Code, "%s %s: %s", route.Method,
								route.Path, w.Body)
						} else {
							require.Equal(t, want, w.Code, "%s %s: %s", route.Method, route.Path, w.Body)
						}
						require.Equal(t, w.Code == 401, w.Header().Get("WWW-Authenticate") != "")
					}
				}
			}
		})
	}
	require.NotContains(t, i.log.String(), strings.Split(admin, ".")[2], "tokens are not logged")
}

// The record of a session names the token's subject and the request.
func TestSessionsRecordTheCaller(t *testing.T) {
	i := newIssuer(t)
	compute := i.world.Compute()
	compute.CreateGroup("a", compute.Nodes()...)
	compute.CreateGroup("b")
	compute.CreateGroup("c")
	compute.CreateBOSTemplate("cos", "a")
	for path, body := range map[string]string{
		"/session":        `{"starting_label":"a","upgrading_label":"b","failed_label":"c","upgrade_step_size":1,"upgrade_template_id":"cos","workload_manager_type":"slurm"}`,
		"/v1/maintenance": `{"hosts":["ncn-w001"],"state":"MAINTENANCE","maintenance_at":"2020-05-17 22:30:15","workflow":"default","metadata":{},"download":[],"actions":[]}`,
	} {
		req := httptest.NewRequest(http.MethodPost, path, strings.NewReader(body))
		req.Header.Set("Authorization", "Bearer "+i.adminToken(t))
		req.Header.Set("X-Request-Id", "r1")
		w := httptest.NewRecorder()
		i.server.Handler().ServeHTTP(w, req)
		require.Less(t, w.Code, 300, w.Body)
		var response struct {
			Upgrade string `json:"upgrade_id"`
			Session string `json:"session_id"`
		}
		require.NoError(t, json.Unmarshal(w.Body.Bytes(), &response))
		records, err := i.server.Site.Journal.Records(t.Context(), response.Upgrade+response.Session)
		require.NoError(t, err)
		require.Equal(t, "alice r1", records[0].Actor+" "+records[0].Request, path)
	}
}

// A token that cannot be checked is not the client's fault.
func TestIssuerUnavailable(t *testing.T) {
	i := newIssuer(t)
	s := api.New(api.Config{Site: i.server.Site, Jobs: i.server.Jobs, Authorize: trustKeysAt("http://127.0.0.1:1/")})
	req := httptest.NewRequest(http.MethodGet, "/ncn/reboot", nil)
	req.Header.Set("Authorization", "Bearer "+i.adminToken(t))
	w := httptest.NewRecorder()
	s.Handler().ServeHTTP(w, req)
	require.Equal(t, 500, w.Code, w.Body)
	require.Contains(t, w.Body.String(), "keys cannot be fetched")
}

// pipeListener is a listener with one connection.
type pipeListener chan net.Conn

func (p pipeListener) Accept() (net.Conn, error) {
	if c, ok := <-p; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}
func (p pipeListener) Close() error   { return nil }
func (p pipeListener) Addr() net.Addr { return &net.UnixAddr{} }

// A client without a token that never sends the body of its request gets a response, and cannot
// keep the connection open.
func TestStalledRequestBody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := fakes.NewCluster(t, fakes.Layout{Workers: 1}).Site()
		s := api.New(api.Config{Site: n, Jobs: site.NewJobService(n, crus.Session{}, maintenance.Config{})})
		client, server := net.Pipe()
		defer client.Close()
		connections := make(pipeListener, 1)
		connections <- server
		go func() { _ = http.Serve(connections, s.Handler()) }()
		defer close(connections)
		_, err := io.WriteString(client, "POST /v1/maintenance HTTP/1.1\r\nHost: server\r\nContent-Length: 2\r\n\r\n")
		require.NoError(t, err)
		require.NoError(t, client.SetReadDeadline(time.Now().Add(time.Hour)))
		response, err := io.ReadAll(client)
		require.NoError(t, err)
		require.Contains(t, string(response), "401 Unauthorized")
	})
}

// No token and no body makes the server fail, or tell a secret.
func FuzzRequest(f *testing.F) {
	i := newIssuer(f)
	h, admin := i.server.Handler(), i.adminToken(f)
	var routes []api.Route
	for _, c := range i.server.Contracts() {
		routes = append(routes, c.Routes...)
	}
	f.Add("", "ncn-w001", `{"image":{"path":"ncn-images/k8s","version":"0.2.99"}}`, uint8(6))
	f.Add("", "none", `{"hosts":["ncn-w001"],"labels":{"a":"b"}}`, uint8(12))
	f.Add("", "none", `{"hosts":["ncn-x1"],"dryRun":true,"imageId":"/"}`, uint8(17))
	f.Add(admin[:len(admin)-3], "none", ``, uint8(0))
	f.Add("e30.e30.", "%2e%2e", ``, uint8(13))
	f.Add("", "none",
		`{"hosts":[],"state":"MAINTENANCE","maintenance_at":"2020-05-17 22:30:15","workflow":"default","actions":[]}`,
		uint8(24))
	f.Add(
		"",
		"none",
		`{"starting_label":"a","upgrading_label":"b","failed_label":"c","upgrade_step_size":1,"upgrade_template_id":"d","workload_manager_type":"slurm"}`,
		uint8(30),
	)
	f.Fuzz(func(t *testing.T, token, name, body string, n uint8) {
		route := routes[int(n)%len(routes)]
		if token == "" {
			token = admin
		}
		req := httptest.NewRequest(route.Method, "/", strings.NewReader(body))
		req.URL.Path = pathValue.ReplaceAllLiteralString(route.Path, name)
		req.Header.Set("Authorization", "Bearer "+token)
		req.Header.Set("Prefer", "respond-async") // nobody runs the jobs here
		i.log.Reset()
		w := httptest.NewRecorder()
		h.ServeHTTP(w, req)
		if w.Code >= 500 {
			t.Errorf("%s %s: %d %s", route.Method, req.URL.Path, w.Code, w.Body)
		}
		if secret := strings.Split(admin, ".")[2]; strings.Contains(w.Body.String()+i.log.String(), secret) {
			t.Error("the token is told")
		}
	})
}
