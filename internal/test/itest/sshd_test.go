package itest_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	mathrand "math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

var hello = lifecycle.Command{Name: "hello", Script: "echo hello"}

func requireHello(t *testing.T, r *sshrun.Runner, s *sshd) {
	t.Helper()
	out, err := r.Run(testContext(t), s.asNode(), hello)
	require.NoError(t, err)
	require.Equal(t, "hello\n", string(out.Stdout))
}

// Arguments stay data, even if they look like shell syntax.
func TestSSHDArgumentsAreData(t *testing.T) {
	s := startSSHD(t)
	canary := filepath.Join(t.TempDir(), "canary")
	require.NoError(t, os.WriteFile(canary, []byte("alive"), 0o600))
	args := []string{
		"; rm -rf " + canary, "$(rm " + canary + ")", "`rm " + canary + "`", "' ; rm " + canary + " ; '",
		`" ; rm ` + canary + ` ; "`,
		"&& rm " + canary, "| rm " + canary, "> " + canary, "$HOME ${PATH} $1 $$", `'`, `"`, `\`, `\n \\ \0`, "*", "~",
		"!!", "#", "-n", "--help", "%s%d%n",
		"", " ", "  two  blanks  ", "\ttab\t", "carriage\r", "bell\a escape\x1b[31m", "größer 中文 🙂 \u202e",
		"\xff\xfe no UTF-8", strings.Repeat("x", 200_000),
	}
	rest := make([]byte, 1<<20)
	_, _ = mathrand.NewChaCha8([32]byte{1}).Read(rest)
	echo := lifecycle.Command{
		Name: "echo", Args: append([]string{strconv.Itoa(len(args))}, args...), Stdin: bytes.NewReader(rest),
		Script: `IFS= read -r count
while [ "$count" -gt 0 ]; do
  IFS= read -r arg
  count=$((count - 1))
  printf '%s\n' "$arg"
done
exec cat`,
	}

	out, err := s.newRunner(t).Run(testContext(t), s.asNode(), echo)

	require.NoError(t, err)
	want := strings.Join(args, "\n") + "\n" + string(rest)
	require.True(t, bytes.Equal([]byte(want), out.Stdout), "got %d bytes back that differ from the %d that were sent",
		len(out.Stdout), len(want))
	require.FileExists(t, canary)
	text, err := os.ReadFile(canary)
	require.NoError(t, err)
	require.Equal(t, "alive", string(text))
}

// An ExitError has the status that sshd reports, which is 128+N after signal N.
func TestSSHDExitStatus(t *testing.T) {
	s := startSSHD(t)
	r := s.newRunner(t)

	tests := map[string]struct {
		script     string
		wantStatus int
		wantStderr string
	}{
		"exit":            {script: "echo no >&2; exit 3", wantStatus: 3, wantStderr: "no\n"},
		"missing program": {script: "exec /nonexistent", wantStatus: 127},
		"SIGKILL":         {script: "kill -KILL $$; sleep 10", wantStatus: 137},
		"SIGTERM":         {script: "kill -TERM $$; sleep 10", wantStatus: 143},
		"unused trap":     {script: "trap 'exit 7' HUP; false", wantStatus: 1},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			_, err := r.Run(testContext(t), s.asNode(), lifecycle.Command{Name: "status", Script: tt.script})

			var exit *lifecycle.ExitError
			require.ErrorAs(t, err, &exit)
			require.Equal(t, tt.wantStatus, exit.Status)
			require.Contains(t, exit.Stderr, tt.wantStderr)
			require.Equal(t, lifecycle.Internal, lifecycle.KindOf(err))
		})
	}

	require.Equal(t, 1, s.countLogins(t), "one connection serves all")
}

// The runner does not log in to a host whose key is unknown or wrong. If the host rejects the
// client's key, the error points to authorized_keys.
func TestSSHDTrust(t *testing.T) {
	s := startSSHD(t)
	_, stranger := newKey(t)
	emptyFile := filepath.Join(t.TempDir(), "known_hosts")
	require.NoError(t, os.WriteFile(emptyFile, nil, 0o600))

	tests := map[string]struct {
		change  func(*sshrun.Config)
		pins    []string
		kind    lifecycle.Kind
		wantErr string
	}{
		"wrong key": {
			change:  func(c *sshrun.Config) { c.KnownHosts = s.writeKnownHosts(t, stranger.PublicKey()) },
			kind:    lifecycle.Denied,
			wantErr: "key mismatch",
		},
		"unknown host": {
			change:  func(c *sshrun.Config) { c.KnownHosts = emptyFile },
			kind:    lifecycle.Denied,
			wantErr: "the host is unknown",
		},
		"no file": {
			change:  func(c *sshrun.Config) { c.KnownHosts = emptyFile + "-not" },
			kind:    lifecycle.Denied,
			wantErr: "the host is unknown",
		},
		"wrong pin": {
			change:  func(*sshrun.Config) {},
			pins:    []string{formatPublicKey(stranger.PublicKey())},
			kind:    lifecycle.Denied,
			wantErr: "none of the keys",
		},
		"wrong user": {
			change:  func(c *sshrun.Config) { c.Signers = []ssh.Signer{stranger} },
			kind:    lifecycle.Unauthenticated,
			wantErr: "authorized_keys",
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			cmd := hello
			cmd.HostKeys = tt.pins

			_, err := s.newRunner(t, tt.change).Run(testContext(t), s.asNode(), cmd)

			require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
			require.ErrorContains(t, err, tt.wantErr)
		})
	}

	require.Zero(t, s.countLogins(t))
	require.Zero(t, s.countCommands(t))
	requireHello(t, s.newRunner(t), s)
}

// A reinstalled node has a new host key, which is refused until SetHostKeys saves it. After that,
// the old key is no longer accepted.
func TestSSHDKeepHostKeys(t *testing.T) {
	s := startSSHD(t)
	known := s.writeKnownHosts(t, s.host.PublicKey())
	use := func(c *sshrun.Config) { c.KnownHosts = known }
	r := s.newRunner(t, use)
	requireHello(t, r, s)
	old := s.host.PublicKey()

	s.stop(t)
	s.newHostKey(t)
	s.start(t)
	waitUntil(t, "the lost connection is noticed, and the new key refused", func() bool {
		_, err := r.Run(testContext(t), s.asNode(), hello)
		return lifecycle.KindOf(err) == lifecycle.Denied
	})
	require.Zero(t, s.countCommands(t))

	announced := hello
	announced.HostKeys = []string{formatPublicKey(s.host.PublicKey())}
	_, err := r.Run(testContext(t), s.asNode(), announced)
	require.NoError(t, err, "the plan's own pin comes before the file")

	require.NoError(t, r.SetHostKeys(testContext(t), s.asNode(), announced.HostKeys))
	requireHello(t, r, s)
	requireHello(t, s.newRunner(t, use), s) // another program that reads the file

	announced.HostKeys = []string{formatPublicKey(old)}
	_, err = r.Run(testContext(t), s.asNode(), announced)
	require.Equal(t, lifecycle.Denied, lifecycle.KindOf(err), "%v", err)
	text, err := os.ReadFile(known)
	require.NoError(t, err)
	require.NotContains(t, string(text), strings.Fields(formatPublicKey(old))[1])
}

// signHostKey gives the server a certificate for its host key.
func (s *sshd) signHostKey(t *testing.T, ca ssh.Signer, principal string, until time.Time) {
	t.Helper()
	cert := &ssh.Certificate{
		Key: s.host.PublicKey(), Serial: 1, CertType: ssh.HostCert, KeyId: "itest",
		ValidPrincipals: []string{principal},
		ValidAfter:      uint64(time.Now().Add(-2 * time.Hour).Unix()), ValidBefore: uint64(until.Unix()),
	}
	require.NoError(t, cert.SignCert(rand.Reader, ca))
	s.writeFile(t, "host-cert.pub", formatPublicKey(cert)+"\n")
}

func TestSSHDHostCertificates(t *testing.T) {
	_, ca := newKey(t)
	_, other := newKey(t)
	later := time.Now().Add(time.Hour)

	tests := map[string]struct {
		ca        ssh.Signer
		principal string
		until     time.Time
		kind      lifecycle.Kind
	}{
		"for the name":    {ca, "ncn-w001", later, ""},
		"for the address": {ca, "127.0.0.1", later, ""},
		"another host's":  {ca, "ncn-w002", later, lifecycle.Denied},
		"expired":         {ca, "ncn-w001", time.Now().Add(-time.Hour), lifecycle.Denied},
		"another CA's":    {other, "ncn-w001", later, lifecycle.Denied},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			s := startSSHD(t)
			s.signHostKey(t, tt.ca, tt.principal, tt.until)
			s.writeFile(t, "extra", "HostCertificate "+s.dir+"/host-cert.pub\n")
			s.stop(t)
			s.start(t)
			r := s.newRunner(t, func(c *sshrun.Config) {
				c.KnownHosts = ""
				c.HostCAs = []ssh.PublicKey{ca.PublicKey()}
			})

			_, err := r.Run(testContext(t), s.asNode(), hello)

			require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
		})
	}
}

// Commands share a connection up to Config.MaxSessions, and the rest wait their turn. A server that
// allows fewer gets further connections. Each command waits until that many run at once.
func TestSSHDParallelCommands(t *testing.T) {
	for _, sessions := range []int{4, 8} { // as many as the server has, and more
		t.Run(fmt.Sprint(sessions), func(t *testing.T) {
			s := startSSHD(t, "MaxSessions 4")
			r := s.newRunner(t, func(c *sshrun.Config) { c.MaxSessions = sessions })
			meet := lifecycle.Command{Name: "meet", Script: `set -eu
IFS= read -r dir
IFS= read -r me
IFS= read -r all
: >"$dir/$me"
tries=0
until [ "$(ls "$dir" | wc -l)" -ge "$all" ]; do
  tries=$((tries + 1))
  [ "$tries" -lt 5000 ]
  sleep 0.02
done
echo "$me"`}

			ctx := testContext(t)
			dir := t.TempDir()
			assert.NoError(t, runConcurrently(8, func(i int) error {
				cmd := meet
				cmd.Args = []string{dir, strconv.Itoa(i), strconv.Itoa(sessions)}
				out, err := r.Run(ctx, s.asNode(), cmd)
				if err == nil && string(out.Stdout) != fmt.Sprintln(i) {
					err = fmt.Errorf("command %d printed %q", i, out.Stdout)
				}
				return err
			}))
			assert.NoError(t, runConcurrently(8, func(int) error { // short-lived sessions
				for range 8 {
					if _, err := r.Run(ctx, s.asNode(), hello); err != nil {
						return err
					}
				}
				return nil
			}))

			if sessions == 4 {
				require.Equal(t, 1, s.countLogins(t), "one connection has enough sessions")
			} else {
				require.Greater(t, s.countLogins(t), 1)
			}
			require.Equal(t, 8+8*8, s.countCommands(t))
		})
	}
}

// runConcurrently calls do from n goroutines, and joins their errors.
func runConcurrently(n int, do func(i int) error) error {
	errs := make([]error, n)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { errs[i] = do(i) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// lineWriter sends each complete line to a channel.
type lineWriter struct {
	text bytes.Buffer
	out  chan string
}

func (l *lineWriter) Write(p []byte) (int, error) {
	l.text.Write(p)
	for bytes.IndexByte(l.text.Bytes(), '\n') >= 0 {
		text, _ := l.text.ReadString('\n')
		l.out <- strings.TrimSpace(text)
	}
	return len(p), nil
}

// A connection whose server dies in the middle of a command leaves its outcome unknown. The command
// is not sent again; the next one gets a new connection.
func TestSSHDSessionIsKilled(t *testing.T) {
	s := startSSHD(t)
	r := s.newRunner(t)
	runs := filepath.Join(t.TempDir(), "runs")
	stdin, held := io.Pipe()
	defer held.Close()
	stdout := &lineWriter{out: make(chan string, 1)}
	failed := make(chan error, 1)
	ctx := testContext(t)
	go func() {
		_, err := r.Run(ctx, s.asNode(), lifecycle.Command{
			Name: "held", Args: []string{runs}, Stdin: stdin, Stdout: stdout,
			Script: `IFS= read -r file; echo run >>"$file"; echo $PPID; exec cat`,
		})
		failed <- err
	}()

	var wrapper int
	select {
	case text := <-stdout.out:
		var err error
		wrapper, err = strconv.Atoi(text)
		require.NoError(t, err)
	case err := <-failed:
		t.Fatalf("the command ended early: %v", err)
	}
	session := parentPID(wrapper)
	require.Contains(t, s.listChildren(t), session, "the wrapper's parent is the connection's own process")
	s.killChild(t, session)

	err := waitForError(t, ctx, failed)
	require.Equal(t, lifecycle.Unknown, lifecycle.KindOf(err), "%v", err)

	requireHello(t, r, s)
	text, err := os.ReadFile(runs)
	require.NoError(t, err)
	require.Equal(t, "run\n", string(text))
	require.Equal(t, 2, s.countCommands(t))
	require.Equal(t, 2, s.countLogins(t))
}

func waitForError(t *testing.T, ctx context.Context, failed <-chan error) error {
	t.Helper()
	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
		t.Fatal("the command does not end")
		return nil
	}
}

// A stopped server is Unavailable, even for a Runner that was just connected: nothing was sent.
func TestSSHDStopped(t *testing.T) {
	s := startSSHD(t)
	r := s.newRunner(t)
	requireHello(t, r, s)

	s.stop(t)
	_, err := r.Run(testContext(t), s.asNode(), hello)
	require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "%v", err)
	require.ErrorContains(t, err, "nothing was run")

	s.start(t)
	requireHello(t, r, s)
}

// A context that ends while a command runs leaves its outcome unknown, and the connection in use.
func TestSSHDDeadline(t *testing.T) {
	s := startSSHD(t)
	r := s.newRunner(t)
	requireHello(t, r, s)
	ctx, expire := withManualDeadline(t)
	stdin, held := io.Pipe()
	defer held.Close()

	began := time.Now()
	_, err := r.Run(ctx, s.asNode(), lifecycle.Command{
		Name: "held", Script: "echo runs; exec cat", Stdin: stdin,
		Stdout: &hookWriter{Writer: io.Discard, left: 1, do: expire},
	})

	require.Equal(t, lifecycle.Unknown, lifecycle.KindOf(err), "%v", err)
	require.ErrorIs(t, err, context.DeadlineExceeded)
	requireHello(t, r, s)
	if took := time.Since(began); s.countLogins(t) != 1 {
		require.GreaterOrEqual(t, took, 2*time.Second, "the connection was replaced within sshd's grace period")
	}
}

func TestSSHDStreams(t *testing.T) {
	s := startSSHD(t)
	const size = 64 << 20
	sent, received := sha256.New(), sha256.New()
	counted := &countingWriter{w: received}

	began := time.Now()
	_, err := s.newRunner(t).Run(testContext(t), s.asNode(), lifecycle.Command{
		Name: "stream", Script: "exec cat", Stdout: counted,
		Stdin: io.TeeReader(io.LimitReader(mathrand.NewChaCha8([32]byte{2}), size), sent),
	})

	require.NoError(t, err)
	require.EqualValues(t, size, counted.n)
	require.Equal(t, sent.Sum(nil), received.Sum(nil))
	t.Logf("64 MiB there and back: %.0f MiB/s", 64/time.Since(began).Seconds())
}

type countingWriter struct {
	w io.Writer
	n int64
}

func (c *countingWriter) Write(p []byte) (int, error) {
	c.n += int64(len(p))
	return c.w.Write(p)
}

// The real ssh and the Runner log in with the same files: an encrypted key that ssh-agent holds,
// its certificate, a known_hosts with stray lines and without ports, and a jump host.
func TestSSHDFilesOfOpenSSH(t *testing.T) {
	dir := t.TempDir()
	run := func(name string, args ...string) string {
		cmd := exec.CommandContext(testContext(t), findProgram(t, name, "openssh-server"), args...)
		cmd.Dir = dir
		cmd.Env = append(os.Environ(), "SSH_AUTH_SOCK="+dir+"/agent")
		var stderr strings.Builder
		cmd.Stderr = &stderr
		out, err := cmd.Output()
		require.NoError(t, err, "%s: %s", name, &stderr)
		return string(out)
	}

	run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", "ca")
	run("ssh-keygen", "-q", "-t", "rsa", "-b", "2048", "-N", "", "-f", "id")
	startProcess(t, dir+"/agent.log", findProgram(t, "ssh-agent", "openssh-server"), "-D", "-a", dir+"/agent")
	waitUntil(t, "the agent listens", func() bool {
		log, _ := os.ReadFile(dir + "/agent.log")
		return strings.Contains(string(log), "Agent pid")
	})
	run("ssh-add", "id")
	run("ssh-keygen", "-q", "-p", "-N", "example", "-f", "id")
	run("ssh-keygen", "-q", "-s", "ca", "-I", "itest", "-n", "root", "id.pub")

	jump, node := startSSHD(t, "TrustedUserCAKeys "+dir+"/ca.pub"), startSSHD(t, "TrustedUserCAKeys "+dir+"/ca.pub")
	known := "pdsh@ncn-m001: ncn-w009: ssh exited with exit code 255\nother ssh-ed25519 AAAAC3Nza=192.0.2.9\n" +
		"[127.0.0.1]:" + jump.port + " " + formatPublicKey(jump.host.PublicKey()) + "\r\n" +
		"127.0.0.1 " + formatPublicKey(node.host.PublicKey())
	config := "IdentityFile id\nUserKnownHostsFile known_hosts\nStrictHostKeyChecking yes\nUpdateHostKeys no\n" +
		"BatchMode yes\n"
	require.NoError(t, os.WriteFile(dir+"/known_hosts", []byte(known), 0o600))
	require.NoError(t, os.WriteFile(dir+"/config", []byte(config), 0o600))

	require.Equal(t, "hello\n",
		run("ssh", "-F", "config", "-J", "root@127.0.0.1:"+jump.port, "-p", node.port, "root@127.0.0.1", hello.Script))
	requireHello(t, node.newRunner(t, func(c *sshrun.Config) {
		*c = sshrun.Config{
			KeyFile: dir + "/id", AgentSocket: dir + "/agent", KnownHosts: dir + "/known_hosts",
			ProxyJump: "127.0.0.1:" + jump.port,
		}
	}), node)
	waitUntil(t, "both logins went through the jump host", func() bool { return jump.countLogins(t) == 2 })
}
