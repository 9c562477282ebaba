// Package bearer authorizes REST API callers using signed JWTs, such as Keycloak's.
//
//	tokens := bearer.New(bearer.Config{Issuers: issuers, Audience: "shasta", Keys: keysURL})
//	server := rest.New(rest.Config{Site: site, Jobs: jobs, Authorize: tokens.Authorize})
package bearer

import (
	"cmp"
	"encoding/json"
	"errors"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/rest"
)

// Config defines which tokens are accepted. Issuers, Audience and Keys are required.
type Config struct {
	// Issuers are the accepted values of the "iss" claim. A Keycloak realm has a different value
	// for each host name that clients use to reach it.
	Issuers  []string `json:"issuers"`
	Audience string   `json:"audience"`
	Keys     string   `json:"keys"` // URL of the issuer's keys (JWKS)

	// Claims names the claims that hold a caller's permissions, either as a list or as a
	// space-separated string. Dots select nested fields, as in CSM's
	// "resource_access.shasta.roles". Default: "scope".
	Claims []string `json:"claims,omitempty"`
	Admin  string   `json:"admin,omitempty"` // the value that grants [rest.Admin]. Default: "admin"
	Read   string   `json:"read,omitempty"`  // the value that grants [rest.Read]. Default: "read"

	Client *http.Client `json:"-"` // fetches the keys. Default: [http.DefaultClient]
	Log    *slog.Logger `json:"-"` // Default: discard
}

// Verifier checks bearer tokens. A Verifier is safe for concurrent use.
//
// A Verifier refetches the issuer's keys when they are 5 minutes old or none of them matches a
// token, but at most once every 10 seconds. Requests wait for that fetch, for up to 5 seconds.
// While the issuer is unreachable, the cached keys remain valid.
type Verifier struct {
	config Config
	keys   keyCache
}

// New returns a verifier. New does no I/O.
func New(c Config) *Verifier {
	if len(c.Claims) == 0 {
		c.Claims = []string{"scope"}
	}
	c.Admin = cmp.Or(c.Admin, rest.Admin)
	c.Read = cmp.Or(c.Read, rest.Read)
	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))

	return &Verifier{config: c, keys: keyCache{
		url: c.Keys, client: cmp.Or(c.Client, http.DefaultClient), log: c.Log,
	}}
}

// algorithms are all asymmetric. With a symmetric algorithm, anyone who knows the public key could
// sign a token.
var algorithms = []jose.SignatureAlgorithm{
	jose.RS256, jose.RS384, jose.RS512, jose.ES256, jose.ES384, jose.ES512,
	jose.PS256, jose.PS384, jose.PS512, jose.EdDSA,
}

// clockSkew is the tolerated difference between the issuer's and the server's clocks.
const clockSkew = 30 * time.Second

// Authorize returns the subject and the scopes of the request's token, for [rest.Config].
//
// Errors: Unauthenticated; Unavailable if no cached key matches and the keys cannot be fetched.
func (v *Verifier) Authorize(r *http.Request) (rest.Caller, error) {
	scheme, text, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	if !strings.EqualFold(scheme, "Bearer") || text == "" {
		return rest.Caller{}, lifecycle.Unauthenticated.Errorf(
			"the bearer token is missing; get one from the token URL in /openapi.json")
	}

	token, err := jose.ParseSignedCompact(strings.TrimSpace(text), algorithms)
	if err != nil {
		return rest.Caller{}, lifecycle.Unauthenticated.Errorf(
			"the bearer token is not a JWT signed with an asymmetric key")
	}
	payload, err := v.keys.verifySignatureWithRefresh(r.Context(), token)
	if err != nil {
		return rest.Caller{}, err
	}

	var standard jwt.Claims
	var all map[string]any
	if json.Unmarshal(payload, &standard) != nil || json.Unmarshal(payload, &all) != nil {
		return rest.Caller{}, lifecycle.Unauthenticated.Errorf("the bearer token's claims are malformed")
	}
	if err := v.checkClaims(standard); err != nil {
		return rest.Caller{}, err
	}
	return rest.Caller{Name: standard.Subject, Scopes: v.scopesFromClaims(all)}, nil
}

func (v *Verifier) checkClaims(c jwt.Claims) error {
	refuse := lifecycle.Unauthenticated.Errorf
	switch err := c.ValidateWithLeeway(jwt.Expected{}, clockSkew); {
	case c.Issuer == "" || !slices.Contains(v.config.Issuers, c.Issuer):
		return refuse("the bearer token's issuer %.200q is not accepted", c.Issuer)
	case v.config.Audience == "" || !c.Audience.Contains(v.config.Audience):
		return refuse("the bearer token is not for the audience %q", v.config.Audience)
	case c.Expiry == nil:
		return refuse("the bearer token has no expiry")
	case errors.Is(err, jwt.ErrExpired):
		return refuse("the bearer token has expired; get a new one")
	case err != nil:
		return refuse("the bearer token is not valid yet; check the issuer's and the server's clocks")
	}
	return nil
}

func (v *Verifier) scopesFromClaims(claims map[string]any) (scopes []string) {
	var values []string
	for _, path := range v.config.Claims {
		values = append(values, readClaim(claims, path)...)
	}

	if slices.Contains(values, v.config.Admin) {
		scopes = append(scopes, rest.Admin)
	}
	if slices.Contains(values, v.config.Read) {
		scopes = append(scopes, rest.Read)
	}
	return scopes
}

// readClaim returns the values of a claim. It tries the whole path first, because a claim's name
// may itself contain dots, for example if it is a URL.
func readClaim(claims map[string]any, path string) (words []string) {
	switch value := claims[path].(type) {
	case string:
		return strings.Fields(value)
	case []any:
		for _, item := range value {
			if word, ok := item.(string); ok {
				words = append(words, word)
			}
		}
		return words
	}

	name, rest, _ := strings.Cut(path, ".")
	if inner, ok := claims[name].(map[string]any); ok {
		return readClaim(inner, rest)
	}
	return nil
}
