package sshrun

import (
	"crypto/ed25519"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
)

func TestKnownHostsAreParsedOnceForAllNodes(t *testing.T) {
	key, err := ssh.NewPublicKey(make(ed25519.PublicKey, ed25519.PublicKeySize))
	require.NoError(t, err)
	write := func(file, start string) {
		require.NoError(t, os.WriteFile(file, append([]byte(start+" "), ssh.MarshalAuthorizedKey(key)...), 0o600))
		require.NoError(t, os.Chtimes(file, time.Time{}, time.Now().Add(-time.Hour)))
	}
	own, global := filepath.Join(t.TempDir(), "own"), filepath.Join(t.TempDir(), "global")
	write(own, "worker1")
	write(global, "worker2")
	r := New(Config{KnownHosts: own})
	defer r.Close()
	readKeys := func(node string) knownHosts {
		p, err := r.peerFromNode(t.Context(), lifecycle.Node{Name: node})
		require.NoError(t, err)
		p.settings = hostSettings{"globalknownhostsfile": {global}}
		known, err := r.readKnownHosts(p)
		require.NoError(t, err)
		return known.keysForPeer(p)
	}

	first, second := readKeys("worker1"), readKeys("worker1")

	bytesOf := func(k knownHosts) *byte {
		return &k[0].key.(ssh.CryptoPublicKey).CryptoPublicKey().(ed25519.PublicKey)[0]
	}
	require.Same(t, bytesOf(first), bytesOf(second))
	require.Len(t, readKeys("worker2"), 1, "worker1 ignores the global file, but other nodes do not")

	write(own, "worker3")
	require.Empty(t, readKeys("worker1"))
}
