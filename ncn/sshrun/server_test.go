package sshrun_test

import (
	"context"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/envelope"
)

func TestMain(m *testing.M) {
	if len(os.Args) == 3 && os.Args[1] == "tunnel" {
		runTunnel(os.Args[2])
		return
	}
	goleak.VerifyTestMain(m)
}

// hangGuard is Config.Timeout for tests on the real clock. The default is tested in synctest.
const hangGuard = time.Minute

func contextWithDeadline(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	return ctx
}

func privateKeyFromSeed(seed string) ed25519.PrivateKey {
	sum := sha256.Sum256([]byte(seed))
	return ed25519.NewKeyFromSeed(sum[:])
}

// keyFromSeed returns a deterministic key. By default, clients use "us", and servers "host".
func keyFromSeed(t testing.TB, seed string) ssh.Signer {
	t.Helper()
	s, err := ssh.NewSignerFromKey(privateKeyFromSeed(seed))
	require.NoError(t, err)
	return s
}

func rsaKey(t testing.TB) ssh.Signer {
	t.Helper()
	k, err := rsa.GenerateKey(rand.Reader, 2048)
	require.NoError(t, err)
	s, err := ssh.NewSignerFromKey(k)
	require.NoError(t, err)
	return s
}

func ecdsaKey(t testing.TB) ssh.Signer {
	t.Helper()
	k, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	s, err := ssh.NewSignerFromKey(k)
	require.NoError(t, err)
	return s
}

func authorizedKeyLine(k ssh.Signer) string {
	return string(ssh.MarshalAuthorizedKey(k.PublicKey()))
}

// testServer is an SSH server for edge cases. The test defines what a session does.
type testServer struct {
	t         *testing.T
	addr      string
	hostKeys  []ssh.Signer
	clientKey ssh.PublicKey
	session   func(ch ssh.Channel, script string, in *sessionControl)
	login     func(ch ssh.Channel, commandLine string) (status int) // replaces session with a real shell
	accept    func(n int, offered ssh.NewChannel) bool              // nil: all
	mute      bool                                                  // leaves global requests unanswered
	forwards  bool                                                  // as a jump host
	wrap      func(net.Conn) net.Conn

	mu sync.Mutex
	serverStats
	user  string // of the last login
	conns []net.Conn
	wg    sync.WaitGroup
}

type serverStats struct {
	dials   int
	ended   int            // connections that have ended
	auths   int            // login attempts
	scripts map[string]int // how often each script was sent
}

func startEchoServer(t *testing.T) *testServer {
	t.Helper()
	s := &testServer{session: echoSession}
	return s.listenOnLoopback(t)
}

// sessionControl lets a test session do more than write output.
type sessionControl struct {
	ch   ssh.Channel
	conn net.Conn
	id   envelope.ID
}

// sendExitStatus ends the script, and then the login.
func (c *sessionControl) sendExitStatus(status int) {
	c.printOnBothStreams(c.id.Trailer(status))
	c.endLogin(status)
}

func (c *sessionControl) printOnBothStreams(text string) {
	_, _ = io.WriteString(c.ch, text)
	_, _ = io.WriteString(c.ch.Stderr(), text)
}

func (c *sessionControl) endLogin(status int) {
	_, _ = c.ch.SendRequest("exit-status", false, ssh.Marshal(struct{ Status uint32 }{uint32(status)}))
}

// listenOnLoopback starts the server on loopback.
func (s *testServer) listenOnLoopback(t *testing.T) *testServer {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	s.addr = l.Addr().String()
	s.applyDefaults(t)

	s.wg.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			s.wg.Go(func() { s.serveConn(c) })
		}
	})
	t.Cleanup(func() { _ = l.Close(); s.closeAllConns(); s.wg.Wait() })
	return s
}

// dialInMemory is a Config.Dial for synctest.
func (s *testServer) dialInMemory(context.Context, string, string) (net.Conn, error) {
	near, far := memPipe()
	s.wg.Go(func() { s.serveConn(far) })
	return near, nil
}

func (s *testServer) applyDefaults(t *testing.T) {
	s.t, s.scripts = t, map[string]int{}
	if s.hostKeys == nil {
		s.hostKeys = []ssh.Signer{keyFromSeed(t, "host")}
	}
	if s.clientKey == nil {
		s.clientKey = keyFromSeed(t, "us").PublicKey()
	}
}

func (s *testServer) closeAllConns() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.conns {
		_ = c.Close()
	}
	s.conns = nil
}

func (s *testServer) newSSHConfig() *ssh.ServerConfig {
	config := &ssh.ServerConfig{PublicKeyCallback: func(m ssh.ConnMetadata, k ssh.PublicKey) (*ssh.Permissions, error) {
		s.mu.Lock()
		s.user = m.User()
		s.auths++
		s.mu.Unlock()
		if string(k.Marshal()) != string(s.clientKey.Marshal()) {
			return nil, fmt.Errorf("no")
		}
		return nil, nil
	}}

	config.MaxAuthTries = 3 // package ssh allows twice as many refused keys, and sshd six
	for _, k := range s.hostKeys {
		config.AddHostKey(k)
	}
	return config
}

func (s *testServer) serveConn(c net.Conn) {
	if s.wrap != nil {
		c = s.wrap(c)
	}
	s.mu.Lock()
	s.conns = append(s.conns, c)
	s.dials++
	s.mu.Unlock()
	defer func() { _ = c.Close() }()

	_, channels, requests, err := ssh.NewServerConn(c, s.newSSHConfig())
	if err != nil {
		return
	}
	s.wg.Go(func() {
		for req := range requests {
			if !s.mute && req.WantReply {
				_ = req.Reply(false, nil)
			}
		}
	})
	defer func() { s.mu.Lock(); s.ended++; s.mu.Unlock() }()

	n := 0
	for offered := range channels {
		n++
		if offered.ChannelType() == "direct-tcpip" {
			s.wg.Go(func() { s.forwardChannel(offered) })
			continue
		}
		if s.accept != nil && !s.accept(n, offered) {
			_ = offered.Reject(ssh.ConnectionFailed, "open failed")
			continue
		}
		ch, reqs, err := offered.Accept()
		if err != nil {
			return
		}
		s.wg.Go(func() { s.serveSession(c, ch, reqs) })
	}
}

// forwardChannel connects a channel to its destination, as a jump host does.
func (s *testServer) forwardChannel(offered ssh.NewChannel) {
	var to struct {
		Host string
		Port uint32
		Rest []byte `ssh:"rest"`
	}
	if ssh.Unmarshal(offered.ExtraData(), &to) != nil || !s.forwards {
		_ = offered.Reject(ssh.Prohibited, "open failed")
		return
	}

	c, err := net.Dial("tcp", net.JoinHostPort(to.Host, fmt.Sprint(to.Port)))
	if err != nil {
		_ = offered.Reject(ssh.ConnectionFailed, "connection refused")
		return
	}
	defer c.Close()
	ch, reqs, err := offered.Accept()
	if err != nil {
		return
	}

	s.wg.Go(func() { ssh.DiscardRequests(reqs) })
	s.wg.Go(func() { _, _ = io.Copy(ch, c); _ = ch.Close() })
	_, _ = io.Copy(c, ch)
}

func (s *testServer) serveSession(c net.Conn, ch ssh.Channel, reqs <-chan *ssh.Request) {
	defer func() { _ = ch.Close() }()
	for req := range reqs {
		if req.Type != "exec" {
			_ = req.Reply(false, nil)
			continue
		}

		var msg struct{ Command string }
		_ = ssh.Unmarshal(req.Payload, &msg)
		script, _ := envelope.ParseCommandLine(msg.Command)
		s.mu.Lock()
		s.scripts[script]++
		s.mu.Unlock()
		if script == "refuse me" {
			_ = req.Reply(false, nil)
			continue
		}

		_ = req.Reply(true, nil)
		s.wg.Go(func() { ssh.DiscardRequests(reqs) })
		control := &sessionControl{ch: ch, conn: c}
		if s.login != nil {
			control.endLogin(s.login(ch, msg.Command))
			return
		}
		control.id, _ = envelope.ReadHeader(ch)
		control.printOnBothStreams(control.id.Marker())
		s.session(ch, script, control)
		return
	}
}

func (s *testServer) stats() serverStats {
	s.mu.Lock()
	defer s.mu.Unlock()
	stats := s.serverStats
	stats.scripts = maps.Clone(s.scripts)
	return stats
}

func (s *testServer) asNode() lifecycle.Node { return lifecycle.Node{Name: "ncn-w001", Addr: s.addr} }

// echoSession is a session that returns its input.
func echoSession(ch ssh.Channel, _ string, ctl *sessionControl) {
	_, _ = io.Copy(ch, ch)
	ctl.sendExitStatus(0)
}

// succeedAfter returns a session that ignores its input, and exits with status 0 after the delay.
func succeedAfter(delay time.Duration) func(ssh.Channel, string, *sessionControl) {
	return func(_ ssh.Channel, _ string, ctl *sessionControl) {
		time.Sleep(delay)
		ctl.sendExitStatus(0)
	}
}

func newCommand(script string, args ...string) lifecycle.Command {
	return lifecycle.Command{Name: "test", Script: script, Args: args}
}
