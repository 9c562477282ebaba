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
	HTTP    *http.Client          // for CA bundle, proxy and the timeout of an attempt; default: 30 s
	Tokens  lifecycle.TokenSource // default: no token is sent
	Nodes   map[string]Override   // addresses by node name that differ from SLS; names that SLS lacks are ignored

	// DeputyKeys provides the keys of the HSM reservations under which this program works. The
	// password of "deputy/<xname>" is the deputy key of the BMC or node at xname. The client of
	// [NewLocks] queries DeputyKeys whenever it finds a reservation. Default: no keys.
	DeputyKeys lifecycle.Credentials
}

// Override replaces addresses of one node. Empty fields are ignored.
type Override struct {
	Addr string // for SSH, "host" or "host:port"
	BMC  string // "host" or "host:port"
}

// newServiceClient returns a client of a service behind the gateway.
func (cfg Config) newServiceClient(service, path string, maxBytes int64) *httpx.Client {
	return httpx.New(httpx.Config{
		Service: service, URL: joinGatewayURL(cfg.Gateway, path), HTTP: cfg.HTTP, Tokens: cfg.Tokens,
		MaxBytes: maxBytes,
	})
}

// joinGatewayURL returns the URL of a service behind the gateway. An empty gateway stays empty, so
// that it is refused at first use.
func joinGatewayURL(gateway, path string) string {
	if gateway == "" {
		return ""
	}
	return strings.TrimRight(gateway, "/") + path
}
