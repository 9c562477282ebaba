package fakessh_test

import (
	"bytes"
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

// runNCNScript runs a script of package ncn or csm on a node with the given Runner.
func (f *sshFixture) runNCNScript(
	t *testing.T, r lifecycle.Runner, node, name string, stdin []byte, args ...string,
) commandResult {
	t.Helper()
	res, err := r.Run(contextWithTimeout(t), f.lookupNode(t, node),
		lifecycle.Command{Name: name, Script: allScripts()[name], Args: args, Stdin: bytes.NewReader(stdin)})
	return commandResult{
		Stdout: string(res.Stdout), Stderr: string(res.Stderr), Kind: lifecycle.KindOf(err),
		Status: exitStatusOf(t, err),
	}
}

// TestValidateAgrees runs the script of the suites in memory and over SSH, with a real
// shell's quoting.
func TestValidateAgrees(t *testing.T) {
	l := newSSHFixture(t, fakes.Layout{Workers: 2})
	const password = `it's "$HOME"; reboot`
	fakeaccess.ClusterOf(l.world).RequireSwitchPassword(lifecycle.NewSecret(password))
	for _, node := range []string{"ncn-w001", "ncn-w002"} {
		l.world.FailGossTest(node, "static-routes")
	}
	type result struct {
		Title      string
		Successful bool
	}
	tests := func(a commandResult) []result {
		var got struct{ Results []result }
		require.NoError(t, json.Unmarshal([]byte(a.Stdout), &got), a.Stdout)
		return got.Results
	}
	for _, line := range []string{password + "\n", "\n", "", "another\n"} {
		native := l.runNCNScript(t, l.world.Exec(), "ncn-w001", "csm.validate", []byte(line),
			"ncn-upgrade-tests-worker")
		wire := l.runNCNScript(t, l.exec, "ncn-w002", "csm.validate", []byte(line), "ncn-upgrade-tests-worker")
		require.Zero(t, wire.Status, "tests that fail are no failure of the script: %s", wire.Stderr)
		require.Empty(t, cmp.Diff(tests(native), tests(wire)))
		want := 2
		if strings.TrimSuffix(line, "\n") == password {
			want = 1
		}
		failed := 0
		for _, test := range tests(wire) {
			if !test.Successful {
				failed++
			}
		}
		require.Equal(t, want, failed, "with %q", line)
		native.Stdout, wire.Stdout = "", ""
		require.Empty(t, cmp.Diff(native, wire))
	}
	native := l.runNCNScript(t, l.world.Exec(), "ncn-w001", "csm.validate", nil, "absent")
	require.Equal(t, 66, native.Status)
	require.Empty(t, cmp.Diff(native, l.runNCNScript(t, l.exec, "ncn-w002", "csm.validate", nil, "absent")))
	for _, suite := range []string{"", "-g", "../../etc/passwd", "a b", "$(reboot)", "*"} {
		require.Equal(t, 64, l.runNCNScript(t, l.exec, "ncn-w002", "csm.validate", nil, suite).Status, suite)
	}
}

// TestDocsAgree runs the scripts that install a package, in memory and over SSH.
func TestDocsAgree(t *testing.T) {
	l := newSSHFixture(t, fakes.Layout{Workers: 2})
	const nevra = "docs-csm-1.5.12-1.noarch"
	rpm := fakes.BuildEmptyRPM("docs-csm", "1.5.12", "1", "noarch")
	sum := fmt.Sprintf("%x", sha256.Sum256(rpm))
	both := func(name string, stdin []byte, args ...string) commandResult {
		native := l.runNCNScript(t, l.world.Exec(), "ncn-w001", name, stdin, args...)
		require.Empty(t, cmp.Diff(native, l.runNCNScript(t, l.exec, "ncn-w002", name, stdin, args...)))
		return native
	}
	look := func() string { return both("csm.docs-status", nil, "docs-csm", nevra).Stdout }
	require.Equal(t, "absent\n", look())
	require.Equal(t, 65, both("csm.docs", rpm[:len(rpm)-1], "docs-csm", nevra, sum).Status, "cut on the way")
	other := []byte("no package")
	require.Equal(t, 75, both("csm.docs", other, "docs-csm", nevra, fmt.Sprintf("%x", sha256.Sum256(other))).Status)
	require.Equal(t, "absent\n", look())

	for _, node := range []string{"ncn-w001", "ncn-w002"} {
		fakeaccess.ClusterOf(l.world).LockRPMDatabase(node, 0)
	}
	require.Equal(t, "installed\n", both("csm.docs", rpm, "docs-csm", nevra, sum).Stdout)
	require.Equal(t, "installed\n", look())
	require.Equal(t, "absent\n", both("csm.docs-status", nil, "docs-csm", "docs-csm-1.5.13-1.noarch").Stdout)
	require.Equal(t, 65, both("csm.docs", rpm, "docs-csm", "docs-csm-1.5.13-1.noarch", sum).Status,
		"another version than it was said to be")
	for _, file := range l.world.Machine("ncn-w002").ListPathsUnder("/run/lifecycle/docs") {
		require.Equal(t, "/run/lifecycle/docs", file, "nothing is left behind")
	}
}

func TestGossAndRPM(t *testing.T) {
	l := newSSHFixture(t, fakes.Layout{Workers: 1})
	for _, tt := range []struct {
		name, script, stdout, stderr string
		status                       int
	}{
		{
			"where", "command -v goss rpm || command -v goss; command -v rpm", "/usr/bin/goss\n/usr/bin/rpm\n",
			"command: fakessh does not imitate these arguments: [\"-v\" \"goss\" \"rpm\"]\n", 0,
		},
		{"not installed", "rpm -q --queryformat '%{NEVRA}\\n' docs-csm", "package docs-csm is not installed\n", "", 1},
		{
			"no package", "echo hello >/tmp/a && rpm --force -Uvh /tmp/a", "",
			"error: not an rpm package (or package manifest)\n", 1,
		},
		{
			"rpm, drift", "rpm -e docs-csm", "",
			"rpm: fakessh does not imitate these arguments: [\"-e\" \"docs-csm\"]\n", 64,
		},
		{"goss, drift", "goss validate", "", "goss: fakessh does not imitate these arguments: [\"validate\"]\n", 64},
		{
			"goss without its base", "goss -g a --vars=/opt/cray/tests/install/ncn/vars/variables-ncn.yaml validate " +
				"--format json", "", "goss: fakessh wants GOSS_BASE in the environment, as the suites do\n", 1,
		},
		{"goss, no such suite", "GOSS_BASE=/opt/cray/tests/install/ncn goss -g /a " +
			"--vars=/opt/cray/tests/install/ncn/vars/variables-ncn.yaml validate --format json",
			"Error: file error: open /a: no such file or directory\n", "", 1},
	} {
		t.Run(tt.name, func(t *testing.T) {
			res, err := l.runScript(t, tt.script)
			require.Equal(t, tt.status, exitStatusOf(t, err))
			require.Empty(t, cmp.Diff(tt.stdout, string(res.Stdout)))
			require.Empty(t, cmp.Diff(tt.stderr, string(res.Stderr)))
		})
	}
}
