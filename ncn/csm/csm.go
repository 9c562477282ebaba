package csm

import (
	"net/http"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/httpx"
)

// Config configures the clients of the site's services.
type Config struct {
	Gateway string                // base URL of the API gateway: "https://api-gw-service-nmn.local"
	HTTP    *http.Client          // sets the CA bundle, proxy and per-attempt timeout; default: 30 s
	Tokens  lifecycle.TokenSource // default: no token is sent
	Nodes   map[string]Override   // overrides addresses by node name; names that are not in SLS are ignored

	// DeputyKeys provides the keys of the HSM reservations that this program may use. The password
	// of the credential "deputy/<xname>" is the deputy key for the BMC or node at xname. The client
	// returned by [NewLocks] looks up a key whenever it finds a reservation. Default: no keys.
	DeputyKeys lifecycle.Credentials
}

// Override replaces a node's default addresses, and sets its group. Empty fields are ignored.
type Override struct {
	Addr  string // for SSH, "host" or "host:port"
	BMC   string // "host" or "host:port"
	Group string // see [lifecycle.Node]
}

// newServiceClient returns a client for a service behind the gateway.
func (cfg Config) newServiceClient(service, path string, maxBytes int64) *httpx.Client {
	return httpx.New(httpx.Config{
		Service: service, URL: joinGatewayURL(cfg.Gateway, path), HTTP: cfg.HTTP, Tokens: cfg.Tokens,
		MaxBytes: maxBytes,
	})
}

// joinGatewayURL returns the URL of a service behind the gateway. It returns "" if the gateway is
// empty, so that the first request is rejected.
func joinGatewayURL(gateway, path string) string {
	if gateway == "" {
		return ""
	}
	return strings.TrimRight(gateway, "/") + path
}
