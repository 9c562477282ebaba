package main

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/stretchr/testify/require"
)

// startBootServer runs "ncnctl bootsrv serve" until the returned function interrupts it.
func startBootServer(t *testing.T, env func(string) string, flags ...string) (url string, stop func()) {
	readyFile := filepath.Join(t.TempDir(), "url")
	args := append([]string{"bootsrv", "serve", "--listen", "127.0.0.1:0", "--ready-file", readyFile}, flags...)
	var output syncBuffer
	code := make(chan int, 1)
	go func() { code <- run(context.Background(), args, strings.NewReader(""), &output, &output, env) }()

	isReady := func() bool { _, err := os.Stat(readyFile); return err == nil }
	require.Eventually(t, isReady, waitTimeout, time.Millisecond)
	return strings.TrimSpace(readText(t, readyFile)), func() {
		sendInterrupt(t)
		require.Equal(t, exitOK, <-code, output.String())
	}
}

// getBody sends a GET request, and returns the body of the response.
func getBody(t *testing.T, url string, header http.Header) string {
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
	require.NoError(t, err)
	req.Header = header

	resp, err := http.DefaultClient.Do(req)
	require.NoError(t, err)
	body, err := io.ReadAll(resp.Body)
	require.NoError(t, errors.Join(err, resp.Body.Close()))
	return string(body)
}

// Several head nodes serve the files of one bucket.
func TestBootsrvServesABucket(t *testing.T) {
	store := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case !strings.Contains(r.Header.Get("Authorization"), "Credential=key/"):
			w.WriteHeader(http.StatusForbidden)
		case r.URL.Path == "/boot-content/site/kickstarts/ks.cfg":
			w.Header().Set("ETag", `"1"`)
			w.Header().Set("Last-Modified", "Mon, 02 Jan 2006 15:04:05 GMT")
			_, _ = io.WriteString(w, "lang en_US\n")
		case r.URL.Query().Get("list-type") == "2":
			_, _ = io.WriteString(w, "<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>")
		default:
			w.WriteHeader(http.StatusNotFound)
			_, _ = io.WriteString(w, "<Error><Code>NoSuchKey</Code></Error>")
		}
	}))
	defer store.Close()
	envWithKey := func(keyID string) func(string) string {
		env := map[string]string{
			"AWS_ACCESS_KEY_ID": keyID, "AWS_SECRET_ACCESS_KEY": "secret", "AWS_ENDPOINT_URL": store.URL,
		}
		return func(name string) string { return env[name] }
	}

	t.Run("valid credentials", func(t *testing.T) {
		url, stop := startBootServer(t, envWithKey("key"), "--root", "s3://boot-content/site")
		defer stop()

		require.Equal(t, "lang en_US\n", getBody(t, url+"/kickstart/ks.cfg", http.Header{}))
	})

	t.Run("wrong credentials fail at startup", func(t *testing.T) {
		args := []string{"bootsrv", "serve", "--root", "s3://boot-content/site"}
		var stderr syncBuffer

		code := run(t.Context(), args, strings.NewReader(""), io.Discard, &stderr, envWithKey("another"))

		require.Equal(t, exitFailed, code)
		require.Contains(t, stderr.String(), "check the credentials")
	})
}

func TestBootsrvFindsANodeByItsMACOnlyOnRequest(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(dir, fstest.MapFS{
		"nodes/nodes.yaml":        {Data: []byte("nodes: [{name: n1, macs: ['52:54:00:00:00:01']}]")},
		"root/kickstarts/ks.tmpl": {Data: []byte("I am {{.name}}")},
	}))

	tests := map[string]string{
		"--trust-headers":       "I am n1",
		"--trust-headers=false": "--trust-headers", // the error names the flag
	}
	for flag, want := range tests {
		t.Run(flag, func(t *testing.T) {
			url, stop := startBootServer(t, noEnv, "--root", dir+"/root", "--nodes", dir+"/nodes", flag)
			defer stop()
			header := http.Header{}
			header.Set("X-RHN-Provisioning-MAC-0", "eth0 52:54:00:00:00:01")

			body := getBody(t, url+"/kickstart/ks", header)

			require.Contains(t, body, want)
		})
	}
}
