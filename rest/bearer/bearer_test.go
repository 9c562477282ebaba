package bearer_test

import (
	"crypto/ed25519"
	"crypto/rand"
	"encoding/json"
	"errors"
	"maps"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/rest"
	"github.com/ncnkit/lifecycle/rest/bearer"
)

const realm = "https://gateway.example/keycloak/realms/shasta"

type object = map[string]any

// issuer signs tokens, and serves its key without a network.
type issuer struct {
	key     jose.JSONWebKey
	isDown  bool
	onFetch func() // may be nil
	fetches atomic.Int64
}

func newIssuer() *issuer {
	_, private, _ := ed25519.GenerateKey(nil)
	return &issuer{key: jose.JSONWebKey{Key: private, KeyID: rand.Text(), Use: "sig"}}
}

func (i *issuer) RoundTrip(*http.Request) (*http.Response, error) {
	i.fetches.Add(1)
	if i.onFetch != nil {
		i.onFetch()
	}
	if i.isDown {
		return nil, errors.New("connection refused")
	}

	// The verifier must skip a key of a type that it does not support, and use the others.
	unsupported := object{"kty": "OKP", "crv": "Ed448", "x": "AA"}
	w := httptest.NewRecorder()
	err := json.NewEncoder(w).Encode(object{"keys": []any{unsupported, i.key.Public()}})
	return w.Result(), err
}

func (i *issuer) newVerifier(c bearer.Config) *bearer.Verifier {
	c.Issuers = []string{"https://other-name.example", realm}
	c.Audience = "shasta"
	c.Keys = realm + "/certs"
	c.Client = &http.Client{Transport: i}
	return bearer.New(c)
}

func (i *issuer) newRequest(t *testing.T, claims object) *http.Request {
	signer, err := jose.NewSigner(jose.SigningKey{Algorithm: jose.EdDSA, Key: i.key}, nil)
	require.NoError(t, err)
	all := object{
		"iss": realm, "aud": []string{"shasta", "account"}, "sub": "someone", "exp": time.Now().Add(time.Hour).Unix(),
	}
	maps.Copy(all, claims)
	token, err := jwt.Signed(signer).Claims(all).Serialize()
	require.NoError(t, err)

	r := httptest.NewRequest(http.MethodGet, "/ncn/rebuild", nil)
	r.Header.Set("Authorization", "Bearer "+token)
	return r
}

// The claims are those of keycloak_setup.py in CSM's keycloak-installer.
func TestServerAcceptsTheTokenOfCSM(t *testing.T) {
	keycloak := newIssuer()
	site := fakes.NewCluster(t, fakes.Layout{Workers: 1}).Site()
	tokens := keycloak.newVerifier(bearer.Config{Claims: []string{"scope", "resource_access.shasta.roles"}})
	server := rest.New(
		rest.Config{Site: site, Jobs: job.New(site.Journal, ncn.Kind(site)), Authorize: tokens.Authorize},
	)
	status := func(scope, role string) int {
		w := httptest.NewRecorder()
		server.Handler().ServeHTTP(w, keycloak.newRequest(t, object{
			"azp": "admin-client", "scope": scope, "resource_access": object{"shasta": object{"roles": []string{role}}},
		}))
		return w.Code
	}

	require.Equal(t, http.StatusOK, status("admin", "none"), "the specification's scope")
	require.Equal(t, http.StatusForbidden, status("profile email", "user"), "a user of CSM")
	require.Equal(t, http.StatusOK, status("profile email", "admin"), "an administrator of CSM")
}

func TestOnlyConfiguredClaimsGrantScopes(t *testing.T) {
	roles := func(client, role string) object {
		return object{"resource_access": object{client: object{"roles": []any{1, role}}}}
	}
	csm := []string{"resource_access.shasta.roles"}

	tests := map[string]struct {
		config bearer.Config
		claims object
		want   []string
	}{
		"roles are ignored by default": {claims: roles("shasta", "admin")},
		"role of another client":       {config: bearer.Config{Claims: csm}, claims: roles("grafana", "admin")},
		"scope, not configured":        {config: bearer.Config{Claims: csm}, claims: object{"scope": "admin"}},
		"users may read": {
			config: bearer.Config{
				Claims: csm,
				Read:   "user",
			},
			claims: roles("shasta", "user"),
			want:   []string{rest.Read},
		},
		"replaced value": {config: bearer.Config{Admin: "ops"}, claims: object{"scope": "admin"}},
		"name with dots": {
			config: bearer.Config{Claims: []string{"https://example.org/roles"}, Admin: "ops"},
			claims: object{"https://example.org/roles": []string{"ops"}}, want: []string{rest.Admin},
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			keycloak := newIssuer()

			caller, err := keycloak.newVerifier(tt.config).Authorize(keycloak.newRequest(t, tt.claims))

			require.NoError(t, err)
			assert.Equal(t, rest.Caller{Name: "someone", Scopes: tt.want}, caller)
		})
	}
}

func TestTokenThatIsNotValidYetIsRefused(t *testing.T) {
	keycloak := newIssuer()
	early := keycloak.newRequest(t, object{"nbf": time.Now().Add(time.Hour).Unix()})

	_, err := keycloak.newVerifier(bearer.Config{}).Authorize(early)

	require.Equal(t, lifecycle.Unauthenticated, lifecycle.KindOf(err))
}

func TestForgedTokensDoNotCauseAFetchEach(t *testing.T) {
	tests := map[string]struct {
		isDown bool
		want   lifecycle.Kind
	}{
		"issuer is up":   {want: lifecycle.Unauthenticated},
		"issuer is down": {isDown: true, want: lifecycle.Unavailable},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				keycloak := newIssuer()
				keycloak.isDown = tt.isDown
				verifier := keycloak.newVerifier(bearer.Config{})

				for range 60 {
					sameID := newIssuer()
					sameID.key.KeyID = keycloak.key.KeyID
					var requests sync.WaitGroup
					for _, forger := range []*issuer{newIssuer(), sameID} {
						r := forger.newRequest(t, nil)
						requests.Go(func() {
							_, err := verifier.Authorize(r)
							assert.Equal(t, tt.want, lifecycle.KindOf(err))
						})
					}
					requests.Wait()
					time.Sleep(time.Second)
				}

				require.EqualValues(t, 6, keycloak.fetches.Load(), "one fetch every 10 seconds")
			})
		})
	}
}

func TestKeysFollowTheIssuer(t *testing.T) {
	const minFetchInterval = 10 * time.Second

	synctest.Test(t, func(t *testing.T) {
		keycloak := newIssuer()
		verifier := keycloak.newVerifier(bearer.Config{})
		_, err := verifier.Authorize(keycloak.newRequest(t, nil))
		require.NoError(t, err)

		keycloak.key = newIssuer().key
		time.Sleep(minFetchInterval)
		request := keycloak.newRequest(t, nil)
		_, err = verifier.Authorize(request)
		require.NoError(t, err, "a new key is fetched")

		keycloak.isDown = true
		time.Sleep(10 * time.Minute) // Keycloak's node is being rebuilt
		_, err = verifier.Authorize(request)
		require.NoError(t, err, "the cached key stays in use")

		keycloak.isDown = false
		keycloak.key = newIssuer().key
		time.Sleep(minFetchInterval)
		_, err = verifier.Authorize(request)
		require.Equal(t, lifecycle.Unauthenticated, lifecycle.KindOf(err), "a withdrawn key is refused")
	})
}

func TestKeysAreNotFetchedThroughAnUnencryptedRedirect(t *testing.T) {
	keycloak := newIssuer()
	plain := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(object{"keys": []any{keycloak.key.Public()}})
	}))
	defer plain.Close()
	secure := httptest.NewTLSServer(http.RedirectHandler(plain.URL, http.StatusFound))
	defer secure.Close()
	verifier := bearer.New(bearer.Config{
		Issuers: []string{realm}, Audience: "shasta", Keys: secure.URL, Client: secure.Client(),
	})

	_, err := verifier.Authorize(keycloak.newRequest(t, nil))

	require.Error(t, err)
}

func TestIdleServerRefusesAWithdrawnKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		keycloak := newIssuer()
		thief := &issuer{key: keycloak.key}
		verifier := keycloak.newVerifier(bearer.Config{})
		_, err := verifier.Authorize(thief.newRequest(t, nil))
		require.NoError(t, err)
		keycloak.key = newIssuer().key
		time.Sleep(7 * 24 * time.Hour)

		// The second request arrives during the first one's fetch. That fetch must take real time,
		// because the fake clock stands still while a goroutine waits for a mutex.
		first, second := thief.newRequest(t, nil), thief.newRequest(t, nil)
		secondErr := make(chan error)
		keycloak.onFetch = func() {
			go func() {
				_, err := verifier.Authorize(second)
				secondErr <- err
			}()
			assert.NoError(t, exec.CommandContext(t.Context(), "sleep", "0.1").Run())
		}
		_, firstErr := verifier.Authorize(first)

		require.ErrorIs(t, firstErr, lifecycle.Unauthenticated)
		require.ErrorIs(t, <-secondErr, lifecycle.Unauthenticated)
	})
}
