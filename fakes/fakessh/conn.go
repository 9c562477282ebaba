package fakessh

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"slices"

	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/fakemodel/wirelog"
)

// conn is a connection to a machine during one boot.
type conn struct {
	server  *Server
	node    string // the node of the listener
	machine *fakes.Machine
	remote  string
	raw     net.Conn
	boot    machineBoot     // ends when the machine goes down
	alive   context.Context // ends when the connection or boot does

	hasRejectedKey bool
}

// serveConn speaks SSH on an accepted connection until it ends.
func (s *Server) serveConn(node string, raw net.Conn) {
	defer func() { _ = raw.Close() }()

	remote := raw.RemoteAddr().String()
	m := fakeaccess.ClusterOf(s.cfg.Cluster).MachineAtAddress(node)
	if m == nil {
		return
	}
	boot, up := s.currentBoot(m)
	if !up {
		s.reportEvent(wirelog.SSHEvent{Type: wirelog.SSHRefused, Node: node, Remote: remote})
		return
	}

	from := newSource(boot, remote)
	if s.penalties.isBanned(from) {
		s.reportEvent(wirelog.SSHEvent{Type: wirelog.SSHRefused, Node: node, Remote: remote})
		_, _ = io.WriteString(raw, "Not allowed at this time\r\n")
		return
	}

	defer context.AfterFunc(boot.ctx, func() { _ = raw.Close() })()
	s.reportEvent(wirelog.SSHEvent{Type: wirelog.SSHConnected, Node: node, Remote: remote})
	defer s.reportEvent(wirelog.SSHEvent{Type: wirelog.SSHClosed, Node: node, Remote: remote})

	c := &conn{server: s, node: node, machine: m, remote: remote, raw: raw, boot: boot}
	config, err := c.serverConfig()
	if err != nil {
		return
	}
	sc, channels, requests, err := ssh.NewServerConn(raw, config)
	if err != nil {
		if c.hasRejectedKey {
			s.penalties.addFailedLogin(from)
		}
		return
	}

	alive, cancel := context.WithCancel(boot.ctx)
	c.alive = alive
	defer cancel()
	s.wg.Go(func() {
		_ = sc.Wait()
		cancel()
	})
	s.wg.Go(func() { ssh.DiscardRequests(requests) }) // responds to keep-alives
	c.serveSessions(channels)
}

func (c *conn) serverConfig() (*ssh.ServerConfig, error) {
	signer, err := ssh.NewSignerFromKey(c.machine.HostKey())
	if err != nil {
		return nil, err
	}

	config := &ssh.ServerConfig{
		ServerVersion: "SSH-2.0-OpenSSH_10.0p2 fakessh",
		// sshd refuses six keys by default (sshd_config(5)). Package ssh allows twice this number.
		MaxAuthTries: 3,
		PublicKeyCallback: func(meta ssh.ConnMetadata, key ssh.PublicKey) (*ssh.Permissions, error) {
			isOfferedKey := func(k ssh.PublicKey) bool { return bytes.Equal(k.Marshal(), key.Marshal()) }
			if !slices.ContainsFunc(c.server.cfg.AuthorizedKeys, isOfferedKey) {
				c.server.reportEvent(wirelog.SSHEvent{
					Type:   wirelog.SSHAuth,
					Node:   c.node,
					Remote: c.remote,
					User:   meta.User(),
					Key:    ssh.FingerprintSHA256(key),
				})
				c.hasRejectedKey = true
				return nil, errors.New("unknown key")
			}
			return &ssh.Permissions{Extensions: map[string]string{"key": ssh.FingerprintSHA256(key)}}, nil
		},
		// Only now has the client proved that it has the key. The callback above may get keys that
		// the client does not have.
		VerifiedPublicKeyCallback: func(
			meta ssh.ConnMetadata, key ssh.PublicKey, perm *ssh.Permissions, _ string,
		) (*ssh.Permissions, error) {
			c.server.reportEvent(wirelog.SSHEvent{
				Type:     wirelog.SSHAuth,
				Node:     c.node,
				Remote:   c.remote,
				User:     meta.User(),
				Key:      ssh.FingerprintSHA256(key),
				Accepted: true,
			})
			return perm, nil
		},
	}
	config.AddHostKey(signer)
	return config, nil
}

// serveSessions serves the connection's sessions, up to maxSessions at a time.
func (c *conn) serveSessions(channels <-chan ssh.NewChannel) {
	open := make(chan struct{}, maxSessions)
	for offered := range channels {
		if offered.ChannelType() != "session" {
			_ = offered.Reject(ssh.UnknownChannelType, "unknown channel type")
			continue
		}

		select {
		case open <- struct{}{}:
		default:
			_ = offered.Reject(ssh.ConnectionFailed, "open failed")
			continue
		}
		ch, requests, err := offered.Accept()
		if err != nil {
			<-open
			continue
		}

		c.server.wg.Go(func() {
			defer func() { <-open }()
			c.serveSession(ch, requests)
		})
	}
}

// serveSession waits for the one exec request of a session and runs it.
func (c *conn) serveSession(ch ssh.Channel, requests <-chan *ssh.Request) {
	defer func() { _ = ch.Close() }()
	for req := range requests {
		if req.Type != "exec" {
			_ = req.Reply(false, nil)
			continue
		}
		var msg struct{ Command string }
		if ssh.Unmarshal(req.Payload, &msg) != nil {
			_ = req.Reply(false, nil)
			return
		}

		c.server.wg.Go(func() { ssh.DiscardRequests(requests) })
		c.handleExec(ch, req, msg.Command)
		return
	}
}

// closeAbruptly ends the connection abruptly, like a pulled cable.
func (c *conn) closeAbruptly() {
	if tcp, ok := c.raw.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0)
	}
	_ = c.raw.Close()
}
