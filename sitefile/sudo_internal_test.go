package sitefile

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

func TestOrderOfSudoPasswords(t *testing.T) {
	path := filepath.Join(t.TempDir(), "credentials.json")
	const text = `{"sudo": {"password": "shared"}, "sudo/db1": {"password": "own"}}`
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	tests := map[string]struct {
		node  string
		typed lifecycle.Secret
		want  string
	}{
		"shared":             {node: "web1", want: "shared"},
		"typed beats shared": {node: "web1", typed: lifecycle.NewSecret("typed"), want: "typed"},
		"own beats typed":    {node: "db1", typed: lifecycle.NewSecret("typed"), want: "own"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			s := &Site{File: File{Credentials: path}, credentialsFile: lifecycle.NewCredentialsFile(path)}
			s.SudoPassword = tt.typed

			got, err := s.findSudoPassword(t.Context(), tt.node)

			require.NoError(t, err)
			require.Equal(t, tt.want, got.Reveal())
		})
	}
}
