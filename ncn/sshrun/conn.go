package sshrun

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
)

var (
	errRunnerClosed = errors.New("the Runner was closed")
	errGone         = errors.New("the connection was lost")
	errUnusable     = errors.New("the connection is of no use")
)

// missedKeepAlives is the number of intervals after which an unanswered keep-alive ends the connection.
const missedKeepAlives = 3

// target has the connections to one peer.
type target struct {
	dialing chan struct{} // held while a connection is chosen or made

	// Guarded by Runner.mu.
	conn    *conn
	retired []*conn // no longer used for new commands; some may still run
}

// conn is one authenticated connection.
type conn struct {
	client    *ssh.Client
	key       ssh.PublicKey // of the host
	certified bool          // key is a valid certificate of a trusted CA
	slots     chan struct{} // one per session that may be open
	dead      chan struct{} // closed when the connection has ended

	mu      sync.Mutex
	cause   error // why this side closed the connection
	known   bool  // the key was accepted by known_hosts or a CA, not only by a command's own keys
	retired bool  // accepts no more sessions, and closes when the last session ends
	users   int
}

// close closes the connection. Only the first cause is recorded.
func (c *conn) close(cause error) {
	c.mu.Lock()
	if c.cause == nil {
		c.cause = cause
	}
	c.mu.Unlock()
	_ = c.client.Close()
}

// why returns why the connection ended.
func (c *conn) why() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.cause != nil {
		return c.cause
	}
	return errGone
}

func (c *conn) gone() bool {
	select {
	case <-c.dead:
		return true
	default:
		return false
	}
}

// enter adds a user, and reports false if the connection accepts no more users.
func (c *conn) enter() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.retired || c.gone() {
		return false
	}
	c.users++
	return true
}

func (c *conn) leave() {
	c.mu.Lock()
	c.users--
	last := c.retired && c.users == 0
	c.mu.Unlock()
	if last {
		c.close(errGone)
	}
}

func (c *conn) retire() {
	c.mu.Lock()
	c.retired = true
	idle := c.users == 0
	c.mu.Unlock()
	if idle {
		c.close(errGone)
	}
}

func (c *conn) isKnown() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.known
}

// accepts reports whether t trusts the connection's host key.
func (c *conn) accepts(t *trust) bool {
	if t.check(c.key) != nil {
		return false
	}
	if t.isDefault() {
		c.mu.Lock()
		c.known = true
		c.mu.Unlock()
	}
	return true
}

func (r *Runner) target(p peer) *target {
	r.mu.Lock()
	defer r.mu.Unlock()
	t := r.targets[p.key()]
	if t == nil {
		t = &target{dialing: make(chan struct{}, 1)}
		r.targets[p.key()] = t
	}
	return t
}

// connect returns a connection for one call, and whether the connection is new. The caller must call leave on the connection.
func (r *Runner) connect(ctx context.Context, p peer, override keyOverride) (c *conn, fresh bool, err error) {
	t := r.target(p)
	select {
	case t.dialing <- struct{}{}:
		defer func() { <-t.dialing }()
	case <-ctx.Done():
		return nil, false, p.ended(ctx, "waiting while another call connects")
	}
	r.mu.Lock()
	c = t.conn
	r.mu.Unlock()
	if c != nil && override.isDefault() && c.isKnown() && c.enter() {
		return c, false, nil
	}
	tr, err := r.trustFor(p, override)
	if err != nil {
		return nil, false, err
	}
	if c != nil {
		// An old connection would not show the key that the host has now.
		if !override.acceptUnknown && c.accepts(tr) && c.enter() {
			return c, false, nil
		}
		r.drop(t, c)
	}
	if c, err = r.dial(ctx, p, tr); err != nil {
		return nil, false, err
	}
	r.mu.Lock()
	closed := r.closed
	if !closed {
		t.conn = c
		c.users++
	}
	r.mu.Unlock()
	if closed {
		c.close(errRunnerClosed)
		return nil, false, p.errorf(lifecycle.Invalid, "%w; nothing was run", errRunnerClosed)
	}
	return c, true, nil
}

// drop keeps new commands off c. Commands that run on c go on.
func (r *Runner) drop(t *target, c *conn) {
	r.mu.Lock()
	if t.conn == c {
		t.conn = nil
	}
	t.retired = slices.DeleteFunc(t.retired, func(old *conn) bool { return old.gone() })
	if !c.gone() {
		t.retired = append(t.retired, c)
	}
	r.mu.Unlock()
	c.retire()
}

// dial makes a connection. When the node refuses the key and Credentials is a cache, dial clears the cached key and tries once
// more.
func (r *Runner) dial(ctx context.Context, p peer, tr *trust) (*conn, error) {
	c, err := r.dialOnce(ctx, p, tr)
	if f, ok := r.cfg.Credentials.(lifecycle.Forgetter); ok && lifecycle.KindOf(err) == lifecycle.Unauthenticated {
		f.Forget(r.cfg.Credential)
		return r.dialOnce(ctx, p, tr)
	}
	return c, err
}

// limit returns a context that also ends after the time-out and with Close.
func (r *Runner) limit(ctx context.Context) (context.Context, context.CancelFunc) {
	limited, cancel := context.WithTimeout(ctx, r.cfg.Timeout)
	stop := context.AfterFunc(r.base, cancel)
	return limited, func() { stop(); cancel() }
}

// dialOnce gets the keys, and then makes a connection; each within the time-out.
func (r *Runner) dialOnce(ctx context.Context, p peer, tr *trust) (*conn, error) {
	asking, cancel := r.limit(ctx)
	user, signers, err := r.identity(asking, p)
	cancel()
	if err != nil {
		return nil, err
	}
	dialing, cancel := r.limit(ctx)
	defer cancel()
	transport, err := r.cfg.Dial(dialing, "tcp", p.address())
	if err != nil {
		if ctx.Err() != nil {
			return nil, p.ended(ctx, "connecting")
		}
		return nil, p.errorf(lifecycle.Unavailable, "%w; nothing was run: is the node up, and does sshd listen there?", err)
	}
	c, err := r.handshake(dialing, p, tr, transport, user, signers)
	if err != nil {
		if ctx.Err() != nil {
			return nil, p.ended(ctx, "connecting")
		}
		return nil, err
	}
	return c, nil
}

// handshake authenticates both sides, and starts the connection's keep-alives.
func (r *Runner) handshake(ctx context.Context, p peer, tr *trust, transport net.Conn, user string, signers []ssh.Signer) (*conn, error) {
	c := &conn{slots: make(chan struct{}, r.cfg.MaxSessions), dead: make(chan struct{}), known: tr.isDefault()}
	var refused error
	checkKey := func(_ string, _ net.Addr, key ssh.PublicKey) error {
		if c.key == nil {
			c.key, refused = key, tr.check(key)
			cert, ok := key.(*ssh.Certificate)
			c.certified = ok && tr.checkCertificate(cert) == nil
			return refused
		}
		if !sameKey(c.key, key) { // on a later key exchange, after an hour or a gigabyte
			return errors.New("sshrun: the host changed its key within a connection")
		}
		return nil
	}
	config := &ssh.ClientConfig{
		Config: ssh.Config{Ciphers: r.cfg.Ciphers},
		User:   user,
		Auth:   []ssh.AuthMethod{ssh.PublicKeys(signers...)},

		HostKeyCallback:   checkKey,
		HostKeyAlgorithms: tr.algorithms(),
	}
	end := &oneEnd{Conn: buffered{transport, bufio.NewReaderSize(transport, streamBuffer)}}
	transport = end
	stop := context.AfterFunc(ctx, func() { _ = transport.Close() })
	sc, chans, reqs, err := ssh.NewClientConn(transport, p.address(), config)
	switch {
	case !stop() && err == nil:
		_ = sc.Close()
		return nil, p.errorf(lifecycle.Unavailable, "no SSH handshake within %v; nothing was run", r.cfg.Timeout)
	case refused != nil:
		return nil, refused
	case err != nil:
		return nil, r.explain(ctx, p, user, c.key != nil, err)
	}
	c.client = ssh.NewClient(sc, chans, reqs)
	end.over.Store(c.client)
	r.wg.Go(func() {
		_ = c.client.Wait()
		close(c.dead)
	})
	r.wg.Go(func() { c.keepAlive(r.cfg.KeepAlive) })
	return c, nil
}

// begin registers a call, so that Close waits for the call. begin reports false if the Runner is closed. Only calls start
// goroutines.
func (r *Runner) begin() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return false
	}
	r.wg.Add(1)
	return true
}

// explain returns a failed handshake's error with a kind. explain compares texts, because package ssh has no types for these
// errors.
func (r *Runner) explain(ctx context.Context, p peer, user string, hostAccepted bool, err error) error {
	text := err.Error()
	switch {
	case hostAccepted && (strings.Contains(text, "unable to authenticate") || strings.Contains(text, "disconnect, reason 2:") ||
		strings.Contains(text, "disconnect, reason 14:")):
		return p.errorf(lifecycle.Unauthenticated, "%s does not let us in as %s, nothing was run: %w; add our public key to that "+
			"user's authorized_keys there", p.address(), user, err)
	case ctx.Err() != nil:
		return p.errorf(lifecycle.Unavailable, "no SSH handshake with %s within %v; nothing was run", p.address(), r.cfg.Timeout)
	default:
		return p.errorf(lifecycle.Unavailable, "%s: %w; nothing was run: is the node up?", p.address(), err)
	}
}

// keepAlive closes the connection when the peer stops answering keep-alives. TCP alone would report a dead peer much later.
func (c *conn) keepAlive(every time.Duration) {
	tick := time.NewTicker(every)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-c.dead:
			return
		}
		answered := make(chan struct{})
		go func() {
			defer close(answered)
			_, _, _ = c.client.SendRequest("keepalive@openssh.com", true, nil)
		}()
		patience := time.NewTimer(missedKeepAlives * every)
		select {
		case <-answered:
			patience.Stop()
		case <-patience.C:
			c.close(fmt.Errorf("the node answered no keep-alive for %v", missedKeepAlives*every))
			<-answered
			return
		}
	}
}

// buffered is a transport that reads several packets with one system call. Package ssh alone makes two calls for a large packet.
type buffered struct {
	net.Conn
	in *bufio.Reader
}

func (b buffered) Read(p []byte) (int, error) { return b.in.Read(p) }

// oneEnd is a transport that reports its end to writers before the reader. Otherwise, opening a channel at that moment could
// block forever: x/crypto/ssh (v0.58.0, handshake.go, readLoop and writePacket) tells the reader first, and drops the first
// error of a write.
type oneEnd struct {
	net.Conn
	over atomic.Pointer[ssh.Client]
}

func (o *oneEnd) Read(p []byte) (int, error) {
	n, err := o.Conn.Read(p)
	if err != nil {
		_ = o.Conn.Close()
		if client := o.over.Load(); client != nil {
			_, _, _ = client.SendRequest("keepalive@openssh.com", false, nil) // fails, and uses up the write error that would be dropped
		}
	}
	return n, err
}
