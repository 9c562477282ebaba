package sshrun

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strings"

	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
)

// jumpHost is the last hop of a ProxyJump route. Its Runner connects through the preceding hops.
type jumpHost struct {
	*Runner
	node lifecycle.Node
	peer peer
	err  error // why the host's name is unusable
}

func (r *Runner) newJumpHost(route string) *jumpHost {
	comma := strings.LastIndexByte(route, ',')
	spec := strings.TrimSpace(route[comma+1:])

	cfg := r.cfg
	cfg.ProxyJump = route[:max(comma, 0)] // the preceding hops
	cfg.Port = 0
	cfg.Sudo = false
	cfg.User = ""
	address := strings.TrimPrefix(spec, "ssh://")
	if at := strings.LastIndexByte(address, '@'); at >= 0 {
		cfg.User, address = address[:at], address[at+1:]
	}

	j := &jumpHost{Runner: New(cfg), node: lifecycle.Node{Name: "jump", Addr: address}}
	j.file = r.file
	j.jumpDepth = r.jumpDepth + 1
	if r.cfg.ProxyJump != "" { // in OpenSSH, a node's user does not apply to a config file's jump host
		j.jumpUser = cmp.Or(r.cfg.User, r.jumpUser)
	}

	var err error
	j.peer, err = j.peerFromNode(j.node)
	j.peer.name = j.peer.host
	if err == nil && address == "" {
		err = errors.New("must be [user@]host[:port]")
	}
	if err != nil {
		j.err = lifecycle.Invalid.Errorf("Config.ProxyJump has the host %q: %s", spec, lifecycle.CauseText(err))
	}
	return j
}

func (r *Runner) listJumpHosts() []*jumpHost {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Collect(maps.Values(r.jumps))
}

// JumpHostBootIDs returns the Linux boot IDs of the jump hosts, so that a caller can detect whether
// a node is one of them. It omits jump hosts that are unreachable or do not allow commands, and
// those from Config.ConfigFile that no call has used yet.
func (r *Runner) JumpHostBootIDs(ctx context.Context) (ids []string) {
	cmd := lifecycle.Command{Name: "sshrun.boot-id", Script: "cat /proc/sys/kernel/random/boot_id", ReadOnly: true}
	_, _ = r.jumpHostFor(peer{settings: &hostSettings{}}) // creates the jump host for Config.ProxyJump
	for _, j := range r.listJumpHosts() {
		within, cancel := j.withTimeoutUntilClosed(ctx)
		out, err := j.Run(within, j.node, cmd)
		cancel()
		if err == nil {
			ids = append(ids, strings.TrimSpace(string(out.Stdout)))
		}
		ids = append(ids, j.JumpHostBootIDs(ctx)...)
	}
	return ids
}

// dialPeer connects to a peer, through its jump host if it has one.
func (r *Runner) dialPeer(ctx context.Context, p peer) (net.Conn, error) {
	j, err := r.jumpHostFor(p)
	switch {
	case err != nil:
		return nil, lifecycle.Invalid.Errorf("%w", err)
	case j != nil:
		return j.dialTarget(ctx, "tcp", p.dialAddress())
	}
	return r.cfg.Dial(ctx, "tcp", p.dialAddress())
}

// dialTarget connects to an address through the jump host (RFC 4254, section 7.2). A refusal by the
// jump host is Invalid, so that callers do not mistake it for a response from the node.
func (j *jumpHost) dialTarget(ctx context.Context, network, address string) (net.Conn, error) {
	if j.err != nil {
		return nil, j.err
	}
	if !j.trackCallUnlessClosed() {
		return nil, errRunnerClosed
	}
	defer j.wg.Done()

	transport, err := j.openForwardChannel(ctx, network, address)
	refusal, refused := errors.AsType[*ssh.OpenChannelError](err)
	kind := lifecycle.KindOf(err)
	switch {
	case err == nil:
		return transport, nil
	case refused && refusal.Reason == ssh.Prohibited:
		return nil, lifecycle.Invalid.Errorf("jump host %s does not forward to %s: %w; see AllowTcpForwarding and "+
			"PermitOpen in its sshd_config", j.peer.name, address, err)
	case kind == lifecycle.Denied || kind == lifecycle.Unauthenticated || kind == lifecycle.Invalid:
		return nil, lifecycle.Invalid.Errorf("jump host %s", err.Error())
	}
	return nil, fmt.Errorf("through the jump host %s: %s", j.peer.name, err.Error())
}

// openForwardChannel opens a channel to an address, reconnecting to the jump host if the existing
// connection is dead.
func (j *jumpHost) openForwardChannel(ctx context.Context, network, address string) (net.Conn, error) {
	for {
		c, fresh, err := j.acquireConn(ctx, j.peer, keyOverride{})
		if err != nil {
			return nil, err
		}
		channel, err := c.client.DialContext(ctx, network, address)
		if err == nil {
			return j.relayThroughPipe(c, channel), nil
		}
		c.releaseRef()
		if fresh || ctx.Err() != nil || errors.As(err, new(*ssh.OpenChannelError)) {
			return nil, err
		}
		j.retireConn(j.connsForPeer(j.peer), c)
	}
}

// relayThroughPipe wraps a channel in a pipe. Closing the pipe ends reads and writes at once,
// whereas closing the channel waits for the jump host's response.
func (j *jumpHost) relayThroughPipe(c *conn, channel net.Conn) net.Conn {
	near, far := net.Pipe()
	j.wg.Go(func() {
		_, _ = io.Copy(far, channel)
		_ = far.Close()
	})
	j.wg.Go(func() {
		defer c.releaseRef()
		_, _ = io.Copy(channel, far)
		_ = channel.Close()
	})
	return near
}
