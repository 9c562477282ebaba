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
	environment := map[string]string{
		"AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_ENDPOINT_URL": store.URL,
	}
	ready := filepath.Join(t.TempDir(), "url")
	var out, said syncBuffer
	code := make(chan int, 1)
	go func() {
		code <- run(context.Background(), []string{
			"bootsrv", "serve", "--root", "s3://boot-content/site", "--listen", "127.0.0.1:0", "--ready-file", ready,
		},
			strings.NewReader(""), &out, &said, func(name string) string { return environment[name] })
	}()
	require.Eventually(t, func() bool { _, err := os.Stat(ready); return err == nil }, patience, time.Millisecond)
	url, err := os.ReadFile(ready)
	require.NoError(t, err)
	resp, err := http.Get(strings.TrimSpace(string(url)) + "/kickstart/ks.cfg")
	require.NoError(t, err)
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	require.Equal(t, "lang en_US\n", string(text), said.String())
	sendInterrupt(t)
	require.Equal(t, exitOK, <-code, said.String())

	environment["AWS_ACCESS_KEY_ID"] = "another"
	require.Equal(t, exitFailed,
		run(context.Background(), []string{"bootsrv", "serve", "--root", "s3://boot-content/site"},
			strings.NewReader(""), &out, &said, func(name string) string { return environment[name] }),
		"the keys are tried before nodes ask")
	require.Contains(t, said.String(), "check the credentials")
}

func TestBootsrvFindsANodeByItsMACOnlyOnRequest(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(dir, fstest.MapFS{
		"nodes/nodes.yaml":        {Data: []byte("nodes: [{name: n1, macs: ['52:54:00:00:00:01']}]")},
		"root/kickstarts/ks.tmpl": {Data: []byte("I am {{.name}}")},
	}))
	for flag, want := range map[string]string{
		"--trust-headers": "I am n1", "--trust-headers=false": "--trust-headers",
	} {
		ready := filepath.Join(t.TempDir(), "url")
		var out syncBuffer
		code := make(chan int, 1)
		go func() {
			code <- run(context.Background(), []string{
				"bootsrv", "serve", "--root", dir + "/root", "--nodes", dir + "/nodes", "--listen", "127.0.0.1:0",
				"--ready-file", ready, flag,
			}, strings.NewReader(""), &out, &out, func(string) string { return "" })
		}()
		require.Eventually(t, func() bool { _, err := os.Stat(ready); return err == nil }, patience, time.Millisecond)
		url, err := os.ReadFile(ready)
		require.NoError(t, err)
		req, err := http.NewRequest(http.MethodGet, strings.TrimSpace(string(url))+"/kickstart/ks", nil)
		require.NoError(t, err)
		req.Header.Set("X-RHN-Provisioning-MAC-0", "eth0 52:54:00:00:00:01")
		resp, err := http.DefaultClient.Do(req)
		require.NoError(t, err)
		text, err := io.ReadAll(resp.Body)
		require.NoError(t, errors.Join(err, resp.Body.Close()))
		sendInterrupt(t)
		require.Equal(t, exitOK, <-code, out.String())
		require.Contains(t, string(text), want)
	}
}
