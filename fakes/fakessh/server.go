package fakessh

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net"
	"sync"
	"time"

	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
	"github.com/ncnkit/lifecycle/internal/fakemodel/wirelog"
)

// Config configures a [Server].
type Config struct {
	// Cluster provides the machines. Required.
	Cluster *fakes.Cluster
	// Addr is the address of each machine's listener; empty means "127.0.0.1:0".
	Addr string
	// NodeAddrs overrides Addr for individual machines, by name.
	NodeAddrs map[string]string
	// AuthorizedKeys are accepted for all user names. If AuthorizedKeys is empty, all logins are
	// refused.
	AuthorizedKeys []ssh.PublicKey
	// Names maps the complete text of a command to a name, for faults injected with
	// fakes.Exec.Command. Names does not affect how commands are executed.
	Names map[string]string

	hooks hooks
}

type hooks struct {
	// OnEvent is called for each event, one at a time, and may be nil. OnEvent must not call the
	// Server.
	OnEvent func(wirelog.SSHEvent)
}

// Internals is for the lab's event log. Other modules cannot import the key.
func (c *Config) Internals(simenv.Key) *hooks { return &c.hooks }

const (
	maxSessions   = 10                    // per connection, as in OpenSSH
	maxSleep      = 5 * time.Millisecond  // limits the sleep command
	timerInterval = 10 * time.Millisecond // between two runs of the cluster's timers
)

// Server serves one cluster. A Server is safe for concurrent use.
//
// # Limitations
//
//   - Shells: dash's messages and the rarely used parts of its language are not simulated.
//     Functions do not hide the built-in commands kill, pwd and umask; umask in a subshell changes
//     the shell's own; ~user, source and aliases are refused. A background command that keeps
//     standard output open does not keep the session open.
//   - Commands: only those that the scripts of this module use, with the options that they use.
//     Other commands end with status 127, and other options with status 64 and a message that names
//     this package, so that changes to the scripts are noticed.
//   - The kubeadm and mount scripts are not interpreted: package fakes simulates them.
//   - Logins have no startup files. The wrapper that ncn/sshrun puts around a script is simulated,
//     and [Config.Names] refers to the script inside it.
//   - [Server.ExecInPod] has no process groups. A script whose output nobody reads ends by SIGPIPE.
//   - crictl pulls at once. Registries have all images, whose sizes are generated.
//   - pdsh reaches only iSCSI clients, and does not wait for one that hangs.
//   - goss runs simulated suites: see [fakes.Cluster.FailGossTest]. rpm has one version of a
//     package, and does not unpack packages.
//   - tar does not pad archives to 10 KiB. wipefs prints only the first copy of a signature, and no
//     UUID. systemctl accepts all units. perl runs only one program, which checks whether a device
//     is in use.
//   - Users: everybody is root, and permissions are recorded but not checked.
//   - SSH: no terminals, subsystems, forwarding, agent or environment; exec requests only. Of the
//     PerSourcePenalties, only that for failed logins applies: four ban an address for 20 s.
//   - Memory, load and time: commands use none, except sleep, which takes at most 5 ms.
//   - [fakes.Cluster.DelayEffect] and [fakes.Cluster.ServeStale] do not work for commands.
type Server struct {
	cfg   Config
	base  context.Context
	stop  context.CancelFunc
	addrs map[string]string
	procs *processTable

	penalties penalties

	eventMu sync.Mutex // held while OnEvent is called

	mu        sync.Mutex
	closed    bool
	listeners []net.Listener
	conns     map[net.Conn]bool
	boots     map[*fakes.Machine]machineBoot
	wg        sync.WaitGroup
}

// Serve starts a listener for each machine of the cluster, and returns when all are listening.
// Errors are [lifecycle.Invalid] for a missing Cluster, and [lifecycle.Unavailable] for an address
// that cannot be used.
func Serve(cfg Config) (*Server, error) {
	if cfg.Cluster == nil {
		return nil, lifecycle.Invalid.Errorf("Config.Cluster is nil")
	}
	if cfg.Addr == "" {
		cfg.Addr = "127.0.0.1:0"
	}

	s := &Server{
		cfg: cfg, addrs: map[string]string{}, procs: newProcessTable(), conns: map[net.Conn]bool{},
		boots: map[*fakes.Machine]machineBoot{},
	}
	s.base, s.stop = context.WithCancel(context.Background())

	for _, m := range cfg.Cluster.Machines() {
		l, err := (&net.ListenConfig{}).Listen(s.base, "tcp", cmp.Or(cfg.NodeAddrs[m.Name()], cfg.Addr))
		if err != nil {
			_ = s.Close()
			return nil, lifecycle.Wrap(lifecycle.Unavailable.Errorf("%w", err), m.Name())
		}
		s.listeners = append(s.listeners, l)
		s.addrs[m.Name()] = l.Addr().String()
		s.wg.Go(func() { s.acceptConnections(m.Name(), l) })
	}
	s.wg.Go(s.advanceClusterLoop)
	return s, nil
}

// Addrs returns the address of each machine's listener by the node's name.
func (s *Server) Addrs() map[string]string {
	return maps.Clone(s.addrs)
}

// Close closes all listeners and connections, ends all processes, and waits for them.
func (s *Server) Close() error {
	s.mu.Lock()
	s.closed = true
	var errs []error
	for _, l := range s.listeners {
		if err := l.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
			errs = append(errs, err)
		}
	}
	for c := range s.conns {
		_ = c.Close()
	}
	s.mu.Unlock()

	s.stop()
	s.wg.Wait()
	return errors.Join(errs...)
}

// advanceClusterLoop runs the cluster's due timers periodically, so that machines boot and go
// down without requests.
func (s *Server) advanceClusterLoop() {
	for clock.Sleep(s.base, timerInterval) == nil {
		fakeaccess.ClusterOf(s.cfg.Cluster).RunDueTimers()
	}
}

func (s *Server) acceptConnections(node string, l net.Listener) {
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}

		s.mu.Lock()
		closed := s.closed
		if !closed {
			s.conns[c] = true
			s.wg.Go(func() {
				s.serveConn(node, c)
				s.mu.Lock()
				delete(s.conns, c)
				s.mu.Unlock()
			})
		}
		s.mu.Unlock()

		if closed {
			_ = c.Close()
			return
		}
	}
}

func (s *Server) reportEvent(e wirelog.SSHEvent) {
	if s.cfg.hooks.OnEvent == nil {
		return
	}

	s.eventMu.Lock()
	defer s.eventMu.Unlock()
	s.cfg.hooks.OnEvent(e)
}

// machineBoot has a context that ends when the machine goes down.
type machineBoot struct {
	down <-chan struct{}
	ctx  context.Context
}

// currentBoot returns the machine's present boot, and reports whether the machine is up.
func (s *Server) currentBoot(m *fakes.Machine) (boot machineBoot, up bool) {
	// Get the channel before calling IsUp, so that a shutdown between the two calls is noticed.
	down := fakeaccess.MachineOf(m).ShutdownChan()
	if !m.IsUp() {
		return machineBoot{}, false
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	if b := s.boots[m]; b.down == down {
		return b, true
	}

	ctx, cancel := context.WithCancel(s.base)
	s.boots[m] = machineBoot{down, ctx}
	go func() {
		defer cancel()
		select {
		case <-down:
		case <-s.base.Done():
		}
	}()
	return s.boots[m], true
}

// hasEnded reports whether the machine went down, or the server was closed. The context alone is
// not enough, because another goroutine cancels it.
func (b machineBoot) hasEnded() bool {
	select {
	case <-b.down:
		return true
	default:
		return b.ctx.Err() != nil
	}
}

// holdOpenUntilReleased delays the end of Close until release is called. ok is false if the Server
// is closed.
func (s *Server) holdOpenUntilReleased() (release func(), ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil, false
	}
	s.wg.Add(1)
	return s.wg.Done, true
}
