package csm

import (
	"cmp"
	"context"
	"net/http"
	"net/url"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/cache"
	"github.com/ncnkit/lifecycle/internal/httpx"
)

// tokenMargin is how long before its expiry a cached token is discarded, so that it does not expire
// during a request.
const tokenMargin = 30 * time.Second

// TokensConfig configures [NewTokens].
type TokensConfig struct {
	Gateway     string                // base URL of the API gateway: "https://api-gw-service-nmn.local"
	HTTP        *http.Client          // sets the CA bundle, proxy and per-attempt timeout; default: 30 s
	Credentials lifecycle.Credentials // queried for each new token, so that the secret can be rotated
	// Name is the credential that holds the client ID (default: "admin-client") and client secret.
	Name string
}

type keycloakTokens struct {
	cfg  TokensConfig
	http *httpx.Client

	cached *cache.Value[lifecycle.Secret]
}

// NewTokens returns a [lifecycle.TokenSource] backed by the site's Keycloak. It uses the
// client_credentials grant (RFC 6749 section 4.4) at
// {gateway}/keycloak/realms/shasta/protocol/openid-connect/token and caches each token until 30 s
// before it expires (expires_in).
//
// Concurrent calls share one request. A wrong client ID or secret returns Unauthenticated.
func NewTokens(cfg TokensConfig) lifecycle.TokenSource {
	return &keycloakTokens{
		cfg: cfg,
		http: httpx.New(httpx.Config{Service: "Keycloak", URL: joinGatewayURL(cfg.Gateway, "/keycloak"), HTTP: cfg.HTTP,
			MaxBytes: 1 << 20}),
		cached: cache.NewValue[lifecycle.Secret](),
	}
}

// Token returns a token that is valid for at least another 30 s, from the cache if possible. If
// fresh is set, it returns only a token that arrived after the call began. Errors: Invalid,
// Unauthenticated (wrong client ID or secret), Denied, Unavailable, Canceled, Timeout, and any
// error from Credentials.
func (t *keycloakTokens) Token(ctx context.Context, fresh bool) (lifecycle.Secret, error) {
	token, err := t.cached.Get(ctx, fresh, "a token", t.requestTokenWithRetry)
	return token, lifecycle.Wrap(err, "")
}

// requestTokenWithRetry requests a token. If Keycloak rejects the secret and Credentials is a
// cache, it invalidates the cached secret and tries once more.
func (t *keycloakTokens) requestTokenWithRetry(ctx context.Context) (lifecycle.Secret, time.Time, error) {
	token, expiry, err := t.requestToken(ctx)
	source, isCache := t.cfg.Credentials.(lifecycle.Invalidator)
	if isCache && lifecycle.KindOf(err) == lifecycle.Unauthenticated {
		source.Invalidate(t.cfg.Name)
		return t.requestToken(ctx)
	}
	return token, expiry, err
}

func (t *keycloakTokens) requestToken(ctx context.Context) (none lifecycle.Secret, expiry time.Time, err error) {
	if t.cfg.Credentials == nil || t.cfg.Name == "" {
		return none, expiry, lifecycle.Invalid.Errorf(
			"TokensConfig needs Credentials and Name to fetch a token: correct the configuration")
	}
	cred, err := t.cfg.Credentials.Credential(ctx, t.cfg.Name)
	if err != nil {
		return none, expiry, err
	}

	var response struct {
		AccessToken string `json:"access_token"`
		ExpiresIn   int64  `json:"expires_in"` // seconds
	}
	start := time.Now() // the token cannot be issued before this time
	_, err = t.http.Do(ctx, httpx.Request{
		Method: http.MethodPost,
		Path:   "/realms/shasta/protocol/openid-connect/token",
		Form: url.Values{
			"grant_type":    {"client_credentials"},
			"client_id":     {cmp.Or(cred.Username, "admin-client")},
			"client_secret": {cred.Password.Reveal()},
		},
		Repeatable: true, // a second token does no harm
		Secrets:    []lifecycle.Secret{cred.Password},
	}, &response)
	if err != nil {
		return none, expiry, err
	}

	if response.AccessToken == "" {
		return none, expiry, lifecycle.Unavailable.Errorf("Keycloak responded without a token: check its log")
	}
	return lifecycle.NewSecret(response.AccessToken), tokenExpiry(start, response.ExpiresIn), nil
}

// tokenExpiry returns when to stop using a token that was requested at start and has the given
// lifetime.
func tokenExpiry(start time.Time, seconds int64) time.Time {
	// No token is cached for longer than a day.
	life := time.Duration(min(max(seconds, 0), 24*60*60)) * time.Second
	return start.Add(life - tokenMargin)
}
