package sshrun_test

import (
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

// writeSSHConfig writes a file for Config.ConfigFile, with which ssh reads none of the developer's
// own files. ~/key is the key "us".
func writeSSHConfig(t *testing.T, text string) string {
	t.Helper()
	if _, err := exec.LookPath("ssh"); err != nil {
		t.Skip("needs ssh")
	}
	home := t.TempDir()
	t.Setenv("HOME", home)
	t.Setenv("SHELL", "/bin/sh")
	writeFile(t, home, "key", privateKeyPEM(t, "us"))
	return writeFile(t, home, "config", text+"\nHost *\nUserKnownHostsFile none\nGlobalKnownHostsFile none\n")
}

func (s *testServer) port() string {
	_, port, _ := net.SplitHostPort(s.addr)
	return port
}

func TestConfigFile(t *testing.T) {
	local, err := user.Current()
	require.NoError(t, err)

	const (
		route  = "  HostName 127.0.0.1\n  Port NODEPORT\n"
		common = "Host *\n  User ops\n  IdentityFile ~/missing\n  IdentityFile ~/key\n"
		gate   = "Host the_gate\n  HostName 127.0.0.1\n  Port GATEPORT\n  User guard\n"
	)
	tests := map[string]struct {
		file, user         string
		kind               lifecycle.Kind
		nodeUser, gateUser string
	}{
		"by name":    {file: "Host n1\n" + route + common, nodeUser: "ops"},
		"by address": {file: "Host 192.0.2.*\n" + route + common, nodeUser: "ops"},
		"by name and by address": {
			file: "Host n1\n  User named\nHost 192.0.2.*\n  User addressed\n" + route + common, nodeUser: "named",
		},
		"Config goes first": {file: "Host n1\n" + route + common, user: "admin", nodeUser: "admin"},
		"Match sees Config": {file: "Match user admin\n" + route + common, user: "admin", nodeUser: "admin"},
		"Match exec":        {file: "Match exec true\n" + route + common, nodeUser: "ops"},
		"jump host": {
			file: gate + "Host n1\n  ProxyJump the_gate\n" + route + common,
			user: "admin", nodeUser: "admin", gateUser: "guard",
		},
		"no user": {file: route + "IdentityFile ~/key\n", nodeUser: local.Username},
		"jump host without a user": {
			file: "IdentityFile ~/key\nHost n1\n  ProxyJump 127.0.0.1:GATEPORT\n" + route,
			user: "admin", nodeUser: "admin", gateUser: local.Username,
		},
		"loop of jump hosts": {
			file: "Host a\n  ProxyJump b\n" + common + "  ProxyJump a\n", kind: lifecycle.Invalid,
		},
		"no usable key":   {file: "Host n1\n  IdentityFile ~/missing\n" + route, kind: lifecycle.Invalid},
		"unknown keyword": {file: "Hots n1\n" + route + common, kind: lifecycle.Invalid},
		"proxy passes a descriptor": {
			file: "ProxyCommand nc -F %h %p\nProxyUseFdpass yes\n" + route + common, kind: lifecycle.Invalid,
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			node := startEchoServer(t)
			jump := (&testServer{forwards: true}).listenOnLoopback(t)
			text := strings.NewReplacer("NODEPORT", node.port(), "GATEPORT", jump.port()).Replace(tt.file)
			cfg := sshrun.Config{
				ConfigFile: writeSSHConfig(t, text), User: tt.user, KnownHosts: knownHostsOf(t, node, jump),
			}

			err := runOnce(t, cfg, lifecycle.Node{Name: "n1", Addr: "192.0.2.1"})

			require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
			require.Equal(t, tt.nodeUser, node.lastUser())
			require.Equal(t, tt.gateUser, jump.lastUser())
		})
	}
}

func TestMissingConfigFileIsInvalid(t *testing.T) {
	cfg := sshrun.Config{ConfigFile: writeSSHConfig(t, "") + ".missing"}

	require.ErrorIs(t, runOnce(t, cfg, lifecycle.Node{Name: "n1"}), lifecycle.Invalid)
}

func TestOnlyAConfigFileNeedsTheProgramSSH(t *testing.T) {
	s := startEchoServer(t)
	file := writeSSHConfig(t, "")
	cfg := sshrun.Config{Signers: []ssh.Signer{keyFromSeed(t, "us")}, KnownHosts: knownHostsOf(t, s)}
	t.Setenv("PATH", t.TempDir())

	require.NoError(t, runOnce(t, cfg, s.asNode()))

	cfg.ConfigFile = file
	require.ErrorIs(t, runOnce(t, cfg, s.asNode()), lifecycle.Invalid)
}

func TestConfigFileChoosesBetweenNameAndAddress(t *testing.T) {
	tests := map[string]struct{ file, addr, dialed string }{
		"no settings":          {"", "192.0.2.1", "192.0.2.1:22"},
		"a port for the name":  {"Host n1\nPort 2", "192.0.2.1", "192.0.2.1:2"},
		"the name as HostName": {"Host n1\nHostName %h", "192.0.2.1", "n1:22"},
		"a domain":             {"HostName %h.example.org", "192.0.2.1", "n1.example.org:22"},
		"an address with port": {"Host n1\nHostName other\nPort 2", "192.0.2.1:3", "192.0.2.1:3"},
		"the name is exempt from a jump host": {
			"Host n1\nProxyJump none\nHost *\nProxyJump gate", "192.0.2.1", "192.0.2.1:22",
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			var dialed string
			cfg := sshrun.Config{
				ConfigFile: writeSSHConfig(t, tt.file), Signers: []ssh.Signer{keyFromSeed(t, "us")},
				KnownHosts: knownHostsOf(t),
				Dial: func(_ context.Context, _, address string) (net.Conn, error) {
					dialed = address
					return nil, net.ErrClosed
				},
			}

			err := runOnce(t, cfg, lifecycle.Node{Name: "n1", Addr: tt.addr})

			require.ErrorIs(t, err, lifecycle.Unavailable)
			require.Equal(t, tt.dialed, dialed)
		})
	}
}

func TestSettingThatRestrictsTrustIsObeyedOrRefused(t *testing.T) {
	host := rsaKey(t) // of 2,048 bits
	key, other := authorizedKeyLine(host), authorizedKeyLine(keyFromSeed(t, "other"))
	tests := map[string]struct {
		setting, file string // FILE is the path of a file with that content
		kind          lifecycle.Kind
	}{
		"another key is revoked":  {"RevokedHostKeys FILE", "# lost in May\n\n" + other, ""},
		"RevokedHostKeys":         {"RevokedHostKeys FILE", other + key, lifecycle.Denied},
		"missing RevokedHostKeys": {"RevokedHostKeys FILE.missing", "", lifecycle.Invalid},
		"key revocation list":     {"RevokedHostKeys FILE", "SSHKRL\n\x00\x00\x00\x00\x01", lifecycle.Invalid},
		"revoked globally":        {"GlobalKnownHostsFile /missing \"FILE\"", "@revoked * " + key, lifecycle.Denied},
		"revoked by the user":     {"UserKnownHostsFile \"FILE\" /missing", "@revoked * " + key, lifecycle.Denied},
		"KnownHostsCommand":       {"KnownHostsCommand /bin/cat FILE", "@revoked * " + key, lifecycle.Invalid},
		"RequiredRSASize":         {"IgnoreUnknown RequiredRSASize\nRequiredRSASize 3072", "", lifecycle.Denied},
		"HostKeyAlgorithms":       {"HostKeyAlgorithms ssh-ed25519", "", lifecycle.Unavailable},
		"KexAlgorithms":           {"KexAlgorithms diffie-hellman-group18-sha512", "", lifecycle.Unavailable},
		"Ciphers":                 {"Ciphers aes256-cbc", "", lifecycle.Unavailable},
		"MACs":                    {"Ciphers aes256-ctr\nMACs umac-128@openssh.com", "", lifecycle.Unavailable},
	}
	for name, tt := range tests {
		for trust, pins := range map[string][]string{"known": nil, "pinned": {key}} {
			t.Run(name+"/"+trust, func(t *testing.T) {
				s := (&testServer{session: echoSession, hostKeys: []ssh.Signer{host}}).listenOnLoopback(t)
				setting := strings.ReplaceAll(tt.setting, "FILE", writeFile(t, t.TempDir(), "keys", tt.file))
				r := sshrun.New(sshrun.Config{
					ConfigFile: writeSSHConfig(t, "IdentityFile ~/key\n"+setting), KnownHosts: knownHostsOf(t, s),
					Timeout: hangGuard,
				})
				defer r.Close()
				cmd := newCommand("x")
				cmd.HostKeys = pins

				_, err := r.Run(contextWithDeadline(t), s.asNode(), cmd)

				require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
				require.Equal(t, tt.kind == "", s.stats().auths > 0, "a key is offered only to a trusted host")
			})
		}
	}
}

func TestCASignatureAlgorithmsAreObeyed(t *testing.T) {
	ca, host := keyFromSeed(t, "ca"), keyFromSeed(t, "host")
	cert := &ssh.Certificate{
		Key: host.PublicKey(), CertType: ssh.HostCert, ValidPrincipals: []string{"ncn-w001"},
		ValidBefore: ssh.CertTimeInfinity,
	}
	require.NoError(t, cert.SignCert(rand.Reader, ca))
	certified, err := ssh.NewCertSigner(cert, host)
	require.NoError(t, err)

	for algorithm, kind := range map[string]lifecycle.Kind{"ssh-ed25519": "", "rsa-sha2-512": lifecycle.Denied} {
		t.Run(algorithm, func(t *testing.T) {
			s := (&testServer{session: echoSession, hostKeys: []ssh.Signer{certified}}).listenOnLoopback(t)
			cfg := sshrun.Config{
				ConfigFile: writeSSHConfig(t, "IdentityFile ~/key\nCASignatureAlgorithms "+algorithm),
				HostCAs:    []ssh.PublicKey{ca.PublicKey()},
			}

			err := runOnce(t, cfg, s.asNode())

			require.Equal(t, kind, lifecycle.KindOf(err), "%v", err)
		})
	}
}

func TestOldKeyInAnotherFileIsNoLongerAccepted(t *testing.T) {
	for _, keyword := range []string{"UserKnownHostsFile", "GlobalKnownHostsFile"} {
		t.Run(keyword, func(t *testing.T) {
			old := startEchoServer(t)
			file := writeFile(t, t.TempDir(), "their hosts", "ncn-w001 "+authorizedKeyLine(old.hostKeys[0]))
			r := sshrun.New(sshrun.Config{
				ConfigFile: writeSSHConfig(t, fmt.Sprintf("IdentityFile ~/key\n%s %q", keyword, file)),
				KnownHosts: knownHostsOf(t), Timeout: hangGuard,
			})
			defer r.Close()
			ctx := contextWithDeadline(t)
			_, err := r.Run(ctx, old.asNode(), newCommand("x"))
			require.NoError(t, err)

			require.NoError(t, r.SetHostKeys(ctx, old.asNode(), []string{authorizedKeyLine(keyFromSeed(t, "new"))}))

			_, err = r.Run(ctx, old.asNode(), newCommand("x"))
			require.ErrorIs(t, err, lifecycle.Denied)
		})
	}
}

func TestNewKeyIsStoredWhereSSHLooksForIt(t *testing.T) {
	file := filepath.Join(t.TempDir(), "google_compute_known_hosts")
	r := sshrun.New(sshrun.Config{ConfigFile: writeSSHConfig(t, "HostKeyAlias compute.1\nUserKnownHostsFile "+file)})
	defer r.Close()
	key := authorizedKeyLine(keyFromSeed(t, "new"))

	err := r.SetHostKeys(contextWithDeadline(t), lifecycle.Node{Name: "n1", Addr: "192.0.2.1:2222"}, []string{key})

	require.NoError(t, err)
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Equal(t, "compute.1 "+key, string(text))
}

func TestRevokedKeyIsNotStored(t *testing.T) {
	key := authorizedKeyLine(keyFromSeed(t, "stolen"))
	file := filepath.Join(t.TempDir(), "known_hosts")
	config := writeSSHConfig(t, "RevokedHostKeys "+writeFile(t, t.TempDir(), "revoked", key))
	r := sshrun.New(sshrun.Config{ConfigFile: config, KnownHosts: file, Timeout: hangGuard})
	defer r.Close()

	err := r.SetHostKeys(contextWithDeadline(t), lifecycle.Node{Name: "n1"}, []string{key})

	require.ErrorIs(t, err, lifecycle.Denied)
	require.NoFileExists(t, file)
}

func TestAgentIsUsedAsTheConfigFileSays(t *testing.T) {
	tests := map[string]struct {
		setting string
		kind    lifecycle.Kind
	}{
		"by default":      {"", ""},
		"the usual agent": {"IdentityAgent SSH_AUTH_SOCK", ""},
		"another agent":   {"IdentityAgent $OTHER_AGENT", lifecycle.Unauthenticated},
		"no agent":        {"IdentityAgent none", lifecycle.Invalid},
		"only files":      {"IdentitiesOnly yes", lifecycle.Invalid},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			s := startEchoServer(t)
			t.Setenv("OTHER_AGENT", serveAgent(t, "other"))
			cfg := sshrun.Config{
				ConfigFile: writeSSHConfig(t, tt.setting), AgentSocket: serveAgent(t, "us"),
				KnownHosts: knownHostsOf(t, s),
			}

			err := runOnce(t, cfg, s.asNode())

			require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
		})
	}
}

// The error must not be Unavailable, which would mean that the node is down.
func TestMatchExecThatHangsIsEnded(t *testing.T) {
	r := sshrun.New(sshrun.Config{ConfigFile: writeSSHConfig(t, `Match exec "sleep 600"`), Timeout: time.Second / 10})
	defer r.Close()

	_, err := r.Run(contextWithDeadline(t), lifecycle.Node{Name: "n1"}, newCommand("x"))

	require.ErrorIs(t, err, lifecycle.Invalid)
}

func (s *testServer) lastUser() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.user
}

// Like sshd, the server ends a connection after six refused keys.
func TestAgentWithTooManyKeysNamesTheRemedy(t *testing.T) {
	var seeds []string
	for i := range 7 {
		seeds = append(seeds, fmt.Sprint("other", i))
	}
	s := startEchoServer(t)
	cfg := sshrun.Config{AgentSocket: serveAgent(t, append(seeds, "us")...), KnownHosts: knownHostsOf(t, s)}

	err := runOnce(t, cfg, s.asNode())
	require.ErrorIs(t, err, lifecycle.Unauthenticated)
	require.ErrorContains(t, err, ".pub file")

	cfg.KeyFile = writeFile(t, t.TempDir(), "id.pub", authorizedKeyLine(keyFromSeed(t, "us")))
	require.NoError(t, runOnce(t, cfg, s.asNode()))
}
