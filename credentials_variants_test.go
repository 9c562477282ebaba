package lifecycle_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/variants"
)

func writeSecretFile(t *testing.T, text string) string {
	path := filepath.Join(t.TempDir(), "secret")
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func TestCredentialsFileWithAByteOrderMark(t *testing.T) {
	const sample = "{\n  \"bmc/n1\": {\"username\": \"admin\", \"password\": \"größer\"}\n}\n"
	for name, text := range variants.Of(sample) {
		t.Run(name, func(t *testing.T) {
			got, err := lifecycle.NewCredentialsFile(writeSecretFile(t, text)).Credential(t.Context(), "bmc/n1")

			require.NoError(t, err)
			require.Equal(t, "admin", got.Username)
			require.Equal(t, "größer", got.Password.Reveal())
		})
	}
}

func TestPasswordInAnotherEncodingIsRefused(t *testing.T) {
	path := writeSecretFile(t, "{\"bmc/n1\": {\"username\": \"admin\", \"password\": \"gr\xf6\xdfer\"}}")

	_, err := lifecycle.NewCredentialsFile(path).Credential(t.Context(), "bmc/n1")

	require.ErrorIs(t, err, lifecycle.Invalid)
	require.ErrorContains(t, err, "UTF-8")
}

func TestTokenFileWithAByteOrderMark(t *testing.T) {
	for name, text := range variants.Of("example.token\n") {
		t.Run(name, func(t *testing.T) {
			got, err := lifecycle.NewTokenFile(writeSecretFile(t, text)).Token(t.Context(), false)

			require.NoError(t, err)
			require.Equal(t, "example.token", got.Reveal())
		})
	}
}

// A copied entry whose name was not changed would send one BMC's password to another.
func TestCredentialWithTwoDifferentEntriesIsRefused(t *testing.T) {
	credentials := lifecycle.NewCredentialsFile(writeSecretFile(t, `{
		"bmc/n1": {"password": "one"}, "bmc/n1": {"password": "two"},
		"bmc/n3": {"password": "three"}, "bmc/n3": {"password": "three"}}`))

	_, differentErr := credentials.Credential(t.Context(), "bmc/n1")
	_, equalErr := credentials.Credential(t.Context(), "bmc/n3")

	require.ErrorIs(t, differentErr, lifecycle.Invalid)
	require.ErrorContains(t, differentErr, `different entries for "bmc/n1"`)
	require.NoError(t, equalErr)
}
