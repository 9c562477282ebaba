package sshrun_test

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/pem"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/agent"
	"golang.org/x/crypto/ssh/knownhosts"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

func writeFile(t *testing.T, dir, name, text string) string {
	t.Helper()
	path := filepath.Join(dir, name)
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func userCertificate(t *testing.T, seed string) *ssh.Certificate {
	t.Helper()
	cert := &ssh.Certificate{
		Key: keyFromSeed(t, seed).PublicKey(), CertType: ssh.UserCert, ValidPrincipals: []string{"root"},
		ValidBefore: ssh.CertTimeInfinity,
	}
	require.NoError(t, cert.SignCert(rand.Reader, keyFromSeed(t, "ca")))
	return cert
}

// runOnce runs a command with a new Runner.
func runOnce(t *testing.T, cfg sshrun.Config, node lifecycle.Node) error {
	t.Helper()
	cfg.Timeout = hangGuard
	r := sshrun.New(cfg)
	_, err := r.Run(contextWithDeadline(t), node, newCommand("x"))
	require.NoError(t, r.Close())
	return err
}

// OpenSSH 9.2 logs in with such files; TestSSHDFilesOfOpenSSH in internal/test/itest asks the real
// one.
func TestFilesThatOpenSSHTakes(t *testing.T) {
	host := authorizedKeyLine(keyFromSeed(t, "host"))
	cert := userCertificate(t, "us")
	tests := map[string]struct {
		known       string // PORT is the server's. Default: a line for the server
		before      string // lines before known
		certificate string // beside the key
		authorized  ssh.PublicKey
		passphrase  string
	}{
		"control":                     {},
		"damaged line":                {before: "other.example ssh-ed25519 AAAAC3Nza=192.0.2.9\n"},
		"key of protocol 1":           {before: "old.example 1024 35 1234567890\n"},
		"unknown key type":            {before: "new.example ssh-mldsa65 AAAAC3NzaC1tbGRzYTY1\n"},
		"unknown marker":              {before: "@future * " + host},
		"damaged hash and patterns":   {before: "|1|x " + host + "[a,! " + host},
		"long line":                   {before: strings.Repeat("a,", 50_000) + "b " + host},
		"comment of several words":    {known: "[127.0.0.1]:PORT " + strings.TrimSpace(host) + " added by ops in May"},
		"carriage returns":            {known: "\r\n[127.0.0.1]:PORT " + strings.TrimSpace(host) + "\r\n"},
		"upper case":                  {known: "[NCN-W001]:PORT " + host},
		"no port":                     {known: "127.0.0.1 " + host},
		"any port":                    {known: "[127.0.0.*]:* " + host},
		"certificate beside the key":  {certificate: string(ssh.MarshalAuthorizedKey(cert)), authorized: cert},
		"certificate that is refused": {certificate: string(ssh.MarshalAuthorizedKey(cert))},
		"certificate of an older key": {certificate: string(ssh.MarshalAuthorizedKey(userCertificate(t, "old")))},
		"damaged certificate":         {certificate: "garbage"},
		"needless passphrase":         {passphrase: "example"},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			s := (&testServer{session: echoSession, clientKey: tt.authorized}).listenOnLoopback(t)
			_, port, _ := strings.Cut(s.addr, ":")
			known := strings.Replace(cmp.Or(tt.known, "[127.0.0.1]:PORT "+host), "]:PORT", "]:"+port, 1)
			dir := t.TempDir()
			cfg := sshrun.Config{
				KeyFile:    writeFile(t, dir, "id", privateKeyPEM(t, "us")),
				Passphrase: lifecycle.NewSecret(tt.passphrase),
				KnownHosts: writeFile(t, dir, "known_hosts", tt.before+known),
			}
			if tt.certificate != "" {
				writeFile(t, dir, "id-cert.pub", tt.certificate)
			}

			require.NoError(t, runOnce(t, cfg, s.asNode()))
		})
	}
}

// At a CSM site, root's known_hosts may contain output of pdsh (docs-csm, ncn-common.sh). Storing a
// new key preserves such lines.
func TestKnownHostsWithAStrayLine(t *testing.T) {
	const stray = "pdsh@ncn-m001: ncn-w009: ssh exited with exit code 255\n"
	s := startEchoServer(t)
	file := writeFile(t, t.TempDir(), "known_hosts", stray)
	r := s.newRunner(t, func(c *sshrun.Config) { c.KnownHosts = file })

	_, err := r.Run(contextWithDeadline(t), s.asNode(), newCommand("x"))

	require.NoError(t, err)
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Contains(t, string(text), stray)
}

func TestPrivateKeyThatEveryoneCanReadIsRejected(t *testing.T) {
	// The shipped Deployment mounts its key with mode 0440.
	for mode, kind := range map[os.FileMode]lifecycle.Kind{0o644: lifecycle.Invalid, 0o440: ""} {
		t.Run(mode.String(), func(t *testing.T) {
			s := startEchoServer(t)
			key := writeFile(t, t.TempDir(), "id_ed25519", privateKeyPEM(t, "us"))
			require.NoError(t, os.Chmod(key, mode))

			err := runOnce(t, sshrun.Config{KeyFile: key, KnownHosts: knownHostsOf(t, s)}, s.asNode())

			require.Equal(t, kind, lifecycle.KindOf(err), "%v", err)
			require.Equal(t, kind == "", s.stats().dials > 0)
		})
	}
}

// serveAgent returns the socket of an agent with the keys of these seeds.
func serveAgent(t *testing.T, seeds ...string) string {
	t.Helper()
	keys := agent.NewKeyring()
	for _, seed := range seeds {
		require.NoError(t, keys.Add(agent.AddedKey{PrivateKey: privateKeyFromSeed(seed)}))
	}

	dir, err := os.MkdirTemp("", "agent") // the path of a socket has about 100 bytes
	require.NoError(t, err)
	l, err := net.Listen("unix", filepath.Join(dir, "s"))
	require.NoError(t, err)

	var wg sync.WaitGroup
	wg.Go(func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			wg.Go(func() { _ = agent.ServeAgent(keys, c); _ = c.Close() })
		}
	})
	t.Cleanup(func() { _ = l.Close(); wg.Wait(); _ = os.RemoveAll(dir) })
	return l.Addr().String()
}

func TestAgent(t *testing.T) {
	dir := t.TempDir()
	block, err := ssh.MarshalPrivateKeyWithPassphrase(privateKeyFromSeed("us"), "", []byte("example"))
	require.NoError(t, err)
	encrypted := writeFile(t, dir, "encrypted", string(pem.EncodeToMemory(block)))
	cert := userCertificate(t, "us")
	certFile := writeFile(t, dir, "cert", string(ssh.MarshalAuthorizedKey(cert)))
	many := serveAgent(t, "1", "2", "3", "4", "5", "6", "7", "us") // more than MaxAuthTries

	tests := map[string]struct {
		cfg        sshrun.Config
		authorized ssh.PublicKey
		kind       lifecycle.Kind
	}{
		"agent alone":            {cfg: sshrun.Config{AgentSocket: serveAgent(t, "other", "us")}},
		"encrypted file selects": {cfg: sshrun.Config{AgentSocket: many, KeyFile: encrypted}},
		"public key selects": {
			cfg: sshrun.Config{
				AgentSocket: many, KeyFile: writeFile(t, dir, "id.pub", authorizedKeyLine(keyFromSeed(t, "us"))),
			},
		},
		"certificate": {cfg: sshrun.Config{AgentSocket: many, CertificateFile: certFile}, authorized: cert},
		"dead agent, good file": {
			cfg: sshrun.Config{AgentSocket: dir + "/gone", KeyFile: writeFile(t, dir, "plain", privateKeyPEM(t, "us"))},
		},
		"empty agent": {cfg: sshrun.Config{AgentSocket: serveAgent(t)}, kind: lifecycle.Invalid},
		"wrong key": {
			cfg: sshrun.Config{AgentSocket: serveAgent(t, "other")}, kind: lifecycle.Unauthenticated,
		},
		"certificate of no key": {
			cfg: sshrun.Config{AgentSocket: serveAgent(t, "other"), CertificateFile: certFile}, kind: lifecycle.Invalid,
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			s := (&testServer{session: echoSession, clientKey: tt.authorized}).listenOnLoopback(t)
			tt.cfg.KnownHosts = knownHostsOf(t, s)

			err := runOnce(t, tt.cfg, s.asNode())

			require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
		})
	}
}

// A caller that cancels a login must not be told that its keys are missing or unusable.
func TestCancelWhileTheAgentListsItsKeys(t *testing.T) {
	t.Chdir(t.TempDir()) // an absolute path may be too long for a socket
	slowAgent, err := net.Listen("unix", "agent")
	require.NoError(t, err)
	defer slowAgent.Close()
	s := startEchoServer(t)
	r := sshrun.New(sshrun.Config{AgentSocket: "agent", KnownHosts: knownHostsOf(t, s), Timeout: hangGuard})
	defer r.Close()

	ctx, cancel := context.WithCancel(contextWithDeadline(t))
	go func() {
		defer cancel()
		if conn, err := slowAgent.Accept(); err == nil {
			t.Cleanup(func() { _ = conn.Close() })
		}
	}()
	_, err = r.Run(ctx, s.asNode(), newCommand("x"))

	require.ErrorIs(t, err, context.Canceled)
	require.NotErrorIs(t, err, lifecycle.Invalid)
}

func knownHostsOf(t *testing.T, servers ...*testServer) string {
	t.Helper()
	var text strings.Builder
	for _, s := range servers {
		text.WriteString(knownhosts.Line([]string{s.addr}, s.hostKeys[0].PublicKey()) + "\n")
	}
	return writeFile(t, t.TempDir(), "known_hosts", text.String())
}

func TestProxyJump(t *testing.T) {
	first := (&testServer{forwards: true, hostKeys: []ssh.Signer{keyFromSeed(t, "first")}}).listenOnLoopback(t)
	second := (&testServer{forwards: true, hostKeys: []ssh.Signer{keyFromSeed(t, "second")}}).listenOnLoopback(t)
	a := startEchoServer(t)
	b := startEchoServer(t)
	r := sshrun.New(sshrun.Config{
		Signers: []ssh.Signer{keyFromSeed(t, "us")}, KnownHosts: knownHostsOf(t, first, second, a, b),
		ProxyJump: "ops@" + first.addr + "," + second.addr, Timeout: hangGuard,
	})
	defer r.Close()

	for _, s := range []*testServer{a, b} {
		result, err := r.Run(contextWithDeadline(t), s.asNode(), newCommand("x", "data"))
		require.NoError(t, err)
		require.Equal(t, "data\n", string(result.Stdout))
	}
	for s, user := range map[*testServer]string{first: "ops", second: "root", a: "root"} {
		require.Equal(t, 1, s.stats().dials)
		require.Equal(t, user, s.user)
	}

	_, err := r.Run(contextWithDeadline(t), lifecycle.Node{Name: "ncn-w009", Addr: "127.0.0.1:1"}, newCommand("x"))
	require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "%v", err)

	first.closeAllConns()
	_, err = r.Run(contextWithDeadline(t), a.asNode(), newCommand("x"))
	require.NoError(t, err, "a lost connection to a jump host is replaced")
}

func TestJumpHostBootIDs(t *testing.T) {
	printBootID := func(ch ssh.Channel, script string, ctl *sessionControl) {
		if !strings.Contains(script, "sudo") {
			_, _ = io.WriteString(ch, "boot of first\n")
		}
		ctl.sendExitStatus(0)
	}
	refuse := func(_ ssh.Channel, _ string, ctl *sessionControl) { ctl.sendExitStatus(1) }
	first := (&testServer{
		forwards: true, session: printBootID, hostKeys: []ssh.Signer{keyFromSeed(t, "first")},
	}).listenOnLoopback(t)
	second := (&testServer{
		forwards: true, session: refuse, hostKeys: []ssh.Signer{keyFromSeed(t, "second")},
	}).listenOnLoopback(t)
	r := sshrun.New(sshrun.Config{
		Signers: []ssh.Signer{keyFromSeed(t, "us")}, KnownHosts: knownHostsOf(t, first, second), Sudo: true,
		ProxyJump: first.addr + "," + second.addr, Timeout: hangGuard,
	})
	defer r.Close()

	require.Equal(t, []string{"boot of first"}, r.JumpHostBootIDs(contextWithDeadline(t)))

	ended, cancel := context.WithCancel(t.Context())
	cancel()
	require.Empty(t, r.JumpHostBootIDs(ended))
}

func TestProxyJumpRefuses(t *testing.T) {
	node := startEchoServer(t)
	open := (&testServer{forwards: true, hostKeys: []ssh.Signer{keyFromSeed(t, "jump")}}).listenOnLoopback(t)
	closed := (&testServer{}).listenOnLoopback(t)
	locked := (&testServer{forwards: true, clientKey: keyFromSeed(t, "other").PublicKey()}).listenOnLoopback(t)

	tests := map[string]struct {
		jump  string
		known []*testServer
		kind  lifecycle.Kind
	}{
		"unknown jump host": {jump: open.addr, known: []*testServer{node}, kind: lifecycle.Invalid},
		"unknown node":      {jump: open.addr, known: []*testServer{open}, kind: lifecycle.Denied},
		"no forwarding":     {jump: closed.addr, known: []*testServer{closed, node}, kind: lifecycle.Invalid},
		"no login":          {jump: locked.addr, known: []*testServer{locked, node}, kind: lifecycle.Invalid},
		"jump host is down": {jump: "127.0.0.1:1", known: []*testServer{node}, kind: lifecycle.Unavailable},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			cfg := sshrun.Config{
				Signers: []ssh.Signer{keyFromSeed(t, "us")}, KnownHosts: knownHostsOf(t, tt.known...),
				ProxyJump: tt.jump,
			}

			err := runOnce(t, cfg, node.asNode())

			require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
			require.Zero(t, node.stats().auths)
		})
	}
}
