package docstest_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/sitefile"
)

func TestDocsExampleSitesLoad(t *testing.T) {
	for _, example := range []string{"kubeadm", "nightly", "patch-run"} {
		t.Run(example, func(t *testing.T) {
			dir := t.TempDir()
			require.NoError(t, os.CopyFS(dir, os.DirFS(root+"examples/"+example)))

			s, err := sitefile.Load(filepath.Join(dir, "site.yaml"))

			require.NoError(t, err)
			require.NoError(t, s.Close())
		})
	}
}

func TestDocsFreezeCheck(t *testing.T) {
	const script = root + "examples/patch-run/no-freeze"
	// In this time zone, it is around noon, so the date cannot change during the test.
	now := time.Now().UTC()
	t.Setenv("TZ", fmt.Sprintf("NOON%+d", now.Hour()-12))
	today := now.Format(time.DateOnly)

	tests := []struct{ name, file, wantFailure string }{
		{"no freeze", "# a comment\n\n", ""},
		{"past and future", "2000-01-01 2000-01-02 Old\n2999-01-01 2999-01-02 New\n", ""},
		{"first day", today + " 2999-01-01 Sale\n", "changes are frozen"},
		{"last day, without a newline", "2000-01-01 " + today + " Sale", "changes are frozen"},
		{"bad first day", "2000-1-1 2001-01-02\n", "line 1 is not"},
		{"bad last day", "2000-01-01 2000-13-01\n", "line 1 is not"},
		{"swapped days", "\n2999-01-01 2000-01-01 Sale\n", "line 2 is not"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			file := filepath.Join(t.TempDir(), "freezes")
			require.NoError(t, os.WriteFile(file, []byte(test.file), 0o600))

			out, err := exec.CommandContext(t.Context(), script, file).CombinedOutput()

			require.Equal(t, test.wantFailure != "", err != nil, "whether it fails: %s", out)
			require.Contains(t, string(out), test.wantFailure)
		})
	}

	t.Run("missing file", func(t *testing.T) {
		require.Error(t, exec.CommandContext(t.Context(), script, filepath.Join(t.TempDir(), "missing")).Run())
	})
}

// The target standalone tests the script with a real Alertmanager. This test adds the replies of a
// proxy in front of it.
func TestDocsAlertCheckNeedsAnEmptyList(t *testing.T) {
	for _, program := range []string{"curl", "jq"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("SKIPPED the alert check: %v", err)
		}
	}

	tests := []struct {
		name, body string
		status     int
		passes     bool
	}{
		{"no alerts", "[]\n", http.StatusOK, true},
		{"alert", `[{"labels": {"alertname": "Down"}}]`, http.StatusOK, false},
		{"server error", "[]", http.StatusBadGateway, false},
		{"empty redirect", "", http.StatusFound, false},
		{"login page", "<html>", http.StatusOK, false},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				w.WriteHeader(test.status)
				w.Write([]byte(test.body))
			}))
			defer server.Close()
			check := exec.CommandContext(t.Context(),
				root+"examples/patch-run/alertmanager-hook", server.URL, "no-alerts")
			check.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + t.TempDir()}

			out, err := check.CombinedOutput()

			require.Equal(t, test.passes, err == nil, "whether it passes: %s", out)
		})
	}
}
