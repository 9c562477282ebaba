package sshrun_test

import (
	"crypto/rand"
	"os"
	"path/filepath"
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
	at := func(s *testServer, k ssh.Signer) string {
		return knownhosts.Line([]string{s.addr}, k.PublicKey()) + "\n"
	}
	named := func(s *testServer, prefix string, k ssh.Signer) string {
		_, port, _ := strings.Cut(s.addr, ":")
		return prefix + "[ncn-w001]:" + port + " " + authorizedKeyLine(k)
	}
	none := func(*testServer) string { return "" }
	tests := map[string]struct {
		server []ssh.Signer
		known  func(s *testServer) string
		cas    []ssh.PublicKey
		says   string // "" is accepted
	}{
		"known":         {[]ssh.Signer{host}, func(s *testServer) string { return at(s, host) }, nil, ""},
		"known by name": {[]ssh.Signer{host}, func(s *testServer) string { return named(s, "", host) }, nil, ""},
		"hashed": {[]ssh.Signer{host}, func(s *testServer) string {
			return knownhosts.HashHostname(knownhosts.Normalize(s.addr)) + " " + authorizedKeyLine(host)
		}, nil, ""},
		"one of two": {
			[]ssh.Signer{host}, func(s *testServer) string { return at(s, other) + at(s, host) }, nil, "",
		},
		"empty file": {[]ssh.Signer{host}, none, nil, "the host is unknown"},
		"another host's": {
			[]ssh.Signer{host}, func(*testServer) string {
				return "ncn-w002 " + authorizedKeyLine(host)
			}, nil, "the host is unknown",
		},
		"changed": {
			[]ssh.Signer{host}, func(s *testServer) string { return at(s, other) }, nil,
			ssh.FingerprintSHA256(other.PublicKey()),
		},
		"the name decides": {
			[]ssh.Signer{host}, func(s *testServer) string {
				return named(s, "", other) + at(s, host)
			}, nil, "mismatch",
		},
		"revoked": {
			[]ssh.Signer{host}, func(s *testServer) string {
				return at(s, host) + "@revoked * " + authorizedKeyLine(host)
			}, nil, "revoked",
		},
		"known type is asked for": {
			[]ssh.Signer{host, rsa, ecdsaKey(t)}, func(s *testServer) string { return at(s, rsa) }, nil, "",
		},
		"another type": {
			[]ssh.Signer{host}, func(s *testServer) string { return at(s, rsa) }, nil, "mismatch",
		},
		"certificate, CA in file": {
			[]ssh.Signer{signHostCertificate(t, host, ca, "ncn-w001")}, func(s *testServer) string {
				return named(s, "@cert-authority ", ca)
			}, nil, "",
		},
		"certificate, CA given": {
			[]ssh.Signer{signHostCertificate(t, host, ca, "ncn-w001")}, none, []ssh.PublicKey{ca.PublicKey()}, "",
		},
		"certificate of an IP": {
			[]ssh.Signer{signHostCertificate(t, host, ca, "127.0.0.1")}, none, []ssh.PublicKey{ca.PublicKey()}, "",
		},
		"certificate and key": {
			[]ssh.Signer{signHostCertificate(t, host, ca, "ncn-w001"), rsa},
			func(s *testServer) string { return at(s, rsa) }, []ssh.PublicKey{ca.PublicKey()}, "",
		},
		"another's certificate": {
			[]ssh.Signer{signHostCertificate(t, host, ca, "ncn-w002")}, none, []ssh.PublicKey{ca.PublicKey()},
			"certificate is not accepted",
		},
		"another CA": {
			[]ssh.Signer{signHostCertificate(t, host, other, "ncn-w001")}, none, []ssh.PublicKey{ca.PublicKey()},
			"certificate is not accepted",
		},
		"user certificate": {
			[]ssh.Signer{
				signHostCertificate(t, host, ca, "ncn-w001", func(c *ssh.Certificate) { c.CertType = ssh.UserCert }),
			}, none, []ssh.PublicKey{ca.PublicKey()}, "certificate is not accepted",
		},
		"expired certificate": {
			[]ssh.Signer{
				signHostCertificate(t, host, ca, "ncn-w001", func(c *ssh.Certificate) {
					c.ValidBefore = uint64(time.Now().Add(-time.Hour).Unix())
				}),
			}, none, []ssh.PublicKey{ca.PublicKey()}, "expired",
		},
		"revoked CA": {
			[]ssh.Signer{signHostCertificate(t, host, ca, "ncn-w001")}, func(*testServer) string {
				return "@revoked * " + authorizedKeyLine(ca)
			}, []ssh.PublicKey{ca.PublicKey()}, "revoked",
		},
		"revoked CA in file": {[]ssh.Signer{signHostCertificate(t, host, ca, "ncn-w001")}, func(s *testServer) string {
			return named(s, "@cert-authority ", ca) + "@revoked * " + authorizedKeyLine(ca)
		}, nil, "revoked"},
		"revoked certified key": {
			[]ssh.Signer{signHostCertificate(t, host, ca, "ncn-w001")}, func(*testServer) string {
				return "@revoked * " + authorizedKeyLine(host)
			}, []ssh.PublicKey{ca.PublicKey()}, "revoked",
		},
		"no certificate at all": {[]ssh.Signer{host}, none, []ssh.PublicKey{ca.PublicKey()}, "the host is unknown"},
		"damaged line of the node": {
			[]ssh.Signer{host}, func(s *testServer) string {
				return strings.Replace(at(s, host), "AAAA", "AA=A", 1)
			}, nil, "the host is unknown",
		},
		"unknown marker": {
			[]ssh.Signer{host}, func(s *testServer) string {
				return "@trusted " + at(s, host)
			}, nil, "the host is unknown",
		},
		"key of a CA as a host key": {
			[]ssh.Signer{host}, func(s *testServer) string {
				return named(s, "@cert-authority ", host)
			}, nil, "the host is unknown",
		},
		"host key as a CA": {
			[]ssh.Signer{signHostCertificate(t, host, ca, "ncn-w001")}, func(s *testServer) string {
				return named(s, "",
					ca)
			}, []ssh.PublicKey{other.PublicKey()}, "certificate is not accepted",
		},
		"CA of other hosts": {
			[]ssh.Signer{signHostCertificate(t, host, ca, "ncn-w001")}, func(*testServer) string {
				return "@cert-authority ncn-m* " + authorizedKeyLine(ca)
			}, []ssh.PublicKey{other.PublicKey()}, "certificate is not accepted",
		},
		"the port decides": {
			[]ssh.Signer{host}, func(s *testServer) string {
				return "ncn-w001 " + authorizedKeyLine(host) + at(s, other)
			}, nil, "mismatch",
		},
		"CA, but a known key": {
			[]ssh.Signer{host}, func(s *testServer) string {
				return named(s, "@cert-authority ", ca) + at(s, host)
			}, nil, "",
		},
		"certificate, wildcards": {
			[]ssh.Signer{signHostCertificate(t, host, ca, "ncn-w*")}, func(*testServer) string {
				return "@cert-authority * " + authorizedKeyLine(ca)
			}, nil, "",
		},
		"expired, but key is known": {
			[]ssh.Signer{signHostCertificate(t, host, ca, "ncn-w001", func(c *ssh.Certificate) { c.ValidBefore = 1 })},
			func(s *testServer) string { return at(s, host) }, []ssh.PublicKey{ca.PublicKey()}, "",
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			s := (&testServer{session: echoSession, hostKeys: tt.server}).listenOnLoopback(t)
			file := filepath.Join(t.TempDir(), "known_hosts")
			require.NoError(t, os.WriteFile(file, []byte(tt.known(s)), 0o600))
			r := sshrun.New(sshrun.Config{
				Signers: []ssh.Signer{keyFromSeed(t, "us")}, KnownHosts: file, HostCAs: tt.cas, Timeout: hangGuard,
			})
			result, err := r.Run(contextWithDeadline(t), s.asNode(), newCommand("x"))
			_, auths, texts := s.requestCounts()
			require.Equal(t, strings.HasPrefix(name, "certificate"), result.HostCertified)

			probe := newCommand("x")
			probe.AcceptUnknownHost = true
			probed, probeErr := r.Run(contextWithDeadline(t), s.asNode(), probe)
			if tt.says == "revoked" {
				require.ErrorIs(t, probeErr, lifecycle.Denied)
			} else {
				require.NoError(t, probeErr)
				require.Contains(t, []string{authorizedKeyLine(host), authorizedKeyLine(rsa)}, probed.HostKey+"\n")
				require.Equal(t, result.HostCertified, probed.HostCertified)
			}
			_, again := r.Run(contextWithDeadline(t), s.asNode(), newCommand("x"))
			require.Equal(t, err == nil, again == nil, "AcceptUnknownHost makes no host known")
			require.NoError(t, r.Close())
			if tt.says == "" {
				require.NoError(t, err)
				return
			}
			require.Equal(t, lifecycle.Denied, lifecycle.KindOf(err), "%v", err)
			require.Contains(t, err.Error(), tt.says)
			require.Contains(t, err.Error(), "nothing was run")
			require.Zero(t, auths, "our key was shown to a stranger")
			require.Empty(t, texts)
		})
	}
}

// TestPinsAndRotation follows a node through a rebuild: its new key is accepted for one command
// first, then kept.
func TestPinsAndRotation(t *testing.T) {
	s := (&testServer{session: echoSession}).listenOnLoopback(t)
	r := s.newRunner(t)
	run := func(pins ...string) error {
		c := newCommand("x")
		c.HostKeys = pins
		_, err := r.Run(contextWithDeadline(t), s.asNode(), c)
		return err
	}
	dials := func() int { n, _, _ := s.requestCounts(); return n }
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
	s := (&testServer{session: echoSession}).listenOnLoopback(t)
	r := s.newRunner(t)
	for _, c := range []lifecycle.Command{{Args: []string{"secret"}}, {Stdin: strings.NewReader("secret")}} {
		c.Name, c.Script, c.AcceptUnknownHost = "x", "x", true
		_, err := r.Run(contextWithDeadline(t), s.asNode(), c)
		require.ErrorIs(t, err, lifecycle.Invalid)
	}
	dials, _, _ := s.requestCounts()
	require.Zero(t, dials)
}

// When two nodes have the same address, trust in one does not extend to the other.
func TestTwoNamesOfOneAddress(t *testing.T) {
	s := (&testServer{session: echoSession}).listenOnLoopback(t)
	r := s.newRunner(t)
	_, err := r.Run(contextWithDeadline(t), s.asNode(), newCommand("x"))
	require.NoError(t, err)
	impostor := lifecycle.Node{Name: "ncn-w002", Addr: s.addr}
	c := newCommand("x")
	c.HostKeys = []string{authorizedKeyLine(keyFromSeed(t, "w002"))}
	_, err = r.Run(contextWithDeadline(t), impostor, c)
	require.ErrorIs(t, err, lifecycle.Denied)
}
