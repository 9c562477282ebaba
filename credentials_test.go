package lifecycle_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/errtest"
	"github.com/ncnkit/lifecycle/internal/test/variants"
)

// replaceFile replaces a file atomically, as a tool that rotates secrets would.
func replaceFile(t *testing.T, path string, mode os.FileMode, text string) {
	t.Helper()
	tmp := path + ".new"
	require.NoError(t, os.WriteFile(tmp, []byte(text), 0o600))
	require.NoError(t, os.Chmod(tmp, mode))
	require.NoError(t, os.Rename(tmp, path))
}

func canceledContext(t *testing.T) context.Context {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	return ctx
}

// The subtests share one reader, which must notice each change of the file.
func TestCredentialsFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "credentials.json")
	file := lifecycle.NewCredentialsFile(path)

	t.Run("missing file", func(t *testing.T) {
		_, err := file.Credential(t.Context(), "a")
		require.ErrorIs(t, err, lifecycle.NotFound)
	})

	t.Run("only complete entries are found", func(t *testing.T) {
		replaceFile(t, path, 0o600, `{"a":{"username":"u","password":"p1"},"b":{"username":"u"},"c":null}`)

		cred, err := file.Credential(t.Context(), "a")
		require.NoError(t, err)
		require.Equal(t, lifecycle.Credential{Username: "u", Password: lifecycle.NewSecret("p1")}, cred)

		for _, name := range []string{"b", "c", "d", ""} {
			_, err := file.Credential(t.Context(), name)
			require.ErrorIs(t, err, lifecycle.NotFound, name)
		}
	})

	t.Run("rotated password", func(t *testing.T) {
		replaceFile(t, path, 0o400, `{"a":{"username":"u","password":"p2"}}`)

		cred, err := file.Credential(t.Context(), "a")

		require.NoError(t, err)
		require.Equal(t, "p2", cred.Password.Reveal())
	})

	for _, mode := range []os.FileMode{0o640, 0o604, 0o620, 0o601, 0o644} {
		t.Run("unsafe mode "+mode.String(), func(t *testing.T) {
			replaceFile(t, path, mode, `{"a":{"username":"u","password":"canary"}}`)

			_, err := file.Credential(t.Context(), "a")

			require.Equal(t, lifecycle.Precondition, lifecycle.KindOf(err))
			require.ErrorContains(t, err, "chmod 600")
		})
	}

	// An error must not quote the file, because any part of it may be a password.
	malformed := map[string]string{
		"entry is a string":    `{"a":"canary"}`,
		"password is a number": `{"a":{"password":7777}}`,
		"not JSON":             `canary`,
		"truncated":            `{"a":{"password":"canary`,
		"list":                 `[]`,
		"empty":                "",
		"too large":            strings.Repeat(" ", 2<<20),
	}
	for name, text := range malformed {
		t.Run(name, func(t *testing.T) {
			replaceFile(t, path, 0o600, text)

			_, err := file.Credential(t.Context(), "a")

			errtest.RequireKind(t, lifecycle.Invalid, err)
			message := strings.ReplaceAll(err.Error(), path, "") // the path has random digits
			require.NotContains(t, message, "canary")
			require.NotContains(t, message, "7777")
		})
	}

	t.Run("directory", func(t *testing.T) {
		_, err := lifecycle.NewCredentialsFile(t.TempDir()).Credential(t.Context(), "a")
		require.ErrorIs(t, err, lifecycle.Precondition)
	})

	t.Run("canceled", func(t *testing.T) {
		_, err := file.Credential(canceledContext(t), "a")
		require.ErrorIs(t, err, lifecycle.Canceled)
	})
}

// The subtests share one reader, which must notice each change without a request to refresh.
func TestTokenFile(t *testing.T) {
	const fresh = false
	path := filepath.Join(t.TempDir(), "token")
	file := lifecycle.NewTokenFile(path)

	t.Run("missing file", func(t *testing.T) {
		_, err := file.Token(t.Context(), fresh)
		require.ErrorIs(t, err, lifecycle.NotFound)
	})

	tests := []struct {
		name, text string
		want       string // empty if the file is invalid
	}{
		{name: "plain", text: "one", want: "one"},
		{name: "final newline", text: "two\n", want: "two"},
		{name: "surrounding space", text: " three \r\n", want: "three"},
		{name: "empty", text: ""},
		{name: "only space", text: " \n"},
		{name: "two words", text: "canary canary"},
		{name: "two lines", text: "canary\ncanary"},
		{name: "NUL byte", text: "canary\x00"},
		{name: "not ASCII", text: "canäry"},
		{name: "too large", text: strings.Repeat("canary", 1<<15)},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			require.NoError(t, os.WriteFile(path, []byte(tt.text), 0o644))

			token, err := file.Token(t.Context(), fresh)

			require.Equal(t, tt.want, token.Reveal())
			if tt.want == "" {
				require.Equal(t, lifecycle.Invalid, lifecycle.KindOf(err))
				require.NotContains(t, fmt.Sprintf("%v %#v", err, err), "canary")
			}
		})
	}

	t.Run("directory", func(t *testing.T) {
		_, err := lifecycle.NewTokenFile(t.TempDir()).Token(t.Context(), fresh)
		require.ErrorIs(t, err, lifecycle.Precondition)
	})

	t.Run("canceled", func(t *testing.T) {
		_, err := file.Token(canceledContext(t), fresh)
		require.ErrorIs(t, err, lifecycle.Canceled)
	})
}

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
