package fakessh_test

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
)

// TestValidateAgrees runs the health check script in memory and over SSH, with a password that
// needs quoting.
func TestValidateAgrees(t *testing.T) {
	f := newSSHFixture(t, fakes.Layout{Workers: 2})
	const password = `it's "$HOME"; reboot`
	fakeaccess.ClusterOf(f.cluster).RequireSwitchPassword(lifecycle.NewSecret(password))
	for _, node := range []string{"ncn-w001", "ncn-w002"} {
		f.cluster.FailGossTest(node, "static-routes")
	}

	type gossResult struct {
		Title      string
		Successful bool
	}
	parseResults := func(result commandResult) []gossResult {
		var got struct{ Results []gossResult }
		require.NoError(t, json.Unmarshal([]byte(result.Stdout), &got), result.Stdout)
		return got.Results
	}

	for _, line := range []string{password + "\n", "\n", "", "another\n"} {
		t.Run(fmt.Sprintf("password %q", line), func(t *testing.T) {
			inMemory := f.runToExit(t, f.cluster.Exec(), "ncn-w001", "csm.validate", []byte(line),
				"ncn-upgrade-tests-worker")
			overSSH := f.runToExit(t, f.exec, "ncn-w002", "csm.validate", []byte(line), "ncn-upgrade-tests-worker")

			require.Zero(t, overSSH.Status, "failed tests do not fail the script: %s", overSSH.Stderr)
			require.Empty(t, cmp.Diff(parseResults(inMemory), parseResults(overSSH)))

			want := 2 // static-routes, and the test that needs the password
			if strings.TrimSuffix(line, "\n") == password {
				want = 1
			}
			failed := 0
			for _, test := range parseResults(overSSH) {
				if !test.Successful {
					failed++
				}
			}
			require.Equal(t, want, failed, "with %q", line)

			inMemory.Stdout, overSSH.Stdout = "", ""
			require.Empty(t, cmp.Diff(inMemory, overSSH))
		})
	}

	t.Run("missing suite", func(t *testing.T) {
		inMemory := f.runToExit(t, f.cluster.Exec(), "ncn-w001", "csm.validate", nil, "absent")
		require.Equal(t, 66, inMemory.Status)
		require.Empty(t, cmp.Diff(inMemory, f.runToExit(t, f.exec, "ncn-w002", "csm.validate", nil, "absent")))
	})

	for _, suite := range []string{"", "-g", "../../etc/passwd", "a b", "$(reboot)", "*"} {
		t.Run("invalid suite "+suite, func(t *testing.T) {
			require.Equal(t, 64, f.runToExit(t, f.exec, "ncn-w002", "csm.validate", nil, suite).Status, suite)
		})
	}
}

// TestDocsAgree runs the scripts that install a package, in memory and over SSH.
func TestDocsAgree(t *testing.T) {
	f := newSSHFixture(t, fakes.Layout{Workers: 2})
	const nevra = "docs-csm-1.5.12-1.noarch"
	rpm := fakes.BuildEmptyRPM("docs-csm", "1.5.12", "1", "noarch")
	sum := fmt.Sprintf("%x", sha256.Sum256(rpm))
	both := func(name string, stdin []byte, args ...string) commandResult {
		inMemory := f.runToExit(t, f.cluster.Exec(), "ncn-w001", name, stdin, args...)
		require.Empty(t, cmp.Diff(inMemory, f.runToExit(t, f.exec, "ncn-w002", name, stdin, args...)))
		return inMemory
	}
	status := func() string { return both("csm.docs-status", nil, "docs-csm", nevra).Stdout }

	require.Equal(t, "absent\n", status())
	require.Equal(t, 65, both("csm.docs", rpm[:len(rpm)-1], "docs-csm", nevra, sum).Status, "truncated")
	other := []byte("no package")
	require.Equal(t, 75, both("csm.docs", other, "docs-csm", nevra, fmt.Sprintf("%x", sha256.Sum256(other))).Status)
	require.Equal(t, "absent\n", status())

	// A lock that has already expired does not block the installation.
	for _, node := range []string{"ncn-w001", "ncn-w002"} {
		fakeaccess.ClusterOf(f.cluster).LockRPMDatabase(node, 0)
	}

	require.Equal(t, "installed\n", both("csm.docs", rpm, "docs-csm", nevra, sum).Stdout)
	require.Equal(t, "installed\n", status())

	require.Equal(t, "absent\n", both("csm.docs-status", nil, "docs-csm", "docs-csm-1.5.13-1.noarch").Stdout)
	require.Equal(t, 65, both("csm.docs", rpm, "docs-csm", "docs-csm-1.5.13-1.noarch", sum).Status,
		"the package does not have the expected version")

	for _, file := range f.cluster.Machine("ncn-w002").ListPathsUnder("/run/lifecycle/docs") {
		require.Equal(t, "/run/lifecycle/docs", file, "nothing is left behind")
	}
}

func TestGossAndRPM(t *testing.T) {
	f := newSSHFixture(t, fakes.Layout{Workers: 1})

	tests := []struct {
		name, script, stdout, stderr string
		status                       int
	}{
		{
			name:   "where",
			script: "command -v goss rpm || command -v goss; command -v rpm",
			stdout: "/usr/bin/goss\n/usr/bin/rpm\n",
			stderr: "command: fakessh does not imitate these arguments: [\"-v\" \"goss\" \"rpm\"]\n",
		},
		{
			name:   "not installed",
			script: "rpm -q --queryformat '%{NEVRA}\\n' docs-csm",
			stdout: "package docs-csm is not installed\n",
			status: 1,
		},
		{
			name:   "no package",
			script: "echo hello >/tmp/a && rpm --force -Uvh /tmp/a",
			stderr: "error: not an rpm package (or package manifest)\n",
			status: 1,
		},
		{
			name:   "rpm, unsupported arguments",
			script: "rpm -e docs-csm",
			stderr: "rpm: fakessh does not imitate these arguments: [\"-e\" \"docs-csm\"]\n",
			status: 64,
		},
		{
			name:   "goss, unsupported arguments",
			script: "goss validate",
			stderr: "goss: fakessh does not imitate these arguments: [\"validate\"]\n",
			status: 64,
		},
		{
			name: "goss without its base",
			script: "goss -g a --vars=/opt/cray/tests/install/ncn/vars/variables-ncn.yaml validate " +
				"--format json",
			stderr: "goss: fakessh wants GOSS_BASE in the environment, as the suites do\n",
			status: 1,
		},
		{
			name: "goss, no such suite",
			script: "GOSS_BASE=/opt/cray/tests/install/ncn goss -g /a " +
				"--vars=/opt/cray/tests/install/ncn/vars/variables-ncn.yaml validate --format json",
			stdout: "Error: file error: open /a: no such file or directory\n",
			status: 1,
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			res, err := f.runScript(t, tt.script)

			require.Equal(t, tt.status, exitStatusOf(t, err))
			require.Empty(t, cmp.Diff(tt.stdout, string(res.Stdout)))
			require.Empty(t, cmp.Diff(tt.stderr, string(res.Stderr)))
		})
	}
}
