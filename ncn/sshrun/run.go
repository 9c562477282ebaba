package sshrun

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
)

// Run runs cmd on the node and returns its output. It implements [lifecycle.Runner].
//
// The node's sh runs cmd.Script, whether the user's login shell is sh, bash, zsh, fish or tcsh.
// Standard input is cmd.Args, one per line, followed by cmd.Stdin. Text that the login prints
// before or after the script is dropped. If cmd.Stdout is nil, Run fails when the output exceeds
// 64 MiB.
//
// With these errors, nothing was run:
//
//   - [lifecycle.Invalid]: the command, node or configuration is invalid. This includes a jump host
//     that is untrusted or rejects the login.
//   - [lifecycle.Denied]: the host key is not trusted.
//   - [lifecycle.Unauthenticated]: the host rejected the login, or the login ended without running
//     the script, as with nologin, a forced command or a refusal by sudo. The error quotes what the
//     login printed. It is also the kind if sshd turns the connection away, as after failed logins.
//     After a failed authentication with sudo, it wraps [lifecycle.ErrSudoRefused].
//   - [lifecycle.Unavailable]: the node is unreachable, or its SSH server did not start the
//     command.
//   - [lifecycle.Canceled] or [lifecycle.Timeout]: ctx ended before the command was sent.
//   - The errors of [lifecycle.CheckLease], for a Fenced command.
//
// If the command exits with a non-zero status, the error is [lifecycle.Internal] and wraps a
// [lifecycle.ExitError]. For a script that was killed, the status is 128 plus the signal's number.
//
// [lifecycle.Unknown] means that the command was sent but its outcome is unknown, because the
// connection was lost, the login was killed, ctx ended, or cmd.Stdin or cmd.Stdout failed. The
// command may still be running, so check the node before running it again.
//
// When ctx ends, Run returns immediately, unless a Write to cmd.Stdout is in progress. The command
// is not sent a signal. If it keeps running, its connection accepts no new commands and is closed
// once the other commands on it have finished. A blocked Read from cmd.Stdin may outlive Run, but
// no new Read is started.
func (r *Runner) Run(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	p, err := r.peerFromNode(ctx, node)
	if err != nil {
		return lifecycle.Result{}, err
	}
	if !r.trackCallUnlessClosed() {
		return lifecycle.Result{}, p.errorf(lifecycle.Invalid, "%w; nothing was run", errRunnerClosed)
	}
	defer r.wg.Done()

	if err := cmd.Check(); err != nil {
		return lifecycle.Result{}, lifecycle.Wrap(err, p.name)
	}
	pins, err := parseHostKeys(p, cmd.HostKeys)
	if err != nil {
		return lifecycle.Result{}, err
	}

	s, err := r.openSudoSession(ctx, p, keyOverride{pins: pins, acceptUnknown: cmd.AcceptUnknownHost}, cmd.Name)
	if err != nil {
		return lifecycle.Result{}, err
	}
	if cmd.Fenced {
		if err := lifecycle.CheckLease(ctx); err != nil {
			s.closeUnused()
			return lifecycle.Result{}, err
		}
	}

	result, err := s.runCommand(ctx, cmd)
	result.HostKey = formatAuthorizedKey(s.conn.key)
	result.HostCertified = s.conn.certified
	return result, err
}

// openSession opens a session, reconnecting if the existing connection is dead. Retrying is safe
// because no command has been sent yet.
func (r *Runner) openSession(ctx context.Context, p peer, override keyOverride) (*session, error) {
	for {
		c, fresh, err := r.acquireConn(ctx, p, override)
		if err != nil {
			return nil, err
		}
		s, err := r.openSessionOnConn(ctx, p, c)
		if err == nil {
			return s, nil
		}
		c.releaseRef()
		if !errors.Is(err, errConnUnusable) {
			return nil, err
		}
		if fresh && !errors.Is(err, errConnFull) {
			return nil, p.errorf(lifecycle.Unavailable, "%w; nothing was run", err)
		}
		r.retireConn(r.connsForPeer(p), c)
	}
}

// openSessionOnConn waits for a free slot on the connection and opens a session. errConnUnusable
// means that a new connection may work.
func (r *Runner) openSessionOnConn(ctx context.Context, p peer, c *conn) (*session, error) {
	select {
	case c.slots <- struct{}{}:
	case <-c.closed:
		return nil, fmt.Errorf("%w: %w", errConnUnusable, c.closeCause())
	case <-ctx.Done():
		return nil, p.contextError(ctx, "waiting for one of the other commands on this node to finish")
	}

	opening, cancel := context.WithTimeout(ctx, r.cfg.Timeout)
	defer cancel()
	const maxTries, pause = 50, 20 * time.Millisecond
	for try := 1; ; try++ {
		ch, reqs, err := c.openChannel(opening)
		if err == nil {
			c.hasServed.Store(true)
			return &session{runner: r, peer: p, conn: c, ch: ch, reqs: reqs}, nil
		}

		// OpenSSH briefly keeps counting a session that has ended.
		isRefused := errors.As(err, new(*ssh.OpenChannelError))
		mayRetry := isRefused && len(c.slots) > 1 && try < maxTries
		if mayRetry && clock.Sleep(opening, pause) == nil {
			continue
		}

		<-c.slots
		switch {
		case isRefused && c.hasServed.Load():
			return nil, errConnFull
		case isRefused:
			return nil, p.errorf(lifecycle.Unavailable,
				"the SSH server rejected a new session: %w; nothing was run: see MaxSessions in its sshd_config", err)
		case ctx.Err() != nil:
			return nil, p.contextError(ctx, "opening a session")
		case opening.Err() != nil:
			return nil, fmt.Errorf("%w: the SSH server did not open a session within %v",
				errConnUnusable, r.cfg.Timeout)
		default:
			return nil, fmt.Errorf("%w: %w", errConnUnusable, c.closeCause())
		}
	}
}

// openChannel opens a session channel. If ctx ends first, it returns immediately and closes the
// channel in the background once it opens.
func (c *conn) openChannel(ctx context.Context) (ssh.Channel, <-chan *ssh.Request, error) {
	type opened struct {
		ch   ssh.Channel
		reqs <-chan *ssh.Request
		err  error
	}
	done := make(chan opened, 1)
	go func() {
		ch, reqs, err := c.client.OpenChannel("session", nil)
		done <- opened{ch, reqs, err}
	}()
	select {
	case o := <-done:
		return o.ch, o.reqs, o.err
	case <-ctx.Done():
		go func() {
			if o := <-done; o.err == nil {
				go ssh.DiscardRequests(o.reqs)
				_ = o.ch.Close()
			}
		}()
		return nil, nil, ctx.Err()
	}
}
