package bootsrv

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv/internal/ratelimit"
)

// connTracker limits the open connections, in total and per client. connTracker is safe for
// concurrent use.
type connTracker struct {
	limit *ratelimit.ConcurrencyLimiter
	owner sync.Map // net.Conn -> netip.Addr, the client for which the connection is counted

	mu         sync.Mutex
	lastLogged time.Time // when a refusal was logged last
}

// HTTPServer returns an [http.Server] for s on addr with the limits that a public server needs: a
// maximum number of connections, in total and per client (see [Limits]), 10 s and 8 KiB for request
// headers, and 30 s for an idle connection. The http.Server has no time limit for responses,
// because s sets one for each response. To serve other paths too, replace the Handler.
func (s *Server) HTTPServer(addr string) *http.Server {
	return &http.Server{
		Addr: addr, Handler: s,
		ReadHeaderTimeout: 10 * time.Second,
		// for the bodies of requests that net/http handles without calling the handler
		ReadTimeout:    s.cfg.Limits.WriteTimeout,
		IdleTimeout:    30 * time.Second,
		MaxHeaderBytes: 8 << 10,
		ConnContext:    s.countOrRefuseConn,
		ConnState:      s.releaseClosedConn,
	}
}

// shutdownGrace is how long in-flight requests may take when [Server.Serve] ends.
const shutdownGrace = 10 * time.Second

// Serve accepts connections on listener with the limits of [Server.HTTPServer], until ctx ends or
// listener fails. In-flight requests then have 10 s to finish. Serve closes listener and s, and
// returns nil after a graceful shutdown.
func (s *Server) Serve(ctx context.Context, listener net.Listener) error {
	if listener == nil {
		return lifecycle.Invalid.Errorf("the listener is nil: pass one")
	}

	srv := s.HTTPServer("")
	ended := make(chan error, 1)
	go func() { ended <- srv.Serve(listener) }()
	var err error
	select {
	case err = <-ended:
	case <-ctx.Done():
		defer func() { <-ended }() //nolint:errcheck // it is ErrServerClosed
	}

	grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), shutdownGrace)
	defer cancel()
	err = errors.Join(err, srv.Shutdown(grace), srv.Close())

	// Queued audit records get a grace period of their own.
	flush, cancel := context.WithTimeout(context.WithoutCancel(ctx), shutdownGrace)
	defer cancel()
	return lifecycle.Wrap(errors.Join(err, s.Close(flush)), "")
}

// refusedKey marks the context of a connection above the limits.
type refusedKey struct{}

// countOrRefuseConn counts a new connection, and closes it above the limits. Connections of trusted
// proxies and over sockets that are not IP are not counted, because they carry many clients.
//
// The server accepts no other connection before countOrRefuseConn returns, and Close takes as long
// as Accept. Therefore Close runs in a goroutine, and ServeHTTP refuses a request that the server
// has read in the meantime.
func (s *Server) countOrRefuseConn(ctx context.Context, c net.Conn) context.Context {
	from := parseRemoteAddr(c.RemoteAddr().String())
	if !from.IsValid() || anyPrefixContains(s.cfg.Proxies, from) {
		return ctx
	}

	owner := s.rateLimitKey(ctx, from)
	if !s.conns.limit.TryAcquire(owner) {
		go func() { _ = c.Close() }()
		s.logRefusedConn(from)
		return context.WithValue(ctx, refusedKey{}, true)
	}
	s.conns.owner.Store(c, owner)
	return ctx
}

// releaseClosedConn stops counting a connection that is closed.
func (s *Server) releaseClosedConn(c net.Conn, state http.ConnState) {
	if state != http.StateClosed && state != http.StateHijacked {
		return
	}
	if owner, counted := s.conns.owner.LoadAndDelete(c); counted {
		s.conns.limit.Release(owner.(netip.Addr))
	}
}

// logRefusedConn logs at most one refused connection a minute, so that an attack cannot fill the
// disk.
func (s *Server) logRefusedConn(from netip.Addr) {
	s.conns.mu.Lock()
	shouldLog := time.Since(s.conns.lastLogged) > time.Minute
	if shouldLog {
		s.conns.lastLogged = time.Now()
	}
	s.conns.mu.Unlock()

	if shouldLog {
		s.log.Warn("too many open connections: new ones are closed", "client", from,
			"limit", s.cfg.Limits.Connections, "limit per client", s.cfg.Limits.connectionsPerClient())
	}
}

// rateLimitKey returns the address under which a client's connections and requests are counted. An
// IPv6 host can use all addresses of a /64 network, so such a network counts as one client. A known
// node counts separately, because all nodes of a cluster may share a /64 network. All clients
// outside Config.Allow count as one.
func (s *Server) rateLimitKey(ctx context.Context, from netip.Addr) netip.Addr {
	if s.isOutsideAllowedNetworks(from) {
		return netip.IPv4Unspecified()
	}
	if !from.Is6() || from.Is4In6() {
		return from
	}
	if s.cfg.Nodes != nil {
		if _, err := s.cfg.Nodes.Find(ctx, ByAddr, from.String()); err == nil {
			return from
		}
	}
	return ratelimit.MaskIPv6To64(from)
}
