package csm_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// inMemoryTransport is a transport without sockets.
type inMemoryTransport struct{ h http.HandlerFunc }

func (m inMemoryTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Body == nil {
		r.Body = http.NoBody
	}
	rec := httptest.NewRecorder()
	m.h(rec, r)
	return rec.Result(), nil
}

func newHandlerClient(h http.HandlerFunc) *http.Client {
	return &http.Client{Transport: inMemoryTransport{h}}
}

func slsEntryJSON(xname, subRole string, aliases ...string) string {
	parent, _, _ := strings.Cut(xname, "n")
	var quoted []string
	for _, alias := range aliases {
		quoted = append(quoted, strconv.Quote(alias))
	}

	const format = `{"Parent":%q,"Xname":%q,"Type":"comptype_node","Class":"River","TypeString":"Node",` +
		`"ExtraProperties":{"Aliases":[%s],"NID":100004,"Role":"Management","SubRole":%q}}`
	return fmt.Sprintf(format, parent, xname, strings.Join(quoted, ","), subRole)
}

func newTestInventory(body string, nodes map[string]csm.Override) lifecycle.Inventory {
	return csm.NewServices(csm.Config{Gateway: "https://gw.test", Nodes: nodes,
		HTTP: newHandlerClient(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.String() != "https://gw.test/apis/sls/v1/search/hardware?extra_properties.Role=Management" {
				w.WriteHeader(http.StatusNotFound)
			}
			_, _ = io.WriteString(w, body)
		})}).Inventory
}

func TestInventory(t *testing.T) {
	inv := newTestInventory("["+strings.Join([]string{
		slsEntryJSON("x3000c0s7b0n0", "Worker", "ncn-w001", "ncn-w001-nmn"),
		slsEntryJSON("x3000c0s1b0n0", "Master", "ncn-m001"),
		slsEntryJSON("x3000c0s13b0n0", "Storage", "odd-name"),
		slsEntryJSON("x3000c0s50b0n0", "Gateway", "ncn-g001"),
		strings.Replace(slsEntryJSON("x3000c0s60b0n0", "Worker", "uan01"), "Management", "Application", 1),
	}, ",")+"]", map[string]csm.Override{
		"ncn-w001": {Addr: "127.0.0.1:2201", BMC: "127.0.0.1:6230"}, "absent": {Addr: "a"},
	})

	nodes, err := inv.Nodes(t.Context())
	require.NoError(t, err)
	w001 := lifecycle.Node{
		Name: "ncn-w001", Role: lifecycle.Worker, XName: "x3000c0s7b0n0", BMC: "127.0.0.1:6230", Addr: "127.0.0.1:2201",
	}
	want := []lifecycle.Node{
		{Name: "ncn-m001", Role: lifecycle.Master, XName: "x3000c0s1b0n0", BMC: "ncn-m001-mgmt"},
		w001,
		{Name: "odd-name", Role: lifecycle.Storage, XName: "x3000c0s13b0n0", BMC: "odd-name-mgmt"},
	}
	require.Empty(t, cmp.Diff(want, nodes))

	for _, name := range []string{"ncn-w001", "ncn-w001-nmn"} {
		got, err := inv.Node(t.Context(), name)
		require.NoError(t, err)
		require.Equal(t, w001, got)
	}

	nodes[0].Name = "changed"
	got, err := inv.Node(t.Context(), "ncn-m001")
	require.NoError(t, err)
	require.Equal(t, want[0], got, "the caller's slice is its own")

	for name, kind := range map[string]lifecycle.Kind{
		"ncn-w00":         lifecycle.NotFound,
		"ncn-w0011":       lifecycle.NotFound,
		"w001":            lifecycle.NotFound,
		"ncn-g001":        lifecycle.NotFound,
		"uan01":           lifecycle.NotFound,
		"":                lifecycle.Invalid,
		"ncn-w001;reboot": lifecycle.Invalid,
		"NCN-W001":        lifecycle.Invalid,
	} {
		_, err := inv.Node(t.Context(), name)
		require.Equal(t, kind, lifecycle.KindOf(err), name)
	}
	_, err = inv.Node(t.Context(), "ncn-g001")
	require.ErrorContains(t, err, "Gateway")
}

func TestInventoryRefuses(t *testing.T) {
	w1 := slsEntryJSON("x3000c0s7b0n0", "Worker", "ncn-w001")
	tests := []struct {
		name, body string
		kind       lifecycle.Kind
		wantText   string
	}{
		{name: "null", body: "null\n", kind: lifecycle.NotFound, wantText: "no management node"},
		{name: "none", body: "[]", kind: lifecycle.NotFound, wantText: "no management node"},
		{name: "hello", body: "Hello World!", kind: lifecycle.Invalid, wantText: "URL"},
		{
			name:     "reboot",
			body:     "[" + slsEntryJSON("x3000c0s7b0n0", "Worker", "reboot") + "]",
			kind:     lifecycle.Invalid,
			wantText: "reboot",
		},
		{
			name:     "rebuild",
			body:     "[" + w1 + "," + slsEntryJSON("x3000c0s8b0n0", "Worker", "ncn-w002", "rebuild") + "]",
			kind:     lifecycle.Invalid,
			wantText: "rebuild",
		},
		{
			name:     "no label",
			body:     "[" + slsEntryJSON("x3000c0s7b0n0", "Worker", "ncn_w001") + "]",
			kind:     lifecycle.Invalid,
			wantText: "x3000c0s7b0n0",
		},
		{
			name:     "a command",
			body:     "[" + slsEntryJSON("x3000c0s7b0n0", "Worker", "a;reboot") + "]",
			kind:     lifecycle.Invalid,
			wantText: "x3000c0s7b0n0",
		},
		{
			name:     "no alias",
			body:     "[" + w1 + "," + slsEntryJSON("x3000c0s8b0n0", "Master") + "]",
			kind:     lifecycle.Invalid,
			wantText: "x3000c0s8b0n0",
		},
		{
			name:     "no node's xname",
			body:     "[" + slsEntryJSON("x3000c0s7b0", "Worker", "ncn-w001") + "]",
			kind:     lifecycle.Invalid,
			wantText: "xname",
		},
		{
			name:     "another's BMC",
			body:     "[" + strings.Replace(w1, `"Parent":"x3000c0s7b0"`, `"Parent":"x3000c0s9b0"`, 1) + "]",
			kind:     lifecycle.Invalid,
			wantText: "x3000c0s9b0",
		},
		{
			name:     "twice",
			body:     "[" + w1 + "," + slsEntryJSON("x3000c0s8b0n0", "Worker", "ncn-w001") + "]",
			kind:     lifecycle.Conflict,
			wantText: "x3000c0s8b0n0",
		},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			inv := newTestInventory(tt.body, nil)

			nodes, err := inv.Nodes(t.Context())
			require.Empty(t, nodes)
			require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
			require.ErrorContains(t, err, tt.wantText)

			_, err = inv.Node(t.Context(), "ncn-w001")
			require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
		})
	}

	_, err := csm.NewServices(csm.Config{}).Inventory.Nodes(t.Context())
	require.ErrorIs(t, err, lifecycle.Invalid)
}

// Concurrent lookups share one request, and its result is cached for 30 seconds.
func TestInventoryIsCached(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var requested atomic.Int32
		inv := csm.NewServices(csm.Config{Gateway: "https://gw.test",
			HTTP: newHandlerClient(func(w http.ResponseWriter, _ *http.Request) {
				if requested.Add(1) == 1 {
					w.WriteHeader(http.StatusForbidden) // an error is not cached
					return
				}
				time.Sleep(time.Second)
				_, _ = io.WriteString(w, "["+slsEntryJSON("x3000c0s7b0n0", "Worker", "ncn-w001")+"]")
			})}).Inventory

		_, err := inv.Nodes(t.Context())
		require.ErrorIs(t, err, lifecycle.Denied)

		var wg sync.WaitGroup
		for range 20 {
			wg.Go(func() {
				_, err := inv.Node(t.Context(), "ncn-w001")
				require.NoError(t, err)
			})
		}
		wg.Wait()
		require.EqualValues(t, 2, requested.Load())

		time.Sleep(29 * time.Second)
		_, err = inv.Nodes(t.Context())
		require.NoError(t, err)
		require.EqualValues(t, 2, requested.Load())

		time.Sleep(2 * time.Second)
		_, err = inv.Nodes(t.Context())
		require.NoError(t, err)
		require.EqualValues(t, 3, requested.Load())
	})
}

func TestInventoryOfARealSystem(t *testing.T) {
	shared := os.Getenv("LIFECYCLE_SHARED")
	if shared == "" {
		t.Skip("LIFECYCLE_SHARED is not set: the inventory of a real system is NOT checked; set it to the directory " +
			"that holds data/sls-management-ncns.json")
	}
	b, err := os.ReadFile(filepath.Join(shared, "data", "sls-management-ncns.json"))
	require.NoError(t, err)

	nodes, err := newTestInventory(string(b), nil).Nodes(t.Context())
	require.NoError(t, err)

	count := map[lifecycle.Role]int{}
	for _, n := range nodes {
		count[n.Role]++
		require.Equal(t, n.Name+"-mgmt", n.BMC)
		letter := map[lifecycle.Role]string{
			lifecycle.Master: "ncn-m", lifecycle.Worker: "ncn-w", lifecycle.Storage: "ncn-s",
		}[n.Role]
		require.True(t, strings.HasPrefix(n.Name, letter), n.Name)
	}
	require.Len(t, nodes, strings.Count(string(b), `"Xname"`))
	require.GreaterOrEqual(t, count[lifecycle.Master], 3)
}

// Values of the argument fresh of TokenSource.Token.
const allowCached, forceFresh = false, true

// fakeKeycloak issues the tokens t1, t2, and so on. Each request takes a second.
type fakeKeycloak struct {
	mu     sync.Mutex
	n      int
	expiry string
	secret string
	forms  []string
}

func (k *fakeKeycloak) handleRequest(w http.ResponseWriter, r *http.Request) {
	b, _ := io.ReadAll(r.Body)
	time.Sleep(time.Second)
	k.mu.Lock()
	defer k.mu.Unlock()
	k.forms = append(k.forms, r.Method+" "+r.URL.Path+" "+string(b))

	w.Header().Set("Content-Type", "application/json")
	if !strings.Contains(string(b), "client_secret="+k.secret) {
		w.WriteHeader(http.StatusUnauthorized)
		_, _ = io.WriteString(w, `{"error":"unauthorized_client","error_description":"Invalid secret `+k.secret+
			` for the client"}`)
		return
	}
	k.n++
	_, _ = fmt.Fprintf(w, `{"access_token":"t%d","expires_in":%s,"token_type":"Bearer"}`, k.n, k.expiry)
}

type stubCredentials struct {
	mu   sync.Mutex
	cred lifecycle.Credential
	err  error
}

func (c *stubCredentials) Credential(_ context.Context, name string) (lifecycle.Credential, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if name != "admin-client" {
		return lifecycle.Credential{}, lifecycle.NotFound.Errorf("no %q", name)
	}
	return c.cred, c.err
}

func newTestTokens(k *fakeKeycloak, c lifecycle.Credentials) lifecycle.TokenSource {
	return csm.NewTokens(csm.TokensConfig{
		Gateway: "https://gw.test/", HTTP: newHandlerClient(k.handleRequest), Credentials: c, Name: "admin-client",
	})
}

// A token is replaced 30 seconds before it expires.
func TestTokensAreCachedUntilNearExpiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := &fakeKeycloak{expiry: "300", secret: "s1"}
		tokens := newTestTokens(k, &stubCredentials{cred: lifecycle.Credential{Password: lifecycle.NewSecret("s1")}})
		token := func(fresh bool) string {
			s, err := tokens.Token(t.Context(), fresh)
			require.NoError(t, err)
			return s.Reveal()
		}

		start := time.Now()
		require.Equal(t, "t1", token(allowCached))
		time.Sleep(270*time.Second - time.Since(start) - time.Millisecond)
		require.Equal(t, "t1", token(allowCached))

		time.Sleep(time.Millisecond)
		require.Equal(t, "t2", token(allowCached))

		require.Equal(t, "t3", token(forceFresh))
		require.Equal(t, "t3", token(allowCached))
		require.Equal(t, "POST /keycloak/realms/shasta/protocol/openid-connect/token "+
			"client_id=admin-client&client_secret=s1&grant_type=client_credentials", k.forms[0])
	})
}

func TestTokenFetchIsShared(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := &fakeKeycloak{expiry: "300", secret: "s1"}
		tokens := newTestTokens(k, &stubCredentials{
			cred: lifecycle.Credential{Username: "me", Password: lifecycle.NewSecret("s1")},
		})

		requireParallelCallersGet := func(want string, fresh bool) {
			var wg sync.WaitGroup
			for range 20 {
				wg.Go(func() {
					token, err := tokens.Token(t.Context(), fresh)
					require.NoError(t, err)
					require.Equal(t, want, token.Reveal())
				})
			}
			wg.Wait()
		}

		requireParallelCallersGet("t1", allowCached)
		requireParallelCallersGet("t2", forceFresh)
		require.Equal(t, 2, k.n)
		require.Contains(t, k.forms[0], "client_id=me&")

		// A caller that waits for the request of another one keeps its own deadline.
		go func() { _, _ = tokens.Token(t.Context(), forceFresh) }()
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		_, err := tokens.Token(ctx, forceFresh)
		require.ErrorIs(t, err, lifecycle.Timeout)
		time.Sleep(time.Minute) // until the background request has ended
	})
}

func TestTokensFailures(t *testing.T) {
	good := lifecycle.Credential{Password: lifecycle.NewSecret("canary")}
	tests := []struct {
		name string
		k    *fakeKeycloak
		c    *stubCredentials
		kind lifecycle.Kind
	}{
		{
			name: "no secret",
			k:    &fakeKeycloak{},
			c:    &stubCredentials{err: lifecycle.Denied.Errorf("no")},
			kind: lifecycle.Denied,
		},
		{
			name: "odd response",
			k:    &fakeKeycloak{secret: "canary", expiry: `"soon"`},
			c:    &stubCredentials{cred: good},
			kind: lifecycle.Invalid,
		},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				_, err := newTestTokens(tt.k, tt.c).Token(t.Context(), allowCached)
				require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
				require.NotContains(t, err.Error(), "canary")
			})
		})
	}

	t.Run("refused, then rotated", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			k := &fakeKeycloak{secret: "old-canary", expiry: "20"} // expires too soon to be cached
			c := &stubCredentials{cred: good}
			tokens := newTestTokens(k, c)

			_, err := tokens.Token(t.Context(), allowCached)
			require.Equal(t, lifecycle.Unauthenticated, lifecycle.KindOf(err), "%v", err)
			require.NotContains(t, err.Error(), "-canary for")

			c.cred.Password = lifecycle.NewSecret("old-canary")
			for i := range 2 {
				s, err := tokens.Token(t.Context(), allowCached)
				require.NoError(t, err)
				require.Equal(t, fmt.Sprintf("t%d", i+1), s.Reveal())
			}
		})
	})

	t.Run("rotated behind a cache", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			k := &fakeKeycloak{secret: "old", expiry: "20"}
			c := &stubCredentials{cred: lifecycle.Credential{Password: lifecycle.NewSecret("old")}}
			tokens := newTestTokens(k, csm.NewCache(c, 0))
			_, err := tokens.Token(t.Context(), allowCached)
			require.NoError(t, err)

			k.secret, c.cred.Password = "new", lifecycle.NewSecret("new")
			_, err = tokens.Token(t.Context(), allowCached)
			require.NoError(t, err)
		})
	})

	for name, cfg := range map[string]csm.TokensConfig{
		"no credentials": {Gateway: "https://gw"},
		"no gateway":     {Credentials: &stubCredentials{}, Name: "admin-client"},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := csm.NewTokens(cfg).Token(t.Context(), allowCached)
			require.ErrorIs(t, err, lifecycle.Invalid)
		})
	}
}
