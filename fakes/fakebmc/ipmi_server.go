package fakebmc

import (
	"context"
	"crypto/sha256"
	"slices"
	"sync"
	"time"

	"github.com/bougou/go-ipmi/pkg/bmc"
	"github.com/bougou/go-ipmi/pkg/clock"
	"github.com/bougou/go-ipmi/pkg/hal/mock"
	"github.com/bougou/go-ipmi/pkg/server"
	"github.com/bougou/go-ipmi/pkg/transport"
	"github.com/bougou/go-ipmi/pkg/transport/udp"
	"github.com/bougou/go-ipmi/pkg/types"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
)

// Defaults of a [Config].
const (
	defaultAddr        = "127.0.0.1:0"
	defaultCallTimeout = 30 * time.Second
	flagsValidFor      = 60 * time.Second // IPMI v2.0 §28.12, parameter 3
)

// Config configures a [Server]. Backend, Username and Password are required.
type Config struct {
	Addr     string           // UDP address to listen on; empty means 127.0.0.1:0
	BMC      power.BMC        // passed to Backend, and named in events
	Backend  power.Controller // controls the machine; called from several goroutines
	Username string           // at most 16 bytes
	Password lifecycle.Secret // at most 20 bytes

	Suites   []int // accepted cipher suites: 3, 17 or both; empty means both
	Sessions int   // session slots; 0 means 4, the least that the standard allows

	// SuiteZero also lists cipher suite 0, and accepts the first step of a session with it, like an
	// insecure BMC. The later steps are not simulated.
	SuiteZero bool

	// Manufacturer is the IANA enterprise number that Get Device ID reports. With Supermicro's,
	// 10876 or 47488, boot selector 9 means the disk under UEFI (Ironic,
	// drivers/modules/ipmitool.py).
	Manufacturer uint32

	// callTimeout is the time limit of a call to Backend; 0 means 30 seconds. After a timeout, the
	// server sends no response.
	callTimeout time.Duration
	// AfterFunc starts the timer that invalidates boot flags 60 seconds after they are written, and
	// returns a function that stops the timer. Nil means time.AfterFunc. A test can set AfterFunc
	// to control the time.
	AfterFunc func(d time.Duration, f func()) (stop func() bool)
	// OnEvent is called for each request, from several goroutines, and must return quickly. OnEvent
	// may be nil.
	OnEvent func(Event)
}

// Server is one BMC on a UDP socket, safe for concurrent use.
type Server struct {
	cfg    Config
	bmc    *bmc.BMC
	ipmi   *server.Server
	wire   *packetConn
	addr   string
	served chan struct{}

	ctx    context.Context // ends with Close; parent of all backend calls
	cancel context.CancelFunc

	mu     sync.Mutex
	closed bool
	calls  sync.WaitGroup
	flags  bootFlags
}

// Serve starts a BMC. Errors: Invalid for a bad Config, Unavailable if the address cannot be used.
func Serve(cfg Config) (*Server, error) {
	if err := cfg.validateAndSetDefaults(); err != nil {
		return nil, lifecycle.Wrap(err, cfg.BMC.String())
	}

	conn, err := udp.Listen(cfg.Addr, udp.WithReadTimeout(0))
	if err != nil {
		return nil, lifecycle.Wrap(lifecycle.Unavailable.Errorf("choose another address: %w", err), cfg.BMC.String())
	}
	return serveOn(cfg, conn, conn.LocalAddr().String())
}

// serveOn starts a BMC with a valid Config on conn, whose address is addr.
func serveOn(cfg Config, conn transport.PacketConn, addr string) (*Server, error) {
	s := &Server{cfg: cfg, addr: addr, served: make(chan struct{})}
	var err error
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.bmc, err = newBMC(cfg)
	if err != nil {
		s.cancel()
		_ = conn.Close()
		return nil, lifecycle.Wrap(lifecycle.Invalid.Errorf("add user %s: %w", cfg.Username, err), cfg.BMC.String())
	}

	s.wire = newPacketConn(s, conn)
	s.ipmi = server.NewServer(s.bmc, s.wire, server.WithHandlerRegistry(s.newHandlerRegistry()),
		server.WithV15Disabled())
	go func() {
		defer close(s.served)
		_ = s.ipmi.Serve(s.ctx)
	}()
	return s, nil
}

func (c *Config) validateAndSetDefaults() error {
	switch {
	case c.Backend == nil:
		return lifecycle.Invalid.Errorf("Config.Backend is nil: set the power.Controller of the machine")
	case c.Username == "" || len(c.Username) > bmc.MaxUserNameLen:
		return lifecycle.Invalid.Errorf("Config.Username must have 1 to %d bytes", bmc.MaxUserNameLen)
	case len(c.Password.Reveal()) > bmc.MaxPasswordLen:
		return lifecycle.Invalid.Errorf("Config.Password must have at most %d bytes", bmc.MaxPasswordLen)
	}
	for _, id := range c.Suites {
		if id != 3 && id != 17 {
			return lifecycle.Invalid.Errorf("cipher suite %d cannot be served: want 3 or 17", id)
		}
	}

	if c.Addr == "" {
		c.Addr = defaultAddr
	}
	if c.Sessions <= 0 {
		c.Sessions = bmc.MaxSessions
	}
	if c.callTimeout <= 0 {
		c.callTimeout = defaultCallTimeout
	}
	if c.AfterFunc == nil {
		c.AfterFunc = func(d time.Duration, f func()) func() bool { return time.AfterFunc(d, f).Stop }
	}
	if c.OnEvent == nil {
		c.OnEvent = func(Event) {}
	}
	return nil
}

// newBMC returns the state of go-ipmi's server, with one user and a chassis.
func newBMC(cfg Config) (*bmc.BMC, error) {
	var guid [16]byte
	sum := sha256.Sum256([]byte(cfg.BMC.String()))
	copy(guid[:], sum[:])

	b := bmc.New(bmc.DeviceInfo{
		DeviceID: 32, DeviceRevision: 1, FirmwareMajor: 1, IPMIVersion: 0x20, ManufacturerID: cfg.Manufacturer,
	}, guid, mock.New())
	b.Sessions = bmc.NewSessionStoreWithOptions(clock.Real, bmc.WithMaxSessions(cfg.Sessions))
	b.Sessions.SetOnRemove(b.SOL.DeactivateBySession)
	if len(cfg.Suites) > 0 {
		ids := make([]types.CipherSuiteID, 0, len(cfg.Suites))
		for _, id := range cfg.Suites {
			ids = append(ids, types.CipherSuiteID(id))
		}
		slices.Sort(ids)
		b.SetCipherSuites(ids)
	}

	const userID, lanChannel = 2, 1 // user 1 is the anonymous user
	user, err := b.Users.Add(userID, cfg.Username)
	if err != nil {
		return nil, err
	}
	user.SetPassword([]byte(cfg.Password.Reveal()))
	user.Enabled = true
	user.ChannelAccess[lanChannel] = bmc.UserChannelAccess{MaxPrivilege: bmc.PrivilegeLevelAdministrator, Enabled: true}
	return b, nil
}

// Addr returns the address that the server listens on, "host:port".
func (s *Server) Addr() string { return s.addr }

// SessionCount returns how many session slots are in use.
func (s *Server) SessionCount() int { return s.bmc.Sessions.Count() }

// Close stops the server, cancels running calls to the backend, and waits for them. A second Close
// does nothing.
func (s *Server) Close() error {
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return nil
	}
	s.closed = true
	s.flags.stopExpiryTimer()
	s.mu.Unlock()

	s.cancel()
	err := s.ipmi.Close()
	s.calls.Wait()
	<-s.served
	return lifecycle.Wrap(err, s.cfg.BMC.String())
}

// registerCallUnlessClosed registers a call to the backend, and refuses it on a closed server.
func (s *Server) registerCallUnlessClosed() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return false
	}
	s.calls.Add(1)
	return true
}
