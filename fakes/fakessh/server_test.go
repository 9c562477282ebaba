package fakessh_test

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakessh"
	"github.com/ncnkit/lifecycle/internal/fakemodel/wirelog"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
	"github.com/ncnkit/lifecycle/power"
)

func TestServeNeedsACluster(t *testing.T) {
	_, err := fakessh.Serve(fakessh.Config{})
	require.ErrorIs(t, err, lifecycle.Invalid)
}

func TestServeClosesWhatItOpenedWhenAnAddressIsTaken(t *testing.T) {
	f := newSSHFixture(t, fakes.Layout{Workers: 1})

	_, err := fakessh.Serve(fakessh.Config{Cluster: f.cluster, Addr: f.server.Addrs()["ncn-w001"]})

	require.ErrorIs(t, err, lifecycle.Unavailable)
}

func TestEvents(t *testing.T) {
	f := newSSHFixture(t, fakes.Layout{Workers: 1})

	_, err := f.runScript(t, "cat; echo 12 >&2; exit 3", "four")
	require.Error(t, err)
	require.NoError(t, f.exec.Close())
	require.Eventually(t, func() bool {
		events := f.recordedEvents()
		return events[len(events)-1].Type == wirelog.SSHClosed
	}, time.Minute, time.Millisecond)

	events := f.recordedEvents()
	var types []wirelog.SSHEventType
	for _, e := range events {
		types = append(types, e.Type)
		require.Equal(t, "ncn-w001", e.Node)
		require.NotEmpty(t, e.Remote)
	}
	require.Equal(t, []wirelog.SSHEventType{
		wirelog.SSHConnected, wirelog.SSHAuth, wirelog.SSHExec, wirelog.SSHExit, wirelog.SSHClosed,
	}, types)
	require.Equal(t, ssh.FingerprintSHA256(newTestSigner(t, "us").PublicKey()), events[1].Key)
	require.True(t, events[1].Accepted)
	require.Equal(t, "root", events[1].User)

	exit := events[3]
	require.Equal(t, fmt.Sprintf("%x", sha256.Sum256([]byte("cat; echo 12 >&2; exit 3"))), exit.Sum)
	require.EqualValues(t, len("four\n"), exit.In)
	require.EqualValues(t, len("four\n"), exit.Out)
	require.EqualValues(t, len("12\n"), exit.Err)
	require.Equal(t, 3, exit.Status)
}

func TestUnknownKeyIsRefused(t *testing.T) {
	f := newSSHFixture(t, fakes.Layout{Workers: 1})
	r := sshrun.New(sshrun.Config{Signers: []ssh.Signer{newTestSigner(t, "stranger")}, Timeout: time.Minute})
	defer func() { require.NoError(t, r.Close()) }()
	cmd := lifecycle.Command{
		Name: "x", Script: "touch", HostKeys: []string{hostKeyLine(t, f.cluster.Machine("ncn-w001"))},
	}

	_, err := r.Run(contextWithTimeout(t), f.node("ncn-w001"), cmd)

	require.ErrorIs(t, err, lifecycle.Unauthenticated)
	for _, e := range f.recordedEvents() {
		require.NotEqual(t, wirelog.SSHExec, e.Type)
		require.False(t, e.Accepted)
	}
}

func TestFaults(t *testing.T) {
	const touch = "echo x >/tmp/effect; echo out"
	effect := func(f *sshFixture) bool {
		_, err := f.cluster.Machine("ncn-w001").Stat("/tmp/effect")
		return err == nil
	}
	on := fakes.Exec.On("ncn-w001")

	tests := map[string]struct {
		inject  func(c *fakes.Cluster)
		kind    lifecycle.Kind
		effect  bool
		stdout  string
		unfired int // faults that no call has matched
	}{
		"lost reply": {
			inject: func(c *fakes.Cluster) { c.LoseReply(on) },
			kind:   lifecycle.Unknown,
			effect: true,
			stdout: "out\n",
		},
		"unavailable": {
			inject: func(c *fakes.Cluster) { c.Fail(on, lifecycle.Unavailable) },
			kind:   lifecycle.Unavailable,
			effect: false,
		},
		"unknown": {
			inject: func(c *fakes.Cluster) { c.Fail(on, lifecycle.Unknown) },
			kind:   lifecycle.Unknown,
			effect: false,
		},
		"refused": {
			inject: func(c *fakes.Cluster) { c.Fail(on, lifecycle.Precondition) },
			kind:   lifecycle.Internal,
			effect: false,
		},
		"ignored": {inject: func(c *fakes.Cluster) { c.Ignore(on) }, effect: false},
		"slow": {
			inject: func(c *fakes.Cluster) { c.Slow(on, 20*time.Millisecond) },
			effect: true,
			stdout: "out\n",
		},
		"crash": {
			inject: func(c *fakes.Cluster) { c.Crash(on) },
			kind:   lifecycle.Unknown,
			effect: true,
			stdout: "out\n",
		},
		"late is refused": {
			inject: func(c *fakes.Cluster) { c.DelayEffect(on, time.Millisecond) },
			kind:   lifecycle.Internal,
			effect: false,
		},
		"another host": {
			inject:  func(c *fakes.Cluster) { c.LoseReply(fakes.Exec.On("ncn-w002")) },
			effect:  true,
			stdout:  "out\n",
			unfired: 1,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			f := newSSHFixture(t, fakes.Layout{Workers: 2})
			tt.inject(f.cluster)

			res, err := f.runScript(t, touch)

			require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
			require.Equal(t, tt.effect, effect(f))
			require.Equal(t, tt.stdout, string(res.Stdout))
			require.Len(t, f.cluster.UnfiredFaults(), tt.unfired)
		})
	}
}

func TestAHangingCommandEndsWithItsCaller(t *testing.T) {
	f := newSSHFixture(t, fakes.Layout{Workers: 1})
	f.cluster.Hang(fakes.Exec.On("ncn-w001"))
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		for len(f.cluster.UnfiredFaults()) > 0 {
			time.Sleep(time.Millisecond)
		}
		cancel()
	}()

	_, err := f.exec.Run(ctx, f.node("ncn-w001"), lifecycle.Command{Name: "x", Script: "echo x"})
	require.ErrorIs(t, err, lifecycle.Unknown)
	require.ErrorIs(t, err, context.Canceled)

	_, err = f.runScript(t, "echo fine")
	require.NoError(t, err)
}

func TestFaultMatchesCommandByName(t *testing.T) {
	f := newSSHFixture(t, fakes.Layout{Workers: 1})
	f.cluster.LoseReply(fakes.Exec.Command("ncn.inspect"))

	require.Empty(t, runNamedCommand(t, f.exec, f.node("ncn-w001"), "ncn.disks", "").Kind)
	require.Equal(t, lifecycle.Unknown, runNamedCommand(t, f.exec, f.node("ncn-w001"), "ncn.inspect", "").Kind)
	require.Empty(t, runNamedCommand(t, f.exec, f.node("ncn-w001"), "ncn.inspect", "").Kind)
}

func TestPowerLoss(t *testing.T) {
	f := newSSHFixture(t, fakes.Layout{
		Workers: 1, POST: 20 * time.Millisecond, Boot: 20 * time.Millisecond, PowerDelay: time.Millisecond,
	})
	m := f.cluster.Machine("ncn-w001")

	// Start one command that keeps its session open, and one that runs in the background.
	started, kept := make(chan struct{}), make(chan error, 1)
	go func() {
		_, err := f.exec.Run(contextWithTimeout(t), f.node("ncn-w001"), lifecycle.Command{
			Name:   "long",
			Script: "echo started; cat; echo never >/tmp/after",
			Stdin:  blockingReader{t.Context()},
			Stdout: &signalWriter{ch: started},
		})
		kept <- err
	}()
	<-started
	_, err := f.runScript(t, "echo 'cat </tmp/fifo; sleep 1; while true; do sleep 1; done' >/tmp/daemon; setsid sh "+
		"/tmp/daemon </dev/null >/tmp/log 2>&1 &")
	require.NoError(t, err)

	bmc := power.BMC{Name: "x", Host: "x3000c0s1b0"}
	require.NoError(t, f.cluster.Power().Do(fakes.AllowUnsafe(t.Context()), bmc, power.ActionOff))
	require.ErrorIs(t, <-kept, lifecycle.Unknown)
	_, err = f.runScript(t, "echo x")
	require.ErrorIs(t, err, lifecycle.Unavailable)
	require.Contains(t, eventTypes(f), wirelog.SSHRefused)

	require.NoError(t, f.cluster.Power().Do(t.Context(), bmc, power.ActionOn))
	require.Eventually(t, m.IsUp, time.Minute, time.Millisecond)
	res, err := f.runScript(t, "[ -e /tmp/after ] || echo clean")
	require.NoError(t, err)
	require.Equal(t, "clean\n", string(res.Stdout))
}

func eventTypes(f *sshFixture) (all []wirelog.SSHEventType) {
	for _, e := range f.recordedEvents() {
		all = append(all, e.Type)
	}
	return all
}

// blockingReader is an input that does not end before its context.
type blockingReader struct{ ctx context.Context }

func (r blockingReader) Read([]byte) (int, error) { <-r.ctx.Done(); return 0, io.EOF }

// signalWriter closes its channel on the first write.
type signalWriter struct {
	once sync.Once
	ch   chan struct{}
}

func (w *signalWriter) Write(p []byte) (int, error) {
	w.once.Do(func() { close(w.ch) })
	return len(p), nil
}

// A process keeps running after its connection closes. wipe-start.sh relies on that.
func TestAProcessOutlivesItsConnection(t *testing.T) {
	f := newSSHFixture(t, fakes.Layout{Workers: 1})
	_, err := f.runScript(t, "echo 'while ! [ -e /tmp/go ]; do sleep 0.001; done; echo $$ >/tmp/pid; while ! [ -e "+
		"/tmp/stop ]; do sleep 0.001; done; echo over >/tmp/over' >/tmp/d\n"+
		"setsid sh /tmp/d </dev/null >/tmp/log 2>&1 &\necho started")
	require.NoError(t, err)
	require.NoError(t, f.exec.Close())

	other := newClient(t, f)
	run := func(script string) string {
		res, err := other.Run(contextWithTimeout(t), f.node("ncn-w001"),
			lifecycle.Command{Name: "x", Script: script})
		require.NoError(t, err)
		return string(res.Stdout)
	}

	run("echo >/tmp/go")
	require.Equal(t, "alive\n",
		run("while ! [ -s /tmp/pid ]; do sleep 0.001; done; kill -0 $(cat /tmp/pid) && echo alive"))

	run("echo >/tmp/stop")
	require.Equal(t, "over\ngone\n",
		run("while kill -0 $(cat /tmp/pid) 2>/dev/null; do sleep 0.001; done; cat /tmp/over; echo gone"))
}

func newClient(t *testing.T, f *sshFixture) *sshrun.Runner {
	t.Helper()
	r := sshrun.New(sshrun.Config{
		Signers: []ssh.Signer{newTestSigner(t, "us")}, KnownHosts: t.TempDir() + "/known_hosts", Timeout: time.Minute,
	})
	t.Cleanup(func() { require.NoError(t, r.Close()) })
	for _, m := range f.cluster.Machines() {
		require.NoError(t, r.SetHostKeys(t.Context(), f.node(m.Name()), []string{hostKeyLine(t, m)}))
	}
	return r
}

// When an address is reused, the other machine responds, with its own host key and name.
func TestARouteLeadsToTheOtherMachine(t *testing.T) {
	f := newSSHFixture(t, fakes.Layout{Workers: 2})
	f.cluster.Misroute("ncn-w001", "ncn-w002")

	_, err := f.runScript(t, "hostname")
	require.ErrorIs(t, err, lifecycle.Denied)

	otherKey := hostKeyLine(t, f.cluster.Machine("ncn-w002"))
	cmd := lifecycle.Command{Name: "x", Script: "hostname", HostKeys: []string{otherKey}}
	res, err := f.exec.Run(contextWithTimeout(t), f.node("ncn-w001"), cmd)
	require.NoError(t, err)
	require.Equal(t, "ncn-w002\n", string(res.Stdout))
}

// Hostile arguments never change the command text that the server receives, for any script.
func TestCommandTextsAreConstant(t *testing.T) {
	f := newSSHFixture(t, fakes.Layout{Workers: 1})
	known := map[string]bool{}
	for _, text := range allScripts() {
		known[fmt.Sprintf("%x", sha256.Sum256([]byte(text)))] = true
	}
	before := f.cluster.Machine("ncn-w001").ListPathsUnder("/")

	hostile := []string{
		"; rm -rf /", "$(rm -rf /)", "`rm -rf /`", `"; rm -rf / #`, `'; rm -rf / #`, "-oProxyCommand=x", "*", "~",
		"日本語\u202e", strings.Repeat("a", 300), "a b\tc", `\`, "$IFS", "",
	}
	for _, arg := range hostile {
		for name, prefix := range map[string]string{"ncn.checksums": "absent - ", "ncn.backup": "absent "} {
			result := runNamedCommand(t, f.exec, f.node("ncn-w001"), name, "", withCountPrefix(arg+"x")...)
			require.Empty(t, result.Kind, result.Stderr)
			require.Contains(t, result.Stdout+result.Stderr, prefix+arg+"x\n")
		}

		result := runNamedCommand(t, f.exec, f.node("ncn-w001"), "ncn.wipe-status", "", arg+"x", identityFile)
		require.Empty(t, result.Kind)
	}

	require.Equal(t, before, f.cluster.Machine("ncn-w001").ListPathsUnder("/"))
	for _, e := range f.recordedEvents() {
		if e.Type == wirelog.SSHExec {
			require.True(t, known[e.Sum], "%s is not one of the scripts", e.FirstLine)
		}
	}
}

func TestSessionsAreCapped(t *testing.T) {
	f := newSSHFixture(t, fakes.Layout{Workers: 1})
	signer := newTestSigner(t, "us")
	client, err := ssh.Dial("tcp", f.server.Addrs()["ncn-w001"], &ssh.ClientConfig{
		User: "root", Auth: []ssh.AuthMethod{ssh.PublicKeys(signer)}, HostKeyCallback: ssh.InsecureIgnoreHostKey()})
	require.NoError(t, err)
	defer func() { _ = client.Close() }()

	const maxSessions = 10 // as in OpenSSH
	for range maxSessions {
		s, err := client.NewSession()
		require.NoError(t, err)
		require.Error(t, s.Setenv("X", "y"))
		require.Error(t, s.Shell())
	}

	_, err = client.NewSession()
	var refused *ssh.OpenChannelError
	require.ErrorAs(t, err, &refused)

	_, _, err = client.OpenChannel("direct-tcpip", nil)
	require.ErrorAs(t, err, &refused)
}

func TestALongStreamArrivesWhole(t *testing.T) {
	f := newSSHFixture(t, fakes.Layout{Workers: 1})
	const size = 64 << 20
	sent, received := sha256.New(), sha256.New()
	block := make([]byte, 1<<20)
	for i := range block {
		block[i] = byte(i * i >> 7)
	}
	input := func() io.Reader {
		return io.LimitReader(repeatingReader{block}, size)
	}
	_, err := io.Copy(sent, input())
	require.NoError(t, err)

	_, err = f.exec.Run(contextWithTimeout(t), f.node("ncn-w001"),
		lifecycle.Command{Name: "x", Script: "cat", Stdin: input(), Stdout: received})
	require.NoError(t, err)
	require.Equal(t, sent.Sum(nil), received.Sum(nil))

	res, err := f.exec.Run(contextWithTimeout(t), f.node("ncn-w001"),
		lifecycle.Command{Name: "x", Script: "cat >/tmp/big; sha256sum </tmp/big", Stdin: input()})
	require.NoError(t, err)
	require.Equal(t, fmt.Sprintf("%x  -\n", sent.Sum(nil)), string(res.Stdout))
}

// repeatingReader is an endless input.
type repeatingReader struct{ block []byte }

func (r repeatingReader) Read(p []byte) (int, error) { return copy(p, r.block), nil }

func TestShutdownOfAnUndrainedNodeIsReported(t *testing.T) {
	for _, script := range []string{"systemctl reboot", "systemctl poweroff"} {
		t.Run(script, func(t *testing.T) {
			f := newSSHFixture(t, fakes.Layout{Workers: 3})

			_, err := f.runScript(t, script)

			require.NoError(t, err)
			violations := f.cluster.Check()
			require.Len(t, violations, 1, script)
			require.Equal(t, "I15", violations[0].Invariant)
		})
	}
}

func TestSystemctlCausesDowntime(t *testing.T) {
	tests := map[string]struct{ wasDown, isDown bool }{
		"systemctl start nginx":                              {},
		"systemctl restart cron":                             {},
		"systemctl restart nginx":                            {wasDown: true},
		"systemctl stop nginx; systemctl start nginx":        {wasDown: true},
		"systemctl stop nginx; systemctl enable --now nginx": {wasDown: true},
		"systemctl stop -- cron nginx.service":               {wasDown: true, isDown: true},
		"systemctl disable --now nginx":                      {wasDown: true, isDown: true},
	}
	for script, tt := range tests {
		t.Run(script, func(t *testing.T) {
			f := newSSHFixture(t, fakes.Layout{Workers: 1})
			m := f.cluster.Machine("ncn-w001")
			m.SetUnit("nginx.service", fakes.Unit{})

			_, err := f.runScript(t, script)

			require.NoError(t, err)
			failure := &lastFailure{TB: t}
			m.AssertNoDowntime(failure, "nginx")
			require.Equal(t, tt.wasDown, failure.text != "", failure.text)
			require.Equal(t, tt.isDown, strings.Contains(failure.text, "still down"), failure.text)
		})
	}
}

// lastFailure records the failure of an assertion that is expected to fail.
type lastFailure struct {
	fakes.TB
	text string
}

func (l *lastFailure) Errorf(format string, args ...any) { l.text = fmt.Sprintf(format, args...) }
