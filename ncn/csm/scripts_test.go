package csm_test

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/ncn/csm"
)

// The script calls goss with the arguments from CSM's documentation, and passes a password only in
// the environment. Exit status 1 of goss, which means failed tests, is not a failure of the script.
func TestValidateScript(t *testing.T) {
	dir := t.TempDir()
	base := filepath.Join(dir, "tests")
	suite := filepath.Join(base, "suites", "ncn-upgrade-tests-worker.yaml")
	require.NoError(t, os.MkdirAll(filepath.Dir(suite), 0o700))
	require.NoError(t, os.WriteFile(suite, nil, 0o600))
	fake := "#!/bin/sh\nprintf '%s\\n' \"$@\" \"$GOSS_BASE\" \"$TARGET_NCN\" \"${SW_ADMIN_PASSWORD-unset}\"\n" +
		"exit \"$(cat " + dir + "/status)\"\n"
	require.NoError(t, os.WriteFile(filepath.Join(dir, "goss"), []byte(fake), 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "hostname"), []byte("#!/bin/sh\necho ncn-w001\n"), 0o700))

	script := strings.ReplaceAll(csm.Scripts()["csm.validate"], "/opt/cray/tests/install/ncn", base)
	run := func(t *testing.T, stdin, gossStatus, path string) (out string, status int) {
		require.NoError(t, os.WriteFile(filepath.Join(dir, "status"), []byte(gossStatus), 0o600))
		cmd := exec.CommandContext(t.Context(), "/bin/sh", "-c", script)
		cmd.Env = []string{"PATH=" + path}
		cmd.Stdin = strings.NewReader(stdin)
		var stdout bytes.Buffer
		cmd.Stdout = &stdout

		err := cmd.Run()
		var exit *exec.ExitError
		if errors.As(err, &exit) {
			return stdout.String(), exit.ExitCode()
		}
		require.NoError(t, err)
		return stdout.String(), 0
	}

	usual := dir + ":/usr/bin:/bin"
	args := strings.Join([]string{
		"-g", suite, "--vars=" + base + "/vars/variables-ncn.yaml", "validate", "--format", "json", base,
		"ncn-w001", "",
	}, "\n")
	tests := []struct {
		name, stdin, gossStatus, path, want string
		status                              int
	}{
		{
			name:       "passes",
			stdin:      "ncn-upgrade-tests-worker\n\n",
			gossStatus: "0",
			path:       usual,
			want:       args + "unset\n",
			status:     0,
		},
		{
			name:       "tests fail",
			stdin:      "ncn-upgrade-tests-worker\n\n",
			gossStatus: "1",
			path:       usual,
			want:       args + "unset\n",
			status:     0,
		},
		{
			name:       "no line for a password",
			stdin:      "ncn-upgrade-tests-worker\n",
			gossStatus: "0",
			path:       usual,
			want:       args + "unset\n",
			status:     0,
		},
		{
			name:       "a password",
			stdin:      "ncn-upgrade-tests-worker\n a'b\"$HOME `id` \\ \n",
			gossStatus: "0",
			path:       usual,
			want:       args + " a'b\"$HOME `id` \\ \n",
			status:     0,
		},
		{
			name:       "goss fails",
			stdin:      "ncn-upgrade-tests-worker\n\n",
			gossStatus: "2",
			path:       usual,
			want:       args + "unset\n",
			status:     2,
		},
		{
			name:       "goss is not installed",
			stdin:      "ncn-upgrade-tests-worker\n\n",
			gossStatus: "0",
			path:       "/nowhere",
			want:       "",
			status:     69,
		},
		{
			name:       "the suite is not installed",
			stdin:      "ncn-upgrade-tests-master\n\n",
			gossStatus: "0",
			path:       usual,
			want:       "",
			status:     69,
		},
		{
			name:       "a path",
			stdin:      "../suites/ncn-upgrade-tests-worker\n\n",
			gossStatus: "0",
			path:       usual,
			want:       "",
			status:     64,
		},
		{name: "an option", stdin: "--vars\n\n", gossStatus: "0", path: usual, want: "", status: 64},
		{name: "nothing", stdin: "\n", gossStatus: "0", path: usual, want: "", status: 64},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			out, status := run(t, tt.stdin, tt.gossStatus, tt.path)

			require.Equal(t, tt.status, status)
			require.Empty(t, cmp.Diff(tt.want, out))
		})
	}
}

// Without the generated variables, the health checks know no node (csm-testing, run-ncn-tests.sh).
func TestHealthChecksGetGeneratedVariables(t *testing.T) {
	const creates = `function create_goss_variable_file {
  [[ -d $GOSS_BASE/vars ]] && echo generated >"$GOSS_BASE/copy" && echo "$GOSS_BASE/copy"
}`
	tests := map[string]struct {
		suite, library, want string
		status               int
	}{
		"health checks": {suite: "ncn-healthcheck-worker", library: creates, want: "generated\n", status: 0},
		"another suite": {suite: "ncn-upgrade-tests-worker", library: creates, want: "static\n", status: 0},
		"CSM 1.2": {
			suite:   "ncn-healthcheck-worker",
			library: "function add_host_var { :; }",
			want:    "static\n",
			status:  0,
		},
		"it fails": {
			suite:   "ncn-healthcheck-worker",
			library: "function create_goss_variable_file { false; }",
			want:    "",
			status:  70,
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			base := t.TempDir()
			for file, text := range map[string]string{
				"suites/" + tt.suite + ".yaml": "", "vars/variables-ncn.yaml": "static\n",
				"automated/run-ncn-tests.sh": tt.library,
				"goss":                       "#!/bin/sh\ncat \"${3#--vars=}\"\n",
				"hostname":                   "#!/bin/sh\necho ncn-w001\n",
			} {
				require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(base, file)), 0o700))
				require.NoError(t, os.WriteFile(filepath.Join(base, file), []byte(text), 0o700))
			}

			script := strings.ReplaceAll(csm.Scripts()["csm.validate"], "/opt/cray/tests/install/ncn", base)
			cmd := exec.CommandContext(t.Context(), "/bin/sh", "-c", script)
			cmd.Env = []string{"PATH=" + base + ":/usr/bin:/bin"}
			cmd.Stdin = strings.NewReader(tt.suite + "\n")
			out, _ := cmd.Output()

			require.Equal(t, tt.status, cmd.ProcessState.ExitCode())
			require.Equal(t, tt.want, string(out))
			require.NoFileExists(t, filepath.Join(base, "copy"))
			require.FileExists(t, filepath.Join(base, "vars/variables-ncn.yaml"))
		})
	}
}

// The image is one argument after the options, whatever it contains. The status is that of crictl.
func TestPullScript(t *testing.T) {
	dir := t.TempDir()
	fake := "#!/bin/sh\nprintf '<%s>' \"$@\"\nexit 3\n"
	require.NoError(t, os.WriteFile(filepath.Join(dir, "crictl"), []byte(fake), 0o700))

	for _, image := range []string{nexusImage, "--help", "a b; $(id) '\"*"} {
		t.Run(image, func(t *testing.T) {
			cmd := exec.CommandContext(t.Context(), "/bin/sh", "-c", csm.Scripts()["csm.pull-image"])
			cmd.Env = []string{"PATH=" + dir + ":/usr/bin:/bin"}
			cmd.Stdin = strings.NewReader(image + "\n")
			out, _ := cmd.Output()

			require.Equal(t, 3, cmd.ProcessState.ExitCode())
			require.Equal(t, "<pull><--><"+image+">", string(out))
		})
	}
}

// An edit by hand may leave the manifest without a last newline.
func TestAudiencesScriptKeepsTheLastLine(t *testing.T) {
	dir := t.TempDir()
	manifest := filepath.Join(dir, "kubernetes/manifests/kube-apiserver.yaml")
	require.NoError(t, os.MkdirAll(filepath.Dir(manifest), 0o700))
	require.NoError(t, os.WriteFile(manifest, []byte("    - --tls-private-key-file=/x\n  volumes: []"), 0o600))
	script := strings.ReplaceAll(csm.Scripts()["csm.api-audiences"], "/etc/", dir+"/")

	out, err := exec.CommandContext(t.Context(), "/bin/sh", "-c", script).CombinedOutput()

	require.NoError(t, err, "%s", out)
	got, err := os.ReadFile(manifest)
	require.NoError(t, err)
	const want = "    - --tls-private-key-file=/x\n    - --api-audiences=api,istio-ca\n  volumes: []\n"
	require.Equal(t, want, string(got))
}

// CSM's script ends with status 0 in any case, so only new join commands prove a renewal.
func TestRenewJoinScript(t *testing.T) {
	const both = "echo kubeadm join new | tee join-command >join-command-control-plane"
	tests := map[string]struct {
		refresh string
		status  int
	}{
		"renewed":       {both, 0},
		"no script":     {"", 66},
		"no new token":  {"true", 70},
		"empty command": {both + "; : >join-command", 70},
		"workers only":  {both + "; : >join-command-control-plane", 70},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			files := map[string]string{
				"join-command": "kubeadm join old\n", "join-command-control-plane": "kubeadm join old\n",
			}
			if tt.refresh != "" {
				files["token-certs-refresh.sh"] = tt.refresh
			}
			for file, text := range files {
				require.NoError(t, os.WriteFile(filepath.Join(dir, file), []byte(text), 0o600))
			}

			inDir := strings.NewReplacer("/srv/cray/scripts/kubernetes", dir, "/etc/cray/kubernetes", dir)
			cmd := exec.CommandContext(t.Context(), "/bin/sh", "-c", inDir.Replace(csm.Scripts()["csm.renew-join"]))
			cmd.Dir = dir
			out, _ := cmd.CombinedOutput()

			require.Equal(t, tt.status, cmd.ProcessState.ExitCode(), "%s", out)
		})
	}
}
