package docstest_test

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// getent prints a few hosts as glibc 2.36 does, so that no test asks a name server.
const getent = `#!/bin/sh
addresses() { printf '%-15s STREAM %s\n%-15s DGRAM  \n%-15s RAW    \n' "$1" "$2" "$1" "$1"; }
case "$1 $2" in
  'ahosts web1') addresses 192.0.2.1 web1.example.com ;;
  'ahosts 192.0.2.'* | 'ahosts 2001:'* | 'ahosts 127.'*) addresses "$2" "$2" ;;
  'ahosts localhost') addresses 127.0.0.1 localhost ;;
  'hosts 192.0.2.1') echo '192.0.2.1       web1.example.com' ;;
  'hosts 192.0.2.2') echo '192.0.2.2       web1.eu.example.com' ;;
  'hosts 127.0.0.1') echo '127.0.0.1       localhost' ;;
  *) exit 2 ;;
esac
`

// runAlertScript runs a shell script that may call the example's alertmanager-hook.
func runAlertScript(t *testing.T, script string, env ...string) (output string, err error) {
	for _, program := range []string{"curl", "jq"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("SKIPPED the alert check: %v", err)
		}
	}
	home := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(home, "getent"), []byte(getent), 0o700))

	cmd := exec.CommandContext(t.Context(), "sh", "-ec", script)
	cmd.Env = append(env, "HOME="+home, "PATH="+home+":"+root+"examples/patch-run:"+os.Getenv("PATH"))
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// serveReply returns the URL of a server that gives the same reply to every request.
func serveReply(t *testing.T, status int, body string) string {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(status)
		io.WriteString(w, body)
	}))
	t.Cleanup(server.Close)
	return server.URL
}

// The target standalone tests the script with a real Alertmanager. This test adds the replies of a
// proxy in front of it.
func TestDocsAlertCheckNeedsAnEmptyList(t *testing.T) {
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
			out, err := runAlertScript(t, "alertmanager-hook "+serveReply(t, test.status, test.body)+" no-alerts")

			require.Equal(t, test.passes, err == nil, "whether it passes: %s", out)
		})
	}
}

// Prometheus's management API answers /-/ready with 200, or with 503 while it starts or stops.
func TestNoAlertsNeedsAWorkingPrometheus(t *testing.T) {
	site, err := os.ReadFile(root + "examples/patch-run/site.yaml")
	require.NoError(t, err)
	script := string(regexp.MustCompile(`(?s)name: no-alerts.*?run: ([^\n]*)`).FindSubmatch(site)[1])
	hangsUp := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		panic(http.ErrAbortHandler)
	}))
	defer hangsUp.Close()

	tests := []struct{ name, prometheus, wantFailure string }{
		{"running", serveReply(t, http.StatusOK, "Prometheus Server is Ready.\n"), ""},
		{"starting", serveReply(t, http.StatusServiceUnavailable, ""), "Prometheus is not ready"},
		{"redirect to a login", serveReply(t, http.StatusFound, ""), "Prometheus is not ready"},
		{"down", hangsUp.URL, "Prometheus is not ready"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			urls := strings.NewReplacer(
				"http://localhost:9093", serveReply(t, http.StatusOK, "[]"), "http://localhost:9090", test.prometheus)

			out, err := runAlertScript(t, urls.Replace(script))

			require.Equal(t, test.wantFailure != "", err != nil, "whether it fails: %s", out)
			require.Contains(t, out, test.wantFailure)
		})
	}
}

func TestSilenceMatchesOnlyItsHost(t *testing.T) {
	tests := []struct{ name, node, addr, silenced, paging string }{
		{
			"name in DNS", "web1", "",
			"web1 web1:9100 192.0.2.1 192.0.2.1:9100 web1.example.com web1.example.com:9100",
			"web10 xweb1 web1:x 192.0.2.10:9100 192x0.2.1 web1.eu.example.com web1.example.community",
		},
		{
			"address of a namesake", "web1", "192.0.2.2:2222",
			"web1 192.0.2.2:9100 web1.eu.example.com:9100", "192.0.2.1 web1.example.com",
		},
		{
			"IPv6", "web1", "[2001:db8::1]:22",
			"2001:db8::1 [2001:db8::1] [2001:db8::1]:9100", "2001:db8::1:9100 [2001:db8::10]:9100 2",
		},
		{"not in DNS", "db1.example.com", "db1.lan", "db1.example.com:9100 db1.lan", "db1-example.com db1"},
		{"tunnel", "web1", "localhost:2201", "web1", "localhost:9090 127.0.0.1:9100"},
		{"special characters", `a|b.*(c)+[d]\$`, "", `a|b.*(c)+[d]\$:9100`, "a bcd"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			// The server echoes the silence, and the script prints the reply.
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				body, _ := io.ReadAll(r.Body)
				w.Write(body)
			}))
			defer server.Close()

			out, err := runAlertScript(t, "alertmanager-hook "+server.URL+" silence",
				"JOB=january", "NODE="+test.node, "NODE_ADDR="+test.addr)

			require.NoError(t, err, out)
			var silence struct {
				Matchers []struct{ Value string }
			}
			require.NoError(t, json.Unmarshal([]byte(out), &silence), out)
			require.Len(t, silence.Matchers, 1)
			// Alertmanager anchors a pattern like this (pkg/labels/matcher.go).
			pattern := regexp.MustCompile("^(?:" + silence.Matchers[0].Value + ")$")
			for instance := range strings.FieldsSeq(test.silenced) {
				require.Regexp(t, pattern, instance)
			}
			for instance := range strings.FieldsSeq(test.paging) {
				require.NotRegexp(t, pattern, instance)
			}
			require.NotRegexp(t, pattern, "", "an alert without an instance")
		})
	}
}
