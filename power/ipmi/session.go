package ipmi

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/bougou/go-ipmi/pkg/client"
	"github.com/bougou/go-ipmi/pkg/types"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/internal/bmcpeer"
)

// retryTimeouts are the timeouts of the attempts at session setup and at queries. Each attempt at
// session setup has its own socket, so that a late response to one attempt cannot be mistaken for a
// response to the next.
var retryTimeouts = []time.Duration{time.Second, 2 * time.Second, 4 * time.Second}

// session is one session with one BMC. A session belongs to one goroutine.
type session struct {
	client *client.Client
	conn   *sessionConn
}

// withSession runs f in a session with the BMC, after earlier operations on the BMC.
func (c *controller) withSession(
	ctx context.Context, bmc power.BMC, f func(context.Context, *session) error,
) error {
	if c.configErr != nil {
		return c.configErr
	}

	p, err := c.peers.Acquire(ctx, bmc, c.cfg.Port)
	if err != nil {
		return err
	}
	defer p.Release()

	caller := ctx
	ctx, cancel := context.WithTimeout(ctx, c.cfg.Timeout)
	defer cancel()

	s, err := c.loginWithRetry(ctx, bmc, p)
	if err != nil {
		if caller.Err() != nil {
			return bmcpeer.InterruptedError(caller.Err(), bmc, "open a session")
		}
		return err
	}
	defer s.close(ctx)
	return f(ctx, s)
}

// loginWithRetry opens a session with the cached credential, or with a newer one if the BMC refuses
// that.
func (c *controller) loginWithRetry(ctx context.Context, bmc power.BMC, p *peer) (*session, error) {
	if err := p.Login.Load(ctx, c.cfg.Credentials, bmc, checkCredentialLength); err != nil {
		return nil, err
	}

	s, err := c.openSession(ctx, bmc, p, p.Login.Credential)
	if lifecycle.KindOf(err) != lifecycle.Unauthenticated || !p.Login.RefetchAfterRejection(ctx) {
		return s, err
	}

	s, err = c.openSession(ctx, bmc, p, p.Login.Credential)
	if lifecycle.KindOf(err) == lifecycle.Unauthenticated {
		p.Login.Invalidate()
	}
	return s, err
}

// openSession opens a session with the suite that worked last, or the first that the BMC accepts.
func (c *controller) openSession(
	ctx context.Context, bmc power.BMC, p *peer, cred lifecycle.Credential,
) (*session, error) {
	suites := preferSuite(c.cfg.CipherSuites, p.State.suite)
	mayRetryStale := p.State.rakp4Failures == 0

	var noResponseErr error
	for _, timeout := range retryTimeouts {
		var refusal error
		noResponseErr = nil
		for _, suite := range suites {
			s, err := c.tryOpenSession(ctx, bmc, p.Addr, cred, suite, timeout)
			if mayRetryStale && errors.Is(err, errStaleSession) && ctx.Err() == nil {
				mayRetryStale = false // a BMC may count more attempts as wrong passwords, and lock the user out
				s, err = c.tryOpenSession(ctx, bmc, p.Addr, cred, suite, timeout)
			}

			var refused suiteRefusedError
			switch {
			case err == nil:
				p.State.suite = suite
				p.State.rakp4Failures = 0
				return s, nil
			case errors.As(err, &refused):
				refusal = moreHopefulRefusal(refusal, refused.error)
				continue
			case errors.Is(err, errStaleSession):
				return nil, p.State.recordStaleSession(bmc, err)
			case !errors.Is(err, errNoResponse) || ctx.Err() != nil:
				return nil, err
			}
			noResponseErr = err
			break // start over with a longer timeout
		}

		if noResponseErr == nil { // the BMC has refused every suite
			return nil, refusal
		}
	}
	return nil, noResponseErr
}

// preferSuite returns suites with the preferred one first. 0 means no preference.
func preferSuite(suites []int, preferred int) []int {
	if preferred == 0 {
		return suites
	}
	others := slices.DeleteFunc(slices.Clone(suites), func(id int) bool { return id == preferred })
	return slices.Concat([]int{preferred}, others)
}

// recordStaleSession counts a refusal in RAKP message 4, and returns the error for the caller. A
// repeated refusal is not caused by the network, so it becomes Denied, which is not retried.
func (s *peerState) recordStaleSession(bmc power.BMC, err error) error {
	s.rakp4Failures++
	if s.rakp4Failures == 1 {
		return err
	}
	err = lifecycle.Denied.Errorf("each session is refused in the last step of its setup: %w", err)
	return lifecycle.Wrap(err, bmc.String())
}

// moreHopefulRefusal returns the refusal of the suite that is closer to working. If a BMC has no
// free session for one suite, its lack of support for the other suite must not make the error
// permanent.
func moreHopefulRefusal(earlier, later error) error {
	if earlier == nil || lifecycle.KindOf(earlier) == lifecycle.Invalid || lifecycle.KindOf(later).Temporary() {
		return later
	}
	return earlier
}

var (
	errNoResponse   = errors.New("no response")
	errStaleSession = errors.New("stale session")
)

// tryOpenSession makes one attempt to open a session. After a failure, no socket and no goroutine
// is left.
func (c *controller) tryOpenSession(
	ctx context.Context, bmc power.BMC, addr string, cred lifecycle.Credential, suite int, timeout time.Duration,
) (*session, error) {
	conn, err := c.dial(ctx, "udp", addr)
	if err != nil {
		return nil, lifecycle.Wrap(lifecycle.Unavailable.Errorf("reach the BMC at %s: %w", addr, err), bmc.String())
	}
	s, err := newSession(conn, cred, suite, privileges[c.cfg.Privilege])
	if err != nil {
		_ = conn.Close()
		return nil, lifecycle.Wrap(lifecycle.Invalid.Errorf("%w", err), bmc.String())
	}

	s.client.WithTimeout(timeout)
	if err := s.callWithRecover(ctx, s.client.Connect); err != nil {
		s.close(ctx)
		err = s.conn.sessionSetupError(bmc, addr, cred.Username, suite, err)
		// Invalid: a BMC may also refuse the algorithms later than at Open Session.
		if s.conn.wasSuiteRefused() || lifecycle.KindOf(err) == lifecycle.Invalid {
			err = suiteRefusedError{err}
		}
		return nil, err
	}
	return s, nil
}

func newSession(conn net.Conn, cred lifecycle.Credential, suite int, level types.PrivilegeLevel) (*session, error) {
	id := types.CipherSuiteID(suite)
	auth, integrity, _, ok := types.GetCipherSuiteAlgorithms(id)
	if !ok {
		return nil, fmt.Errorf("go-ipmi does not know cipher suite %d", suite)
	}
	cl, err := client.NewClient("", 0, cred.Username, cred.Password.Reveal())
	if err != nil {
		return nil, err
	}

	guarded := &sessionConn{Conn: conn, auth: auth, integrity: integrity, password: cred.Password.Reveal()}
	guarded.parse = func(p []byte) {
		_ = cl.ParseRmcpResponse(context.Background(), p, types.CommandNone, discardResponse{})
	}

	// No retransmission by the library: it would repeat commands, and confuse session setup.
	cl.WithUDPProxy(guarded).WithRetry(0).WithCipherSuiteID(id).WithMaxPrivilegeLevel(level)
	return &session{client: cl, conn: guarded}, nil
}

// discardResponse is a response that accepts any data.
type discardResponse struct{}

func (discardResponse) Unpack([]byte) error { return nil }
func (discardResponse) Format() string      { return "" }

// callWithRecover runs one exchange of the library. A panic becomes an error, and the end of ctx
// ends the exchange at once.
func (s *session) callWithRecover(ctx context.Context, exchange func(context.Context) error) (err error) {
	number := s.conn.nextSequenceNumber()
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("go-ipmi panicked on the BMC's response: %v", r)
		}
		if ctx.Err() != nil {
			s.conn.abortExchange(number)
		}
	}()
	return exchange(ctx)
}

// queryWithRetry sends a query, and retries when no response comes.
func (s *session) queryWithRetry(ctx context.Context, query func(context.Context) error) (err error) {
	for _, timeout := range retryTimeouts {
		s.client.WithTimeout(timeout)
		err = s.callWithRecover(ctx, query)
		if _, responded := completionCodeOf(err); err == nil || responded || ctx.Err() != nil {
			return err
		}
	}
	return err
}

// sendCommandOnce sends a command once. After an error, sent reports whether the command may have
// been sent.
func (s *session) sendCommandOnce(ctx context.Context, command func(context.Context) error) (sent bool, err error) {
	number := s.conn.nextSequenceNumber()
	deadline, _ := ctx.Deadline() // withSession always sets one
	s.client.WithTimeout(time.Until(deadline))
	err = s.callWithRecover(ctx, command)
	return s.conn.blockPacketIfUnsent(number), err
}

// close ends the session, if there is one, and closes the socket, even if ctx has ended. A failure
// is ignored, because the session expires after 60 seconds anyway.
func (s *session) close(ctx context.Context) {
	if s.conn.isSessionOpen() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
		defer cancel()
		_ = s.callWithRecover(ctx, s.client.Close)
	}
	_ = s.conn.Conn.Close()
}
