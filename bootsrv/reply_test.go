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
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/bootsrv"
)

func TestTransfer(t *testing.T) {
	srv := newCoreServer(t, nil)
	sum := sha256.Sum256([]byte("host n1 of https://head at 10.0.0.1"))
	tag := `"` + hex.EncodeToString(sum[:]) + `"`
	tests := []struct {
		name, path string
		header     []string
		wantStatus int
		wantBody   string
		wantHeader http.Header
	}{
		{
			name:       "body",
			path:       "/kickstart/host.ks",
			wantStatus: 200,
			wantBody:   "host n1 of https://head at 10.0.0.1",
			wantHeader: http.Header{
				"Etag": {tag}, "Content-Length": {"35"}, "Content-Type": {"text/plain; charset=utf-8"},
				"X-Content-Type-Options": {"nosniff"}, "Cache-Control": {"private, no-cache"},
			},
		},
		{
			name:       "body not changed",
			path:       "/kickstart/host.ks",
			header:     []string{"If-None-Match", tag},
			wantStatus: 304,
			wantHeader: http.Header{"Etag": {tag}},
		},
		{
			name:       "body not changed, weak",
			path:       "/kickstart/host.ks",
			header:     []string{"If-None-Match", `"x", W/` + tag},
			wantStatus: 304,
		},
		{
			name:       "body changed",
			path:       "/kickstart/host.ks",
			header:     []string{"If-None-Match", `"x"`},
			wantStatus: 200,
			wantBody:   "host n1 of https://head at 10.0.0.1",
		},
		{name: "If-Match differs", path: "/kickstart/host.ks", header: []string{"If-Match", `"x"`}, wantStatus: 412},
		{
			name:       "If-Match matches",
			path:       "/kickstart/host.ks",
			header:     []string{"If-Match", tag},
			wantStatus: 200,
			wantBody:   "host n1 of https://head at 10.0.0.1",
		},
		{
			name:       "part of a body",
			path:       "/kickstart/host.ks",
			header:     []string{"Range", "bytes=5-6"},
			wantStatus: 206,
			wantBody:   "n1",
			wantHeader: http.Header{"Content-Range": {"bytes 5-6/35"}},
		},
		{
			name:       "range with an outdated If-Range",
			path:       "/kickstart/host.ks",
			header:     []string{"Range", "bytes=5-6", "If-Range", `"x"`},
			wantStatus: 200,
			wantBody:   "host n1 of https://head at 10.0.0.1",
		},
		{
			name:       "range beyond the end",
			path:       "/kickstart/host.ks",
			header:     []string{"Range", "bytes=99-"},
			wantStatus: 416,
			wantBody:   "invalid range: failed to overlap\n",
			wantHeader: http.Header{"Content-Range": {"bytes */35"}},
		},
		{
			name:       "file",
			path:       "/ignition/bin",
			wantStatus: 200,
			wantBody:   "for aarch64",
			wantHeader: http.Header{
				"Etag": {`"v1"`}, "Content-Length": {"11"}, "Content-Type": {"application/octet-stream"},
				"Accept-Ranges":          {"bytes"},
				"X-Content-Type-Options": {"nosniff"},
			},
		},
		{
			name:       "file older than the client's copy",
			path:       "/ignition/bin",
			header:     []string{"If-Modified-Since", "Fri, 02 Jan 2099 03:04:05 GMT"},
			wantStatus: 200,
			wantBody:   "for aarch64",
		},
		{
			name:       "file not changed",
			path:       "/ignition/bin",
			header:     []string{"If-None-Match", `"v1"`},
			wantStatus: 304,
		},
		{
			name:       "end of a file",
			path:       "/ignition/bin",
			header:     []string{"Range", "bytes=-7"},
			wantStatus: 206,
			wantBody:   "aarch64",
		},
		{
			name:       "end of a file with a matching If-Range",
			path:       "/ignition/bin",
			header:     []string{"Range", "bytes=-7", "If-Range", `"v1"`},
			wantStatus: 206,
			wantBody:   "aarch64",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			w := srv.get("10.0.0.1", test.path, test.header...)
			requireResponse(t, w, test.wantStatus, test.wantBody)
			for k, v := range test.wantHeader {
				require.Equal(t, v, w.Header()[k], k)
			}

			wantHeadBody := ""
			if test.wantStatus == 416 { // the recorder keeps the error text, which a real server drops
				wantHeadBody = test.wantBody
			}
			head := srv.sendRequest("HEAD", "10.0.0.1", test.path, test.header...)
			requireResponse(t, head, test.wantStatus, wantHeadBody)
			require.Equal(t, w.Header()["Etag"], head.Header()["Etag"])
			if test.wantStatus == 200 {
				require.Equal(t, w.Header()["Content-Length"], head.Header()["Content-Length"])
			}
		})
	}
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
		if _, ok := limited.R.(*os.File); ok {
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
	require.GreaterOrEqual(t, len(w.deadlines), 4, "one per chunk, and one that clears the deadline")
	require.Zero(t, w.deadlines[len(w.deadlines)-1])
}

func TestSlowReadersAreCutOff(t *testing.T) {
	for _, path := range []string{"/kickstart/raw.ks", "/kickstart/large.ks", "/kickstart/absent"} {
		t.Run(path, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var audit auditLog
				srv := newCoreServer(t, func(cfg *bootsrv.Config) { cfg.Audit = audit.recordFetch })
				l := serveOnPipes(t, srv.HTTPServer(""))
				conn := l.dial()
				defer conn.Close()

				_, err := io.WriteString(conn, "GET "+path+" HTTP/1.1\r\nHost: head\r\n\r\n")
				require.NoError(t, err)
				time.Sleep(50 * time.Second)
				synctest.Wait()
				require.Empty(t, audit.recordedFetches())

				time.Sleep(15 * time.Second) // past the default WriteTimeout
				synctest.Wait()
				require.Len(t, audit.recordedFetches(), 1)
			})
		})
	}
}

// The deadline is cleared after a request, because the connection may serve other handlers next.
func TestDeadlinesDoNotOutliveTheRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := newCoreServer(t, nil)
		mux := http.NewServeMux()
		mux.Handle("/", srv)
		mux.HandleFunc("/slow", func(w http.ResponseWriter, _ *http.Request) {
			time.Sleep(time.Hour) // past any deadline of the previous request
			_, _ = io.WriteString(w, "late")
		})
		l := serveOnPipes(t, &http.Server{Handler: mux, ReadHeaderTimeout: time.Minute})
		dial := func(context.Context, string, string) (net.Conn, error) { return l.dial(), nil }
		client := &http.Client{Transport: &http.Transport{DialContext: dial}}
		defer client.CloseIdleConnections()
		get := func(path string) string {
			resp, err := client.Get("http://head" + path)
			require.NoError(t, err)
			body, err := io.ReadAll(resp.Body)
			require.NoError(t, err)
			require.NoError(t, resp.Body.Close())
			return string(body)
		}

		require.Equal(t, "raw text", get("/kickstart/raw.ks"))
		require.Equal(t, "late", get("/slow"))

		get("/kickstart/absent")
		require.Equal(t, "late", get("/slow"), "an error response clears its deadline too")
	})
}

func TestFileETag(t *testing.T) {
	require.Equal(t, `"1-2-3"`, bootsrv.FileETag("1-2-3"))
	for _, version := range []string{`a"b`, "a b", "a\nb", "é"} {
		require.Regexp(t, `^"[0-9a-f]{64}"$`, bootsrv.FileETag(version))
	}
}
