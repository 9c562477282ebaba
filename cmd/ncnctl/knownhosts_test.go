package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/internal/test/level"
)

func readText(t *testing.T, path string) string {
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	return string(text)
}

// replaceInFile replaces all matches of a pattern. There must be at least one.
func replaceInFile(t *testing.T, path, pattern, with string) {
	text := readText(t, path)
	require.Regexp(t, pattern, text)
	require.NoError(t, os.WriteFile(path, []byte(regexp.MustCompile(pattern).ReplaceAllString(text, with)), 0o600))
}

// CSM's Ceph health check empties root's known_hosts, and puts only the storage nodes back
// (csm-testing 1.5 and 1.6, ceph-service-status.sh).
func TestKnownHosts(t *testing.T) {
	level.SkipIfQuick(t, "waits for nodes in real time")

	for name, start := range map[string]func(*testing.T, lab.Config) *lab.Lab{"lab": startLab, "init": initSecuredLab} {
		t.Run(name, func(t *testing.T) {
			l := start(t, lab.Config{Secured: true})
			replaceInFile(t, rootKnownHostsOf(l), `.*ncn-[mw].*\n`, "")

			requireExit(t, l, exitOK, "doctor")
			requireExit(t, l, exitOK, "rebuild", "ncn-w003", "--dry-run")
		})
	}
}

// A rebuild cannot fix a host key problem. The commands that doctor suggests must fix it.
func TestRefusedAccessDoesNotSuggestUnreachable(t *testing.T) {
	advisedCommand := regexp.MustCompile("`(ssh-keygen -R [^`]+)`")
	cases := map[string]struct {
		pattern, with string
		removals      int // how often doctor suggests ssh-keygen -R
	}{
		"unknown key": {pattern: `.*ncn-w002.*\n`},
		"changed key": {pattern: `.*ncn-w001\S+ (.*)\n(.*ncn-w002\S+) .*`, with: "$2 $1", removals: 1},
	}
	for name, tt := range level.SampleNamed(t, cases, "changed key") {
		t.Run(name, func(t *testing.T) {
			l := initSecuredLab(t, lab.Config{Masters: 1, Workers: 3})
			file := loadSite(t, l).File.SSH.KnownHosts
			other := regexp.MustCompile(`.*ncn-w001.*\n`).FindString(readText(t, file))
			replaceInFile(t, file, tt.pattern, tt.with)
			replaceInFile(t, file, `^`, other)

			for _, last := range []string{"--dry-run", "--confirm=ncn-w002"} {
				code, out, stderr := runInLab(l, "rebuild", "ncn-w002", last)
				require.NotEqual(t, exitOK, code)
				require.NotContains(t, out+stderr, "--unreachable")
				require.Regexp(t, `^--site \S+ doctor`, parseAdvice(out+stderr).nextText())
			}
			require.Empty(t, l.Cluster().Calls())

			if _, err := exec.LookPath("ssh-keygen"); err != nil {
				t.Skip("OpenSSH is not installed")
			}
			for range tt.removals {
				advice := requireExit(t, l, exitFailed, "doctor")
				command := advisedCommand.FindStringSubmatch(strings.Join(strings.Fields(advice), " "))
				require.NotNil(t, command, advice)
				out, err := exec.CommandContext(t.Context(), "sh", "-c", command[1]).CombinedOutput()
				require.NoError(t, err, "%s: %s", command[1], out)
			}
			runInLab(l, strings.Fields(trustCommand.FindString(requireExit(t, l, exitFailed, "doctor")))...)

			requireExit(t, l, exitOK, "rebuild", "ncn-w002", "--dry-run")
		})
	}
}

func TestInitCopiesHostKeysOnce(t *testing.T) {
	dir := t.TempDir()
	source := filepath.Join(dir, "known_hosts")
	siteFile := filepath.Join(dir, "new", "site.yaml")
	copied := filepath.Join(dir, "new", "known_hosts")
	require.NoError(t, os.WriteFile(source, []byte("first"), 0o600))
	runInit := func(args ...string) int {
		var out syncBuffer
		return run(t.Context(), append([]string{"init"}, args...), strings.NewReader(""), &out, &out, noEnv)
	}

	// The source must exist, is only valid for CSM, and must not be the destination.
	require.NotEqual(t, exitOK, runInit("csm", "--site", siteFile, "--known-hosts", source+"-missing"))
	require.NotEqual(t, exitOK, runInit("slurm", "--site", siteFile, "--known-hosts", source))
	require.NoFileExists(t, siteFile)
	require.NotEqual(t, exitOK, runInit("csm", "--site", filepath.Join(dir, "site.yaml"), "--known-hosts", source))
	require.NoFileExists(t, filepath.Join(dir, "site.yaml"))

	require.Equal(t, exitOK, runInit("csm", "--site", siteFile, "--known-hosts", source))
	require.Equal(t, "first\n", readText(t, copied))

	// A later init keeps the copy.
	require.NoError(t, os.Remove(siteFile))
	require.NoError(t, os.WriteFile(source, []byte("second\n"), 0o600))
	require.NotEqual(t, exitOK, runInit("csm", "--site", siteFile, "--known-hosts", source))
	require.Equal(t, exitOK, runInit("csm", "--site", siteFile))
	require.Equal(t, "first\n", readText(t, copied))
}
