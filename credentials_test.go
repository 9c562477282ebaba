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
)

func TestCredentialsFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "credentials.json")
	write := func(mode os.FileMode, text string) {
		tmp := path + ".new"
		require.NoError(t, os.WriteFile(tmp, []byte(text), 0o600))
		require.NoError(t, os.Chmod(tmp, mode))
		require.NoError(t, os.Rename(tmp, path))
	}
	file := lifecycle.NewCredentialsFile(path)
	ask := func(name string) (lifecycle.Credential, error) { return file.Credential(t.Context(), name) }

	_, err := ask("a")
	require.ErrorIs(t, err, lifecycle.NotFound)
	write(0o600, `{"a":{"username":"u","password":"p1"},"b":{"username":"u"},"c":null}`)
	cred, err := ask("a")
	require.NoError(t, err)
	require.Equal(t, lifecycle.Credential{Username: "u", Password: lifecycle.NewSecret("p1")}, cred)
	for _, name := range []string{"b", "c", "d", ""} {
		_, err := ask(name)
		require.ErrorIs(t, err, lifecycle.NotFound, name)
	}
	write(0o400, `{"a":{"username":"u","password":"p2"}}`)
	cred, err = ask("a")
	require.NoError(t, err)
	require.Equal(t, "p2", cred.Password.Reveal(), "it rotates")

	for _, mode := range []os.FileMode{0o640, 0o604, 0o620, 0o601, 0o644} {
		write(mode, `{"a":{"username":"u","password":"canary"}}`)
		_, err = ask("a")
		require.Equal(t, lifecycle.Precondition, lifecycle.KindOf(err), "%o", mode)
		require.ErrorContains(t, err, "chmod 600")
	}
	for _, text := range []string{
		`{"a":"canary"}`, `{"a":{"password":7777}}`, `canary`, `{"a":{"password":"canary`, `[]`, "",
	} {
		write(0o600, text)
		_, err = ask("a")
		require.Equal(t, lifecycle.Invalid, lifecycle.KindOf(err), text)
		require.NotContains(t, err.Error(), "canary")
		require.NotContains(t, err.Error(), "7777")
	}
	write(0o600, strings.Repeat(" ", 2<<20))
	_, err = ask("a")
	require.ErrorIs(t, err, lifecycle.Invalid)
	_, err = lifecycle.NewCredentialsFile(t.TempDir()).Credential(t.Context(), "a")
	require.ErrorIs(t, err, lifecycle.Precondition)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = file.Credential(ctx, "a")
	require.ErrorIs(t, err, lifecycle.Canceled)
}

func TestTokenFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "token")
	file := lifecycle.NewTokenFile(path)
	_, err := file.Token(t.Context(), false)
	require.ErrorIs(t, err, lifecycle.NotFound)
	for _, tt := range []struct {
		text, want string
	}{
		{"one", "one"}, {"two\n", "two"}, {" three \r\n", "three"}, {"", ""}, {" \n", ""}, {"canary canary", ""},
		{"canary\ncanary", ""},
		{"canary\x00", ""}, {"canäry", ""}, {strings.Repeat("canary", 1<<15), ""},
	} {
		require.NoError(t, os.WriteFile(path, []byte(tt.text), 0o644))
		token, err := file.Token(t.Context(), false)
		require.Equal(t, tt.want, token.Reveal())
		if tt.want == "" {
			require.Equal(t, lifecycle.Invalid, lifecycle.KindOf(err), "%.20q", tt.text)
			require.NotContains(t, fmt.Sprintf("%v %#v", err, err), "canary")
		}
	}
	_, err = lifecycle.NewTokenFile(t.TempDir()).Token(t.Context(), false)
	require.ErrorIs(t, err, lifecycle.Precondition)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = file.Token(ctx, false)
	require.ErrorIs(t, err, lifecycle.Canceled)
}
