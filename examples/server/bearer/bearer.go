// Package bearer authorizes callers of the REST API by signed JWTs, such as those of Keycloak.
//
//	tokens := bearer.New(bearer.Config{Issuers: issuers, Audience: "shasta", Keys: keysURL})
//	server := api.New(api.Config{Site: site, Jobs: jobs, Authorize: tokens.Authorize})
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
	"github.com/ncnkit/lifecycle/examples/server/api"
)

// Config says which tokens are accepted. Issuers, Audience and Keys are required.
type Config struct {
	// Issuers are the accepted values of the claim "iss". One realm of Keycloak has one value for
	// each host name under which clients reach it.
	Issuers  []string `json:"issuers"`
	Audience string   `json:"audience"`
	Keys     string   `json:"keys"` // URL of the issuer's keys (JWKS)

	// Claims are the claims that list a caller's permissions, as a list or separated by spaces.
	// Dots lead into objects: CSM has "resource_access.shasta.roles". Default: "scope".
	Claims []string `json:"claims,omitempty"`
	Admin  string   `json:"admin,omitempty"` // the value that grants [api.Admin]. Default: "admin"
	Read   string   `json:"read,omitempty"`  // the value that grants [api.Read]. Default: "read"

	Client *http.Client `json:"-"` // fetches the keys. Default: [http.DefaultClient]
	Log    *slog.Logger `json:"-"` // Default: discard
}

// Verifier checks bearer tokens. A Verifier is safe for concurrent use.
//
// A Verifier fetches the issuer's keys when they are 5 minutes old or do not fit a token, but at
// most every 10 seconds. While the issuer is unreachable, the last keys stay valid.
type Verifier struct {
	config Config
	keys   keyCache
}

// New returns a verifier. New does no I/O.
func New(c Config) *Verifier {
	if len(c.Claims) == 0 {
		c.Claims = []string{"scope"}
	}
	c.Admin, c.Read = cmp.Or(c.Admin, api.Admin), cmp.Or(c.Read, api.Read)
	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))
	return &Verifier{config: c, keys: keyCache{
		url: c.Keys, client: cmp.Or(c.Client, http.DefaultClient), log: c.Log,
	}}
}

// algorithms are asymmetric: with a symmetric one, everybody who knows the public key could sign.
var algorithms = []jose.SignatureAlgorithm{
	jose.RS256, jose.RS384, jose.RS512, jose.ES256, jose.ES384, jose.ES512,
	jose.PS256, jose.PS384, jose.PS512, jose.EdDSA,
}

// clockSkew is the tolerated difference between the clocks of issuer and server.
const clockSkew = 30 * time.Second

// Authorize returns the subject and the scopes of the request's token, for [api.Config].
//
// Errors: Unauthenticated; Unavailable if no known key fits and the keys cannot be fetched.
func (v *Verifier) Authorize(r *http.Request) (api.Caller, error) {
	scheme, text, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	if !strings.EqualFold(scheme, "Bearer") || text == "" {
		return api.Caller{}, lifecycle.Unauthenticated.Errorf(
			"the bearer token is missing; get one at the token URL of /openapi.json")
	}
	token, err := jose.ParseSignedCompact(strings.TrimSpace(text), algorithms)
	if err != nil {
		return api.Caller{}, lifecycle.Unauthenticated.Errorf("the bearer token is no JWT with a public-key signature")
	}
	payload, err := v.keys.verifySignatureWithRefresh(r.Context(), token)
	if err != nil {
		return api.Caller{}, err
	}

	var standard jwt.Claims
	var all map[string]any
	if json.Unmarshal(payload, &standard) != nil || json.Unmarshal(payload, &all) != nil {
		return api.Caller{}, lifecycle.Unauthenticated.Errorf("the claims of the bearer token are malformed")
	}
	if err := v.checkClaims(standard); err != nil {
		return api.Caller{}, err
	}
	return api.Caller{Name: standard.Subject, Scopes: v.scopesFromClaims(all)}, nil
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
		return refuse("the bearer token is not valid yet; compare the clocks of issuer and server")
	}
	return nil
}

func (v *Verifier) scopesFromClaims(claims map[string]any) (scopes []string) {
	var values []string
	for _, path := range v.config.Claims {
		values = append(values, readClaim(claims, path)...)
	}
	if slices.Contains(values, v.config.Admin) {
		scopes = append(scopes, api.Admin)
	}
	if slices.Contains(values, v.config.Read) {
		scopes = append(scopes, api.Read)
	}
	return scopes
}

// readClaim returns the words of a claim. A claim's own name may have dots, as a URL has.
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
