package citest_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/test/deptest"
)

const root = "../../.."

// runShell runs a script in the root of the repository, with additional environment variables.
func runShell(t *testing.T, script string, env ...string) (out string, passed bool) {
	require.NoError(t, deptest.DependOnTree(root))

	cmd := exec.CommandContext(t.Context(), "bash", "-o", "pipefail", "-c", script)
	cmd.Dir = root
	cmd.Env = append(os.Environ(), env...)
	text, err := cmd.CombinedOutput()
	return strings.TrimSpace(string(text)), err == nil
}

// stubPrograms returns a PATH setting with a make that does nothing, and fails for one target.
func stubPrograms(t *testing.T, failing string) string {
	t.Helper()
	bin := t.TempDir()
	program := `#!/bin/sh
case " $* " in
*" lint "*) echo 'SKIPPED govulncheck: offline' >&2 ;;
*" ` + failing + ` "*) exit 1 ;;
" -u ") echo 0 ;;
esac`

	for _, name := range []string{"make", "go", "apt-get", "id"} {
		require.NoError(t, os.WriteFile(filepath.Join(bin, name), []byte(program), 0o755))
	}
	return "PATH=" + bin + ":" + os.Getenv("PATH")
}

func TestFailureInAnyLaneFailsTheRun(t *testing.T) {
	for _, part := range []string{"demo", "kubelets", "random-faults"} {
		t.Run(part, func(t *testing.T) {
			out, passed := runShell(t, "bash .ci/run", stubPrograms(t, part), "LIFECYCLE_SHARED=/")

			require.False(t, passed, out)
			require.Contains(t, out, part+" FAILED")
		})
	}
}

func TestEachListedPartRunsOnce(t *testing.T) {
	for _, command := range []string{"bash .ci/run", "bash .ci/run --all"} {
		t.Run(command, func(t *testing.T) {
			list, _ := runShell(t, command+" --list")
			require.NotEmpty(t, list)

			out, passed := runShell(t, command, stubPrograms(t, "none"), "LIFECYCLE_SHARED=/")

			require.True(t, passed, out)
			for line := range strings.Lines(list) {
				require.Equal(t, 1, strings.Count(out, "=== "+strings.Fields(line)[0]+" took"), line)
			}
		})
	}
}

// Most parts of --all run only before a release, so a wrong target would stay unnoticed for long.
func TestEachPartNamesAMakeTarget(t *testing.T) {
	list, passed := runShell(t, "bash .ci/run --list && bash .ci/run --all --list")
	require.True(t, passed, list)

	for line := range strings.Lines(list) {
		part, command, _ := strings.Cut(strings.TrimSpace(line), " ")
		t.Run(part, func(t *testing.T) {
			out, err := exec.Command("bash", "-c", "cd "+root+" && MAKEFLAGS=--dry-run "+command).CombinedOutput()

			require.NoError(t, err, "%s", out)
		})
	}
}

// listTestedPackages runs a command whose "go test" only prints its arguments. It returns the
// packages among them, relative to the module.
func listTestedPackages(t *testing.T, command string) (packages []string) {
	t.Helper()
	program := filepath.Join(t.TempDir(), "go")
	const printTests = `#!/bin/sh
[ "$1" = test ] || exec go "$@"
printf 'tested %s\n' "$@"`
	require.NoError(t, os.WriteFile(program, []byte(printTests), 0o755))

	// The variables of the make that runs this test must not reach the command.
	out, passed := runShell(t, command, "GO="+program, "MAKEFLAGS=")
	require.True(t, passed, out)

	for line := range strings.Lines(out) {
		if name, ok := strings.CutPrefix(line, "tested github.com/ncnkit/lifecycle"); ok {
			packages = append(packages, "."+strings.TrimSpace(name))
		}
	}
	require.NotEmpty(t, packages, out)
	return packages
}

func TestPlainRunTestsEachPackageOnce(t *testing.T) {
	all := listTestedPackages(t, "make test-all")

	tested := listTestedPackages(t, "bash .ci/run --list | grep -o 'make test.*' | bash -e")

	require.ElementsMatch(t, all, tested)
}

func TestMakeTestLeavesOutWhatUsersDoNotImport(t *testing.T) {
	tested := listTestedPackages(t, "make test")

	require.Subset(t, tested, []string{".", "./ncn", "./ncn/sshrun", "./rest", "./fakes/lab", "./examples/cli"})
	for _, name := range tested {
		require.NotRegexp(t, `/(internal|cmd|ncn/tests)/`, name)
	}
}

func TestMakeTestRunsAnyPackageThatIsNamed(t *testing.T) {
	tested := listTestedPackages(t, "make test PACKAGES=./cmd/ncnctl")

	require.Equal(t, []string{"./cmd/ncnctl"}, tested)
}

func TestMisspelledLevelIsRejected(t *testing.T) {
	out, passed := runShell(t, "make --dry-run test LEVEL=ful")

	require.False(t, passed, out)
}

func TestLastLineNamesAllThatWasSkipped(t *testing.T) {
	path := stubPrograms(t, "mutants")
	tests := map[string]struct {
		args, wantEnd string
		wantFailure   bool
	}{
		"default parts":   {args: "", wantEnd: "skipped: govulncheck"},
		"nothing skipped": {args: "demo", wantEnd: "skipped: nothing"},
		"part after a failure": {
			args: "--all lint mutants vm-reboot", wantEnd: "skipped: govulncheck, vm-reboot", wantFailure: true,
		},
		"unknown part prints the list": {args: "demo misspelled", wantEnd: "make demo", wantFailure: true},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			out, passed := runShell(t, "bash .ci/run "+tt.args, path, "LIFECYCLE_SHARED=/")

			require.Equal(t, tt.wantFailure, !passed, out)
			require.True(t, strings.HasSuffix(out, tt.wantEnd), out)
		})
	}
}

// .ci/report shows why a test failed or was skipped, and fails if RUN selects no test.
func TestReportShowsEachOutcome(t *testing.T) {
	const script = `go test -vet=off -v -run "$RUN" ./internal/test/citest/testdata/outcomes | bash .ci/report`
	tests := map[string]struct {
		run, wantText string
		wantFailure   bool
	}{
		"pass":            {run: "TestNode/passes", wantText: "ok"},
		"skip":            {run: "TestNode/skips", wantText: "SKIPPED QEMU"},
		"failure":         {run: "TestNode/(passes|fails)", wantText: "the reason", wantFailure: true},
		"early exit":      {run: "TestNode/(passes|exits)", wantText: "the last words", wantFailure: true},
		"unknown subtest": {run: "TestNode/misspelled", wantText: "RUN", wantFailure: true},
		"unknown test":    {run: "TestMisspelled", wantText: "RUN", wantFailure: true},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			out, passed := runShell(t, script, "RUN="+tt.run, "VERBOSE=")

			require.Equal(t, tt.wantFailure, !passed, out)
			require.Contains(t, out, tt.wantText)
		})
	}
}

func TestToolThatCannotRunFailsTheWorkflow(t *testing.T) {
	workflow, err := os.ReadFile(root + "/.github/workflows/ci.yml")
	require.NoError(t, err)
	require.Contains(t, string(workflow), `REQUIRE_TOOLS: "1"`)

	bin := t.TempDir()
	const offline = `#!/bin/sh
[ "$1" != env ] || exec dirname "$0"
echo 'dial tcp: no such host' >&2
exit 1`
	require.NoError(t, os.WriteFile(filepath.Join(bin, "go"), []byte(offline), 0o755))
	path := "PATH=" + bin + ":" + os.Getenv("PATH")

	for _, tool := range []string{"golangci", "actionlint", "govulncheck"} {
		t.Run(tool, func(t *testing.T) {
			out, passed := runShell(t, "bash .ci/"+tool, path, "REQUIRE_TOOLS=", "LIFECYCLE_SHARED=")
			require.True(t, passed, out)
			require.Contains(t, out, "SKIPPED "+tool)

			out, passed = runShell(t, "bash .ci/"+tool, path, "REQUIRE_TOOLS=1", "LIFECYCLE_SHARED=")
			require.False(t, passed, out)
			require.Contains(t, out, "FAILED "+tool)
		})
	}
}

func TestVulnerabilityScanFallsBackToTheSnapshot(t *testing.T) {
	shared, bin := t.TempDir(), t.TempDir()
	index := filepath.Join(shared, "data/vulndb/index")
	require.NoError(t, os.MkdirAll(index, 0o755))
	require.NoError(t, os.WriteFile(index+"/db.json", []byte(`{"modified": "2026-01-02T03:04:05Z"}`), 0o644))
	const scanner = `#!/bin/sh
case "$*" in
*"-db file://$LIFECYCLE_SHARED/data/vulndb "*) eval "$SNAPSHOT" ;;
*) eval "$ONLINE" ;;
esac`
	require.NoError(t, os.WriteFile(filepath.Join(bin, "go"), []byte(scanner), 0o755))

	const clean, vulnerable, unreachable = "exit 0", "exit 3", "echo 'dial tcp: no such host'; exit 1"
	tests := map[string]struct {
		online, snapshot   string
		passes, printsDate bool
	}{
		"clean online":               {online: clean, snapshot: vulnerable, passes: true},
		"vulnerable online":          {online: vulnerable, snapshot: clean},
		"clean in the snapshot":      {online: unreachable, snapshot: clean, passes: true, printsDate: true},
		"vulnerable in the snapshot": {online: unreachable, snapshot: vulnerable, printsDate: true},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			out, passed := runShell(t, "bash .ci/govulncheck", "PATH="+bin+":"+os.Getenv("PATH"),
				"LIFECYCLE_SHARED="+shared, "ONLINE="+tt.online, "SNAPSHOT="+tt.snapshot)

			require.Equal(t, tt.passes, passed, out)
			require.Equal(t, tt.printsDate, strings.Contains(out, "2026-01-02"), out)
		})
	}
}
