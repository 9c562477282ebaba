package fakessh_test

import (
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/base64"
	"maps"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakessh"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/csm"
	"github.com/ncnkit/lifecycle/ncn/kubeadm"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

// sshFixture is a cluster with its SSH server, and a client that knows the host keys.
type sshFixture struct {
	world  *fakes.Cluster
	server *fakessh.Server
	exec   *sshrun.Runner

	mu     sync.Mutex
	events []fakessh.Event
}

func (f *sshFixture) lookupNode(t *testing.T, name string) lifecycle.Node {
	t.Helper()
	return lifecycle.Node{Name: name, Addr: f.server.Addrs()[name]}
}

func (f *sshFixture) recordedEvents() []fakessh.Event {
	f.mu.Lock()
	defer f.mu.Unlock()
	return append([]fakessh.Event(nil), f.events...)
}

// runScript runs a script on ncn-w001.
func (f *sshFixture) runScript(t *testing.T, script string, args ...string) (lifecycle.Result, error) {
	t.Helper()
	return f.exec.Run(contextWithTimeout(t), f.lookupNode(t, "ncn-w001"),
		lifecycle.Command{Name: "test", Script: script, Args: args})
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
	l := &sshFixture{world: fakes.New(layout)}
	us := newTestSigner(t, "us")
	names := map[string]string{}
	for name, text := range allScripts() {
		names[text] = name
	}
	var err error
	l.server, err = fakessh.Serve(fakessh.Config{
		Cluster:        l.world,
		AuthorizedKeys: []ssh.PublicKey{us.PublicKey()},
		Names:          names,
		OnEvent: func(e fakessh.Event) {
			l.mu.Lock()
			defer l.mu.Unlock()
			l.events = append(l.events, e)
		},
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, l.server.Close()) })

	known := filepath.Join(t.TempDir(), "known_hosts")
	require.NoError(t, os.WriteFile(known, nil, 0o600))
	l.exec = sshrun.New(sshrun.Config{User: "root", Signers: []ssh.Signer{us}, KnownHosts: known, Timeout: time.Minute})
	t.Cleanup(func() { require.NoError(t, l.exec.Close()) })
	for _, m := range l.world.Machines() {
		require.NoError(t, l.exec.SetHostKeys(t.Context(), l.lookupNode(t, m.Name()), []string{hostKeyLine(t, m)}))
	}
	return l
}

// allScripts returns the scripts of the packages ncn and csm.
func allScripts() map[string]string {
	all := ncn.Scripts()
	maps.Copy(all, csm.Scripts())
	maps.Copy(all, kubeadm.Scripts())
	return all
}
