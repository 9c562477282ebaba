package fakessh_test

import (
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakessh"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
	"github.com/ncnkit/lifecycle/internal/fakemodel/wirelog"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/csm"
	"github.com/ncnkit/lifecycle/ncn/kubeadm"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

const identityFile = "/etc/cray/xname"

// sshFixture is a cluster with its SSH server, and a client that knows the host keys.
type sshFixture struct {
	cluster *fakes.Cluster
	server  *fakessh.Server
	exec    *sshrun.Runner

	mu     sync.Mutex
	events []wirelog.SSHEvent
}

func (f *sshFixture) node(name string) lifecycle.Node {
	return lifecycle.Node{Name: name, Addr: f.server.Addrs()[name]}
}

func (f *sshFixture) recordedEvents() []wirelog.SSHEvent {
	f.mu.Lock()
	defer f.mu.Unlock()
	return append([]wirelog.SSHEvent(nil), f.events...)
}

// runScript runs a script on ncn-w001.
func (f *sshFixture) runScript(t *testing.T, script string, args ...string) (lifecycle.Result, error) {
	t.Helper()
	return f.exec.Run(contextWithTimeout(t), f.node("ncn-w001"),
		lifecycle.Command{Name: "test", Script: script, Args: args})
}

// commandResult is the outcome of a command, in a form that can be compared.
type commandResult struct {
	Stdout, Stderr string
	Kind           lifecycle.Kind
	Status         int
}

// runNamedCommand runs one of allScripts. A connection error shows in the result's Kind.
func runNamedCommand(
	t *testing.T, r lifecycle.Runner, node lifecycle.Node, name, stdin string, args ...string,
) commandResult {
	t.Helper()
	cmd := lifecycle.Command{Name: name, Script: allScripts()[name], Args: args}
	if stdin != "" {
		cmd.Stdin = strings.NewReader(stdin)
	}

	res, err := r.Run(contextWithTimeout(t), node, cmd)

	result := commandResult{Stdout: string(res.Stdout), Stderr: string(res.Stderr), Kind: lifecycle.KindOf(err)}
	// The clock may tick between two commands whose results are compared.
	result.Stdout = regexp.MustCompile(`(?m)^uptime \d+$`).ReplaceAllString(result.Stdout, "uptime N")
	if exit, ok := errors.AsType[*lifecycle.ExitError](err); ok {
		result.Status = exit.Status
	}
	return result
}

// runToExit is runNamedCommand for a script that must run to its end, with any exit status.
func (f *sshFixture) runToExit(
	t *testing.T, r lifecycle.Runner, node, name string, stdin []byte, args ...string,
) commandResult {
	t.Helper()
	result := runNamedCommand(t, r, f.node(node), name, string(stdin), args...)
	if result.Status == 0 {
		require.Empty(t, result.Kind)
	}
	return result
}

// exitStatusOf returns a command's exit status, and fails the test for any other error.
func exitStatusOf(t *testing.T, err error) int {
	t.Helper()
	if exit, ok := errors.AsType[*lifecycle.ExitError](err); ok {
		return exit.Status
	}
	require.NoError(t, err)
	return 0
}

// withCountPrefix prepends the list's length, as the scripts expect.
func withCountPrefix(list ...string) []string {
	return append([]string{fmt.Sprint(len(list))}, list...)
}

func contextWithTimeout(t *testing.T) context.Context {
	c, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	return c
}

func newTestSigner(t *testing.T, seed string) ssh.Signer {
	t.Helper()
	sum := sha256.Sum256([]byte(seed))
	s, err := ssh.NewSignerFromKey(ed25519.NewKeyFromSeed(sum[:]))
	require.NoError(t, err)
	return s
}

func hostKeyLine(t *testing.T, m *fakes.Machine) string {
	t.Helper()
	key, err := ssh.NewPublicKey(m.HostKey().Public())
	require.NoError(t, err)
	return key.Type() + " " + base64.StdEncoding.EncodeToString(key.Marshal())
}

func newSSHFixture(t *testing.T, layout fakes.Layout) *sshFixture {
	t.Helper()
	f := &sshFixture{cluster: fakes.New(layout)}
	signer := newTestSigner(t, "us")
	names := map[string]string{}
	for name, text := range allScripts() {
		names[text] = name
	}

	cfg := fakessh.Config{
		Cluster:        f.cluster,
		AuthorizedKeys: []ssh.PublicKey{signer.PublicKey()},
		Names:          names,
	}
	cfg.Internals(simenv.Key{}).OnEvent = func(e wirelog.SSHEvent) {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.events = append(f.events, e)
	}
	var err error
	f.server, err = fakessh.Serve(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, f.server.Close()) })

	known := filepath.Join(t.TempDir(), "known_hosts")
	require.NoError(t, os.WriteFile(known, nil, 0o600))
	config := sshrun.Config{User: "root", Signers: []ssh.Signer{signer}, KnownHosts: known, Timeout: time.Minute}
	f.exec = sshrun.New(config)
	t.Cleanup(func() { require.NoError(t, f.exec.Close()) })
	for _, m := range f.cluster.Machines() {
		require.NoError(t, f.exec.SetHostKeys(t.Context(), f.node(m.Name()), []string{hostKeyLine(t, m)}))
	}
	return f
}

// allScripts returns the scripts of the packages ncn, csm and kubeadm.
func allScripts() map[string]string {
	all := ncn.Scripts()
	maps.Copy(all, csm.Scripts())
	maps.Copy(all, kubeadm.Scripts())
	return all
}
