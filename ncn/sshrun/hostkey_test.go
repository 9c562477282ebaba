package sshrun_test

import (
	"crypto/rand"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/knownhosts"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

// signHostCertificate returns a host certificate for principal, signed by ca.
func signHostCertificate(
	t *testing.T, host, ca ssh.Signer, principal string, change ...func(*ssh.Certificate),
) ssh.Signer {
	t.Helper()
	cert := &ssh.Certificate{
		Key: host.PublicKey(), CertType: ssh.HostCert, ValidPrincipals: []string{principal},
		ValidBefore: ssh.CertTimeInfinity,
	}
	for _, f := range change {
		f(cert)
	}
	require.NoError(t, cert.SignCert(rand.Reader, ca))
	signer, err := ssh.NewCertSigner(cert, host)
	require.NoError(t, err)
	return signer
}

func TestHostKeys(t *testing.T) {
	host, other, ca := keyFromSeed(t, "host"), keyFromSeed(t, "other"), keyFromSeed(t, "ca")
	rsa := rsaKey(t)
	cert := signHostCertificate(t, host, ca, "ncn-w001")
	userCert := signHostCertificate(t, host, ca, "ncn-w001", func(c *ssh.Certificate) { c.CertType = ssh.UserCert })
	expiredAt := func(at time.Time) ssh.Signer {
		expire := func(c *ssh.Certificate) { c.ValidBefore = uint64(at.Unix()) }
		return signHostCertificate(t, host, ca, "ncn-w001", expire)
	}
	ourCA, otherCA := []ssh.PublicKey{ca.PublicKey()}, []ssh.PublicKey{other.PublicKey()}

	// In a known_hosts line, <addr>, <name> and <hash> stand for the server, with its port.
	line := func(hosts string, key ssh.Signer) string { return hosts + " " + authorizedKeyLine(key) }
	const unknown, badCert = "the host is unknown", "certificate is not accepted"
	type keys = []ssh.Signer
	tests := map[string]struct {
		server        keys
		known         string
		cas           []ssh.PublicKey
		wantErr       string // empty if the host is accepted
		wantCertified bool
	}{
		"known":          {server: keys{host}, known: line("<addr>", host)},
		"known by name":  {server: keys{host}, known: line("<name>", host)},
		"hashed":         {server: keys{host}, known: line("<hash>", host)},
		"one of two":     {server: keys{host}, known: line("<addr>", other) + line("<addr>", host)},
		"empty file":     {server: keys{host}, wantErr: unknown},
		"another host's": {server: keys{host}, known: line("ncn-w002", host), wantErr: unknown},
		"changed": {
			server:  keys{host},
			known:   line("<addr>", other),
			wantErr: ssh.FingerprintSHA256(other.PublicKey()),
		},
		"the name decides": {
			server:  keys{host},
			known:   line("<name>", other) + line("<addr>", host),
			wantErr: "mismatch",
		},
		"the port decides": {
			server:  keys{host},
			known:   line("ncn-w001", host) + line("<addr>", other),
			wantErr: "mismatch",
		},
		"revoked": {server: keys{host}, known: line("<addr>", host) + line("@revoked *", host), wantErr: "revoked"},

		"known type is asked for": {server: keys{host, rsa, ecdsaKey(t)}, known: line("<addr>", rsa)},
		"another type":            {server: keys{host}, known: line("<addr>", rsa), wantErr: "mismatch"},
		"unknown marker":          {server: keys{host}, known: line("@trusted <addr>", host), wantErr: unknown},
		"damaged line of the node": {
			server:  keys{host},
			known:   strings.Replace(line("<addr>", host), "AAAA", "AA=A", 1),
			wantErr: unknown,
		},

		"certificate, CA in file": {server: keys{cert}, known: line("@cert-authority <name>", ca), wantCertified: true},
		"certificate, CA given":   {server: keys{cert}, cas: ourCA, wantCertified: true},
		"certificate and key": {
			server:        keys{cert, rsa},
			known:         line("<addr>", rsa),
			cas:           ourCA,
			wantCertified: true,
		},
		"certificate of an IP": {
			server:        keys{signHostCertificate(t, host, ca, "127.0.0.1")},
			cas:           ourCA,
			wantCertified: true,
		},
		"certificate, wildcards": {
			server:        keys{signHostCertificate(t, host, ca, "ncn-w*")},
			known:         line("@cert-authority *", ca),
			wantCertified: true,
		},

		"another's certificate": {
			server:  keys{signHostCertificate(t, host, ca, "ncn-w002")},
			cas:     ourCA,
			wantErr: badCert,
		},
		"another CA": {
			server:  keys{signHostCertificate(t, host, other, "ncn-w001")},
			cas:     ourCA,
			wantErr: badCert,
		},
		"user certificate":    {server: keys{userCert}, cas: ourCA, wantErr: badCert},
		"expired certificate": {server: keys{expiredAt(time.Now().Add(-time.Hour))}, cas: ourCA, wantErr: "expired"},
		"revoked CA":          {server: keys{cert}, known: line("@revoked *", ca), cas: ourCA, wantErr: "revoked"},
		"revoked CA in file": {
			server:  keys{cert},
			known:   line("@cert-authority <name>", ca) + line("@revoked *", ca),
			wantErr: "revoked",
		},
		"revoked certified key": {
			server:  keys{cert},
			known:   line("@revoked *", host),
			cas:     ourCA,
			wantErr: "revoked",
		},
		"no certificate at all": {server: keys{host}, cas: ourCA, wantErr: unknown},
		"key of a CA as a host key": {
			server:  keys{host},
			known:   line("@cert-authority <name>", host),
			wantErr: unknown,
		},
		"host key as a CA": {server: keys{cert}, known: line("<name>", ca), cas: otherCA, wantErr: badCert},
		"CA of other hosts": {
			server:  keys{cert},
			known:   line("@cert-authority ncn-m*", ca),
			cas:     otherCA,
			wantErr: badCert,
		},

		"CA, but a known key": {server: keys{host}, known: line("@cert-authority <name>", ca) + line("<addr>", host)},
		"expired, but key is known": {
			server: keys{expiredAt(time.Unix(1, 0))},
			known:  line("<addr>", host),
			cas:    ourCA,
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			s := (&testServer{session: echoSession, hostKeys: tt.server}).listenOnLoopback(t)
			addr := knownhosts.Normalize(s.addr)
			_, port, _ := strings.Cut(s.addr, ":")
			hash := knownhosts.HashHostname(addr)
			hosts := strings.NewReplacer("<addr>", addr, "<name>", "[ncn-w001]:"+port, "<hash>", hash)
			file := writeFile(t, t.TempDir(), "known_hosts", hosts.Replace(tt.known))
			r := sshrun.New(sshrun.Config{
				Signers: []ssh.Signer{keyFromSeed(t, "us")}, KnownHosts: file, HostCAs: tt.cas, Timeout: hangGuard,
			})

			result, err := r.Run(contextWithDeadline(t), s.asNode(), newCommand("x"))

			require.Equal(t, tt.wantCertified, result.HostCertified)
			if tt.wantErr == "" {
				require.NoError(t, err)
			} else {
				require.Equal(t, lifecycle.Denied, lifecycle.KindOf(err), "%v", err)
				require.ErrorContains(t, err, tt.wantErr)
				require.ErrorContains(t, err, "nothing was run")
				require.Zero(t, s.stats().auths, "the client key was offered to an untrusted host")
				require.Empty(t, s.stats().scripts)
			}

			// AcceptUnknownHost accepts any key that is not revoked, for one command.
			probe := newCommand("x")
			probe.AcceptUnknownHost = true
			probed, probeErr := r.Run(contextWithDeadline(t), s.asNode(), probe)
			if tt.wantErr == "revoked" {
				require.ErrorIs(t, probeErr, lifecycle.Denied)
			} else {
				require.NoError(t, probeErr)
				require.Contains(t, []string{authorizedKeyLine(host), authorizedKeyLine(rsa)}, probed.HostKey+"\n")
				require.Equal(t, result.HostCertified, probed.HostCertified)
			}

			_, again := r.Run(contextWithDeadline(t), s.asNode(), newCommand("x"))
			require.Equal(t, lifecycle.KindOf(err), lifecycle.KindOf(again), "AcceptUnknownHost makes no host known")
			require.NoError(t, r.Close())
		})
	}
}

// TestPinsAndRotation follows a node through a rebuild: its new key is accepted for one command
// first, then kept.
func TestPinsAndRotation(t *testing.T) {
	s := startEchoServer(t)
	r := s.newRunner(t)
	run := func(pins ...string) error {
		c := newCommand("x")
		c.HostKeys = pins
		_, err := r.Run(contextWithDeadline(t), s.asNode(), c)
		return err
	}
	dials := func() int { return s.stats().dials }
	oldLine, newLine := authorizedKeyLine(keyFromSeed(t, "host")), authorizedKeyLine(keyFromSeed(t, "rebuilt"))

	require.NoError(t, run())
	require.NoError(t, run(oldLine), "the remembered connection has the key that is asked for")
	require.Equal(t, 1, dials())
	require.ErrorIs(t, run(newLine), lifecycle.Denied,
		"the remembered connection must not serve a call that wants another key")
	require.NoError(t, run())

	s.hostKeys = []ssh.Signer{keyFromSeed(t, "rebuilt")}
	s.closeAllConns()
	require.ErrorIs(t, run(), lifecycle.Denied)
	require.ErrorIs(t, run(oldLine), lifecycle.Denied)
	require.NoError(t, run(oldLine, newLine))
	n := dials()
	require.NoError(t, run(newLine))
	require.Equal(t, n, dials())
	require.ErrorIs(t, run(), lifecycle.Denied, "a connection that only a plan's key opened must not serve others")

	require.NoError(t, run(newLine))
	require.NoError(t, r.SetHostKeys(t.Context(), s.asNode(), []string{newLine}))
	n = dials()
	require.NoError(t, run())
	require.Equal(t, n+1, dials(), "keeping keys ends the use of older connections")
	require.ErrorIs(t, run(oldLine), lifecycle.Denied)
}

func TestUnknownHostGetsNoInput(t *testing.T) {
	s := startEchoServer(t)
	r := s.newRunner(t)

	for _, c := range []lifecycle.Command{{Args: []string{"secret"}}, {Stdin: strings.NewReader("secret")}} {
		c.Name, c.Script, c.AcceptUnknownHost = "x", "x", true
		_, err := r.Run(contextWithDeadline(t), s.asNode(), c)
		require.ErrorIs(t, err, lifecycle.Invalid)
	}

	require.Zero(t, s.stats().dials)
}

// When two nodes have the same address, trust in one does not extend to the other.
func TestTwoNamesOfOneAddress(t *testing.T) {
	s := startEchoServer(t)
	r := s.newRunner(t)
	_, err := r.Run(contextWithDeadline(t), s.asNode(), newCommand("x"))
	require.NoError(t, err)

	impostor := lifecycle.Node{Name: "ncn-w002", Addr: s.addr}
	c := newCommand("x")
	c.HostKeys = []string{authorizedKeyLine(keyFromSeed(t, "w002"))}
	_, err = r.Run(contextWithDeadline(t), impostor, c)

	require.ErrorIs(t, err, lifecycle.Denied)
}
