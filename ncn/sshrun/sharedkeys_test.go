package sshrun_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

type keyStore struct {
	keys map[string][]string
	err  error
}

func (s *keyStore) HostKeys(_ context.Context, node lifecycle.Node) ([]string, error) {
	return s.keys[node.Name], s.err
}

func (s *keyStore) SetHostKeys(_ context.Context, node lifecycle.Node, keys []string) error {
	s.keys[node.Name] = keys
	return nil
}

// When one Runner stores the host key of a reinstalled node, all Runners use it.
func TestSharedKeys(t *testing.T) {
	old, installed, revoked := keyFromSeed(t, "old"), rsaKey(t), keyFromSeed(t, "revoked")
	oldSystem := (&testServer{hostKeys: []ssh.Signer{old}, session: echoSession}).listenOnLoopback(t)
	newSystem := (&testServer{
		hostKeys: []ssh.Signer{keyFromSeed(t, "other type"), installed}, session: echoSession,
	}).listenOnLoopback(t)

	file := filepath.Join(t.TempDir(), "known_hosts")
	knownHosts := "ncn-w001 " + authorizedKeyLine(old) + "@revoked * " + authorizedKeyLine(revoked)
	require.NoError(t, os.WriteFile(file, []byte(knownHosts), 0o400))

	// Each call uses a new Runner, so keys can only be passed on through the store.
	store := &keyStore{keys: map[string][]string{}}
	newRunner := func() *sshrun.Runner {
		r := sshrun.New(sshrun.Config{
			Signers: []ssh.Signer{keyFromSeed(t, "us")}, KnownHosts: file, SharedKeys: store, Timeout: hangGuard,
		})
		t.Cleanup(func() { _ = r.Close() })
		return r
	}
	logIn := func(s *testServer) error {
		_, err := newRunner().Run(contextWithDeadline(t), s.asNode(), newCommand("true"))
		return err
	}
	storeKey := func(key ssh.Signer) error {
		return newRunner().SetHostKeys(t.Context(), newSystem.asNode(), []string{authorizedKeyLine(key)})
	}

	// While the store is empty, known_hosts applies.
	require.NoError(t, logIn(oldSystem))
	require.ErrorIs(t, logIn(newSystem), lifecycle.Denied)

	// A revoked key cannot be stored.
	require.ErrorIs(t, storeKey(revoked), lifecycle.Denied)

	// A stored key overrides known_hosts.
	require.NoError(t, storeKey(installed))
	require.NoError(t, logIn(newSystem))
	require.ErrorIs(t, logIn(oldSystem), lifecycle.Denied, "the key in the file no longer counts")

	// During a store outage, there is no fallback to known_hosts.
	store.err = lifecycle.Unavailable.Errorf("%w", &journal.OutageError{Err: errors.New("no quorum")})
	err := logIn(oldSystem)
	require.ErrorAs(t, err, new(*journal.OutageError))
	require.NotErrorIs(t, err, lifecycle.Unavailable, "the node is not down")
}
