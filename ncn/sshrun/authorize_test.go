package sshrun_test

import (
	"crypto/ed25519"
	"crypto/rand"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

func TestNewSystemMustLetTheKeyIn(t *testing.T) {
	generate := func() (ssh.Signer, string) {
		_, private, err := ed25519.GenerateKey(nil)
		require.NoError(t, err)
		signer, err := ssh.NewSignerFromKey(private)
		require.NoError(t, err)
		return signer, strings.TrimSpace(string(ssh.MarshalAuthorizedKey(signer.PublicKey())))
	}
	key, own := generate()
	authority, other := generate()
	path := filepath.Join(t.TempDir(), "id")
	cfg := sshrun.Config{KeyFile: path + ".pub"}
	require.NoError(t, os.WriteFile(cfg.KeyFile, []byte(own), 0o600))
	keys, err := cfg.KeysToAuthorize(nil)
	require.NoError(t, err)
	require.Equal(t, []string{own}, keys)
	_, err = cfg.KeysToAuthorize([]string{other})
	require.ErrorIs(t, err, lifecycle.Invalid)

	certificate := &ssh.Certificate{Key: key.PublicKey(), CertType: ssh.UserCert, ValidPrincipals: []string{"root"}}
	require.NoError(t, certificate.SignCert(rand.Reader, authority))
	require.NoError(t, os.WriteFile(path+"-cert.pub", ssh.MarshalAuthorizedKey(certificate), 0o600))
	for _, listed := range [][]string{nil, {other}} {
		_, err = cfg.KeysToAuthorize(listed)
		require.ErrorIs(t, err, lifecycle.Invalid)
	}
	_, err = cfg.KeysToAuthorize([]string{"cert-authority " + other})
	require.NoError(t, err)
}
