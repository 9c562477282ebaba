package csm

import (
	"net/http"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/httpx"
)

// Config configures the clients of the site's services.
type Config struct {
	Gateway string                // base URL of the API gateway: "https://api-gw-service-nmn.local"
	HTTP    *http.Client          // CA bundle, proxy, tracing; nil means a plain client
	Tokens  lifecycle.TokenSource // nil means that no token is sent
	Timeout time.Duration         // of one attempt at a request; 0 means that of HTTP, or else 30 s
	Nodes   map[string]Override   // by node name, where an address is not what SLS implies; names that SLS lacks are ignored

	CFSVersion int // of the CFS API: 2 or 3; 0 asks the service

	// DeputyKeys has the keys of HSM reservations under which this program works: the password of "deputy/<xname>" is the deputy
	// key of the BMC, or node, at xname. DeputyKeys is asked whenever [Locks] finds a reservation. Nil means that there are none.
	DeputyKeys lifecycle.Credentials
}

// Override replaces addresses of one node; empty ones stay.
type Override struct {
	Addr string // for SSH, "host" or "host:port"
	BMC  string // "host" or "host:port"
	Goss string // base URL of all its health checks: "http://10.254.1.4:8997", in the place of http://NODE.hmn:PORT
}

// newServiceClient returns a client of a service behind the gateway.
func (cfg Config) newServiceClient(service, path string, maxBytes int64) *httpx.Client {
	return httpx.New(httpx.Config{
		Service: service, URL: joinGatewayURL(cfg.Gateway, path), HTTP: cfg.HTTP, Tokens: cfg.Tokens, Timeout: cfg.Timeout, MaxBytes: maxBytes,
	})
}

// joinGatewayURL returns the URL of a service behind the gateway. An empty gateway stays empty, so that it is refused at first use.
func joinGatewayURL(gateway, path string) string {
	if gateway == "" {
		return ""
	}
	return strings.TrimRight(gateway, "/") + path
}
