package redfishserver

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"fmt"
	"io"
	"log"
	"math/big"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
)

// callTimeout limits a call to the backend. After a timeout, the server sends no response.
const callTimeout = 30 * time.Second

// Config configures a [Server]. Backend, Username and Password are required.
type Config struct {
	Addr     string           // TCP address to listen on; empty means 127.0.0.1:0
	BMC      power.BMC        // passed to Backend, and named in events
	Backend  power.Controller // controls the machine; called from several goroutines
	Username string
	Password lifecycle.Secret

	Serial string // serial number of the System; default: "SN-" and the BMC's name

	Personality Personality
	Certificate *tls.Certificate // certificate of an earlier server, to simulate a restart; nil generates a new one
	// OnEvent is called for each request, from several goroutines, and must return quickly. OnEvent
	// may be nil.
	OnEvent func(Event)
}

// Personality has the quirks of a BMC. The zero Personality is a BMC that obeys the standard. The
// fields may be combined.
type Personality struct {
	IgnoresWrites   bool          // reports success, but does nothing
	FixedPowerState power.State   // always reports this power state
	WriteDelay      time.Duration // delay of a write's effect, which then happens at the next request
	ResponseDelay   time.Duration // delay of each response
	Booting         int           // number of requests that get 503 with Retry-After: 1
	PowerStates     []string      // states for the next reads of the System, one per read: "PoweringOn", or "null"
	NotImplemented  []string      // ResetTypes, or "Boot", that get the status 501
	AlreadyIs409    bool          // refuses On if the machine is on, and ForceOff if it is off (Dell)

	// ShowsPoweringOff reports PoweringOff from a GracefulShutdown until the machine is off
	// (OpenBMC with phosphor-state-manager: bmcweb, systems.hpp).
	ShowsPoweringOff bool

	// ResetTypes is ResetType@Redfish.AllowableValues; nil means all but PowerCycle and Off. A Cray
	// EX blade has On, ForceOff and Off.
	ResetTypes    []string
	NoAllowable   bool // lists no ResetTypes at all
	HasActionInfo bool // lists them in an ActionInfo resource (OpenBMC)
	HasTasks      bool // responds to a reset with 202 and a task monitor

	OnceIsContinuous bool // stores a one-time boot override as Continuous (sushy-emulator)
	RejectsMode      bool // refuses BootSourceOverrideMode, and shows UEFI (HPE)
	WantsMode        bool // refuses a boot override without BootSourceOverrideMode (Supermicro)
	WantsIfMatch     bool // returns 428 to a PATCH without If-Match, and 412 to one with another ETag
	WeakETag         bool // sends a weak ETag, but accepts it only without W/ (like some BMCs that want If-Match)
	// WantsSettings accepts a boot override only in the @Redfish.Settings object, and applies it at
	// the next reset (ASRock).
	WantsSettings bool

	// NoMode neither shows nor takes BootSourceOverrideMode, and boots with UEFI (ironic, release
	// note redfish-boot-mode-override-not-present-handling).
	NoMode bool
	// WantsAllProperties refuses a PATCH that is missing one of the three properties of the
	// override, also one that disables it (ansible-collections/community.general, pull request
	// 11543).
	WantsAllProperties bool
	// RejectsTargetNone refuses the BootSourceOverrideTarget "None" (some iLOs).
	RejectsTargetNone bool
	// ReadOnlySettings links a settings object that takes no boot override.
	ReadOnlySettings bool
	// GPUBoard lists a System before the machine that returns 503 while the machine is off, like
	// the baseboard of NVIDIA HGX.
	GPUBoard bool
	// Busy refuses some requests for a while.
	Busy BusyResponse
	// Stray401s lists the requests that get a 401 and have no effect, although their password or
	// session token is valid. Only requests with valid credentials are counted, from 1. Several
	// BMCs do this occasionally (dsx-ai-factory/infra-controller, pull requests 69 and 5349;
	// dell/iDRAC-Redfish-Scripting, issue 383).
	Stray401s []int

	SessionOnly bool // does not support basic authentication
	Sessions    int  // session slots; 0 means 4
	Systems     int  // number of listed Systems; 0 means 1
}

// BusyResponse makes a BMC refuse matching requests for a while. The zero BusyResponse refuses
// nothing.
type BusyResponse struct {
	Match     string        // matches requests whose method or body contains this text: "PATCH", `"On"`
	For       time.Duration // duration, from the first matching request
	Status    int           // HTTP status
	MessageID string        // "iLO.2.37.UnableToModifyDuringSystemPOST"
	ILO4      bool          // spells the property MessageID instead of MessageId
}

// Server is one BMC behind TLS on a TCP socket (DMTF DSP0266, Redfish Specification). A
// Server is safe for concurrent use. There are no timers: late effects happen at the next
// request.
type Server struct {
	cfg  Config
	addr string
	cert *tls.Certificate
	http *http.Server
	done chan struct{}

	ctx    context.Context // ends with Close; parent of all backend calls
	cancel context.CancelFunc

	mu       sync.Mutex
	closed   bool
	stopping bool // the last reset was a GracefulShutdown
	booting  int
	busyEnd  time.Time             // end of Personality.Busy; zero before the first refusal
	shown    int                   // number of Personality.PowerStates already reported
	valid    int                   // number of requests with valid credentials
	due      []delayedWrite        // writes with a delayed effect
	pending  *power.Boot           // override stored in the settings object
	version  int                   // version of the System, for its ETag
	sessions map[string]string     // token -> name of the session
	lastID   int                   // ID of the latest session or task
	tasks    map[string]bool       // true until the first request for the task
	open     map[net.Conn]struct{} // connections
	maxOpen  int                   // peak number of open connections
	calls    sync.WaitGroup
}

// delayedWrite is a write with a delayed effect.
type delayedWrite struct {
	at time.Time
	do func(context.Context) error
}

// New returns a BMC without a socket. Call its ServeHTTP, for example inside
// testing/synctest. Errors: Invalid for a bad Config.
func New(cfg Config) (*Server, error) {
	if err := cfg.validateAndSetDefaults(); err != nil {
		return nil, err
	}
	cert, err := cfg.certificateOrSelfSigned()
	if err != nil {
		return nil, lifecycle.Wrap(lifecycle.Internal.Errorf("make a certificate: %w", err), cfg.BMC.String())
	}

	s := &Server{
		cfg: cfg, cert: cert, booting: cfg.Personality.Booting,
		sessions: map[string]string{}, tasks: map[string]bool{}, open: map[net.Conn]struct{}{},
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s, nil
}

// Serve starts a BMC with a self-signed certificate; see [Server.RootCAs] and
// [Server.Fingerprint]. Kinds of errors: Invalid for a bad Config, Unavailable if the
// address cannot be used.
func Serve(cfg Config) (*Server, error) {
	s, err := New(cfg)
	if err != nil {
		return nil, err
	}

	l, err := (&net.ListenConfig{}).Listen(context.Background(), "tcp", s.cfg.Addr)
	if err != nil {
		s.cancel()
		return nil, lifecycle.Wrap(lifecycle.Unavailable.Errorf("choose another address: %w", err), cfg.BMC.String())
	}

	s.addr = l.Addr().String()
	s.done = make(chan struct{})
	s.http = &http.Server{
		Handler: s, ErrorLog: log.New(io.Discard, "", 0), ConnState: s.trackConnection,
		ReadHeaderTimeout: time.Minute,
		TLSConfig:         &tls.Config{Certificates: []tls.Certificate{*s.cert}, MinVersion: tls.VersionTLS12},
	}

	go func() {
		defer close(s.done)
		_ = s.http.ServeTLS(l, "", "")
	}()
	return s, nil
}

func (c *Config) validateAndSetDefaults() error {
	switch {
	case c.Backend == nil:
		return lifecycle.Wrap(lifecycle.Invalid.Errorf(
			"Config.Backend is nil: set the power.Controller of the machine"), c.BMC.String())
	case c.Username == "" || c.Password.IsZero():
		return lifecycle.Wrap(lifecycle.Invalid.Errorf(
			"Config.Username and Password must not be empty"), c.BMC.String())
	}

	if c.Addr == "" {
		c.Addr = "127.0.0.1:0"
	}
	if c.OnEvent == nil {
		c.OnEvent = func(Event) {}
	}
	if c.Serial == "" {
		c.Serial = "SN-" + c.BMC.String()
	}

	p := &c.Personality
	p.Systems = max(p.Systems, 1)
	if p.Sessions <= 0 {
		p.Sessions = 4
	}
	return nil
}

// certificateOrSelfSigned returns the certificate of the Config, or a new one.
func (c *Config) certificateOrSelfSigned() (*tls.Certificate, error) {
	if c.Certificate != nil && c.Certificate.Leaf != nil {
		return c.Certificate, nil
	}
	return newSelfSignedCert(c.BMC.String())
}

// newSelfSignedCert makes the certificate of a BMC on loopback.
func newSelfSignedCert(name string) (*tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}

	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name},
		NotBefore: time.Unix(0, 0), NotAfter: time.Date(2999, 1, 1, 0, 0, 0, 0, time.UTC),
		KeyUsage:              x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
		BasicConstraintsValid: true, IsCA: true,
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1), net.IPv6loopback}, DNSNames: []string{"localhost"},
	}

	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	if err != nil {
		return nil, err
	}
	leaf, err := x509.ParseCertificate(der)
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: leaf}, err
}

// Addr returns the address that the server listens on, "host:port".
func (s *Server) Addr() string { return s.addr }

// RootCAs returns a pool with the server's certificate.
func (s *Server) RootCAs() *x509.CertPool {
	pool := x509.NewCertPool()
	pool.AddCert(s.cert.Leaf)
	return pool
}

// Certificate returns the server's certificate with its key.
func (s *Server) Certificate() *tls.Certificate { return s.cert }

// Fingerprint returns the SHA-256 of the server's certificate, in hexadecimal.
func (s *Server) Fingerprint() string {
	sum := sha256.Sum256(s.cert.Leaf.Raw)
	return hex.EncodeToString(sum[:])
}

// SessionCount returns how many sessions are open.
func (s *Server) SessionCount() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.sessions)
}

// ValidRequestCount returns how many requests have had a valid password or session token.
func (s *Server) ValidRequestCount() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.valid
}

// ConnectionCounts returns the current and the maximum number of open TCP connections.
func (s *Server) ConnectionCounts() (now, most int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.open), s.maxOpen
}

// ExpireSessions ends all sessions, as a BMC does when it restarts.
func (s *Server) ExpireSessions() {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.sessions)
}

func (s *Server) trackConnection(c net.Conn, state http.ConnState) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch state {
	case http.StateNew:
		s.open[c] = struct{}{}
		s.maxOpen = max(s.maxOpen, len(s.open))
	case http.StateClosed, http.StateHijacked:
		delete(s.open, c)
	}
}

// Close stops the server, cancels running calls to the backend, and closes all connections. A
// second Close does nothing.
func (s *Server) Close() error {
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return nil
	}
	s.closed = true
	s.mu.Unlock()

	s.cancel()
	if s.http == nil {
		s.calls.Wait()
		return nil
	}

	err := s.http.Close()
	s.calls.Wait()
	<-s.done
	return lifecycle.Wrap(err, s.cfg.BMC.String())
}

// registerRequestUnlessClosed registers a request, and refuses it on a closed server.
func (s *Server) registerRequestUnlessClosed() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return false
	}
	s.calls.Add(1)
	return true
}

// SetPassword changes the user's password. Sessions stay.
func (s *Server) SetPassword(password lifecycle.Secret) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cfg.Password = password
}

// OccupySessionSlots uses up all session slots until release is called.
func (s *Server) OccupySessionSlots() (release func()) {
	s.mu.Lock()
	defer s.mu.Unlock()

	var taken []string
	for len(s.sessions) < s.cfg.Personality.Sessions {
		s.lastID++
		token := fmt.Sprintf("taken-%d", s.lastID)
		s.sessions[token] = fmt.Sprintf("%s/%d", pathSessions, s.lastID)
		taken = append(taken, token)
	}

	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, token := range taken {
			delete(s.sessions, token)
		}
	}
}
