package bootsrv_test

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/bootsrv"
)

func TestTransfer(t *testing.T) {
	c := newCoreServer(t, nil)
	sum := sha256.Sum256([]byte("host n1 of https://head at 10.0.0.1"))
	tag := `"` + hex.EncodeToString(sum[:]) + `"`
	for _, test := range []struct {
		name, path string
		header     []string
		status     int
		body       string
		want       http.Header
	}{
		{"body", "/kickstart/host.ks", nil, 200, "host n1 of https://head at 10.0.0.1", http.Header{
			"Etag": {tag}, "Content-Length": {"35"}, "Content-Type": {"text/plain; charset=utf-8"},
			"X-Content-Type-Options": {"nosniff"}, "Cache-Control": {"private, no-cache"}}},
		{"body not changed", "/kickstart/host.ks", []string{"If-None-Match", tag}, 304, "", http.Header{"Etag": {tag}}},
		{"body not changed, weak", "/kickstart/host.ks", []string{"If-None-Match", `"x", W/` + tag}, 304, "", nil},
		{
			"body changed", "/kickstart/host.ks", []string{"If-None-Match", `"x"`}, 200,
			"host n1 of https://head at 10.0.0.1", nil,
		},
		{"body is another", "/kickstart/host.ks", []string{"If-Match", `"x"`}, 412, "", nil},
		{
			"body is that", "/kickstart/host.ks", []string{"If-Match", tag}, 200,
			"host n1 of https://head at 10.0.0.1", nil,
		},
		{
			"part of a body", "/kickstart/host.ks", []string{"Range", "bytes=5-6"}, 206, "n1",
			http.Header{"Content-Range": {"bytes 5-6/35"}},
		},
		{
			"part of a body that is another", "/kickstart/host.ks", []string{"Range", "bytes=5-6", "If-Range", `"x"`},
			200, "host n1 of https://head at 10.0.0.1", nil,
		},
		{
			"part that is not there", "/kickstart/host.ks", []string{"Range", "bytes=99-"}, 416,
			"invalid range: failed to overlap\n", http.Header{"Content-Range": {"bytes */35"}},
		},
		{"file", "/ignition/bin", nil, 200, "for aarch64", http.Header{
			"Etag": {`"v1"`}, "Content-Length": {"11"}, "Content-Type": {"application/octet-stream"},
			"Accept-Ranges":          {"bytes"},
			"X-Content-Type-Options": {"nosniff"}}},
		{
			"file that is older than what the client has", "/ignition/bin",
			[]string{"If-Modified-Since", "Fri, 02 Jan 2099 03:04:05 GMT"}, 200, "for aarch64", nil,
		},
		{"file not changed", "/ignition/bin", []string{"If-None-Match", `"v1"`}, 304, "", nil},
		{"end of a file", "/ignition/bin", []string{"Range", "bytes=-7"}, 206, "aarch64", nil},
		{
			"end of a file that is that", "/ignition/bin", []string{"Range", "bytes=-7", "If-Range", `"v1"`}, 206,
			"aarch64", nil,
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			w := c.get("10.0.0.1", test.path, test.header...)
			c.requireResponse(w, test.status, test.body)
			for k, v := range test.want {
				require.Equal(t, v, w.Header()[k], k)
			}
			head := c.sendRequest("HEAD", "10.0.0.1", test.path, test.header...)
			c.requireResponse(head, test.status,
				strings.TrimSuffix(test.body, test.body)+bodyAfterHead(test.status, test.body))
			require.Equal(t, w.Header()["Etag"], head.Header()["Etag"])
			if test.status == 200 {
				require.Equal(t, w.Header()["Content-Length"], head.Header()["Content-Length"])
			}
		})
	}
}

// bodyAfterHead is what a recorder holds after HEAD: net/http's server would send nothing of it.
func bodyAfterHead(status int, body string) string {
	if status == 416 {
		return body
	}
	return ""
}

// fileWriter is a ResponseWriter with ReadFrom, like that of net/http, that inspects the reader it
// gets.
type fileWriter struct {
	*httptest.ResponseRecorder
	files, other int
	deadlines    []time.Time
}

func (w *fileWriter) ReadFrom(r io.Reader) (int64, error) {
	if limited, ok := r.(*io.LimitedReader); ok {
		r := limited.R
		if _, ok := r.(*os.File); ok {
			w.files++
			return io.Copy(w.ResponseRecorder, limited)
		}
	}
	w.other++
	return io.Copy(w.ResponseRecorder, r)
}

func (w *fileWriter) SetWriteDeadline(at time.Time) error {
	w.deadlines = append(w.deadlines, at)
	return nil
}

func TestFilesReachTheKernelAsFiles(t *testing.T) {
	root := t.TempDir()
	require.NoError(t, os.MkdirAll(filepath.Join(root, "ignition/x86_64"), 0o755))
	require.NoError(t, os.WriteFile(filepath.Join(root, "ignition/x86_64/ignition"), make([]byte, 9<<20), 0o644))
	s := bootsrv.New(bootsrv.Config{Content: bootsrv.NewDir(root)})
	w := &fileWriter{ResponseRecorder: httptest.NewRecorder()}
	s.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/ignition/bin", nil))
	require.Equal(t, 9<<20, w.Body.Len())
	require.Equal(t, 3, w.files, "chunks of 4 MiB")
	require.Zero(t, w.other)
	require.GreaterOrEqual(t, len(w.deadlines), 4, "one for each chunk, and none in the end")
	require.Zero(t, w.deadlines[len(w.deadlines)-1])
}

func TestSlowReadersAreCutOff(t *testing.T) {
	for _, path := range []string{"/kickstart/raw.ks", "/kickstart/large.ks", "/kickstart/absent"} {
		t.Run(path, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var heard auditLog
				c := newCoreServer(t, func(cfg *bootsrv.Config) { cfg.Audit = heard.recordFetch })
				l := newPipeListener()
				web := c.HTTPServer("")
				go func() { _ = web.Serve(l) }()
				defer web.Close()
				conn := l.dial()
				defer conn.Close()
				_, err := io.WriteString(conn, "GET "+path+" HTTP/1.1\r\nHost: head\r\n\r\n")
				require.NoError(t, err)
				time.Sleep(50 * time.Second)
				synctest.Wait()
				require.Empty(t, heard.recordedFetches())
				time.Sleep(15 * time.Second)
				synctest.Wait()
				require.Len(t, heard.recordedFetches(), 1)
			})
		})
	}
}

// The deadline is cleared after a request, because the connection may serve other handlers next.
func TestDeadlinesDoNotOutliveTheRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCoreServer(t, nil)
		mux := http.NewServeMux()
		mux.Handle("/", c)
		mux.HandleFunc("/slow", func(w http.ResponseWriter, _ *http.Request) {
			time.Sleep(time.Hour)
			_, _ = io.WriteString(w, "late")
		})
		l := newPipeListener()
		web := &http.Server{Handler: mux, ReadHeaderTimeout: time.Minute}
		go func() { _ = web.Serve(l) }()
		defer web.Close()
		client := &http.Client{Transport: &http.Transport{DialContext: func(
			context.Context, string, string,
		) (net.Conn, error) {
			return l.dial(), nil
		}}}
		defer client.CloseIdleConnections()
		for _, test := range [][2]string{
			{"/kickstart/raw.ks", "raw text"}, {"/slow", "late"}, {"/kickstart/absent", ""}, {"/slow", "late"},
		} {
			resp, err := client.Get("http://head" + test[0])
			require.NoError(t, err)
			body, err := io.ReadAll(resp.Body)
			require.NoError(t, err)
			require.NoError(t, resp.Body.Close())
			if test[1] != "" {
				require.Equal(t, test[1], string(body))
			}
		}
	})
}

func TestFileETag(t *testing.T) {
	require.Equal(t, `"1-2-3"`, bootsrv.FileETag("1-2-3"))
	for _, version := range []string{`a"b`, "a b", "a\nb", "é"} {
		require.Regexp(t, `^"[0-9a-f]{64}"$`, bootsrv.FileETag(version))
	}
}
