package csm

import (
	"cmp"
	"context"
	"encoding/json"
	"net/http"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/cache"
	"github.com/ncnkit/lifecycle/internal/httpx"
)

// VaultConfig configures [NewVault]. URL and Tokens are required.
type VaultConfig struct {
	URL    string                // "http://cray-vault.vault:8200"
	HTTP   *http.Client          // sets the CA bundle, proxy and per-attempt timeout; default: 30 s
	Tokens lifecycle.TokenSource // from [NewVaultLogin] or [lifecycle.NewTokenFile]
	Path   string                // parent path of the BMCs' secrets; default: "secret/hms-creds"
}

type vaultClient struct {
	configErr      error
	path           string
	http           *httpx.Client // sends the cached token
	freshTokenHTTP *httpx.Client // requests a new token first
}

// NewVault returns a [lifecycle.Credentials] backed by the site's Vault. It reads the credential
// "bmc/<xname>" from secret/hms-creds/<xname> in a version 1 key-value store (GET
// /v1/{path}/{xname}, with the token in X-Vault-Token). The secret has the form
// {"Username":"…","Password":"…"}.
//
// Only the token is cached, so a rotated secret takes effect immediately. To send fewer requests,
// use a [Cache].
//
// Lookup errors: NotFound (the name has another form, or the secret is missing or incomplete),
// Denied (Vault rejects a fresh token, or does not allow it to read the secret).
func NewVault(cfg VaultConfig) lifecycle.Credentials {
	v := &vaultClient{path: "/" + strings.Trim(cmp.Or(cfg.Path, "secret/hms-creds"), "/") + "/"}
	if cfg.Tokens == nil {
		v.configErr = lifecycle.Invalid.Errorf("VaultConfig.Tokens is nil: set one, such as csm.NewVaultLogin(…)")
	}

	open := func(tokens lifecycle.TokenSource) *httpx.Client {
		return httpx.New(httpx.Config{Service: "Vault", URL: joinGatewayURL(cfg.URL, "/v1"),
			HTTP: clientWithVaultTokenHeader(cfg.HTTP), Tokens: tokens, MaxBytes: 1 << 20})
	}
	v.http = open(cfg.Tokens)
	v.freshTokenHTTP = open(freshTokenSource{cfg.Tokens})
	return v
}

// Credential returns a BMC's user name and password. Besides the errors listed at [NewVault], it
// returns Invalid, Unavailable, Canceled, Timeout, and any error from the token source.
func (v *vaultClient) Credential(ctx context.Context, name string) (lifecycle.Credential, error) {
	cred, err := v.lookupCredential(ctx, name)
	return cred, lifecycle.Wrap(err, "")
}

func (v *vaultClient) lookupCredential(ctx context.Context, name string) (none lifecycle.Credential, err error) {
	xname, err := parseBMCCredentialName(name, "Vault")
	if err != nil {
		return none, err
	}
	if v.configErr != nil {
		return none, v.configErr
	}

	var response struct {
		Data *struct{ Username, Password string } `json:"data"`
	}
	r := httpx.Request{Method: http.MethodGet, Path: v.path + xname}
	_, err = v.http.Do(ctx, r, &response)
	if lifecycle.KindOf(err) == lifecycle.Denied { // Vault's response to an unknown or expired token
		_, err = v.freshTokenHTTP.Do(ctx, r, &response)
	}
	if err != nil {
		return none, redactResponseDetail(err, "Vault")
	}
	if response.Data == nil {
		return none, lifecycle.Invalid.Errorf(
			"Vault responded without data: check that VaultConfig.Path leads to a key-value store of version 1")
	}
	return newBMCCredential("Vault", xname, response.Data.Username, response.Data.Password)
}

// freshTokenSource always requests a new token.
type freshTokenSource struct{ lifecycle.TokenSource }

func (f freshTokenSource) Token(ctx context.Context, _ bool) (lifecycle.Secret, error) {
	return f.TokenSource.Token(ctx, true)
}

// clientWithVaultTokenHeader returns a copy of hc that sends the bearer token in the X-Vault-Token
// header instead.
func clientWithVaultTokenHeader(hc *http.Client) *http.Client {
	var own http.Client
	if hc != nil {
		own = *hc
	}
	own.Transport = vaultTokenTransport{own.Transport}
	return &own
}

type vaultTokenTransport struct{ next http.RoundTripper }

func (t vaultTokenTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	next := t.next
	if next == nil {
		next = http.DefaultTransport
	}
	if token, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer "); ok {
		r = r.Clone(r.Context())
		r.Header.Del("Authorization")
		r.Header.Set("X-Vault-Token", token)
	}
	return next.RoundTrip(r)
}

// ServiceAccountToken is the path of the service account token inside a pod.
const ServiceAccountToken = "/var/run/secrets/kubernetes.io/serviceaccount/token"

// VaultLoginConfig configures [NewVaultLogin]. URL, Role and JWT are required.
type VaultLoginConfig struct {
	URL   string                // "http://cray-vault.vault:8200"
	HTTP  *http.Client          // sets the CA bundle, proxy and per-attempt timeout; default: 30 s
	Mount string                // mount path of the auth method; default: "kubernetes"
	Role  string                // the Vault role to which the service account is bound
	JWT   lifecycle.TokenSource // in a pod, lifecycle.NewTokenFile(ServiceAccountToken)
}

type vaultLogin struct {
	cfg    VaultLoginConfig
	http   *httpx.Client
	cached *cache.Value[lifecycle.Secret]
}

// NewVaultLogin returns a [lifecycle.TokenSource] that uses Vault's Kubernetes auth method: POST
// /v1/auth/kubernetes/login with {"role","jwt"}. A token is cached until 30 s before it expires
// (lease_duration), and for a day at most. After that, or when Vault has rejected the token, the
// source logs in again with the service account's current token.
//
// Concurrent calls share one login. A rejected login returns Unauthenticated.
func NewVaultLogin(cfg VaultLoginConfig) lifecycle.TokenSource {
	return &vaultLogin{
		cfg: cfg,
		http: httpx.New(httpx.Config{
			Service: "Vault", URL: joinGatewayURL(cfg.URL, "/v1"), HTTP: cfg.HTTP,
			MaxBytes: 1 << 20,
		}),
		cached: cache.NewValue[lifecycle.Secret](),
	}
}

// Token returns a token that is valid for at least another 30 s, from the cache if possible. If
// fresh is set, it returns only a token that arrived after the call began. Errors: Unauthenticated
// (Vault rejects the login), Invalid, Unavailable, Canceled, Timeout, and any error from the JWT
// source.
func (l *vaultLogin) Token(ctx context.Context, fresh bool) (lifecycle.Secret, error) {
	token, err := l.cached.Get(ctx, fresh, "a login to Vault", l.logInWithJWT)
	return token, lifecycle.Wrap(err, "")
}

func (l *vaultLogin) logInWithJWT(ctx context.Context) (none lifecycle.Secret, expiry time.Time, err error) {
	if l.cfg.JWT == nil || l.cfg.Role == "" {
		return none, expiry, lifecycle.Invalid.Errorf("VaultLoginConfig needs Role and JWT: correct the configuration")
	}
	jwt, err := l.cfg.JWT.Token(ctx, true)
	if err != nil {
		return none, expiry, err
	}

	var response struct {
		Auth struct {
			Token string      `json:"client_token"`
			Lease json.Number `json:"lease_duration"` // seconds
		} `json:"auth"`
	}
	start := time.Now()
	_, err = l.http.Do(ctx, httpx.Request{
		Method: http.MethodPost,
		Path:   "/auth/" + strings.Trim(cmp.Or(l.cfg.Mount, "kubernetes"), "/") + "/login",
		JSON: struct {
			Role string `json:"role"`
			JWT  string `json:"jwt"`
		}{l.cfg.Role, jwt.Reveal()},
		Repeatable: true, // a second token does no harm
		Secrets:    []lifecycle.Secret{jwt},
	}, &response)
	if lifecycle.KindOf(err) == lifecycle.Denied {
		return none, expiry, lifecycle.Unauthenticated.Errorf(
			"Vault rejected the service account for its role %.100q; "+
				"bind them, or correct the role: %w",
			l.cfg.Role, redactResponseDetail(err, "Vault"))
	}
	if err != nil {
		return none, expiry, redactResponseDetail(err, "Vault")
	}

	if response.Auth.Token == "" {
		return none, expiry, lifecycle.Unavailable.Errorf("Vault responded to a login without a token: check its log")
	}
	seconds, _ := response.Auth.Lease.Int64() // a malformed number counts as 0
	return lifecycle.NewSecret(response.Auth.Token), tokenExpiry(start, seconds), nil
}
