package sshrun_test

import (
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
	key, authority := keyFromSeed(t, "us"), keyFromSeed(t, "ca")
	own, other := strings.TrimSpace(authorizedKeyLine(key)), strings.TrimSpace(authorizedKeyLine(authority))
	path := filepath.Join(t.TempDir(), "id")
	cfg := sshrun.Config{KeyFile: path + ".pub"}
	require.NoError(t, os.WriteFile(cfg.KeyFile, []byte(own), 0o600))

	// The login key is the default, and a list without it is rejected.
	keys, err := cfg.KeysToAuthorize(nil)
	require.NoError(t, err)
	require.Equal(t, []string{own}, keys)
	_, err = cfg.KeysToAuthorize([]string{other})
	require.ErrorIs(t, err, lifecycle.Invalid)

	// With a certificate, the list must have its authority.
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
