package rest_test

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
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/rest"
	"github.com/ncnkit/lifecycle/rest/bearer"
	"github.com/ncnkit/lifecycle/sitefile"
)

// issuer signs tokens for a server whose cluster is in memory.
type issuer struct {
	key     *rsa.PrivateKey
	server  *rest.Server
	cluster *fakes.Cluster
	log     *bytes.Buffer
}

func newIssuer(t testing.TB) *issuer {
	idp := &issuer{log: &bytes.Buffer{}}
	var err error
	idp.key, err = rsa.GenerateKey(rand.Reader, 2048)
	require.NoError(t, err)
	keys, err := json.Marshal(jose.JSONWebKeySet{
		Keys: []jose.JSONWebKey{{Key: idp.key.Public(), KeyID: "k1", Use: "sig"}},
	})
	require.NoError(t, err)
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(keys) }))
	t.Cleanup(web.Close)

	idp.cluster = fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 1, Storage: 1, Compute: 1})
	ncnSite := idp.cluster.Site()
	idp.server = rest.New(rest.Config{
		Site: ncnSite,
		Jobs: sitefile.NewJobService(ncnSite, crus.Session{
			Groups: idp.cluster.Groups(), Boot: idp.cluster.BOS(), WLM: idp.cluster.Slurm(),
		}, maintenance.Config{}),
		Authorize: trustKeysAt(web.URL), TokenURL: "https://idp.test/token",
		Log: slog.New(slog.NewTextHandler(idp.log, nil)),
	})
	return idp
}

func trustKeysAt(url string) rest.Authorizer {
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

// listRoutesWithPrefixes returns each route once for every prefix under which it is served.
func listRoutesWithPrefixes(server *rest.Server) (routes []rest.Route) {
	for _, contract := range server.Contracts() {
		for _, prefix := range append([]string{""}, contract.Prefixes...) {
			for _, route := range contract.Routes {
				route.Path = prefix + route.Path
				routes = append(routes, route)
			}
		}
	}
	return routes
}

// Each route accepts only tokens of its issuer, for its audience, with one of its scopes.
func TestAuthorization(t *testing.T) {
	idp := newIssuer(t)
	handler := idp.server.Handler()

	der, err := x509.MarshalPKIXPublicKey(idp.key.Public())
	require.NoError(t, err)
	public := pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der})
	other, err := rsa.GenerateKey(rand.Reader, 2048)
	require.NoError(t, err)
	admin := idp.adminToken(t)
	const authorized = 0 // any status but 401 and 403
	withToken := func(change func(*claims)) string { return "Bearer " + idp.signToken(t, jose.RS256, idp.key, change) }
	aMinuteAgo := jwt.NewNumericDate(time.Now().Add(-time.Minute))
	algNone := base64.RawURLEncoding.EncodeToString([]byte(`{"alg":"none"}`))
	unsigned := algNone + "." + strings.Split(admin, ".")[1] + "."

	tests := map[string]struct {
		header  string
		code    int // of a route that needs the admin scope
		mayRead bool
	}{
		"no token":           {header: "", code: 401},
		"not a bearer token": {header: "Basic " + admin, code: 401},
		"expired":            {header: withToken(func(c *claims) { c.Expiry = aMinuteAgo }), code: 401},
		"no expiry":          {header: withToken(func(c *claims) { c.Expiry = nil }), code: 401},
		"another audience":   {header: withToken(func(c *claims) { c.Audience = jwt.Audience{"account"} }), code: 401},
		"another issuer":     {header: withToken(func(c *claims) { c.Issuer = "https://evil.test" }), code: 401},
		"another key":        {header: "Bearer " + idp.signToken(t, jose.RS256, other, nil), code: 401},
		"alg none":           {header: "Bearer " + unsigned, code: 401},
		"HS256, public key":  {header: "Bearer " + idp.signToken(t, jose.HS256, public, nil), code: 401},

		"no scope": {header: withToken(func(c *claims) { c.Scope = "email" }), code: 403},
		"read":     {header: withToken(func(c *claims) { c.Scope = "email read" }), code: 403, mayRead: true},
		"admin":    {header: "bearer " + admin, code: authorized, mayRead: true},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			for _, route := range listRoutesWithPrefixes(idp.server) {
				want := tt.code
				if tt.mayRead && slices.Contains(route.Scopes, rest.Read) {
					want = authorized
				}
				req := httptest.NewRequest(route.Method, pathValue.ReplaceAllString(route.Path, "nothing"), nil)
				if tt.header != "" {
					req.Header.Set("Authorization", tt.header)
				}
				w := httptest.NewRecorder()

				handler.ServeHTTP(w, req)

				if want == authorized {
					require.NotContains(t, []int{401, 403}, w.Code, "%s %s: %s", route.Method, route.Path, w.Body)
				} else {
					require.Equal(t, want, w.Code, "%s %s: %s", route.Method, route.Path, w.Body)
				}
				if want == 401 {
					require.NotEmpty(t, w.Header().Get("WWW-Authenticate"))
				} else {
					require.Empty(t, w.Header().Get("WWW-Authenticate"))
				}
			}
		})
	}

	require.NotContains(t, idp.log.String(), strings.Split(admin, ".")[2], "tokens are not logged")
}

// The record of a session names the token's subject and the request.
func TestSessionsRecordTheCaller(t *testing.T) {
	idp := newIssuer(t)
	compute := idp.cluster.Compute()
	compute.CreateGroup("a", compute.Nodes()...)
	compute.CreateGroup("b")
	compute.CreateGroup("c")
	compute.CreateBOSTemplate("cos", "a")

	tests := map[string]string{
		"/session": `{"starting_label":"a","upgrading_label":"b","failed_label":"c",
			"upgrade_step_size":1,"upgrade_template_id":"cos","workload_manager_type":"slurm"}`,
		"/v1/maintenance": `{"hosts":["ncn-w001"],"state":"MAINTENANCE","maintenance_at":"2020-05-17 22:30:15",
			"workflow":"default","metadata":{},"download":[],"actions":[]}`,
	}
	for path, body := range tests {
		t.Run(path, func(t *testing.T) {
			req := httptest.NewRequest(http.MethodPost, path, strings.NewReader(body))
			req.Header.Set("Authorization", "Bearer "+idp.adminToken(t))
			req.Header.Set("X-Request-Id", "r1")
			w := httptest.NewRecorder()

			idp.server.Handler().ServeHTTP(w, req)

			require.Less(t, w.Code, 300, w.Body)
			var response struct {
				Upgrade string `json:"upgrade_id"`
				Session string `json:"session_id"`
			}
			require.NoError(t, json.Unmarshal(w.Body.Bytes(), &response))
			records, err := idp.server.Site.Journal.Records(t.Context(), response.Upgrade+response.Session)
			require.NoError(t, err)
			require.Equal(t, "alice r1", records[0].Actor+" "+records[0].Request, path)
		})
	}
}

// A token that cannot be checked is not the client's fault.
func TestIssuerUnavailable(t *testing.T) {
	idp := newIssuer(t)
	const unreachable = "http://127.0.0.1:1/"
	s := rest.New(rest.Config{Site: idp.server.Site, Jobs: idp.server.Jobs, Authorize: trustKeysAt(unreachable)})
	req := httptest.NewRequest(http.MethodGet, "/ncn/reboot", nil)
	req.Header.Set("Authorization", "Bearer "+idp.adminToken(t))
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
		ncnSite := fakes.NewCluster(t, fakes.Layout{Workers: 1}).Site()
		s := rest.New(
			rest.Config{Site: ncnSite, Jobs: sitefile.NewJobService(ncnSite, crus.Session{}, maintenance.Config{})},
		)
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

// No token or body may cause a server error, or leak the token.
func FuzzRequest(f *testing.F) {
	idp := newIssuer(f)
	handler := idp.server.Handler()
	admin := idp.adminToken(f)
	var routes []rest.Route
	for _, c := range idp.server.Contracts() {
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
	const crusSession = `{"starting_label":"a","upgrading_label":"b","failed_label":"c",` +
		`"upgrade_step_size":1,"upgrade_template_id":"d","workload_manager_type":"slurm"}`
	f.Add("", "none", crusSession, uint8(30))

	f.Fuzz(func(t *testing.T, token, name, body string, routeIndex uint8) {
		route := routes[int(routeIndex)%len(routes)]
		if token == "" {
			token = admin
		}
		req := httptest.NewRequest(route.Method, "/", strings.NewReader(body))
		req.URL.Path = pathValue.ReplaceAllLiteralString(route.Path, name)
		req.Header.Set("Authorization", "Bearer "+token)
		req.Header.Set("Prefer", "respond-async") // this server runs no jobs
		idp.log.Reset()
		w := httptest.NewRecorder()

		handler.ServeHTTP(w, req)

		if w.Code >= 500 {
			t.Errorf("%s %s: %d %s", route.Method, req.URL.Path, w.Code, w.Body)
		}
		if secret := strings.Split(admin, ".")[2]; strings.Contains(w.Body.String()+idp.log.String(), secret) {
			t.Error("the token has leaked")
		}
	})
}

// A reader could otherwise take the ID that an administrator's next request is going to use.
func TestReadScopeCannotChooseAJobID(t *testing.T) {
	srv := newEmbeddedServer(t, fakes.Layout{Masters: 1, Workers: 2})
	post := func(scope, path string) *httptest.ResponseRecorder {
		r := httptest.NewRequest(http.MethodPost, "/lifecycle"+path, nil)
		r.Header.Set("Authorization", "Bearer "+scope)
		r.Header.Set("Prefer", "respond-async")
		r.Header.Set("Idempotency-Key", "ticket-4711")
		w := httptest.NewRecorder()
		srv.handler.ServeHTTP(w, r)
		return w
	}

	reader := post(rest.Read, "/ncn/ncn-w001/validate")
	admin := post(rest.Admin, "/ncn/ncn-w002/backup")

	require.Equal(t, http.StatusAccepted, reader.Code, "%s", reader.Body)
	require.NotContains(t, reader.Header().Get("Location"), "ticket-4711")
	require.Equal(t, "/lifecycle/operations/ticket-4711", admin.Header().Get("Location"), "%s", admin.Body)
}
