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

func runShell(t *testing.T, script string, env ...string) (out string, passed bool) {
	require.NoError(t, deptest.DependOnTree(root))
	cmd := exec.CommandContext(t.Context(), "bash", "-o", "pipefail", "-c", script)
	cmd.Dir = root
	cmd.Env = append(os.Environ(), env...)
	text, err := cmd.CombinedOutput()
	return strings.TrimSpace(string(text)), err == nil
}

// stubPrograms returns a setting of PATH whose make does nothing, and fails for the given target.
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
		out, passed := runShell(t, "bash .ci/run", stubPrograms(t, part), "LIFECYCLE_SHARED=/")
		require.False(t, passed, out)
		require.Contains(t, out, part+" FAILED")
	}
}

func TestEachListedPartRunsOnce(t *testing.T) {
	for _, command := range []string{"bash .ci/run", "bash .ci/run --all"} {
		list, _ := runShell(t, command+" --list")
		require.NotEmpty(t, list)
		out, passed := runShell(t, command, stubPrograms(t, "none"), "LIFECYCLE_SHARED=/")
		require.True(t, passed, out)
		for line := range strings.Lines(list) {
			require.Equal(t, 1, strings.Count(out, "=== "+strings.Fields(line)[0]+" took"), line)
		}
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

func TestMisspelledLevelIsRejected(t *testing.T) {
	out, passed := runShell(t, "make --dry-run test LEVEL=ful")

	require.False(t, passed, out)
}

func TestLastLineNamesAllThatWasSkipped(t *testing.T) {
	path := stubPrograms(t, "mutants")
	for args, want := range map[string]struct {
		end    string
		passed bool
	}{
		"":                             {"skipped: govulncheck", true},
		"demo":                         {"skipped: nothing", true},
		"--all lint mutants vm-reboot": {"skipped: govulncheck, vm-reboot", false},
		"demo misspelled":              {"make demo", false}, // the list of parts
	} {
		out, passed := runShell(t, "bash .ci/run "+args, path, "LIFECYCLE_SHARED=/")
		require.Equal(t, want.passed, passed, out)
		require.True(t, strings.HasSuffix(out, want.end), out)
	}
}

func TestReportOfScenes(t *testing.T) {
	for scene, want := range map[string]struct {
		text   string
		passed bool
	}{
		"TestNode/passes":         {"ok", true},
		"TestNode/skips":          {"SKIPPED QEMU", true},
		"TestNode/(passes|fails)": {"the reason", false},
		"TestNode/(passes|exits)": {"the last words", false},
		"TestNode/misspelled":     {"RUN", false},
		"TestMisspelled":          {"RUN", false},
	} {
		const script = `go test -vet=off -v -run "$RUN" ./internal/test/citest/testdata/scenes | bash .ci/report`
		out, passed := runShell(t, script, "RUN="+scene, "VERBOSE=")
		require.Equal(t, want.passed, passed, "%s: %s", scene, out)
		require.Contains(t, out, want.text, scene)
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
		out, passed := runShell(t, "bash .ci/"+tool, path, "REQUIRE_TOOLS=", "LIFECYCLE_SHARED=")
		require.True(t, passed, out)
		require.Contains(t, out, "SKIPPED "+tool)

		out, passed = runShell(t, "bash .ci/"+tool, path, "REQUIRE_TOOLS=1", "LIFECYCLE_SHARED=")
		require.False(t, passed, out)
		require.Contains(t, out, "FAILED "+tool)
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
	for name, tt := range map[string]struct {
		online, snapshot   string
		passes, printsDate bool
	}{
		"clean online":               {clean, vulnerable, true, false},
		"vulnerable online":          {vulnerable, clean, false, false},
		"clean in the snapshot":      {unreachable, clean, true, true},
		"vulnerable in the snapshot": {unreachable, vulnerable, false, true},
	} {
		out, passed := runShell(t, "bash .ci/govulncheck", "PATH="+bin+":"+os.Getenv("PATH"),
			"LIFECYCLE_SHARED="+shared, "ONLINE="+tt.online, "SNAPSHOT="+tt.snapshot)
		require.Equal(t, tt.passes, passed, "%s: %s", name, out)
		require.Equal(t, tt.printsDate, strings.Contains(out, "2026-01-02"), "%s: %s", name, out)
	}
}
