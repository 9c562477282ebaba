package sshrun_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/pem"
	"errors"
	"hash"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

// newRunner returns a Runner that knows the server's first host key.
func (s *testServer) newRunner(t *testing.T, change ...func(*sshrun.Config)) *sshrun.Runner {
	t.Helper()
	cfg := sshrun.Config{
		Signers: []ssh.Signer{keyFromSeed(t, "us")}, KnownHosts: filepath.Join(t.TempDir(), "known_hosts"),
		Timeout: hangGuard,
	}
	for _, f := range change {
		f(&cfg)
	}

	r := sshrun.New(cfg)
	t.Cleanup(func() { require.NoError(t, r.Close()) })
	require.NoError(t, r.SetHostKeys(t.Context(), s.asNode(), []string{authorizedKeyLine(s.hostKeys[0])}))
	return r
}

func TestRun(t *testing.T) {
	s := (&testServer{session: func(ch ssh.Channel, script string, ctl *sessionControl) {
		_, _ = io.Copy(ch, ch)
		_, _ = io.WriteString(ch.Stderr(), "on stderr")
		switch script {
		case "three":
			ctl.sendExitStatus(3)
		case "signal":
			_, _ = ch.SendRequest("exit-signal", false, ssh.Marshal(struct {
				Signal string
				Core   bool
				Error  string
				Lang   string
			}{"KILL", false, "", ""}))
		case "none":
		default:
			ctl.sendExitStatus(0)
		}
	}}).listenOnLoopback(t)
	r := s.newRunner(t)

	t.Run("input is the arguments, then Stdin", func(t *testing.T) {
		c := newCommand("ok", "; rm -rf /", `$(x) "q" 'p'`, "", "ünïcode 日本")
		c.Stdin = strings.NewReader("the rest")

		res, err := r.Run(contextWithDeadline(t), s.asNode(), c)

		require.NoError(t, err)
		require.Equal(t, "; rm -rf /\n$(x) \"q\" 'p'\n\nünïcode 日本\nthe rest", string(res.Stdout))
		require.Equal(t, "on stderr", string(res.Stderr))
	})

	t.Run("Stdout", func(t *testing.T) {
		var out bytes.Buffer
		c := newCommand("ok", "x")
		c.Stdout = &out

		res, err := r.Run(contextWithDeadline(t), s.asNode(), c)

		require.NoError(t, err)
		require.Empty(t, res.Stdout)
		require.Equal(t, "x\n", out.String())
	})

	t.Run("status", func(t *testing.T) {
		res, err := r.Run(contextWithDeadline(t), s.asNode(), newCommand("three", "x"))

		require.Equal(t, lifecycle.Internal, lifecycle.KindOf(err))
		var exit *lifecycle.ExitError
		require.ErrorAs(t, err, &exit)
		require.Equal(t, lifecycle.ExitError{Command: "test", Status: 3, Stderr: "on stderr"}, *exit)
		require.Equal(t, "x\n", string(res.Stdout))
	})

	t.Run("the login is killed", func(t *testing.T) {
		_, err := r.Run(contextWithDeadline(t), s.asNode(), newCommand("signal"))
		require.ErrorIs(t, err, lifecycle.Unknown, "the script may outlive it")
	})

	t.Run("no status", func(t *testing.T) {
		_, err := r.Run(contextWithDeadline(t), s.asNode(), newCommand("none"))
		require.ErrorIs(t, err, lifecycle.Unknown)
		var missing *ssh.ExitMissingError
		require.ErrorAs(t, err, &missing)
	})

	t.Run("refused", func(t *testing.T) {
		_, err := r.Run(contextWithDeadline(t), s.asNode(), newCommand("refuse me"))
		require.ErrorIs(t, err, lifecycle.Unavailable)
	})

	require.Equal(t, 1, s.stats().dials, "one connection serves all")
}

func TestInvalid(t *testing.T) {
	clientKey := keyFromSeed(t, "us")
	known := filepath.Join(t.TempDir(), "known_hosts")
	bad := filepath.Join(t.TempDir(), "bad")
	require.NoError(t, os.WriteFile(bad, []byte("garbage\n"), 0o600))
	good := sshrun.Config{Signers: []ssh.Signer{clientKey}, KnownHosts: known}
	with := func(f func(*sshrun.Config)) sshrun.Config { c := good; f(&c); return c }
	node := lifecycle.Node{Name: "ncn-w001", Addr: "127.0.0.1:1"}

	tests := map[string]struct {
		cfg  sshrun.Config
		node lifecycle.Node
		cmd  lifecycle.Command
	}{
		"no key":            {sshrun.Config{KnownHosts: known}, node, newCommand("x")},
		"no trust":          {sshrun.Config{Signers: []ssh.Signer{clientKey}}, node, newCommand("x")},
		"missing key file":  {with(func(c *sshrun.Config) { c.KeyFile = known + ".none" }), node, newCommand("x")},
		"bad key file":      {with(func(c *sshrun.Config) { c.KeyFile = bad }), node, newCommand("x")},
		"bad known hosts":   {with(func(c *sshrun.Config) { c.KnownHosts = t.TempDir() }), node, newCommand("x")},
		"bad certificate":   {with(func(c *sshrun.Config) { c.CertificateFile = bad }), node, newCommand("x")},
		"no agent":          {sshrun.Config{AgentSocket: bad, KnownHosts: known}, node, newCommand("x")},
		"bad jump host":     {with(func(c *sshrun.Config) { c.ProxyJump = "-oProxyCommand=x" }), node, newCommand("x")},
		"empty jump host":   {with(func(c *sshrun.Config) { c.ProxyJump = "a,ops@" }), node, newCommand("x")},
		"no script":         {good, node, newCommand("")},
		"newline":           {good, node, newCommand("x", "a\nb")},
		"hostile name":      {good, lifecycle.Node{Name: "; rm -rf /"}, newCommand("x")},
		"long name":         {good, lifecycle.Node{Name: strings.Repeat("a", 300)}, newCommand("x")},
		"option as name":    {good, lifecycle.Node{Name: "-oProxyCommand=x"}, newCommand("x")},
		"newline in name":   {good, lifecycle.Node{Name: "a\nb"}, newCommand("x")},
		"hostile address":   {good, lifecycle.Node{Name: "a", Addr: "$(x)"}, newCommand("x")},
		"option as address": {good, lifecycle.Node{Name: "a", Addr: "-oProxyCommand=x"}, newCommand("x")},
		"comma in address":  {good, lifecycle.Node{Name: "a", Addr: "b,c"}, newCommand("x")},
		"bad port":          {good, lifecycle.Node{Name: "a", Addr: "b:ssh"}, newCommand("x")},
		"port 0":            {good, lifecycle.Node{Name: "a", Addr: "b:0"}, newCommand("x")},
		"bad pin":           {good, node, lifecycle.Command{Name: "x", Script: "x", HostKeys: []string{"nonsense"}}},
		"two pins in one": {
			good, node, lifecycle.Command{
				Name: "x", Script: "x", HostKeys: []string{authorizedKeyLine(clientKey) + authorizedKeyLine(clientKey)},
			},
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			tt.cfg.Dial = func(context.Context, string, string) (net.Conn, error) {
				return nil, errors.New("unexpected dial")
			}
			tt.cfg.Timeout = hangGuard
			r := sshrun.New(tt.cfg)

			_, err := r.Run(contextWithDeadline(t), tt.node, tt.cmd)
			require.ErrorIs(t, err, lifecycle.Invalid)

			require.NoError(t, r.Close())
			_, err = r.Run(contextWithDeadline(t), node, newCommand("x"))
			require.ErrorIs(t, err, lifecycle.Invalid, "after Close")
		})
	}
}

// TestKeysFromFileAndCredentials logs in with an encrypted key file, and with a key that rotates in
// Credentials.
func TestKeysFromFileAndCredentials(t *testing.T) {
	const passphrase = "canary-passphrase"
	encrypted, err := ssh.MarshalPrivateKeyWithPassphrase(privateKeyFromSeed("us"), "", []byte(passphrase))
	require.NoError(t, err)
	file := filepath.Join(t.TempDir(), "id")
	require.NoError(t, os.WriteFile(file, pem.EncodeToMemory(encrypted), 0o600))
	s := startEchoServer(t)

	r := s.newRunner(t, func(c *sshrun.Config) {
		c.Signers, c.KeyFile, c.Passphrase = nil, file, lifecycle.NewSecret(passphrase)
	})
	_, err = r.Run(contextWithDeadline(t), s.asNode(), newCommand("x"))
	require.NoError(t, err)

	for _, wrong := range []lifecycle.Secret{{}, lifecycle.NewSecret("canary-other")} {
		r = s.newRunner(t, func(c *sshrun.Config) { c.Signers, c.KeyFile, c.Passphrase = nil, file, wrong })
		_, err = r.Run(contextWithDeadline(t), s.asNode(), newCommand("x"))
		require.ErrorIs(t, err, lifecycle.Invalid)
		require.NotContains(t, err.Error(), "canary")
	}

	store := &stubCredentials{pem: "canary-secret that is no key"}
	r = s.newRunner(t, func(c *sshrun.Config) { c.Signers, c.Credentials = nil, store })
	_, err = r.Run(contextWithDeadline(t), s.asNode(), newCommand("x"))
	require.ErrorIs(t, err, lifecycle.Invalid)
	require.NotContains(t, err.Error(), "canary")

	store.pem = privateKeyPEM(t, "us")
	_, err = r.Run(contextWithDeadline(t), s.asNode(), newCommand("x"))
	require.NoError(t, err)
	require.Equal(t, "ssh", store.asked)
}

type stubCredentials struct {
	pem, asked string
	after      time.Duration // how long the response takes
}

func (c *stubCredentials) Credential(_ context.Context, name string) (lifecycle.Credential, error) {
	time.Sleep(c.after)
	c.asked = name
	return lifecycle.Credential{Username: "admin", Password: lifecycle.NewSecret(c.pem)}, nil
}

// The connection timeout starts after the key is loaded, because decrypting a key takes seconds on
// a busy machine.
func TestASlowKeyLeavesTimeToConnect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var left time.Duration
		slow := &stubCredentials{pem: privateKeyPEM(t, "us"), after: 9 * time.Second}
		r := sshrun.New(sshrun.Config{
			Credentials: slow, KnownHosts: filepath.Join(t.TempDir(), "known_hosts"), Timeout: 10 * time.Second,
			Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
				end, _ := ctx.Deadline()
				left = time.Until(end)
				return nil, errors.New("no network")
			},
		})
		defer r.Close()

		_, err := r.Run(t.Context(), lifecycle.Node{Name: "ncn-w001"}, newCommand("x"))

		require.ErrorContains(t, err, "no network")
		require.Equal(t, 10*time.Second, left)
	})
}

// When a cached key is refused after a rotation, the Runner looks the key up again.
func TestRefusedKeyIsInvalidated(t *testing.T) {
	s := startEchoServer(t)
	tests := []struct {
		name          string
		old, now      string // seeds of keys
		kind          lifecycle.Kind
		invalidations int
	}{
		{name: "rotated", old: "another", now: "us", invalidations: 1},
		{name: "wrong", old: "another", now: "another", kind: lifecycle.Unauthenticated, invalidations: 1},
		{name: "right", old: "us", now: "another", invalidations: 0},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			store := &cachingCredentials{
				stubCredentials: stubCredentials{pem: privateKeyPEM(t, tt.old)}, now: privateKeyPEM(t, tt.now),
			}
			r := s.newRunner(t, func(c *sshrun.Config) { c.Signers, c.Credentials = nil, store })

			_, err := r.Run(contextWithDeadline(t), s.asNode(), newCommand("x"))

			require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
			require.Equal(t, tt.invalidations, store.invalidations)
		})
	}
}

// cachingCredentials caches a key until it is invalidated.
type cachingCredentials struct {
	stubCredentials
	now           string
	invalidations int
}

func (c *cachingCredentials) Invalidate(string) { c.pem, c.invalidations = c.now, c.invalidations+1 }

func privateKeyPEM(t *testing.T, seed string) string {
	t.Helper()
	block, err := ssh.MarshalPrivateKey(privateKeyFromSeed(seed), "")
	require.NoError(t, err)
	return string(pem.EncodeToMemory(block))
}

func TestOurKeyIsRefused(t *testing.T) {
	s := (&testServer{session: echoSession, clientKey: keyFromSeed(t, "another").PublicKey()}).listenOnLoopback(t)

	_, err := s.newRunner(t).Run(contextWithDeadline(t), s.asNode(), newCommand("x"))

	require.ErrorIs(t, err, lifecycle.Unauthenticated)
	require.Contains(t, err.Error(), "authorized_keys")
}

func TestUnreachable(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	addr := l.Addr().String()
	require.NoError(t, l.Close())
	s := &testServer{addr: addr}
	s.applyDefaults(t)
	_, err = s.newRunner(t).Run(contextWithDeadline(t), s.asNode(), newCommand("x"))
	require.ErrorIs(t, err, lifecycle.Unavailable)

	closing := (&testServer{
		session: echoSession, wrap: func(c net.Conn) net.Conn { _ = c.Close(); return c },
	}).listenOnLoopback(t)
	_, err = closing.newRunner(t).Run(contextWithDeadline(t), closing.asNode(), newCommand("x"))
	require.ErrorIs(t, err, lifecycle.Unavailable)

	done, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = s.newRunner(t).Run(done, s.asNode(), newCommand("x"))
	require.ErrorIs(t, err, lifecycle.Canceled)
}

func TestParallelCommandsShareAConnection(t *testing.T) {
	var open, most atomic.Int32
	opened, gate := make(chan struct{}, 8), make(chan struct{})
	s := (&testServer{session: func(_ ssh.Channel, _ string, ctl *sessionControl) {
		n := open.Add(1)
		for old := most.Load(); n > old && !most.CompareAndSwap(old, n); old = most.Load() {
		}
		opened <- struct{}{}
		<-gate
		open.Add(-1)
		ctl.sendExitStatus(0)
	}}).listenOnLoopback(t)
	r := s.newRunner(t)

	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			_, err := r.Run(contextWithDeadline(t), s.asNode(), newCommand("x"))
			require.NoError(t, err)
		})
	}
	for range 4 {
		<-opened
	}
	close(gate)
	wg.Wait()

	require.Equal(t, 1, s.stats().dials)
	require.EqualValues(t, 4, most.Load(), "the default of MaxSessions")
}

func TestAWaiterGivesUpWithItsContext(t *testing.T) {
	server := &testServer{session: succeedAfter(time.Hour)}
	runInSynctest(t, server, func(t *testing.T, s *testServer, r *sshrun.Runner) {
		var wg sync.WaitGroup
		for range 4 { // the default of MaxSessions
			wg.Go(func() {
				_, err := r.Run(t.Context(), s.asNode(), newCommand("x"))
				require.NoError(t, err)
			})
		}
		synctest.Wait()

		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Minute, cancel)
		begin := time.Now()
		_, err := r.Run(ctx, s.asNode(), newCommand("y"))

		require.Equal(t, lifecycle.Canceled, lifecycle.KindOf(err))
		require.Equal(t, time.Minute, time.Since(begin))
		wg.Wait()
		require.Equal(t, map[string]int{"x": 4}, s.stats().scripts)
	})
}

// OpenSSH counts a session for a moment after its end, so a refused session is retried.
func TestARefusedSessionIsRetriedWhileOthersRun(t *testing.T) {
	gate := make(chan struct{})
	started := make(chan struct{}, 2)
	s := (&testServer{
		session: func(_ ssh.Channel, _ string, ctl *sessionControl) {
			started <- struct{}{}
			<-gate
			ctl.sendExitStatus(0)
		},
		accept: func(n int, _ ssh.NewChannel) bool { return n != 2 && n != 3 },
	}).listenOnLoopback(t)
	r := s.newRunner(t)

	var wg sync.WaitGroup
	for range 2 {
		wg.Go(func() {
			_, err := r.Run(contextWithDeadline(t), s.asNode(), newCommand("x"))
			require.NoError(t, err)
		})
		<-started
	}
	close(gate)
	wg.Wait()

	s = (&testServer{session: echoSession, accept: func(int, ssh.NewChannel) bool { return false }}).listenOnLoopback(t)
	_, err := s.newRunner(t).Run(contextWithDeadline(t), s.asNode(), newCommand("x"))
	require.ErrorIs(t, err, lifecycle.Unavailable, "without other sessions, a retry cannot help")
}

func TestServerWithFewerSessionsGetsFurtherConnections(t *testing.T) {
	const commands = 4
	var running sync.WaitGroup
	running.Add(commands)
	s := (&testServer{
		session: func(_ ssh.Channel, _ string, ctl *sessionControl) {
			running.Done()
			running.Wait()
			ctl.sendExitStatus(0)
		},
		accept: func(n int, _ ssh.NewChannel) bool { return n <= commands/2 },
	}).listenOnLoopback(t)
	r := s.newRunner(t)

	var wg sync.WaitGroup
	for range commands {
		wg.Go(func() {
			if _, err := r.Run(contextWithDeadline(t), s.asNode(), newCommand("x")); !assert.NoError(t, err) {
				running.Done()
			}
		})
	}
	wg.Wait()
}

func TestACutMidCommandIsUnknown(t *testing.T) {
	s := (&testServer{session: func(ch ssh.Channel, script string, ctl *sessionControl) {
		_, _ = io.WriteString(ch, "some output")
		if script == "after status" {
			ctl.sendExitStatus(0)
		}
		_ = ctl.conn.Close()
	}}).listenOnLoopback(t)
	r := s.newRunner(t)

	for _, script := range []string{"before status", "after status"} {
		_, err := r.Run(contextWithDeadline(t), s.asNode(), newCommand(script))
		require.ErrorIs(t, err, lifecycle.Unknown, script)
	}

	want := map[string]int{"before status": 1, "after status": 1}
	require.Equal(t, want, s.stats().scripts, "no script is sent twice")
}

func TestADeadConnectionIsReplacedBeforeSending(t *testing.T) {
	s := startEchoServer(t)
	r := s.newRunner(t)

	for want := 1; want <= 3; want++ {
		res, err := r.Run(contextWithDeadline(t), s.asNode(), newCommand("x", "y"))
		require.NoError(t, err)
		require.Equal(t, "y\n", string(res.Stdout))
		require.Equal(t, want, s.stats().dials)
		s.closeAllConns()
	}
}

func TestBrokenStreamsAreUnknown(t *testing.T) {
	runInSynctest(t, &testServer{session: echoSession}, func(t *testing.T, s *testServer, r *sshrun.Runner) {
		c := newCommand("x")
		c.Stdin = io.MultiReader(strings.NewReader("half"), brokenReader{})
		_, err := r.Run(contextWithDeadline(t), s.asNode(), c)
		require.ErrorIs(t, err, lifecycle.Unknown)
		require.ErrorIs(t, err, errBroken)

		c = newCommand("x", "y")
		c.Stdout = brokenWriter{}
		_, err = r.Run(contextWithDeadline(t), s.asNode(), c)
		require.ErrorIs(t, err, lifecycle.Unknown)
		require.ErrorIs(t, err, errBroken)
	})
}

var errBroken = errors.New("broken")

type brokenReader struct{}

func (brokenReader) Read([]byte) (int, error) { return 0, errBroken }

type brokenWriter struct{}

func (brokenWriter) Write([]byte) (int, error) { return 0, errBroken }

// zeroReader is an endless input.
type zeroReader struct{}

func (zeroReader) Read(p []byte) (int, error) { clear(p); return len(p), nil }

func TestOutputIsCapped(t *testing.T) {
	s := (&testServer{session: func(ch ssh.Channel, script string, ctl *sessionControl) {
		if script == "stderr" {
			_, _ = io.CopyN(ch.Stderr(), zeroReader{}, 1<<20)
			_, _ = io.WriteString(ch.Stderr(), "the end")
		} else {
			_, _ = io.CopyN(ch, zeroReader{}, 64<<20)
			if script == "more" {
				_, _ = ch.Write([]byte{1})
			}
		}
		ctl.sendExitStatus(0)
	}}).listenOnLoopback(t)
	r := s.newRunner(t)

	res, err := r.Run(contextWithDeadline(t), s.asNode(), newCommand("fits"))
	require.NoError(t, err)
	require.Len(t, res.Stdout, 64<<20)

	_, err = r.Run(contextWithDeadline(t), s.asNode(), newCommand("more"))
	require.ErrorIs(t, err, lifecycle.Unknown)
	require.Contains(t, err.Error(), "64 MiB")

	res, err = r.Run(contextWithDeadline(t), s.asNode(), newCommand("stderr"))
	require.NoError(t, err)
	require.Len(t, res.Stderr, 64<<10)
	require.True(t, bytes.HasSuffix(res.Stderr, []byte("the end")))
}

func TestStreamBothWays(t *testing.T) {
	s := startEchoServer(t)
	sent, received := sha256.New(), sha256.New()
	c := newCommand("x")
	c.Stdin = io.TeeReader(io.LimitReader(&randomReader{h: sha256.New()}, 64<<20), sent)
	c.Stdout = received

	_, err := s.newRunner(t).Run(contextWithDeadline(t), s.asNode(), c)

	require.NoError(t, err)
	require.Equal(t, sent.Sum(nil), received.Sum(nil))
}

// randomReader is an endless input that does not repeat.
type randomReader struct{ h hash.Hash }

func (r *randomReader) Read(p []byte) (int, error) {
	r.h.Write([]byte{1})
	sum := r.h.Sum(nil)
	for i := range p {
		p[i] = sum[i%len(sum)] ^ byte(i/len(sum))
	}
	return len(p), nil
}

// TestStdinIsNotWaitedFor has a command end while its input blocks.
func TestStdinIsNotWaitedFor(t *testing.T) {
	runInSynctest(t, &testServer{session: succeedAfter(0)}, func(t *testing.T, s *testServer, r *sshrun.Runner) {
		reader, writer := io.Pipe()
		defer func() { _ = writer.Close() }()
		c := newCommand("x")
		c.Stdin = reader

		_, err := r.Run(t.Context(), s.asNode(), c)

		require.NoError(t, err)
	})
}

// runInSynctest runs a test with server and client in one synctest bubble, connected in memory.
func runInSynctest(t *testing.T, s *testServer, test func(*testing.T, *testServer, *sshrun.Runner)) {
	known := filepath.Join(t.TempDir(), "known_hosts")
	synctest.Test(t, func(t *testing.T) {
		s.addr = "10.0.0.1:22"
		s.applyDefaults(t)
		r := sshrun.New(sshrun.Config{
			Signers: []ssh.Signer{keyFromSeed(t, "us")}, KnownHosts: known, Dial: s.dialInMemory,
		})
		require.NoError(t, r.SetHostKeys(t.Context(), s.asNode(), []string{authorizedKeyLine(s.hostKeys[0])}))

		test(t, s, r)

		require.NoError(t, r.Close())
		s.closeAllConns()
		s.wg.Wait()
	})
}

func TestAHungPeerIsDetected(t *testing.T) {
	runInSynctest(t, &testServer{mute: true}, func(t *testing.T, s *testServer, r *sshrun.Runner) {
		release := make(chan struct{})
		defer close(release)
		s.session = func(ssh.Channel, string, *sessionControl) { <-release }

		begin := time.Now()
		_, err := r.Run(t.Context(), s.asNode(), newCommand("x"))

		require.ErrorIs(t, err, lifecycle.Unknown)
		require.Contains(t, err.Error(), "did not respond to a keep-alive within 45s")
		require.Equal(t, time.Minute, time.Since(begin))
	})
}

// A connection that goes silent, as behind a cut cable, is given up after three keep-alive
// intervals. The next command gets a new connection.
func TestASilentConnectionIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &testServer{addr: "10.0.0.1:22", session: freezeIfStuck, wrap: newFreezableConn}
		s.applyDefaults(t)
		r := s.newRunner(t, func(c *sshrun.Config) { c.Dial = s.dialInMemory })

		begin := time.Now()
		_, err := r.Run(t.Context(), s.asNode(), newCommand("stuck"))
		require.ErrorIs(t, err, lifecycle.Unknown)
		require.ErrorContains(t, err, "did not respond to a keep-alive within 45s")
		require.Equal(t, time.Minute, time.Since(begin))

		_, err = r.Run(t.Context(), s.asNode(), newCommand("next"))
		require.NoError(t, err)
		require.Equal(t, 2, s.stats().dials)
	})
}

func TestALivePeerMayTakeItsTime(t *testing.T) {
	server := &testServer{session: succeedAfter(10 * time.Hour)}
	runInSynctest(t, server, func(t *testing.T, s *testServer, r *sshrun.Runner) {
		begin := time.Now()
		_, err := r.Run(t.Context(), s.asNode(), newCommand("x"))

		require.NoError(t, err)
		require.Equal(t, 10*time.Hour, time.Since(begin))
	})
}

func TestTheContextEndsACommand(t *testing.T) {
	server := &testServer{session: func(_ ssh.Channel, script string, ctl *sessionControl) {
		if script == "x" {
			time.Sleep(10*time.Minute + time.Second) // a slow command
		}
		ctl.sendExitStatus(0)
	}}
	runInSynctest(t, server, func(t *testing.T, s *testServer, r *sshrun.Runner) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		defer cancel()

		begin := time.Now()
		_, err := r.Run(ctx, s.asNode(), newCommand("x"))
		require.ErrorIs(t, err, lifecycle.Unknown)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, 10*time.Minute, time.Since(begin))

		// The peer acknowledges the end of the session: the connection is still good.
		time.Sleep(time.Minute)
		_, err = r.Run(t.Context(), s.asNode(), newCommand("quick"))
		require.NoError(t, err)
		require.Equal(t, 1, s.stats().dials)
	})
}

// An abandoned session without an acknowledgement retires its connection. OpenSSH acknowledges only
// when the command ends, and a hung peer never does.
func TestAnAbandonedSessionThatIsNotAcknowledged(t *testing.T) {
	server := &testServer{session: freezeIfStuck, wrap: newFreezableConn}
	runInSynctest(t, server, func(t *testing.T, s *testServer, r *sshrun.Runner) {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()

		begin := time.Now()
		_, err := r.Run(ctx, s.asNode(), newCommand("stuck"))
		require.ErrorIs(t, err, lifecycle.Unknown)
		require.Equal(t, 5*time.Second, time.Since(begin))

		time.Sleep(3 * time.Second)
		require.Equal(t, 1, s.stats().ended, "the connection is closed, since no other command uses it")

		_, err = r.Run(t.Context(), s.asNode(), newCommand("next"))
		require.NoError(t, err)
		require.Equal(t, 8*time.Second, time.Since(begin))
		require.Equal(t, 2, s.stats().dials)
	})
}

// freezeIfStuck is a session that freezes its freezableConn for the script "stuck".
func freezeIfStuck(_ ssh.Channel, script string, ctl *sessionControl) {
	if script == "stuck" {
		ctl.conn.(*freezableConn).frozen.Store(true)
		return
	}
	ctl.sendExitStatus(0)
}

// freezableConn is a connection that, once frozen, lets nothing through but its end.
type freezableConn struct {
	net.Conn
	frozen atomic.Bool
}

func newFreezableConn(c net.Conn) net.Conn { return &freezableConn{Conn: c} }

func (f *freezableConn) Read(p []byte) (int, error) {
	for {
		n, err := f.Conn.Read(p)
		if err != nil || !f.frozen.Load() {
			return n, err
		}
	}
}

func (f *freezableConn) Write(p []byte) (int, error) {
	if f.frozen.Load() {
		return len(p), nil
	}
	return f.Conn.Write(p)
}

func TestAHandshakeThatHangsIsUnavailable(t *testing.T) {
	known := filepath.Join(t.TempDir(), "known_hosts")
	synctest.Test(t, func(t *testing.T) {
		r := sshrun.New(sshrun.Config{Signers: []ssh.Signer{keyFromSeed(t, "us")}, KnownHosts: known,
			Dial: func(context.Context, string, string) (net.Conn, error) {
				near, _ := memPipe()
				return near, nil
			}})

		begin := time.Now()
		_, err := r.Run(t.Context(), lifecycle.Node{Name: "ncn-w001"}, newCommand("x"))

		require.ErrorIs(t, err, lifecycle.Unavailable)
		require.Equal(t, 10*time.Second, time.Since(begin))
		require.NoError(t, r.Close())
	})
}

// A proxy or a forwarded port accepts the connection even if the machine behind it is down.
func TestConnectionThatEndsBeforeTheLoginIsExplained(t *testing.T) {
	known := filepath.Join(t.TempDir(), "known_hosts")
	r := sshrun.New(sshrun.Config{Signers: []ssh.Signer{keyFromSeed(t, "us")}, KnownHosts: known,
		Dial: func(context.Context, string, string) (net.Conn, error) {
			near, _ := memPipe()
			return readEOFConn{near}, nil
		}})
	defer r.Close()

	_, err := r.Run(t.Context(), lifecycle.Node{Name: "ncn-w001"}, newCommand("x"))

	require.ErrorIs(t, err, lifecycle.Unavailable)
	require.ErrorContains(t, err, "check that the machine is up")
}

// A connection that opens no session is replaced.
func TestAPeerThatOpensNoSession(t *testing.T) {
	runInSynctest(t, &testServer{session: succeedAfter(0)}, func(t *testing.T, s *testServer, r *sshrun.Runner) {
		release := make(chan struct{})
		defer close(release)
		var hangsOnce atomic.Bool
		s.accept = func(int, ssh.NewChannel) bool {
			if hangsOnce.CompareAndSwap(true, false) {
				<-release
			}
			return true
		}
		_, err := r.Run(t.Context(), s.asNode(), newCommand("x"))
		require.NoError(t, err)

		hangsOnce.Store(true)
		begin := time.Now()
		_, err = r.Run(t.Context(), s.asNode(), newCommand("x"))

		require.NoError(t, err)
		require.Equal(t, 10*time.Second, time.Since(begin))
		require.Equal(t, 2, s.stats().dials)
	})
}

func TestCloseEndsCommands(t *testing.T) {
	server := &testServer{session: func(ch ssh.Channel, _ string, _ *sessionControl) { _, _ = io.Copy(io.Discard, ch) }}
	runInSynctest(t, server, func(t *testing.T, s *testServer, r *sshrun.Runner) {
		failed := make(chan error, 1)
		go func() {
			c := newCommand("x")
			c.Stdin = blockingReader{t.Context()}
			_, err := r.Run(t.Context(), s.asNode(), c)
			failed <- err
		}()
		synctest.Wait()

		begin := time.Now()
		require.NoError(t, r.Close())

		require.ErrorIs(t, <-failed, lifecycle.Unknown)
		require.Equal(t, 2*time.Second, time.Since(begin), "the grace period for Stdin")
	})
}

type blockingReader struct{ ctx context.Context }

func (b blockingReader) Read([]byte) (int, error) { <-b.ctx.Done(); return 0, io.EOF }

// The real sudo is tested by `make -C internal/test sudo`.
func TestSudoRunsTheWholeScriptWithItsInput(t *testing.T) {
	s := serveProfile(t, `sudo() { [ "$1" = -n ] && shift 2 && AS=root "$@"; }; eval "$1"`)

	r := s.newRunner(t, func(c *sshrun.Config) { c.User, c.Sudo = "ops", true })

	out, err := r.Run(t.Context(), s.asNode(), lifecycle.Command{
		Name: "test", Script: "IFS= read -r arg\necho \"$AS's $arg\"; cat",
		Args: []string{"$(id)"}, Stdin: strings.NewReader("\x00rest"),
	})

	require.NoError(t, err)
	require.Equal(t, "root's $(id)\n\x00rest", string(out.Stdout))
}
