package redfish

import (
	"cmp"
	"crypto/x509"
	"net/http"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/internal/bmcpeer"
)

const (
	defaultPort    = 443
	defaultTimeout = 20 * time.Second
	maxTimeout     = 2 * time.Minute
	defaultIdle    = 10 * time.Second
	defaultMaxBody = 1 << 20
	closeTimeout   = 2 * time.Second // for closing a session
)

// Auth is an authentication method (DSP0266, Authentication).
type Auth string

// The methods. By default, basic authentication is used, or a session if the BMC does not offer
// basic authentication.
const (
	Basic   Auth = "basic"
	Session Auth = "session"
)

// Config configures a [Controller]. Credentials is required, the rest is optional.
type Config struct {
	// Credentials looks up "bmc/<name>", where name is power.BMC.Name, or Host if Name is empty. A
	// credential is cached while the BMC accepts it. When the BMC refuses it, the credential is
	// looked up again, after invalidating it if Credentials is a [lifecycle.Invalidator].
	Credentials lifecycle.Credentials

	// HTTP sets the proxy, the dialer and tracing; nil is allowed. An *http.Transport is copied for
	// each BMC. Any other RoundTripper is used unchanged: then it must check certificates and limit
	// headers itself, and Roots and Pins must be empty.
	HTTP *http.Client
	// Roots are the authorities that may sign a BMC's certificate. Default: the system's roots.
	Roots *x509.CertPool
	// Pins are the accepted certificates of BMCs without a trusted signature. Pins maps a BMC's
	// name, or Host if the name is empty, to SHA-256 fingerprints in hexadecimal, with or without
	// colons. One fingerprint must match; nothing else in the certificate is checked. No setting
	// accepts every certificate.
	Pins map[string][]string

	// Systems selects the machine of a BMC. Systems maps the BMC's name, or Host if the name is
	// empty, to a UUID, serial number or Id. An entry is required for a BMC that lists several
	// machines, and checked for one that lists a single machine.
	Systems map[string]string

	Auth        Auth          // default: Basic, or Session if the BMC does not offer Basic
	Port        int           // TCP port for hosts without one; default: 443
	Timeout     time.Duration // per operation, from connection to response; at most 2 min; default: 20 s
	MaxBody     int64         // maximum size of a response in bytes; default: 1 MiB
	IdleTimeout time.Duration // how long idle connections stay open; default: 10 s
}

// Controller is a power.Controller for Redfish. Create one with [New], and call Close when done. A
// Controller is safe for concurrent use; operations on the same BMC are serialized.
type Controller struct {
	cfg       Config
	configErr error // returned by every operation

	peers bmcpeer.PeerTable[peer]
}

var _ power.Controller = (*Controller)(nil)

// peer is the remembered state of one BMC.
type peer struct {
	addr      string // host:port
	name      string // the BMC's name; a change resets all fields below
	client    *http.Client
	transport *http.Transport // nil if the caller provided a RoundTripper

	auth Auth // the method that worked, or ""

	systemPath         string // the machine's ComputerSystem
	systemsPath        string // the collection of systems
	sessionsPath       string // the collection of sessions
	usesSettingsObject bool   // the settings object accepted the last boot override
}

// New returns a Controller, and does no I/O; for an invalid Config, every operation returns
// Invalid.
func New(cfg Config) *Controller {
	cfg.Port = cmp.Or(cfg.Port, defaultPort)
	cfg.Timeout = cmp.Or(cfg.Timeout, defaultTimeout)
	cfg.MaxBody = cmp.Or(cfg.MaxBody, defaultMaxBody)
	cfg.IdleTimeout = cmp.Or(cfg.IdleTimeout, defaultIdle)
	return &Controller{cfg: cfg, configErr: cfg.validate()}
}

func (cfg Config) validate() error {
	invalid := func(format string, args ...any) error {
		return lifecycle.Invalid.Errorf(format, args...)
	}
	switch {
	case cfg.Credentials == nil:
		return invalid("Config.Credentials is nil: give the source of the BMCs' passwords")
	case cfg.Auth != "" && cfg.Auth != Basic && cfg.Auth != Session:
		return invalid("unknown Config.Auth %q: want basic, session or none", string(cfg.Auth))
	case cfg.IdleTimeout < 0:
		return invalid("the idle timeout must be positive, not %v", cfg.IdleTimeout)
	case cfg.Timeout < 0 || cfg.Timeout > maxTimeout:
		return invalid("the timeout of an operation must be positive and at most %v, not %v", maxTimeout, cfg.Timeout)
	case cfg.Port < 1 || cfg.Port > 65535:
		return invalid("%d is not a TCP port", cfg.Port)
	case cfg.MaxBody < 0:
		return invalid("Config.MaxBody must be positive, not %d", cfg.MaxBody)
	}

	for name, pins := range cfg.Pins {
		if len(pins) == 0 {
			return invalid("Config.Pins has no fingerprint for %s", name)
		}
		for _, pin := range pins {
			if _, err := normalizeFingerprint(pin); err != nil {
				return invalid("Config.Pins of %s: %w", name, err)
			}
		}
	}
	return cfg.checkTransportVerifiesTLS(invalid)
}

// checkTransportVerifiesTLS refuses a transport that does not verify certificates.
func (cfg Config) checkTransportVerifiesTLS(invalid func(string, ...any) error) error {
	if cfg.HTTP == nil || cfg.HTTP.Transport == nil {
		return nil
	}

	t, isStandard := cfg.HTTP.Transport.(*http.Transport)
	hasTrustSettings := cfg.Roots != nil || len(cfg.Pins) > 0
	switch {
	case !isStandard && hasTrustSettings:
		return invalid("Config.Roots and Pins have no effect on a %T: leave them empty, and check certificates in "+
			"that transport", cfg.HTTP.Transport)
	case !isStandard:
		return nil
	case t.TLSClientConfig != nil && t.TLSClientConfig.InsecureSkipVerify:
		return invalid("Config.HTTP accepts any certificate, so anybody could impersonate the BMC: use Roots or Pins")
	case t.DialTLSContext != nil || t.DialTLS != nil: //nolint:staticcheck // the deprecated field is refused too
		return invalid("Config.HTTP makes its own TLS connections, which bypass Roots and Pins: use DialContext")
	}
	return nil
}

// Close waits for running operations, at most for Config.Timeout, and closes the connections. Later
// operations return Invalid. Close returns nil; a second Close does nothing.
func (c *Controller) Close() error {
	c.peers.Close((*peer).closeConnections)
	return nil
}

func (p *peer) closeConnections() {
	if p.transport != nil {
		p.transport.CloseIdleConnections()
	}
}

// resetIfRenamed sets the name of p, and resets its state if the name has changed.
func (p *peer) resetIfRenamed(name, addr string, cfg Config) {
	if p.client != nil && p.name == name {
		return
	}
	p.closeConnections()
	*p = peer{addr: addr, name: name}
	p.initHTTPClient(cfg)
}
