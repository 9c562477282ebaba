package fakebmc

import (
	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/redfishserver"
	"github.com/ncnkit/lifecycle/power"
)

// RedfishConfig configures a [RedfishServer]. Backend, Username and Password are required.
type RedfishConfig struct {
	Addr     string           // TCP address to listen on; empty means 127.0.0.1:0
	BMC      power.BMC        // passed to Backend, and named in events
	Backend  power.Controller // controls the machine; called from several goroutines
	Username string
	Password lifecycle.Secret

	// OnEvent is called for each request, from several goroutines, and must return quickly. OnEvent
	// may be nil.
	OnEvent func(RedfishEvent)
}

// RedfishEvent is a request that a [RedfishServer] received.
type RedfishEvent struct {
	BMC    power.BMC
	Method string
	Path   string
	User   string // empty without a successful login
	Reset  string // ResetType of a reset
	Boot   string // body of a PATCH, as on the wire
	Status int
	Lost   bool // no response was sent
}

// RedfishServer is one BMC behind TLS on a TCP socket, which conforms to the standard (DMTF
// DSP0266). A RedfishServer is safe for concurrent use.
type RedfishServer struct{ server *redfishserver.Server }

// ServeRedfish starts a BMC with a self-signed certificate; see [RedfishServer.Fingerprint].
// Errors: Invalid for a bad RedfishConfig, Unavailable if the address cannot be used.
func ServeRedfish(cfg RedfishConfig) (*RedfishServer, error) {
	server, err := redfishserver.Serve(redfishserver.Config{
		Addr: cfg.Addr, BMC: cfg.BMC, Backend: cfg.Backend, Username: cfg.Username, Password: cfg.Password,
		OnEvent: cfg.reportEvent,
	})
	if err != nil {
		return nil, err
	}
	return &RedfishServer{server}, nil
}

func (c RedfishConfig) reportEvent(e redfishserver.Event) {
	if c.OnEvent == nil {
		return
	}
	c.OnEvent(RedfishEvent{
		BMC: e.BMC, Method: e.Method, Path: e.Path, User: e.User,
		Reset: e.Reset, Boot: e.Boot, Status: e.Status, Lost: e.Lost,
	})
}

// Addr returns the address that the server listens on, "host:port".
func (s *RedfishServer) Addr() string { return s.server.Addr() }

// Fingerprint returns the SHA-256 of the server's certificate, in hexadecimal.
func (s *RedfishServer) Fingerprint() string { return s.server.Fingerprint() }

// Close stops the server, cancels running calls to the backend, and closes all connections. A
// second Close does nothing.
func (s *RedfishServer) Close() error { return s.server.Close() }
