package csm_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

func newDeputyKeys(xname, key string) lifecycle.StaticCredentials {
	return lifecycle.StaticCredentials{"deputy/" + xname: newCredential("", key)}
}

type brokenKeys struct{}

func (brokenKeys) Credential(context.Context, string) (lifecycle.Credential, error) {
	return lifecycle.Credential{}, lifecycle.Unavailable.Errorf("away")
}

// tokenSourceFunc is a TokenSource.
type tokenSourceFunc func(fresh bool) (lifecycle.Secret, error)

func (f tokenSourceFunc) Token(_ context.Context, fresh bool) (lifecycle.Secret, error) {
	return f(fresh)
}

func staticTokenSource(token string) tokenSourceFunc {
	return func(bool) (lifecycle.Secret, error) { return lifecycle.NewSecret(token), nil }
}

// assertNoSecretInError fails the test if err contains a canary secret, with any formatting verb.
func assertNoSecretInError(t *testing.T, err error) {
	t.Helper()
	for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%q"} {
		require.NotContains(t, fmt.Sprintf(verb, err), "canary")
	}
}

const bmcName = "bmc/x3000c0s7b0"

func newTestSCSD(r cannedResponse) lifecycle.Credentials {
	return csm.NewSCSD(csm.Config{
		Gateway: "https://gw.test", HTTP: newHandlerClient(r.writeResponse), Tokens: staticTokenSource("canary-token"),
	})
}

func TestSCSD(t *testing.T) {
	const good = `{"Xname":"x3000c0s7b0","Username":"root","Password":"canary","StatusCode":200,"StatusMsg":"OK"}`
	with := func(from, to string) string { return `{"Targets":[` + strings.Replace(good, from, to, 1) + `]}` }
	tests := []struct {
		name     string
		response cannedResponse
		kind     lifecycle.Kind // "" is root, canary
	}{
		{"as the service responds", okJSON(`{"Targets":[` + good + `]}`), ""},
		{"as its document has it", okJSON(` [` + good + `]`), ""},
		{"left out", okJSON(`{"Targets":null}`), lifecycle.NotFound},
		{"left out, as the document has it", okJSON(`[]`), lifecycle.NotFound},
		{"not found", okJSON(with(`200`, `404`)), lifecycle.NotFound},
		{"without a StatusCode", okJSON(with(`"StatusCode":200,`, ``)), lifecycle.Unavailable},
		{
			"Vault is unavailable", okJSON(with(`200,"StatusMsg":"OK"`, `500,"StatusMsg":"canary"`)),
			lifecycle.Unavailable,
		},
		{"202 is not 200", okJSON(with(`200`, `202`)), lifecycle.Unavailable},
		{"empty password", okJSON(with(`"canary"`, `"<empty>"`)), lifecycle.NotFound},
		{"no password", okJSON(with(`,"Password":"canary"`, ``)), lifecycle.NotFound},
		{"empty name", okJSON(with(`"root"`, `"<empty>"`)), lifecycle.NotFound},
		{"no name", okJSON(with(`"root"`, `""`)), lifecycle.NotFound},
		{"another BMC", okJSON(with(`x3000c0s7b0`, `x3000c0s8b0`)), lifecycle.Internal},
		{"a secret for a name", okJSON(with(`x3000c0s7b0`, `canary`)), lifecycle.Internal},
		{"two", okJSON(`[` + good + `,` + good + `]`), lifecycle.Internal},
		{"an object of another kind", okJSON(`{"canary":"canary"}`), lifecycle.Invalid},
		{"null", okJSON(`null`), lifecycle.Invalid},
		{"a string", okJSON(`"canary"`), lifecycle.Invalid},
		{"targets of another kind", okJSON(`{"Targets":"canary"}`), lifecycle.Invalid},
		{"a number for a password", okJSON(with(`"canary"`, `7`)), lifecycle.Invalid},
		{"a string for a code", okJSON(with(`200`, `"canary"`)), lifecycle.Invalid},
		{"cut", okJSON(`{"Targets":[` + good), lifecycle.Invalid},
		{"more", okJSON(`{"Targets":[` + good + `]}canary`), lifecycle.Invalid},
		{"too much", okJSON(strings.Repeat("canary", 1<<18)), lifecycle.Invalid},
		{
			"Vault is switched off", cannedResponse{410, problemJSON, `{"title":"canary","detail":"canary"}`},
			lifecycle.NotFound,
		},
		{"bad request", cannedResponse{400, problemJSON, `{"detail":"canary"}`}, lifecycle.Invalid},
		{"unauthenticated", cannedResponse{401, "text/plain", `canary`}, lifecycle.Unauthenticated},
		{
			"denied", cannedResponse{403, "application/json", `{"error":"canary","error_description":"canary"}`},
			lifecycle.Denied,
		},
		{"broken", cannedResponse{500, "text/plain", `canary-token canary`}, lifecycle.Unavailable},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cred, err := newTestSCSD(tt.response).Credential(t.Context(), bmcName)

				require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
				if err == nil {
					require.Equal(t, newCredential("root", "canary"), cred)
					return
				}
				assertNoSecretInError(t, err)
				require.Zero(t, cred)
			})
		})
	}
}

// Credential sends the right request, and none for a malformed xname, because an empty list would
// mean all BMCs.
func TestBMCRequests(t *testing.T) {
	var seen []string
	hc := newHandlerClient(func(w http.ResponseWriter, r *http.Request) {
		seen = append(seen, fmt.Sprint(r.Method, " ", r.URL, " ", r.Header.Get("Authorization"), " ",
			r.Header.Get("X-Vault-Token")))
		_, _ = io.WriteString(w, `{"data":{"Username":"u","Password":"p"},`+ // for Vault
			`"Targets":[{"Xname":"x3000c0s7b0","Username":"u","Password":"p","StatusCode":200}]}`) // for SCSD
	})
	scsd := csm.NewSCSD(csm.Config{Gateway: "https://gw.test", HTTP: hc, Tokens: staticTokenSource("tok")})
	vault := csm.NewVault(csm.VaultConfig{URL: "http://vault.test:8200/", HTTP: hc, Tokens: staticTokenSource("tok")})
	elsewhere := csm.NewVault(csm.VaultConfig{
		URL: "http://vault.test:8200", HTTP: hc, Tokens: staticTokenSource("tok"), Path: "/kv/bmcs/",
	})

	for _, source := range []lifecycle.Credentials{scsd, vault, elsewhere} {
		cred, err := source.Credential(t.Context(), bmcName)
		require.NoError(t, err)
		require.Equal(t, newCredential("u", "p"), cred)
	}
	want := []string{
		"GET https://gw.test/apis/scsd/v1/bmc/creds?targets=x3000c0s7b0&type=NodeBMC Bearer tok ",
		"GET http://vault.test:8200/v1/secret/hms-creds/x3000c0s7b0  tok",
		"GET http://vault.test:8200/v1/kv/bmcs/x3000c0s7b0  tok",
	}
	require.Equal(t, want, seen)

	for _, name := range []string{
		"", "token", "bmc/", "bmc/10.1.0.7", "bmc/x3000c0s7b0,x3000c0s8b0", "bmc/../x3000c0s7b0", "bmc/x3000c0s7b0n0",
		"x3000c0s7b0", "BMC/x3000c0s7b0",
	} {
		for _, source := range []lifecycle.Credentials{scsd, vault} {
			_, err := source.Credential(t.Context(), name)
			require.Equal(t, lifecycle.NotFound, lifecycle.KindOf(err), name)
		}
	}
	require.Equal(t, want, seen)

	for _, source := range []lifecycle.Credentials{
		csm.NewSCSD(csm.Config{}), csm.NewVault(csm.VaultConfig{Tokens: staticTokenSource("tok")}),
		csm.NewVault(csm.VaultConfig{URL: "http://vault.test"}),
	} {
		_, err := source.Credential(t.Context(), bmcName)
		require.ErrorIs(t, err, lifecycle.Invalid)
	}
}

func FuzzSCSD(f *testing.F) {
	seeds := []string{
		`{"Targets":[{"Xname":"x3000c0s7b0","Username":"root","Password":"p","StatusCode":200}]}`, `[]`,
		`{"Targets":null}`, `null`, `{}`, htmlPage,
	}

	for _, body := range seeds {
		f.Add(body)
	}

	f.Fuzz(func(t *testing.T, body string) {
		cred, err := newTestSCSD(okJSON(body)).Credential(t.Context(), bmcName)
		if err != nil {
			require.Contains(t, []lifecycle.Kind{
				lifecycle.Internal, lifecycle.Invalid, lifecycle.NotFound, lifecycle.Unavailable,
			}, lifecycle.KindOf(err))
			return
		}
		require.Contains(t, body, "200")
		require.NotEmpty(t, cred.Username)
		require.False(t, cred.Password.IsZero())
	})
}

// fakeVault is a Vault in which a service account logs in.
type fakeVault struct {
	mu       sync.Mutex
	logins   int
	good     string // the token that is accepted
	password string
	lease    string
	login    cannedResponse // instead of a token, when it has a status
	read     cannedResponse // instead of the secret, when it has a status
}

func (v *fakeVault) handleRequest(w http.ResponseWriter, r *http.Request) {
	v.mu.Lock()
	defer v.mu.Unlock()
	switch {
	case r.URL.Path == "/v1/auth/kubernetes/login" && r.Method == http.MethodPost:
		v.logins++
		if v.login.status != 0 {
			v.login.writeResponse(w, r)
			return
		}
		v.good = fmt.Sprintf("canary-token-%d", v.logins)
		_, _ = fmt.Fprintf(w, `{"auth":{"client_token":%q,"lease_duration":%s,"renewable":true}}`, v.good, v.lease)
	case r.Header.Get("X-Vault-Token") != v.good || v.good == "":
		cannedResponse{403, "application/json", `{"errors":["permission denied"]}`}.writeResponse(w, r)
	case v.read.status != 0:
		v.read.writeResponse(w, r)
	default:
		const format = `{"data":{"Xname":"x3000c0s7b0","URL":"","Username":"root","Password":%q},` +
			`"lease_duration":2764800,"auth":null}`
		_, _ = fmt.Fprintf(w, format, v.password)
	}
}

func (v *fakeVault) newClients() (lifecycle.Credentials, lifecycle.TokenSource) {
	hc := newHandlerClient(v.handleRequest)
	login := csm.NewVaultLogin(csm.VaultLoginConfig{
		URL: "http://vault.test", HTTP: hc, Role: "ncn", JWT: staticTokenSource("canary-jwt"),
	})
	return csm.NewVault(csm.VaultConfig{URL: "http://vault.test", HTTP: hc, Tokens: login}), login
}

func TestVault(t *testing.T) {
	tests := []struct {
		name        string
		login, read cannedResponse
		kind        lifecycle.Kind
	}{
		{name: "fine"},
		{
			name: "no secret",
			read: cannedResponse{404, "application/json", `{"errors":[]}`},
			kind: lifecycle.NotFound,
		},
		{
			name: "no password",
			read: okJSON(`{"data":{"Username":"root"}}`),
			kind: lifecycle.NotFound,
		},
		{
			name: "no user",
			read: okJSON(`{"data":{"Password":"canary"}}`),
			kind: lifecycle.NotFound,
		},
		{
			name: "no data",
			read: okJSON(`{"data":null,"warnings":["canary"]}`),
			kind: lifecycle.Invalid,
		},
		{
			name: "version 2 of the store",
			read: okJSON(`{"data":{"data":{"Username":"root","Password":"canary"}}}`),
			kind: lifecycle.NotFound,
		},
		{
			name: "a number",
			read: okJSON(`{"data":{"Username":"root","Password":7}}`),
			kind: lifecycle.Invalid,
		},
		{name: "a list", read: okJSON(`["canary"]`), kind: lifecycle.Invalid},
		{
			name: "not ours to read",
			read: cannedResponse{403, "application/json", `{"errors":["canary"]}`},
			kind: lifecycle.Denied,
		},
		{
			name: "sealed",
			read: cannedResponse{
				503, "application/json", `{"errors":["Vault is sealed"],"detail":"canary"}`,
			},
			kind: lifecycle.Unavailable,
		},
		{name: "a redirect", read: statusOnly(307), kind: lifecycle.Invalid},
		{
			name: "the login is refused",
			login: cannedResponse{403, "application/json",
				`{"errors":["permission denied"],"detail":"canary"}`},
			kind: lifecycle.Unauthenticated,
		},
		{
			name:  "no such role",
			login: cannedResponse{400, "text/plain", `invalid role name, and canary-jwt`},
			kind:  lifecycle.Invalid,
		},
		{
			name:  "login is unavailable",
			login: cannedResponse{500, "text/plain", `canary`},
			kind:  lifecycle.Unavailable,
		},
		{
			name:  "a login without a token",
			login: okJSON(`{"auth":null,"data":"canary"}`),
			kind:  lifecycle.Unavailable,
		},
		{
			name:  "a login with an odd token",
			login: okJSON(`{"auth":{"client_token":["canary"]}}`),
			kind:  lifecycle.Invalid,
		},
		{
			name:  "a page for a login",
			login: cannedResponse{200, "text/html", `<html>canary`},
			kind:  lifecycle.Invalid,
		},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				v := &fakeVault{lease: "3600", password: "canary", login: tt.login, read: tt.read}
				client, _ := v.newClients()

				cred, err := client.Credential(t.Context(), bmcName)

				require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
				if err == nil {
					require.Equal(t, newCredential("root", "canary"), cred)
					return
				}
				assertNoSecretInError(t, err)
				require.Zero(t, cred)
			})
		})
	}

	for name, cfg := range map[string]csm.VaultLoginConfig{
		"no role": {URL: "http://vault.test", JWT: staticTokenSource("canary")},
		"no JWT":  {URL: "http://vault.test", Role: "ncn"},
		"no URL":  {Role: "ncn", JWT: staticTokenSource("canary")},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := csm.NewVaultLogin(cfg).Token(t.Context(), allowCached)
			require.Equal(t, lifecycle.Invalid, lifecycle.KindOf(err))
			assertNoSecretInError(t, err)
		})
	}

	broken := tokenSourceFunc(func(bool) (lifecycle.Secret, error) {
		return lifecycle.Secret{}, lifecycle.Denied.Errorf("no")
	})
	login := csm.NewVaultLogin(csm.VaultLoginConfig{URL: "http://vault.test", Role: "ncn", JWT: broken})
	_, err := login.Token(t.Context(), allowCached)
	require.ErrorIs(t, err, lifecycle.Denied)
}

// A token is cached until shortly before it expires. A token that Vault no longer knows is replaced
// once. A changed password takes effect at once.
func TestVaultRotation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := &fakeVault{lease: "300", password: "one"}
		client, login := v.newClients()
		password := func() string {
			t.Helper()
			cred, err := client.Credential(t.Context(), bmcName)
			require.NoError(t, err)
			return cred.Password.Reveal()
		}

		require.Equal(t, "one", password())
		v.password = "two"
		require.Equal(t, "two", password())
		require.Equal(t, 1, v.logins)

		time.Sleep(270*time.Second - time.Millisecond) // a token is replaced 30 seconds before it expires
		require.Equal(t, "two", password())
		require.Equal(t, 1, v.logins)
		time.Sleep(time.Millisecond)
		require.Equal(t, "two", password())
		require.Equal(t, 2, v.logins)

		v.good = "another token" // Vault was restarted, and has lost our token
		require.Equal(t, "two", password())
		require.Equal(t, 3, v.logins)

		v.read = statusOnly(403) // the token is valid, but may not read the secret
		_, err := client.Credential(t.Context(), bmcName)
		require.ErrorIs(t, err, lifecycle.Denied)
		require.Equal(t, 4, v.logins, "one more login, not many")

		// A lease may be any number, but not a string.
		v.lease = `"x"`
		_, err = login.Token(t.Context(), forceFresh)
		require.Error(t, err)
		require.Equal(t, 5, v.logins)
		for _, lease := range []string{"0", "-7", "10", "1e99", "9223372036854775807"} {
			v.lease = lease
			before := v.logins
			_, err := login.Token(t.Context(), forceFresh)
			require.NoError(t, err, lease)
			require.Greater(t, v.logins, before)
		}

		// The last of those leases counts as one day.
		before := v.logins
		time.Sleep(24*time.Hour - 31*time.Second)
		_, err = login.Token(t.Context(), allowCached)
		require.NoError(t, err)
		require.Equal(t, before, v.logins)
		time.Sleep(time.Second)
		_, err = login.Token(t.Context(), allowCached)
		require.NoError(t, err)
		require.Equal(t, before+1, v.logins, "no token is cached for longer than a day")
	})
}

func FuzzVault(f *testing.F) {
	seeds := []string{
		`{"data":{"Username":"root","Password":"p"}}`, `{"data":null}`,
		`{"auth":{"client_token":"t","lease_duration":60}}`, `[]`, `null`, htmlPage,
	}

	for _, body := range seeds {
		f.Add(body)
	}

	f.Fuzz(func(t *testing.T, body string) {
		hc := newHandlerClient(okJSON(body).writeResponse)
		cred, err := csm.NewVault(csm.VaultConfig{
			URL: "http://vault.test", HTTP: hc, Tokens: staticTokenSource("t"),
		}).Credential(t.Context(), bmcName)
		isComplete := cred.Username != "" && !cred.Password.IsZero()
		require.Equal(t, err == nil, isComplete, "the result is either a credential or an error: %v", err)

		token, err := csm.NewVaultLogin(csm.VaultLoginConfig{
			URL: "http://vault.test", HTTP: hc, Role: "r", JWT: staticTokenSource("j"),
		}).Token(t.Context(), allowCached)
		require.Equal(t, err == nil, !token.IsZero(), "the result is either a token or an error: %v", err)
	})
}

// countingCredentials counts lookups, and records the invalidated names.
type countingCredentials struct {
	lifecycle.Credentials
	mu          sync.Mutex
	n           int
	invalidated []string
	hold        chan struct{} // if set, each response waits until it is closed
}

func (c *countingCredentials) Credential(ctx context.Context, name string) (lifecycle.Credential, error) {
	c.mu.Lock()
	c.n++
	cred, err := c.Credentials.Credential(ctx, name)
	hold := c.hold
	c.mu.Unlock()
	if hold != nil {
		<-hold
	}
	return cred, err
}

func (c *countingCredentials) Invalidate(name string) { c.invalidated = append(c.invalidated, name) }

func TestChain(t *testing.T) {
	first := &countingCredentials{Credentials: lifecycle.StaticCredentials{"a": newCredential("u", "first")}}
	second := &countingCredentials{Credentials: lifecycle.StaticCredentials{
		"a": newCredential("u", "second"), "b": newCredential("u", "b"),
	}}
	chain := csm.Chain{first, second}

	for name, want := range map[string]string{"a": "first", "b": "b"} {
		cred, err := chain.Credential(t.Context(), name)
		require.NoError(t, err)
		require.Equal(t, want, cred.Password.Reveal())
	}
	require.Equal(t, 1, second.n, "the first response counts")

	_, err := chain.Credential(t.Context(), "c")
	require.ErrorIs(t, err, lifecycle.NotFound)
	require.Regexp(t, `none of 2 sources has "c".*: 1\. .*"c".*; 2\. .*"c"`, err.Error())

	n := second.n
	_, err = csm.Chain{brokenKeys{}, second}.Credential(t.Context(), "b")
	require.ErrorIs(t, err, lifecycle.Unavailable, "the unavailable source may have a different secret")
	require.Equal(t, n, second.n)

	for _, bad := range []csm.Chain{nil, {}, {nil}, {first, nil}} {
		_, err = bad.Credential(t.Context(), "c")
		require.ErrorIs(t, err, lifecycle.Invalid)
	}

	csm.Chain{first, lifecycle.StaticCredentials{}, second}.Invalidate("a")
	require.Equal(t, []string{"a"}, first.invalidated)
	require.Equal(t, []string{"a"}, second.invalidated)
}

// A credential is cached for a minute, or until it is invalidated.
func TestCache(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := lifecycle.StaticCredentials{"a": newCredential("u", "one"), "b": newCredential("u", "b")}
		source := &countingCredentials{Credentials: store}
		cache := csm.NewCache(source, 0)
		password := func(name string) string {
			t.Helper()
			cred, err := cache.Credential(t.Context(), name)
			require.NoError(t, err)
			return cred.Password.Reveal()
		}

		require.Equal(t, "one", password("a"))
		store["a"] = newCredential("u", "two")
		time.Sleep(time.Minute - time.Millisecond) // just before the entry expires
		require.Equal(t, "one", password("a"))
		require.Equal(t, "b", password("b"))
		require.Equal(t, 2, source.n)
		time.Sleep(time.Millisecond)
		require.Equal(t, "two", password("a"))

		store["a"] = newCredential("u", "three")
		cache.Invalidate("b")
		cache.Invalidate("nobody")
		require.Equal(t, "two", password("a"))
		cache.Invalidate("a")
		require.Equal(t, "three", password("a"))
		require.Equal(t, []string{"b", "nobody", "a"}, source.invalidated)

		delete(store, "a")
		cache.Invalidate("a")
		for range 2 { // an error is not kept
			n := source.n
			_, err := cache.Credential(t.Context(), "a")
			require.ErrorIs(t, err, lifecycle.NotFound)
			require.Equal(t, n+1, source.n)
		}
	})

	_, err := csm.NewCache(nil, 0).Credential(t.Context(), "a")
	require.ErrorIs(t, err, lifecycle.Invalid)
	_, err = csm.NewCache(lifecycle.StaticCredentials{"a": newCredential("u", "p")}, -1).Credential(t.Context(), "a")
	require.ErrorIs(t, err, lifecycle.Invalid)
}

// Concurrent lookups share one request. An invalidation during that request also applies to its
// response.
func TestCacheSharesLookupInFlight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := lifecycle.StaticCredentials{"a": newCredential("u", "old")}
		source := &countingCredentials{Credentials: store, hold: make(chan struct{})}
		cache := csm.NewCache(source, time.Hour)

		var wg sync.WaitGroup
		for range 20 {
			wg.Go(func() { _, _ = cache.Credential(t.Context(), "a") })
		}
		synctest.Wait()
		require.Equal(t, 1, source.n)

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := cache.Credential(ctx, "a")
		require.ErrorIs(t, err, lifecycle.Timeout)

		source.mu.Lock()
		store["a"] = newCredential("u", "new")
		source.mu.Unlock()
		cache.Invalidate("a") // the response in progress has the old one
		close(source.hold)
		wg.Wait()

		cred, err := cache.Credential(t.Context(), "a")
		require.NoError(t, err)
		require.Equal(t, "new", cred.Password.Reveal())
		require.Equal(t, 2, source.n, "only one of the waiting callers repeats the lookup")
	})
}
