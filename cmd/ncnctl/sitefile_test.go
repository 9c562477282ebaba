package main

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes/lab"
)

func envWithSite(file string) func(string) string {
	return func(name string) string { return map[string]string{siteVariable: file}[name] }
}

// useSystemSite replaces /etc/ncnctl/site.yaml, and changes to an empty directory.
func useSystemSite(t *testing.T, file string) {
	before := systemSite
	t.Cleanup(func() { systemSite = before })
	systemSite = file
	t.Chdir(t.TempDir())
}

// The order of precedence is --site, $NCNCTL_SITE, ./site.yaml, and the system's site file.
func TestSiteFileLookup(t *testing.T) {
	good := startLab(t, lab.Config{Masters: 1, Workers: 1, Storage: 1}).SiteFile()
	expect := func(want int, envSite string, args ...string) string {
		t.Helper()
		var out strings.Builder
		require.Equal(t, want, run(t.Context(), args, nil, &out, &out, envWithSite(envSite)), "%s", &out)
		return out.String()
	}

	// Neither default file exists.
	useSystemSite(t, filepath.Join(t.TempDir(), "system.yaml"))
	output := expect(exitRefused, "", "jobs")
	require.Contains(t, output, localSite)
	require.Contains(t, output, systemSite)
	require.Contains(t, expect(exitOK, good, "complete", "--", "show", "ncn-w"), "ncn-w001")

	// Only the system's file exists.
	useSystemSite(t, good)
	expect(exitOK, "", "jobs")
	require.Contains(t, expect(exitOK, "", "complete", "--", "show", "ncn-w"), "ncn-w001")
	require.Empty(t, expect(exitOK, good, "complete", "--", "--site=missing.yaml", "show", "ncn-w"))
	expect(exitRefused, "missing.yaml", "jobs")
	expect(exitRefused, good, "jobs", "--site", "missing.yaml")

	// A local file takes precedence over it, even if the local file is broken.
	require.NoError(t, os.Symlink("missing.yaml", localSite))
	expect(exitRefused, "", "jobs")
	expect(exitOK, good, "jobs")
	expect(exitOK, "missing.yaml", "jobs", "--site", good)
}

func TestAdviceForAnUnreadableSiteFileNamesItsOwner(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	t.Chdir(t.TempDir())
	require.NoError(t, os.Chmod(".", 0o755))
	require.NoError(t, os.WriteFile("site.yaml", nil, 0o600))
	require.NoError(t, os.Chown("site.yaml", 61234, 0))
	require.NoError(t, os.Mkdir("private", 0o700))
	require.NoError(t, os.Chown("private", 61235, 0))
	require.NoError(t, syscall.Seteuid(65534)) // changes the whole process, so the test must not be parallel
	defer func() { require.NoError(t, syscall.Seteuid(0)) }()

	// If the file cannot be examined, the directory that hides it decides.
	for file, owner := range map[string]string{"site.yaml": "'#61234'", "private/site.yaml": "'#61235'"} {
		t.Run(file, func(t *testing.T) {
			var out strings.Builder

			code := run(t.Context(), []string{"--site", file, "jobs"}, nil, &out, &out, noEnv)

			require.Equal(t, exitRefused, code)
			require.Contains(t, out.String(), "\n  sudo -u "+owner+" ncnctl --site "+file+" jobs\n")
		})
	}
}

func TestAdviceForTheJournalOfAnotherAccountNamesItsOwner(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	l := startLab(t, lab.Config{Masters: 1, Workers: 1, Storage: 1})
	requireExit(t, l, exitOK, "backup", "ncn-w001")
	require.NoError(t, os.Chown(filepath.Join(filepath.Dir(l.SiteFile()), "journal"), 61234, 0))

	for _, command := range []string{"backup ncn-w001", "drain ncn-w001 --confirm ncn-w001"} {
		t.Run(command, func(t *testing.T) {
			output := requireExit(t, l, exitRefused, strings.Fields(command)...)

			require.Contains(t, output, "\n  sudo -u '#61234' ncnctl --site "+l.SiteFile()+" "+command+"\n")
		})
	}
}

func TestInitCreatesTheJournalForItsOwnAccount(t *testing.T) {
	useSystemSite(t, filepath.Join(t.TempDir(), "system.yaml"))
	args := []string{"init", "slurm", "--site", "pool/site.yaml"}

	code := run(t.Context(), args, nil, io.Discard, io.Discard, noEnv)

	require.Equal(t, exitOK, code)
	require.DirExists(t, "pool/journal")
}

func TestInitWritesTheSystemSiteOnlyIfItIsNamed(t *testing.T) {
	useSystemSite(t, filepath.Join(t.TempDir(), "system.yaml"))
	useEmptyHome(t)
	args := []string{"init", "kubernetes"}

	require.Equal(t, exitOK, run(t.Context(), args, nil, io.Discard, io.Discard, noEnv))
	require.FileExists(t, localSite)
	require.NoFileExists(t, systemSite)

	require.Equal(t, exitOK, run(t.Context(), args, nil, io.Discard, io.Discard, envWithSite(systemSite)))
	require.FileExists(t, systemSite)
}

func TestSuggestedCommandsNameTheSelectedSite(t *testing.T) {
	a := newApp(globalFlags{}, []string{"nodes"}, nil, io.Discard, io.Discard, envWithSite("prod.yaml"))
	require.Equal(t, "ncnctl --site prod.yaml jobs", a.formatNcnctlCommand("jobs"))
	require.Equal(t, "ncnctl --site prod.yaml nodes", a.formatOriginalCommand())

	a = newApp(globalFlags{Site: localSite}, nil, nil, io.Discard, io.Discard, envWithSite("prod.yaml"))
	require.Equal(t, "ncnctl --site site.yaml jobs", a.formatNcnctlCommand("jobs"))
}

// In another directory, a command without --site would select the system's site instead.
func TestSuggestedCommandsNameALocalSiteThatHidesTheSystemSite(t *testing.T) {
	local := startLab(t, lab.Config{Masters: 1, Workers: 1, Storage: 1}).SiteFile()
	useSystemSite(t, filepath.Join(t.TempDir(), "system.yaml"))
	t.Chdir(filepath.Dir(local))
	suggest := func() string {
		var stderr strings.Builder
		run(t.Context(), []string{"show", "no-such-job"}, nil, io.Discard, &stderr, noEnv)
		return stderr.String()
	}
	require.Contains(t, suggest(), "ncnctl jobs")

	require.NoError(t, os.WriteFile(systemSite, nil, 0o600))
	require.Contains(t, suggest(), "ncnctl --site "+local+" jobs")
}
