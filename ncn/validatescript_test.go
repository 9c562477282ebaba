package ncn_test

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

	"github.com/ncnkit/lifecycle/ncn"
)

// The script of the upgrade suites under this machine's own shell: goss gets the arguments of CSM's
// documentation, the password only in its environment and only when there is one, and its status 1
// is no failure.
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
	script := strings.ReplaceAll(ncn.Scripts()["ncn.validate"], "/opt/cray/tests/install/ncn", base)
	run := func(stdin, goss, path string) (out string, status int) {
		require.NoError(t, os.WriteFile(filepath.Join(dir, "status"), []byte(goss), 0o600))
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
	for _, tt := range []struct {
		name, stdin, goss, path, want string
		status                        int
	}{
		{"passes", "ncn-upgrade-tests-worker\n\n", "0", usual, args + "unset\n", 0},
		{"tests fail", "ncn-upgrade-tests-worker\n\n", "1", usual, args + "unset\n", 0},
		{"no line for a password", "ncn-upgrade-tests-worker\n", "0", usual, args + "unset\n", 0},
		{
			"a password", "ncn-upgrade-tests-worker\n a'b\"$HOME `id` \\ \n", "0", usual,
			args + " a'b\"$HOME `id` \\ \n", 0,
		},
		{"goss fails", "ncn-upgrade-tests-worker\n\n", "2", usual, args + "unset\n", 2},
		{"goss is not installed", "ncn-upgrade-tests-worker\n\n", "0", "/nowhere", "", 69},
		{"the suite is not installed", "ncn-upgrade-tests-master\n\n", "0", usual, "", 69},
		{"a path", "../suites/ncn-upgrade-tests-worker\n\n", "0", usual, "", 64},
		{"an option", "--vars\n\n", "0", usual, "", 64},
		{"nothing", "\n", "0", usual, "", 64},
	} {
		t.Run(tt.name, func(t *testing.T) {
			out, status := run(tt.stdin, tt.goss, tt.path)
			require.Equal(t, tt.status, status)
			require.Empty(t, cmp.Diff(tt.want, out))
		})
	}
}
