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

func TestSharedKeys(t *testing.T) {
	old, installed, revoked := keyFromSeed(t, "old"), rsaKey(t), keyFromSeed(t, "revoked")
	before := (&testServer{hostKeys: []ssh.Signer{old}, session: echoSession}).listenOnLoopback(t)
	after := (&testServer{
		hostKeys: []ssh.Signer{keyFromSeed(t, "other type"), installed}, session: echoSession,
	}).listenOnLoopback(t)
	file := filepath.Join(t.TempDir(), "known_hosts")
	require.NoError(t, os.WriteFile(file,
		[]byte("ncn-w001 "+authorizedKeyLine(old)+"@revoked * "+authorizedKeyLine(revoked)), 0o400))
	store := &keyStore{keys: map[string][]string{}}
	newController := func() *sshrun.Runner {
		r := sshrun.New(sshrun.Config{
			Signers: []ssh.Signer{keyFromSeed(t, "us")}, KnownHosts: file, SharedKeys: store, Timeout: hangGuard,
		})
		t.Cleanup(func() { _ = r.Close() })
		return r
	}
	logIn := func(s *testServer) error {
		_, err := newController().Run(contextWithDeadline(t), s.asNode(), newCommand("true"))
		return err
	}

	require.NoError(t, logIn(before))
	require.ErrorIs(t, logIn(after), lifecycle.Denied)

	require.ErrorIs(t, newController().SetHostKeys(t.Context(), after.asNode(), []string{authorizedKeyLine(revoked)}),
		lifecycle.Denied)
	require.NoError(t, newController().SetHostKeys(t.Context(), after.asNode(),
		[]string{authorizedKeyLine(installed)}))
	require.NoError(t, logIn(after))
	require.ErrorIs(t, logIn(before), lifecycle.Denied, "the key in the file no longer counts")

	store.err = lifecycle.Unavailable.Errorf("%w", &journal.OutageError{Err: errors.New("no quorum")})
	err := logIn(before)
	require.ErrorAs(t, err, new(*journal.OutageError))
	require.NotErrorIs(t, err, lifecycle.Unavailable, "the node is not down")
}
