package main

import (
	"cmp"
	"context"
	"flag"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/sitefile"
)

var update = flag.Bool("update", false, "rewrite the golden parts of the scripts")

// noRaceSleep stops the race detector from sleeping for a second when a child process exits.
const noRaceSleep = "GORACE=atexit_sleep_ms=0"

// waitTimeout bounds every wait of a test.
const waitTimeout = 2 * time.Minute

func TestMain(m *testing.M) {
	systemSite = "/nonexistent/ncnctl/site.yaml"
	testscript.Main(m, map[string]func(){"ncnctl": main, "exits": runExpectingExitCode})
}

// startLab starts a lab that ends with the test.
func startLab(t *testing.T, cfg lab.Config) *lab.Lab {
	cfg.Dir = filepath.Join(t.TempDir(), "lab")
	cfg.Speed = cmp.Or(cfg.Speed, 1000)

	l, err := lab.Start(context.Background(), cfg)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, l.Close()) })
	return l
}

func loadSite(t *testing.T, l *lab.Lab) *sitefile.Site {
	s, err := sitefile.Load(l.SiteFile())
	require.NoError(t, err)
	t.Cleanup(func() { s.Close() })
	return s
}

// runInLab runs a command line in this process, and returns its exit code, stdout and stderr.
func runInLab(l *lab.Lab, args ...string) (code int, out, errOut string) {
	var stdout, stderr syncBuffer
	args = append([]string{"--site", l.SiteFile()}, args...)
	code = run(context.Background(), args, strings.NewReader(""), &stdout, &stderr, noEnv)
	return code, stdout.String(), stderr.String()
}

// requireExit runs a command line, and returns all of its output.
func requireExit(t *testing.T, l *lab.Lab, want int, args ...string) string {
	t.Helper()
	code, stdout, stderr := runInLab(l, args...)
	require.Equal(t, want, code, "%v\n%s\n%s", args, stdout, stderr)
	return stdout + stderr
}
