package itest_test

import (
	"crypto/ed25519"
	"crypto/rand"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

// sshd is Debian's OpenSSH server with its own port and configuration.
type sshd struct {
	*process
	dir       string
	port      string
	host      ssh.Signer // its host key
	clientKey ssh.Signer // authorized to log in as root
	wrapper   []string   // an optional command line that executes sshd
}

func newKey(t *testing.T) (ed25519.PrivateKey, ssh.Signer) {
	t.Helper()
	_, private, err := ed25519.GenerateKey(rand.Reader)
	require.NoError(t, err)
	signer, err := ssh.NewSignerFromKey(private)
	require.NoError(t, err)
	return private, signer
}

func formatPublicKey(key ssh.PublicKey) string {
	return strings.TrimSpace(string(ssh.MarshalAuthorizedKey(key)))
}

// startSSHD starts a server. The lines override its default configuration.
func startSSHD(t *testing.T, lines ...string) *sshd {
	t.Helper()
	s := newSSHD(t, lines...)
	s.start(t)
	return s
}

// newSSHD writes a server's keys and settings without starting it.
func newSSHD(t *testing.T, lines ...string) *sshd {
	t.Helper()
	requireRoot(t)
	findProgram(t, "sshd", "openssh-server")
	require.NoError(t, os.MkdirAll("/run/sshd", 0o755)) // compiled in; the package's service makes it at boot

	s := &sshd{dir: t.TempDir()}
	s.clientKey = s.newKey(t, "id")
	s.writeFile(t, "authorized_keys", formatPublicKey(s.clientKey.PublicKey())+"\n")
	s.newHostKey(t)
	s.writeFile(t, "extra", strings.Join(lines, "\n")+"\n")
	return s
}

func (s *sshd) writeFile(t *testing.T, name, text string) {
	t.Helper()
	require.NoError(t, os.WriteFile(filepath.Join(s.dir, name), []byte(text), 0o600))
}

// newHostKey gives the server another host key, from its next start on.
func (s *sshd) newHostKey(t *testing.T) {
	t.Helper()
	s.host = s.newKey(t, "host")
}

// newKey generates a key, and saves it in the server's directory.
func (s *sshd) newKey(t *testing.T, name string) ssh.Signer {
	t.Helper()
	private, signer := newKey(t)
	block, err := ssh.MarshalPrivateKey(private, "")
	require.NoError(t, err)
	s.writeFile(t, name, string(pem.EncodeToMemory(block)))
	return signer
}

// sshdConfig takes the server's directory and port. It changes HOME, because bash would otherwise
// read root's real .bashrc for commands over SSH.
const sshdConfig = `Include %[1]s/extra
ListenAddress 127.0.0.1:%[2]s
HostKey %[1]s/host
AuthorizedKeysFile %[1]s/authorized_keys
PidFile none
UsePAM no
UseDNS no
StrictModes no
PermitRootLogin prohibit-password
PasswordAuthentication no
KbdInteractiveAuthentication no
PermitUserRC no
SetEnv HOME=%[1]s
MaxStartups 100
LogLevel VERBOSE
`

// start starts the server. After a stop, it uses the same port again.
func (s *sshd) start(t *testing.T) {
	t.Helper()
	tries := 1
	if s.port == "" {
		tries = 3 // the port may be taken in the meantime
	}

	for try := range tries {
		if tries > 1 {
			s.port = freePort(t, "tcp")
		}
		s.writeFile(t, "config", fmt.Sprintf(sshdConfig, s.dir, s.port))

		log := filepath.Join(s.dir, fmt.Sprintf("log-%d-%d", time.Now().UnixNano(), try))
		program := findProgram(t, "sshd", "openssh-server")
		argv := slices.Concat(s.wrapper, []string{program, "-D", "-e", "-f", s.dir + "/config"})
		s.process = startProcess(t, log, argv[0], argv[1:]...)
		waitUntil(t, "sshd listens", func() bool { return s.hasExited() || s.countInLog(t, "Server listening on") > 0 })
		if !s.hasExited() {
			return
		}
	}

	text, _ := os.ReadFile(s.log)
	t.Fatalf("sshd does not start: %s", text)
}

// stop ends the server and its connections.
func (s *sshd) stop(t *testing.T) {
	t.Helper()
	connections := s.killConnections(t)
	s.process.stop(t)
	for _, pid := range connections {
		waitUntil(t, "the connection's process has ended", func() bool { return parentPID(pid) == 0 })
	}
}

// killConnections kills the process of each open connection, and returns their PIDs.
func (s *sshd) killConnections(t *testing.T) []int {
	t.Helper()
	connections := s.listChildren(t)
	for _, pid := range connections {
		s.killChild(t, pid)
	}
	return connections
}

func (s *sshd) countLogins(t *testing.T) int {
	t.Helper()
	return s.countInLog(t, "Accepted publickey for root")
}

func (s *sshd) countCommands(t *testing.T) int {
	t.Helper()
	return s.countInLog(t, "Starting session: command for root")
}

func (s *sshd) asNode() lifecycle.Node {
	return lifecycle.Node{Name: "ncn-w001", Addr: "127.0.0.1:" + s.port}
}

// writeKnownHosts writes a known_hosts file with that key for the server, and returns its path.
func (s *sshd) writeKnownHosts(t *testing.T, key ssh.PublicKey) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "known_hosts")
	require.NoError(t, os.WriteFile(path, []byte("[127.0.0.1]:"+s.port+" "+formatPublicKey(key)+"\n"), 0o600))
	return path
}

// newRunner returns a Runner that knows the server.
func (s *sshd) newRunner(t *testing.T, change ...func(*sshrun.Config)) *sshrun.Runner {
	t.Helper()
	cfg := sshrun.Config{
		Signers: []ssh.Signer{s.clientKey}, KnownHosts: s.writeKnownHosts(t, s.host.PublicKey()), Timeout: patience,
	}
	for _, f := range change {
		f(&cfg)
	}

	r := sshrun.New(cfg)
	t.Cleanup(func() { require.NoError(t, r.Close()) })
	return r
}
