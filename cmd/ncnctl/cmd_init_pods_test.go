package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/ncn/podrun"
	"github.com/ncnkit/lifecycle/sitefile"
)

func TestInitWithoutSSHWritesTheSiteAndTheManifest(t *testing.T) {
	tests := map[string]string{
		"":                                       podrun.DefaultImage,
		"--shell-image mirror.example/busybox:1": "mirror.example/busybox:1",
	}
	for flags, image := range tests {
		t.Run(image, func(t *testing.T) {
			file, code, output := runInit(t, strings.Fields("kubernetes --no-ssh "+flags)...)

			require.Equal(t, exitOK, code, output)
			s, err := sitefile.Load(file)
			require.NoError(t, err)
			defer s.Close()
			require.IsType(t, &podrun.Runner{}, s.NCN.Exec)
			text, err := os.ReadFile(file)
			require.NoError(t, err)
			require.NotRegexp(t, `(?i)\bssh\b`, string(text)+output)

			path := filepath.Join(filepath.Dir(file), "lifecycle-shell.yaml")
			manifest, err := os.ReadFile(path)
			require.NoError(t, err)
			require.Contains(t, string(manifest), `image: "`+image+`"`)
			require.Contains(t, output, "kubectl apply -f "+path)
		})
	}
}

func TestInitWithoutSSHRefusesOtherFlags(t *testing.T) {
	tests := map[string][]string{
		"applies only to kubernetes": {"ssh", "web1", "--no-ssh"},
		"excludes --ssh-user":        {"kubernetes", "--no-ssh", "--ssh-user", "ops"},
		"needs --no-ssh":             {"kubernetes", "--shell-image", "busybox:1"},
		"is not an image":            {"kubernetes", "--no-ssh", "--shell-image", "busy box"},
	}
	for want, args := range tests {
		t.Run(want, func(t *testing.T) {
			file, code, output := runInit(t, args...)

			require.NotEqual(t, exitOK, code)
			require.Contains(t, output, want)
			require.NoFileExists(t, file)
		})
	}
}

func TestInitWithoutSSHKeepsAnEditedManifest(t *testing.T) {
	file := filepath.Join(useEmptyHome(t), "site.yaml")
	require.NoError(t, os.WriteFile(shellManifestPath(file), []byte("edited"), 0o600))
	var out strings.Builder

	code := run(t.Context(), []string{"--site", file, "init", "kubernetes", "--no-ssh"}, nil, &out, &out, noEnv)

	require.NotEqual(t, exitOK, code)
	require.NoFileExists(t, file, "the command can be repeated")
	manifest, err := os.ReadFile(shellManifestPath(file))
	require.NoError(t, err)
	require.Equal(t, "edited", string(manifest))
}
