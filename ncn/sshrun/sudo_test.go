package sshrun_test

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/envelope"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

// sudoHost imitates sudo 1.9.16 and sudo-rs 0.2.5, which internal/test/sudotest runs.
type sudoHost struct {
	password            string // empty for NOPASSWD
	isSudoRS, isBooting bool
	isMissing           bool
	hang                time.Duration // after it has read a password
}

// sudoFleet is ten hosts with one account, on a fake clock.
type sudoFleet struct {
	t      *testing.T
	runner *sshrun.Runner
	nodes  []lifecycle.Node

	mu        sync.Mutex
	hosts     []sudoHost
	given     map[string]string // the runner's passwords, by node; "" is for all others
	lookupErr error
	failures  int // as pam_faillock counts them
	received  int // passwords
}

func onSudoFleet(t *testing.T, host sudoHost, given string, test func(*testing.T, *sudoFleet)) {
	synctest.Test(t, func(t *testing.T) {
		f := &sudoFleet{t: t, given: map[string]string{"": given}}
		servers := map[string]*testServer{}
		for i := range 10 {
			s := &testServer{addr: fmt.Sprintf("10.0.0.%d:22", i)}
			s.login = func(ch ssh.Channel, commandLine string) int { return f.logIn(i, ch, commandLine) }
			s.applyDefaults(t)
			t.Cleanup(func() { s.closeAllConns(); s.wg.Wait() })
			servers[s.addr] = s
			f.hosts = append(f.hosts, host)
			f.nodes = append(f.nodes, lifecycle.Node{Name: fmt.Sprint("web", i), Addr: s.addr})
		}
		f.runner = servers[f.nodes[0].Addr].newRunner(t, func(c *sshrun.Config) {
			c.User, c.Sudo, c.SudoPassword = "ops", true, f.lookUp
			c.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
				return servers[address].dialInMemory(ctx, network, address)
			}
		})
		for _, n := range f.nodes {
			keys := []string{authorizedKeyLine(keyFromSeed(t, "host"))}
			require.NoError(t, f.runner.SetHostKeys(t.Context(), n, keys))
		}
		test(t, f)
	})
}

func (f *sudoFleet) locked(do func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	do()
}

func (f *sudoFleet) lookUp(_ context.Context, node string) (lifecycle.Secret, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if password := cmp.Or(f.given[node], f.given[""]); password != "" {
		return lifecycle.NewSecret(password), f.lookupErr
	}
	return lifecycle.Secret{}, f.lookupErr
}

func (f *sudoFleet) logIn(i int, ch ssh.Channel, commandLine string) (status int) {
	var host sudoHost
	f.locked(func() { host = f.hosts[i] })
	in := bufio.NewReader(ch)
	usesSudo := strings.HasPrefix(commandLine, "sudo ")
	if usesSudo && host.isMissing {
		fmt.Fprintln(ch.Stderr(), "sh: 1: sudo: not found")
		return 127
	}
	if usesSudo && !f.authenticate(host, strings.HasPrefix(commandLine, "sudo -n"), in, ch.Stderr()) {
		return 1
	}
	if strings.Contains(commandLine, "%%root") {
		fmt.Fprint(ch.Stderr(), "[lifecycle%root]")
	}

	id, err := envelope.ReadHeader(in)
	if err != nil {
		return 1
	}
	control := &sessionControl{ch: ch, id: id}
	control.printOnBothStreams(id.Marker())
	_, _ = io.Copy(ch, in)
	if !usesSudo && host.isSudoRS {
		fmt.Fprintln(ch, "sudo-rs")
	}
	if !usesSudo && host.isBooting {
		fmt.Fprintln(ch, "starting")
	}
	control.printOnBothStreams(id.Trailer(0))
	return 0
}

func (f *sudoFleet) authenticate(host sudoHost, mayNotAsk bool, in *bufio.Reader, stderr io.Writer) bool {
	fail := func() {
		f.locked(func() { f.failures++ })
		time.Sleep(2 * time.Second) // pam_unix's delay
	}
	switch {
	case host.password == "":
		return true
	case mayNotAsk && host.isSudoRS:
		fail()
		return false
	case mayNotAsk:
		fmt.Fprintln(stderr, "sudo-rs is not installed") // the text must not matter
		return false
	}

	for {
		_, _ = io.WriteString(stderr, "[lifecycle%password]")
		line, err := in.ReadString('\n')
		if err != nil {
			return false
		}
		f.locked(func() { f.received++ })
		time.Sleep(host.hang)
		if line == host.password+"\n" && !host.isBooting {
			return true
		}
		fail()
		fmt.Fprint(stderr, "Sorry, not ", line) // the real ones do not echo, but a wrapper may
	}
}

func (f *sudoFleet) run(ctx context.Context, i int) error {
	out, err := f.runner.Run(ctx, f.nodes[i], newCommand("cat", "argument"))
	if err == nil && string(out.Stdout) != "argument\n" {
		return fmt.Errorf("the script's input was %q", out.Stdout)
	}
	return err
}

func (f *sudoFleet) runOnAll(ctx context.Context) []error {
	errs := make([]error, len(f.nodes))
	var commands sync.WaitGroup
	for i := range errs {
		commands.Go(func() { errs[i] = f.run(ctx, i) })
	}
	commands.Wait()
	return errs
}

func (f *sudoFleet) requireAllRefused(ctx context.Context, wantFailures int) {
	f.t.Helper()
	for _, err := range f.runOnAll(ctx) {
		require.ErrorIs(f.t, err, lifecycle.ErrSudoRefused)
		require.Equal(f.t, lifecycle.Unauthenticated, lifecycle.KindOf(err))
		require.NotContains(f.t, err.Error(), "hunter")
		option, _ := errors.AsType[*lifecycle.OptionError](err)
		require.Equal(f.t, []string{"Config.SudoPassword"}, option.Options)
	}
	require.Equal(f.t, wantFailures, f.failures)
}

func (f *sudoFleet) requireAllRun(ctx context.Context) {
	f.t.Helper()
	require.NoError(f.t, errors.Join(f.runOnAll(ctx)...))
}

func (f *sudoFleet) setPasswordOfHosts(password string) {
	f.locked(func() {
		for i := range f.hosts {
			f.hosts[i].password = password
		}
	})
}

func TestEachJobFailsSudoOnce(t *testing.T) {
	tests := map[string]struct {
		host  sudoHost
		given string
	}{
		"wrong":                  {sudoHost{password: "right"}, "hunter2"},
		"forgotten with sudo-rs": {sudoHost{password: "right", isSudoRS: true}, ""},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			onSudoFleet(t, tt.host, tt.given, func(t *testing.T, f *sudoFleet) {
				began := time.Now()
				first := jobscope.WithExecution(t.Context())
				f.requireAllRefused(first, 1)
				require.Equal(t, 2*time.Second, time.Since(began), "only PAM's delay")

				time.Sleep(time.Hour)
				f.requireAllRefused(first, 1)

				second := jobscope.WithExecution(t.Context())
				f.requireAllRefused(second, 2)

				f.locked(func() { f.given[""] = "right" })
				f.requireAllRun(second)
			})
		})
	}
}

func TestSudoFailureOutsideAJob(t *testing.T) {
	onSudoFleet(t, sudoHost{password: "right"}, "hunter2", func(t *testing.T, f *sudoFleet) {
		f.requireAllRefused(t.Context(), 1)
		time.Sleep(14 * time.Minute)
		f.requireAllRefused(t.Context(), 1)
		time.Sleep(time.Minute)
		f.requireAllRefused(t.Context(), 2)

		f.requireAllRefused(jobscope.WithExecution(t.Context()), 2) // its preview has used up its attempt

		f.setPasswordOfHosts("hunter2")
		f.requireAllRun(jobscope.WithExecution(t.Context()))
		f.requireAllRun(t.Context())
	})
}

func TestSudoPasswordIsChangedDuringAJob(t *testing.T) {
	onSudoFleet(t, sudoHost{password: "hunter2"}, "hunter2", func(t *testing.T, f *sudoFleet) {
		ctx := jobscope.WithExecution(t.Context())
		f.requireAllRun(ctx)

		f.setPasswordOfHosts("new")

		f.requireAllRefused(ctx, 1)
	})
}

// That is what happens when sudo's cached credentials expire.
func TestSudoBeginsToAskForAWrongPassword(t *testing.T) {
	onSudoFleet(t, sudoHost{}, "hunter2", func(t *testing.T, f *sudoFleet) {
		f.requireAllRun(t.Context())
		require.Zero(t, f.received)

		f.setPasswordOfHosts("new")

		f.requireAllRefused(t.Context(), 1)
	})
}

func TestSudoPasswordForEachNode(t *testing.T) {
	onSudoFleet(t, sudoHost{password: "right"}, "", func(t *testing.T, f *sudoFleet) {
		for i, n := range f.nodes {
			f.given[n.Name] = fmt.Sprint("hunter", i)
		}
		f.requireAllRefused(t.Context(), 1)

		for i, n := range f.nodes {
			f.locked(func() { f.given[n.Name], f.hosts[i].password = n.Addr, n.Addr })
		}
		f.requireAllRun(t.Context())
	})
}

func TestRefusalOfSudoWithoutAPassword(t *testing.T) {
	for name, isSudoRS := range map[string]bool{"sudo": false, "sudo-rs": true} {
		t.Run(name, func(t *testing.T) {
			onSudoFleet(t, sudoHost{isSudoRS: isSudoRS}, "", func(t *testing.T, f *sudoFleet) {
				f.hosts[1].password = "needed"
				ctx := jobscope.WithExecution(t.Context())
				require.NoError(t, f.run(ctx, 0))

				require.ErrorContains(t, f.run(ctx, 1), "sudo on web1 did not run the command without a password")

				require.NoError(t, f.run(ctx, 0), "it has accepted sudo -n")
				require.Equal(t, isSudoRS, f.run(ctx, 2) != nil)
				require.NoError(t, f.run(jobscope.WithExecution(t.Context()), 2))
			})
		})
	}
}

func TestMissingSudoIsNotBlamedOnThePassword(t *testing.T) {
	for name, given := range map[string]string{"without a password": "", "with a password": "right"} {
		t.Run(name, func(t *testing.T) {
			onSudoFleet(t, sudoHost{isMissing: true}, given, func(t *testing.T, f *sudoFleet) {
				err := f.run(t.Context(), 0)

				require.ErrorContains(t, err, "install it, or log in as root")
				require.NotErrorAs(t, err, new(*lifecycle.OptionError))
			})
		})
	}
}

func TestSudoIsNotTriedWhileTheNodeBoots(t *testing.T) {
	onSudoFleet(t, sudoHost{password: "right", isBooting: true}, "right", func(t *testing.T, f *sudoFleet) {
		err := f.run(t.Context(), 0)
		require.ErrorIs(t, err, lifecycle.Unauthenticated)
		require.NotErrorIs(t, err, lifecycle.ErrSudoRefused)

		f.locked(func() { f.hosts[0].isBooting = false })

		require.NoError(t, f.run(t.Context(), 0))
		require.Zero(t, f.failures)
	})
}

func TestHungSudoOnlyDelaysOtherNodes(t *testing.T) {
	onSudoFleet(t, sudoHost{password: "right"}, "right", func(t *testing.T, f *sudoFleet) {
		f.hosts[0].hang = time.Minute
		hung := make(chan error)
		go func() { hung <- f.run(t.Context(), 0) }()
		synctest.Wait()
		began := time.Now()
		brief, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		require.ErrorIs(t, f.run(brief, 1), lifecycle.ErrRelayFailed, "the node must not count as down")
		require.NoError(t, f.run(t.Context(), 1))

		require.Equal(t, 10*time.Second, time.Since(began))
		require.NoError(t, <-hung)
	})
}

func TestSudoFailureCountsAfterItsCommandHasTimedOut(t *testing.T) {
	onSudoFleet(t, sudoHost{password: "right"}, "hunter2", func(t *testing.T, f *sudoFleet) {
		brief, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		require.ErrorIs(t, f.run(brief, 0), lifecycle.Unknown)

		f.requireAllRefused(t.Context(), 1)
	})
}

func TestUnknownHostGetsNoSudoPassword(t *testing.T) {
	onSudoFleet(t, sudoHost{password: "right"}, "right", func(t *testing.T, f *sudoFleet) {
		cmd := lifecycle.Command{Name: "test", Script: ":", AcceptUnknownHost: true}

		_, err := f.runner.Run(t.Context(), f.nodes[0], cmd)

		require.ErrorIs(t, err, lifecycle.Unauthenticated)
		require.Zero(t, f.received)
	})
}

func TestUnusableSudoPasswordMattersOnlyIfItIsNeeded(t *testing.T) {
	tests := map[string]struct {
		given     string
		lookupErr error
	}{
		"line break":      {given: "one\ntwo"},
		"unreadable file": {lookupErr: lifecycle.Denied.Errorf("unreadable file")},
	}
	for cause, tt := range tests {
		t.Run(cause, func(t *testing.T) {
			onSudoFleet(t, sudoHost{}, tt.given, func(t *testing.T, f *sudoFleet) {
				f.lookupErr, f.hosts[1].password = tt.lookupErr, "needed"

				require.NoError(t, f.run(t.Context(), 0))
				require.ErrorContains(t, f.run(t.Context(), 1), cause)
				require.Zero(t, f.received)
			})
		})
	}
}

func TestRootSkipsSudo(t *testing.T) {
	s := serveProfile(t, `sudo() { exit 1; }; eval "$1"`)
	r := s.newRunner(t, func(c *sshrun.Config) { c.User, c.Sudo = "root", true })

	_, err := r.Run(contextWithDeadline(t), s.asNode(), newCommand("true"))

	require.NoError(t, err)
}

func TestSudoPasswordWithATracingLoginShell(t *testing.T) {
	bin := t.TempDir()
	const sudo = "#!/bin/sh\n" + `[ "$1" = -S ] && printf "$3" >&2 && read -r p && [ "$p" = right ] && shift 4 && "$@"`
	require.NoError(t, os.WriteFile(filepath.Join(bin, "sudo"), []byte(sudo), 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(bin, "systemctl"), nil, 0o700)) // this machine may be booting
	s := serveProfile(t, "PATH="+bin+`:$PATH; set -x; eval "$1"`)
	r := s.newRunner(t, func(c *sshrun.Config) {
		c.User, c.Sudo = "ops", true
		c.SudoPassword = func(context.Context, string) (lifecycle.Secret, error) {
			return lifecycle.NewSecret("right"), nil
		}
	})

	out, err := r.Run(contextWithDeadline(t), s.asNode(), newCommand("cat", "argument"))

	require.NoError(t, err)
	require.Equal(t, "argument\n", string(out.Stdout))
}
