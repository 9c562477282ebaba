// Package jsclient runs the scripts in rest/testdata/clients, such as the browser tests of the
// status page, against a server under test.
package jsclient

import (
	"bytes"
	"context"
	"flag"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	withClients = flag.Bool("clients", false, "run Redocly, a generated client and Chromium")
	screenshots = flag.String("screenshots", "", "absolute path of a directory for screenshots of the page")
)

const installHint = "run `bash internal/test/itest/install.sh` from the root of the repository"

// Enabled reports whether the tests run with -clients.
func Enabled() bool { return *withClients }

// Workspace is a copy of rest/testdata/clients, with the packages that its package.json names.
type Workspace struct {
	Dir string
	Env []string
}

// New returns a workspace, or skips the test unless [Enabled].
func New(t *testing.T) *Workspace {
	if !Enabled() {
		t.Skip("needs -clients")
	}
	skipIfNotInstalled(t, "npm-clients")
	cache, err := os.UserCacheDir()
	require.NoError(t, err)
	packages := filepath.Join(cache, "ncnkit-lifecycle", "clients", "node_modules")
	require.DirExists(t, packages, installHint)

	w := &Workspace{t.TempDir(), []string{
		"BASE_PATH=/lifecycle", "REDOCLY_TELEMETRY=off", "REDOCLY_SUPPRESS_UPDATE_NOTICE=true",
		"SCREENSHOTS=" + *screenshots,
	}}
	require.NoError(t, os.CopyFS(w.Dir, os.DirFS(inRepository(t, "rest/testdata/clients"))))
	require.NoError(t, os.Symlink(packages, filepath.Join(w.Dir, "node_modules")))
	return w
}

func inRepository(t *testing.T, path string) string {
	goMod, err := exec.CommandContext(t.Context(), "go", "env", "GOMOD").Output()
	require.NoError(t, err)
	return filepath.Join(filepath.Dir(string(goMod)), path)
}

func skipIfNotInstalled(t *testing.T, name string) {
	record, _ := os.ReadFile(inRepository(t, "internal/test/itest/.not-installed"))
	if slices.Contains(strings.Fields(string(record)), name) {
		t.Skipf("SKIPPED %s: install.sh could not download it", name)
	}
}

// AddChromium makes the browser available to the scripts.
func (w *Workspace) AddChromium(t *testing.T) {
	skipIfNotInstalled(t, "chromium")
	path, err := exec.LookPath("chromium")
	require.NoError(t, err, installHint)
	w.Env = append(w.Env, "CHROMIUM="+path)
}

// RunNode runs Node.js in the workspace. If that fails, so does the test.
func (w *Workspace) RunNode(t *testing.T, args ...string) bool {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "node", args...)
	cmd.Dir = w.Dir
	cmd.Env = append(os.Environ(), w.Env...)
	cmd.WaitDelay = 10 * time.Second

	out, err := cmd.CombinedOutput()
	return assert.NoError(t, err, "%s\n%s", args, out)
}

// Script is a running script whose requests to $ORIGIN wait for [Script.Serve].
type Script struct {
	requests chan func(http.Handler)
	ended    chan struct{}
}

// Start starts a script. Call it outside the bubble of synctest. The script can control the server
// with POST /server/freeze, /server/thaw and /server/stop.
func (w *Workspace) Start(t *testing.T, script string) *Script {
	s := &Script{make(chan func(http.Handler)), make(chan struct{})}
	testEnded := make(chan struct{})
	mux := http.NewServeMux()
	web := httptest.NewServer(mux)

	var frozen sync.RWMutex
	mux.HandleFunc("POST /server/freeze", func(http.ResponseWriter, *http.Request) { frozen.Lock() })
	mux.HandleFunc("POST /server/thaw", func(http.ResponseWriter, *http.Request) { frozen.Unlock() })
	mux.HandleFunc("POST /server/stop", func(http.ResponseWriter, *http.Request) {
		_ = web.Listener.Close()
		web.CloseClientConnections()
	})
	mux.HandleFunc("/", func(out http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		in := httptest.NewRequest(r.Method, r.RequestURI, bytes.NewReader(body))
		reply := httptest.NewRecorder()
		in.Header = r.Header

		frozen.RLock()
		defer frozen.RUnlock()
		responded := make(chan struct{})
		select {
		case s.requests <- func(h http.Handler) { defer close(responded); h.ServeHTTP(reply, in) }:
			<-responded
		case <-testEnded:
			reply.Code = http.StatusGone
		}

		maps.Copy(out.Header(), reply.Header())
		out.WriteHeader(reply.Code)
		_, _ = out.Write(reply.Body.Bytes())
	})

	w.Env = append(w.Env, "ORIGIN="+web.URL)
	go func() { defer close(s.ended); w.RunNode(t, script) }()
	t.Cleanup(func() { close(testEnded); <-s.ended; web.Close() })
	return s
}

// Serve answers the script's requests until it ends. Call it inside the bubble, whose clock stands
// still between requests, so that what the script sees does not depend on its speed.
func (s *Script) Serve(h http.Handler) {
	for {
		select {
		case serve := <-s.requests:
			serve(h)
			synctest.Wait()
		case <-s.ended:
			return
		}
	}
}
