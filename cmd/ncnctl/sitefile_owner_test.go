package main

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const (
	siteWithProgram = `cluster: prod
kubeconfig: kubeconfig
inventory: kubernetes
journal: journal
ssh: {key: key, knownHosts: known_hosts}
`
	// The client runs the credential program before it connects.
	kubeconfigWithProgram = `apiVersion: v1
kind: Config
current-context: c
contexts: [{name: c, context: {cluster: c, user: u}}]
clusters: [{name: c, cluster: {server: "https://127.0.0.1:1"}}]
users:
  - name: u
    user:
      exec: {apiVersion: client.authentication.k8s.io/v1beta1, command: touch, args: [%q]}
`
)

// useSiteWithProgram changes to a directory whose site.yaml runs a program that creates the
// returned file. It then runs a shell script there. The system's site file is etc/site.yaml.
func useSiteWithProgram(t *testing.T, script string) (proof string) {
	if os.Geteuid() != 0 {
		t.Skip("only root can create a file of another user")
	}
	dir := t.TempDir()
	useSystemSite(t, filepath.Join(dir, "etc", localSite))
	t.Chdir(dir)
	proof = filepath.Join(dir, "has-run")

	require.NoError(t, os.WriteFile(localSite, []byte(siteWithProgram), 0o600))
	require.NoError(t, os.WriteFile("kubeconfig", fmt.Appendf(nil, kubeconfigWithProgram, proof), 0o600))
	out, err := exec.CommandContext(t.Context(), "sh", "-ec", "mkdir etc; "+script).CombinedOutput()
	require.NoError(t, err, "%s", out)
	return proof
}

// A site file can run programs, so root must not use one that another user has left in /tmp.
func TestSiteFileOfAnotherUserIsNotUsedImplicitly(t *testing.T) {
	situations := map[string]string{
		"file":                       "chown 65534 site.yaml",
		"file that hides the system": "chown 65534 site.yaml; touch etc/site.yaml",
		"link to the system's file":  "mv site.yaml etc; ln -s etc/site.yaml; chown -h 65534 site.yaml",
		"target of a link":           "chown 65534 site.yaml; mv site.yaml theirs; ln -s theirs site.yaml",
		"directory":                  "chown 65534 .",
	}
	for name, script := range situations {
		t.Run(name, func(t *testing.T) {
			proof := useSiteWithProgram(t, script)
			var out strings.Builder

			run(t.Context(), []string{"complete", "--", "reboot", ""}, nil, io.Discard, io.Discard, noEnv)
			code := run(t.Context(), []string{"nodes"}, nil, &out, &out, noEnv)

			require.NoFileExists(t, proof, "the other user's program has run as root")
			require.Equal(t, exitRefused, code)
			require.Contains(t, out.String(), "ncnctl --site site.yaml nodes")
		})
	}
}

func TestInitInTheDirectoryOfAnotherUserSuggestsNamingTheSite(t *testing.T) {
	useSiteWithProgram(t, "rm site.yaml; chown 65534 .")
	var out strings.Builder

	code := run(t.Context(), []string{"init", "slurm"}, nil, &out, &out, noEnv)

	require.Equal(t, exitOK, code, out.String())
	require.Contains(t, out.String(), "ncnctl --site site.yaml doctor")
}

func TestSiteFileOfAnotherUserIsUsedIfItIsTrusted(t *testing.T) {
	tests := map[string]struct {
		args         []string
		env          map[string]string
		isSystemSite bool
	}{
		"named by the flag":       {args: []string{"--site", localSite}},
		"named by the variable":   {env: map[string]string{siteVariable: localSite}},
		"its owner has used sudo": {env: map[string]string{"SUDO_UID": "65534"}},
		"it is the system's file": {isSystemSite: true},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			proof := useSiteWithProgram(t, "chown 65534 . site.yaml")
			if tt.isSystemSite {
				systemSite = filepath.Join(filepath.Dir(proof), localSite)
			}
			env := func(name string) string { return tt.env[name] }

			run(t.Context(), append(tt.args, "complete", "--", "reboot", ""), nil, io.Discard, io.Discard, env)

			require.FileExists(t, proof)
		})
	}
}
