package fakebmc

import (
	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/redfishserver"
	"github.com/ncnkit/lifecycle/power"
)

// RedfishConfig configures a [RedfishServer]. Backend, Username and Password are required.
type RedfishConfig struct {
	Addr     string           // TCP address to listen on; empty means 127.0.0.1:0
	BMC      power.BMC        // passed to Backend
	Backend  power.Controller // controls the machine; called from several goroutines
	Username string
	Password lifecycle.Secret
}

// RedfishServer is one BMC behind TLS on a TCP socket, which conforms to the standard (DMTF
// DSP0266). A RedfishServer is safe for concurrent use.
type RedfishServer struct{ server *redfishserver.Server }

// ServeRedfish starts a BMC with a self-signed certificate; see [RedfishServer.Fingerprint].
// Errors: Invalid for a bad RedfishConfig, Unavailable if the address cannot be used.
func ServeRedfish(cfg RedfishConfig) (*RedfishServer, error) {
	server, err := redfishserver.Serve(redfishserver.Config{
		Addr: cfg.Addr, BMC: cfg.BMC, Backend: cfg.Backend, Username: cfg.Username, Password: cfg.Password,
	})
	if err != nil {
		return nil, err
	}
	return &RedfishServer{server}, nil
}

// Addr returns the address that the server listens on, "host:port".
func (s *RedfishServer) Addr() string { return s.server.Addr() }

// Fingerprint returns the SHA-256 of the server's certificate, in hexadecimal.
func (s *RedfishServer) Fingerprint() string { return s.server.Fingerprint() }

// Close stops the server, cancels running calls to the backend, and closes all connections. A
// second Close does nothing.
func (s *RedfishServer) Close() error { return s.server.Close() }
