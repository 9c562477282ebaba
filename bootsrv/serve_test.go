package bootsrv_test

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
)

// coreNodes are two nodes, at 10.0.0.1 and 10.0.0.2.
func coreNodes(tb testing.TB) *bootsrv.Index {
	attrs := func(ign, boot string) map[string]string {
		return map[string]string{bootsrv.AttrIgnition: ign, bootsrv.AttrBootConfig: boot, "role": "web"}
	}
	x, err := bootsrv.NewIndex([]bootsrv.Node{
		{Name: "n1", UID: "u1", Addrs: []netip.Addr{netip.MustParseAddr("10.0.0.1")}, Arch: "aarch64", Attributes: attrs("node.ign", "ztp:setup.sh")},
		{Name: "n2", UID: "u2", Addrs: []netip.Addr{netip.MustParseAddr("10.0.0.2")}, Attributes: attrs("node.ign", "ztp:setup.sh")},
		{Name: "n3", UID: "u3", Addrs: []netip.Addr{netip.MustParseAddr("10.0.0.3")}},
	})
	require.NoError(tb, err)
	return x
}

func coreFiles() *memFiles {
	return newMemFiles(map[string]string{
		"kickstarts/raw.ks":         "raw text",
		"kickstarts/.hidden":        "an editor's",
		"kickstarts/host.ks.tmpl":   "host {{.name}} of {{.base}} at {{.addr}}",
		"kickstarts/same.ks.tmpl":   "all of {{.base}}",
		"kickstarts/broken.ks.tmpl": "{{.attr.absent}}",
		"kickstarts/setup.sh":       "#!/bin/sh\n",
		"kickstarts/node.ign.tmpl":  "{{.name}} is {{.attr.role}}",
		"kickstarts/large.ks":       strings.Repeat("x", 1<<20+1),
		"ignition/x86_64/ignition":  "for x86_64",
		"ignition/aarch64/ignition": "for aarch64",
	})
}

// coreServer is a server of coreFiles and coreNodes, and what it audits.
type coreServer struct {
	*bootsrv.Server
	files    *memFiles
	compiler *stubCompiler
	tb       testing.TB
}

func newCoreServer(tb testing.TB, change func(*bootsrv.Config)) *coreServer {
	c := &coreServer{files: coreFiles(), compiler: &stubCompiler{}, tb: tb}
	cfg := bootsrv.Config{Content: c.files, Nodes: coreNodes(tb), Ignition: c.compiler, BaseURL: "https://head/"}
	if change != nil {
		change(&cfg)
	}
	c.Server = bootsrv.New(cfg)
	tb.Cleanup(func() {
		require.NoError(tb, c.Close(context.Background()))
		require.Zero(tb, c.files.open.Load(), "files that were not closed")
	})
	return c
}

// get asks as the client at addr; header are names and values in turn.
func (c *coreServer) get(addr, target string, header ...string) *httptest.ResponseRecorder {
	return c.sendRequest("GET", addr, target, header...)
}

func (c *coreServer) sendRequest(method, addr, target string, header ...string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(method, target, nil)
	r.RemoteAddr = net.JoinHostPort(addr, "4711")
	for i := 0; i < len(header); i += 2 {
		r.Header.Add(header[i], header[i+1])
	}
	w := httptest.NewRecorder()
	c.ServeHTTP(w, r)
	return w
}

func (c *coreServer) requireResponse(w *httptest.ResponseRecorder, status int, body string) {
	c.tb.Helper()
	require.Equal(c.tb, status, w.Code, w.Body)
	require.Empty(c.tb, cmp.Diff(body, w.Body.String()))
}

func TestKickstart(t *testing.T) {
	c := newCoreServer(t, nil)
	c.requireResponse(c.get("10.9.9.9", "/kickstart/raw.ks"), 200, "raw text") // unknown clients get files that belong to no node
	c.requireResponse(c.get("10.0.0.1", "/kickstart/host.ks"), 200, "host n1 of https://head at 10.0.0.1")
	c.requireResponse(c.get("10.0.0.2", "/kickstart/host.ks"), 200, "host n2 of https://head at 10.0.0.2")
	c.requireResponse(c.get("10.9.9.9", "/kickstart/same.ks"), 200, "all of https://head")
	require.Equal(t, 404, c.get("10.9.9.9", "/kickstart/host.ks").Code)
	require.Equal(t, 404, c.get("10.0.0.1", "/kickstart/host.ks.tmpl").Code, "a template is no kickstart file")
	require.Equal(t, 404, c.get("10.0.0.1", "/kickstart/.hidden").Code)
	require.Equal(t, 404, c.get("10.0.0.1", "/kickstart/absent.ks").Code)
	require.Equal(t, 503, c.get("10.0.0.1", "/kickstart/broken.ks").Code, "a node asks again until somebody mends it")
	require.Equal(t, 1<<20+1, c.get("10.0.0.1", "/kickstart/large.ks").Body.Len())
}

func TestHostHeaderIsTheBaseURLOnlyWhenPlain(t *testing.T) {
	c := newCoreServer(t, func(cfg *bootsrv.Config) {
		cfg.BaseURL = ""
		cfg.Proxies = []netip.Prefix{netip.MustParsePrefix("10.1.0.0/24")}
	})
	c.requireResponse(c.get("10.0.0.1", "http://head1:8080/kickstart/same.ks"), 200, "all of http://head1:8080")
	c.requireResponse(c.get("10.0.0.1", "http://head2/kickstart/same.ks"), 200, "all of http://head2")
	c.requireResponse(c.get("10.0.0.1", "http://head2/kickstart/same.ks", "X-Forwarded-Proto", "https"), 200, "all of http://head2")
	c.requireResponse(c.get("10.1.0.1", "http://head2/kickstart/same.ks", "X-Forwarded-Proto", "https"), 200, "all of https://head2")
	c.requireResponse(c.get("10.0.0.1", "https://head2/kickstart/same.ks"), 200, "all of https://head2")
	for _, host := range []string{"a b", "a$(reboot)", "", strings.Repeat("a", 300), "a/b", "u@h"} {
		r := httptest.NewRequest(http.MethodGet, "/kickstart/same.ks", nil)
		r.Host = host
		w := httptest.NewRecorder()
		c.ServeHTTP(w, r)
		require.Equal(t, 400, w.Code, host)
	}
}

func TestZTP(t *testing.T) {
	c := newCoreServer(t, nil)
	c.requireResponse(c.get("10.0.0.1", "/ztp/script"), 200, "#!/bin/sh\n")
	require.Equal(t, 404, c.get("10.0.0.3", "/ztp/script").Code, "a node without the attribute")
	require.Equal(t, 404, c.get("10.9.9.9", "/ztp/script").Code, "an unknown node")
	c.files.removeFile("kickstarts/setup.sh")
}

func TestIgnition(t *testing.T) {
	c := newCoreServer(t, nil)
	w := c.get("10.9.9.9", "/ignition/u1")
	c.requireResponse(w, 200, "n1 is web")
	require.Equal(t, "application/vnd.coreos.ignition+json", w.Header().Get("Content-Type"))
	c.requireResponse(c.get("10.9.9.9", "/api/v1/ignition/u2"), 200, "n2 is web")
	require.Equal(t, 404, c.get("10.9.9.9", "/ignition/u3").Code)
	require.Equal(t, 404, c.get("10.9.9.9", "/ignition/u4").Code)
}

func TestIgnitionIsParsedOncePerContent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCoreServer(t, func(cfg *bootsrv.Config) { cfg.Limits.CacheBytes = 700 }) // one entry at most
		for range 5 {
			c.requireResponse(c.get("10.0.0.1", "/ignition/u1"), 200, "n1 is web")
			c.requireResponse(c.get("10.0.0.1", "/ignition/u2"), 200, "n2 is web")
		}
		require.EqualValues(t, 2, c.compiler.calls.Load())
		c.files.setFile("kickstarts/node.ign.tmpl", "{{.name}} bad")
		time.Sleep(2 * time.Second)
		require.Equal(t, 503, c.get("10.0.0.1", "/ignition/u1").Code)
		c.files.setFile("kickstarts/node.ign.tmpl", "{{.name}} good")
		time.Sleep(2 * time.Second)
		c.requireResponse(c.get("10.0.0.1", "/ignition/u1"), 200, "n1 good")
	})
}

func TestIgnitionFailureIsKept(t *testing.T) {
	c := newCoreServer(t, nil)
	c.files.setFile("kickstarts/node.ign.tmpl", "bad {{.name}}")
	for range 5 {
		w := c.get("10.0.0.1", "/ignition/u1")
		require.Equal(t, 503, w.Code)
		require.Equal(t, "5", w.Header().Get("Retry-After"))
	}
	require.EqualValues(t, 1, c.compiler.calls.Load())
}

func TestIgnitionButane(t *testing.T) {
	for _, name := range []string{"a.bu", "a.butane"} {
		c := newCoreServer(t, func(cfg *bootsrv.Config) {
			x, err := bootsrv.NewIndex([]bootsrv.Node{{Name: "n1", UID: "u1", Attributes: map[string]string{bootsrv.AttrIgnition: name}}})
			require.NoError(t, err)
			cfg.Nodes = x
		})
		c.files.setFile("kickstarts/"+name, "text")
		c.requireResponse(c.get("10.0.0.1", "/ignition/u1"), 200, "translated: text")
	}
}

type textSource struct {
	name, text string
	err        error
}

func (s *textSource) Fetch(context.Context, string, int64) (string, []byte, error) {
	return s.name, []byte(s.text), s.err
}

func TestIgnitionFromElsewhere(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		source := &textSource{name: "a.bu.tmpl", text: "for {{.name}}"}
		c := newCoreServer(t, func(cfg *bootsrv.Config) {
			x, err := bootsrv.NewIndex([]bootsrv.Node{
				{Name: "n1", UID: "u1", Attributes: map[string]string{bootsrv.AttrIgnition: "https://site/a.bu"}},
				{Name: "n2", UID: "u2", Attributes: map[string]string{bootsrv.AttrIgnition: "https://site/a.bu"}},
				{Name: "n3", UID: "u3", Attributes: map[string]string{bootsrv.AttrIgnition: "ftp://site/a.bu"}},
			})
			require.NoError(t, err)
			cfg.Nodes, cfg.Sources = x, map[string]bootsrv.Source{"https": source}
		})
		c.requireResponse(c.get("10.0.0.1", "/ignition/u1"), 200, "translated: for n1")
		c.requireResponse(c.get("10.0.0.1", "/ignition/u2"), 200, "translated: for n2")
		require.Equal(t, 503, c.get("10.0.0.1", "/ignition/u3").Code, "a node waits for what an administrator has to mend")
		source.text = "now {{.name}}"
		time.Sleep(2 * time.Minute)
		c.requireResponse(c.get("10.0.0.1", "/ignition/u1"), 200, "translated: now n1")
		for _, text := range []string{"{{", "", "now {{.name}}"} { // what is broken does not take the place of what works
			source.text = text
			time.Sleep(2 * time.Minute)
			c.requireResponse(c.get("10.0.0.1", "/ignition/u2"), 200, "translated: now n2")
			synctest.Wait()
		}
		source.name, source.text = "a.ign", "bad"
		time.Sleep(2 * time.Minute)
		c.requireResponse(c.get("10.0.0.1", "/ignition/u2"), 200, "translated: now n2")
		synctest.Wait()
		source.text = "good"
		time.Sleep(2 * time.Minute)
		c.get("10.0.0.1", "/ignition/u2")
		synctest.Wait()
		c.requireResponse(c.get("10.0.0.1", "/ignition/u2"), 200, "good")
		source.err = lifecycle.NotFound
		time.Sleep(2 * time.Minute)
		require.Equal(t, 404, c.get("10.0.0.1", "/ignition/u1").Code)
	})
}

func TestIgnitionBin(t *testing.T) {
	c := newCoreServer(t, nil)
	c.requireResponse(c.get("10.0.0.1", "/ignition/bin"), 200, "for aarch64") // as the node is
	c.requireResponse(c.get("10.0.0.2", "/ignition/bin"), 200, "for x86_64")  // which does not say
	c.requireResponse(c.get("10.9.9.9", "/ignition/bin"), 200, "for x86_64")
	c.requireResponse(c.get("10.0.0.1", "/ignition/bin?arch=amd64"), 200, "for x86_64")
	c.requireResponse(c.get("10.9.9.9", "/ignition/bin?arch=aarm64"), 200, "for aarch64")
	require.Equal(t, 400, c.get("10.9.9.9", "/ignition/bin?arch=../etc").Code)
}

// gateFunc is a Gate.
type gateFunc func(node *bootsrv.Node, from netip.Addr, token string) (string, error)

func (f gateFunc) Admit(_ context.Context, node *bootsrv.Node, from netip.Addr, token string) (string, error) {
	return f(node, from, token)
}

func TestGate(t *testing.T) {
	var heard auditLog
	c := newCoreServer(t, func(cfg *bootsrv.Config) {
		cfg.Audit = heard.recordFetch
		cfg.Gate = gateFunc(func(node *bootsrv.Node, from netip.Addr, token string) (string, error) {
			switch {
			case node == nil:
				return "", lifecycle.Errorf(lifecycle.Denied, "", "", "unknown node")
			case token != "open-sesame":
				return "", lifecycle.Errorf(lifecycle.Denied, "", node.Name, "no token")
			}
			return "by token", nil
		})
	})
	for _, path := range []string{"/kickstart/raw.ks", "/kickstart/absent", "/ztp/script", "/ignition/u1"} {
		require.Equal(t, 403, c.get("10.0.0.1", path).Code, path)
		require.NotEqual(t, 403, c.get("10.0.0.1", path+"?token=open-sesame").Code, path)
		require.NotEqual(t, 403, c.get("10.0.0.1", path, "X-Boot-Token", "open-sesame").Code, path)
	}
	require.Equal(t, 403, c.get("10.9.9.9", "/kickstart/raw.ks?token=open-sesame").Code)
	require.Equal(t, 403, c.get("10.0.0.1", "/ignition/u9").Code, "what is not known looks like what is not allowed")
	require.NoError(t, c.Close(context.Background()))
	for _, f := range heard.recordedFetches() {
		require.NotContains(t, f.Note+f.Name, "sesame")
	}
	require.Equal(t, "by token", heard.recordedFetches()[1].Note)
}

func TestWhatIsNotConfiguredIsNotThere(t *testing.T) {
	s := bootsrv.New(bootsrv.Config{})
	for _, path := range []string{"/kickstart/a", "/ztp/script", "/ignition/bin", "/ignition/a", "/install/head/cw-install",
		"/install/repo", "/install/client/download/a"} {
		w := httptest.NewRecorder()
		s.ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
		require.Equal(t, 404, w.Code, path)
	}
}

func TestConfigThatCannotBe(t *testing.T) {
	for name, cfg := range map[string]bootsrv.Config{
		"base":       {BaseURL: "head"},
		"credential": {BaseURL: "https://u:hunter2@head"},
		"shell":      {BaseURL: "https://$(reboot)/"},
		"limit":      {Limits: bootsrv.Limits{PerClient: -1}},
		"time":       {Limits: bootsrv.Limits{WriteWithin: -1}},
		"package":    {Packages: []string{"tool", "$(reboot)"}},
	} {
		t.Run(name, func(t *testing.T) {
			require.ErrorIs(t, cfg.Check(), lifecycle.Invalid)
			s := bootsrv.New(cfg)
			err := s.Warm(t.Context())
			require.ErrorIs(t, err, lifecycle.Invalid)
			require.NotContains(t, err.Error(), "hunter2")
			w := httptest.NewRecorder()
			s.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/kickstart/a", nil))
			require.Equal(t, 503, w.Code)
		})
	}
}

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
		{"body changed", "/kickstart/host.ks", []string{"If-None-Match", `"x"`}, 200, "host n1 of https://head at 10.0.0.1", nil},
		{"body is another", "/kickstart/host.ks", []string{"If-Match", `"x"`}, 412, "", nil},
		{"body is that", "/kickstart/host.ks", []string{"If-Match", tag}, 200, "host n1 of https://head at 10.0.0.1", nil},
		{"part of a body", "/kickstart/host.ks", []string{"Range", "bytes=5-6"}, 206, "n1", http.Header{"Content-Range": {"bytes 5-6/35"}}},
		{"part of a body that is another", "/kickstart/host.ks", []string{"Range", "bytes=5-6", "If-Range", `"x"`}, 200, "host n1 of https://head at 10.0.0.1", nil},
		{"part that is not there", "/kickstart/host.ks", []string{"Range", "bytes=99-"}, 416, "invalid range: failed to overlap\n", http.Header{"Content-Range": {"bytes */35"}}},
		{"file", "/ignition/bin", nil, 200, "for aarch64", http.Header{
			"Etag": {`"v1"`}, "Content-Length": {"11"}, "Content-Type": {"application/octet-stream"}, "Accept-Ranges": {"bytes"},
			"X-Content-Type-Options": {"nosniff"}}},
		{"file that is older than what the client has", "/ignition/bin", []string{"If-Modified-Since", "Fri, 02 Jan 2099 03:04:05 GMT"}, 200, "for aarch64", nil},
		{"file not changed", "/ignition/bin", []string{"If-None-Match", `"v1"`}, 304, "", nil},
		{"end of a file", "/ignition/bin", []string{"Range", "bytes=-7"}, 206, "aarch64", nil},
		{"end of a file that is that", "/ignition/bin", []string{"Range", "bytes=-7", "If-Range", `"v1"`}, 206, "aarch64", nil},
	} {
		t.Run(test.name, func(t *testing.T) {
			w := c.get("10.0.0.1", test.path, test.header...)
			c.requireResponse(w, test.status, test.body)
			for k, v := range test.want {
				require.Equal(t, v, w.Header()[k], k)
			}
			head := c.sendRequest("HEAD", "10.0.0.1", test.path, test.header...)
			c.requireResponse(head, test.status, strings.TrimSuffix(test.body, test.body)+bodyAfterHead(test.status, test.body))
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

// fileWriter is a ResponseWriter that takes files as net/http's does, and looks what it gets.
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

// pipeListener is a listener in memory, for synctest.
type pipeListener struct {
	conns chan net.Conn
	done  chan struct{}
	once  sync.Once
}

func newPipeListener() *pipeListener {
	return &pipeListener{conns: make(chan net.Conn), done: make(chan struct{})}
}

func (l *pipeListener) dial() net.Conn {
	near, far := net.Pipe()
	l.conns <- far
	return near
}

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.done:
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) Close() error {
	l.once.Do(func() { close(l.done) })
	return nil
}

func (l *pipeListener) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4(10, 0, 0, 1), Port: 1} }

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

// A body that is announced and does not come holds neither the answer nor the connection.
func TestUnsentBodiesHoldNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCoreServer(t, nil)
		l := newPipeListener()
		web := c.HTTPServer("")
		go func() { _ = web.Serve(l) }()
		defer web.Close()
		conn := l.dial()
		defer conn.Close()
		began := time.Now()
		_, err := io.WriteString(conn, "GET /kickstart/raw.ks HTTP/1.1\r\nHost: head\r\nContent-Length: 9\r\n\r\n{")
		require.NoError(t, err)
		resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
		require.NoError(t, err)
		require.Zero(t, time.Since(began))
		require.Equal(t, 200, resp.StatusCode)
		_, err = io.ReadAll(conn)
		require.NoError(t, err)
		require.LessOrEqual(t, time.Since(began), 2*time.Minute)
	})
}

// A connection may serve other handlers next, whose answers are their own matter.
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
		client := &http.Client{Transport: &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) {
			return l.dial(), nil
		}}}
		defer client.CloseIdleConnections()
		for _, test := range [][2]string{{"/kickstart/raw.ks", "raw text"}, {"/slow", "late"}, {"/kickstart/absent", ""}, {"/slow", "late"}} {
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

// blockingContent is a Content whose Open waits.
type blockingContent struct {
	*memFiles
	gate chan struct{}
	in   atomic.Int64
}

func (h *blockingContent) Open(ctx context.Context, name string) (*bootsrv.File, error) {
	h.in.Add(1)
	select {
	case <-h.gate:
		return h.memFiles.Open(ctx, name)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func TestOverload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		held := &blockingContent{memFiles: coreFiles(), gate: make(chan struct{})}
		c := newCoreServer(t, func(cfg *bootsrv.Config) {
			cfg.Content = held
			cfg.Limits = bootsrv.Limits{Concurrent: 3, Transfers: 1, PerClient: 2, RetryAfter: 1500 * time.Millisecond}
		})
		var all sync.WaitGroup
		start := func(addr, path string) {
			all.Go(func() { require.Equal(t, 200, c.get(addr, path).Code) })
			synctest.Wait()
		}
		refused := func(addr, path string) {
			t.Helper()
			w := c.get(addr, path)
			require.Equal(t, 503, w.Code)
			require.Equal(t, "2", w.Header().Get("Retry-After"))
		}
		start("10.0.0.1", "/kickstart/raw.ks")
		start("10.0.0.1", "/kickstart/raw.ks")
		refused("10.0.0.1", "/kickstart/raw.ks") // its share
		start("10.0.0.2", "/kickstart/raw.ks")   // others have theirs
		refused("10.0.0.3", "/kickstart/raw.ks") // all are taken
		start("10.0.0.1", "/ignition/bin")       // files are apart
		refused("10.0.0.2", "/ignition/bin")
		close(held.gate)
		all.Wait()
		require.Equal(t, 200, c.get("10.0.0.3", "/kickstart/raw.ks").Code)
		require.Equal(t, 200, c.get("10.0.0.2", "/ignition/bin").Code)
		require.Equal(t, 200, c.get("10.0.0.2", "/kickstart/large.ks").Code)
	})
}

// blockingWriter is a client that does not take what it asked for.
type blockingWriter struct {
	*httptest.ResponseRecorder
	hold chan struct{}
}

func (w *blockingWriter) Write(p []byte) (int, error) {
	<-w.hold
	return w.ResponseRecorder.Write(p)
}

// A text that is too large for memory takes a place among the transfers, and leaves that of the small ones.
func TestLargeTextsAreTransfers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCoreServer(t, func(cfg *bootsrv.Config) { cfg.Limits = bootsrv.Limits{Concurrent: 1, Transfers: 1} })
		hold := make(chan struct{})
		go c.ServeHTTP(&blockingWriter{httptest.NewRecorder(), hold}, httptest.NewRequest(http.MethodGet, "/kickstart/large.ks", nil))
		synctest.Wait()
		require.Equal(t, 200, c.get("10.0.0.1", "/kickstart/raw.ks").Code)
		require.Equal(t, 503, c.get("10.0.0.1", "/kickstart/large.ks").Code)
		require.Equal(t, 503, c.get("10.0.0.1", "/ignition/bin").Code)
		close(hold)
		synctest.Wait()
		require.Equal(t, 200, c.get("10.0.0.1", "/kickstart/large.ks").Code)
	})
}

// When the store refuses the server, the node gets 503 and not 403.
func TestTheServersOwnTroublesAre503(t *testing.T) {
	for _, kind := range []lifecycle.Kind{lifecycle.Denied, lifecycle.Invalid, lifecycle.Unauthenticated, lifecycle.Unavailable} {
		c := newCoreServer(t, nil)
		c.files.setError(kind)
		for _, path := range []string{"/kickstart/raw.ks", "/ztp/script", "/ignition/u1", "/ignition/bin"} {
			w := c.get("10.0.0.1", path)
			require.Equal(t, 503, w.Code, path)
			require.Equal(t, "5", w.Header().Get("Retry-After"))
		}
	}
}

func TestOneReadForAllWhoWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		held := &blockingContent{memFiles: coreFiles(), gate: make(chan struct{})}
		c := newCoreServer(t, func(cfg *bootsrv.Config) { cfg.Content = held })
		var all sync.WaitGroup
		ask := func(ctx context.Context, status int) {
			all.Go(func() {
				w := httptest.NewRecorder()
				c.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/kickstart/raw.ks", nil).WithContext(ctx))
				require.Equal(t, status, w.Code, "never an empty answer with status 200")
				require.NotEmpty(t, w.Body.String())
			})
			synctest.Wait()
		}
		ctx, cancel := context.WithCancel(t.Context())
		ask(ctx, 503) // starts the read, which goes on for the others
		ask(ctx, 503)
		for range 20 {
			ask(t.Context(), 200)
		}
		cancel()
		synctest.Wait()
		close(held.gate)
		all.Wait()
		require.EqualValues(t, 1, held.in.Load())
	})
}

func TestFilesAreComparedEachSecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCoreServer(t, nil)
		for range 10 {
			c.requireResponse(c.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")
		}
		require.EqualValues(t, 1, c.files.opens.Load())
		c.files.setFile("kickstarts/raw.ks", "new text")
		c.requireResponse(c.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")
		time.Sleep(time.Second)
		c.requireResponse(c.get("10.0.0.1", "/kickstart/raw.ks"), 200, "new text")
		require.EqualValues(t, 2, c.files.opens.Load())

		c.files.setFile("kickstarts/raw.ks.tmpl", "made text")
		c.files.setFile("kickstarts/raw.ks.tmpl", "made text") // has the version that the raw one has
		c.files.removeFile("kickstarts/raw.ks")
		time.Sleep(time.Second)
		c.requireResponse(c.get("10.0.0.1", "/kickstart/raw.ks"), 200, "made text")
		c.files.removeFile("kickstarts/raw.ks.tmpl")
		time.Sleep(time.Second)
		for range 2 {
			require.Equal(t, 404, c.get("10.0.0.1", "/kickstart/raw.ks").Code)
		}
	})
}

// A file that is being copied over a served one is not served until it is complete.
func TestFilesThatAreBeingWrittenAreNotServed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCoreServer(t, nil)
		c.requireResponse(c.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")
		time.Sleep(time.Hour)
		for _, part := range []string{"", "clearpart", "clearpart --drives=sda"} {
			c.files.setFile("kickstarts/raw.ks", part)
			for range 3 {
				time.Sleep(300 * time.Millisecond)
				c.requireResponse(c.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")
			}
		}
		time.Sleep(time.Hour)
		c.requireResponse(c.get("10.0.0.1", "/kickstart/raw.ks"), 200, "clearpart --drives=sda")
	})
}

// A new file is not served before it has been left alone for a second: half of it may be there.
func TestFilesThatAreBeingCopiedAreNotServed(t *testing.T) {
	for name, path := range map[string]string{
		"kickstarts/new.ks": "/kickstart/new.ks", "clientpkgs/rpm/new.rpm": "/install/client/download/rpm/new.rpm",
		"ignition/aarch64/ignition": "/ignition/bin?arch=aarch64",
	} {
		synctest.Test(t, func(t *testing.T) {
			c := newCoreServer(t, nil)
			c.files.setFile(name, "")
			var copying sync.WaitGroup
			defer copying.Wait()
			copying.Go(func() {
				for size := range 30 {
					time.Sleep(100 * time.Millisecond)
					c.files.setFile(name, strings.Repeat("x", size+1))
				}
			})
			for whole := false; !whole; time.Sleep(150 * time.Millisecond) {
				w := c.get("10.0.0.1", path)
				if whole = w.Code == 200; whole {
					require.Equal(t, 30, w.Body.Len(), "%s was served half", name)
				} else {
					require.Equal(t, 503, w.Code, path)
				}
			}
		})
	}
}

// Git removes a file before it writes the new one.
func TestFilesThatAreBeingReplacedAreThere(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCoreServer(t, nil)
		c.requireResponse(c.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")
		time.Sleep(time.Hour)
		c.files.removeFile("kickstarts/raw.ks")
		time.AfterFunc(time.Millisecond, func() {
			c.files.setFile("kickstarts/raw.ks", "")
			c.files.setFile("kickstarts/raw.ks", "new text") // has a version of its own
		})
		c.requireResponse(c.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")
		time.Sleep(time.Minute)
		c.requireResponse(c.get("10.0.0.1", "/kickstart/raw.ks"), 200, "new text")
	})
}

func TestFilesInMemoryOutliveTheirStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCoreServer(t, nil)
		c.requireResponse(c.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")
		c.files.setError(errors.New("input/output error"))
		time.Sleep(time.Hour)
		c.requireResponse(c.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")
		require.Equal(t, 503, c.get("10.0.0.1", "/kickstart/host.ks").Code)
		c.files.setError(nil)
		require.Equal(t, 200, c.get("10.0.0.1", "/kickstart/host.ks").Code)
	})
}

func TestClientAddress(t *testing.T) {
	const ok, bad, denied = 200, 400, 403
	for name, test := range map[string]struct {
		peer      string
		forwarded []string
		status    int
		client    string
	}{
		"direct":                   {"10.0.0.9", nil, ok, "10.0.0.9"},
		"mapped":                   {"::ffff:10.0.0.9", nil, ok, "10.0.0.9"},
		"invented":                 {"10.0.0.9", []string{"10.0.0.1"}, ok, "10.0.0.9"},
		"invented, malformed":      {"10.0.0.9", []string{"nonsense"}, ok, "10.0.0.9"},
		"proxy for nobody":         {"172.16.0.1", nil, denied, "172.16.0.1"},
		"proxy":                    {"172.16.0.1", []string{"10.0.0.7"}, ok, "10.0.0.7"},
		"proxy, mapped":            {"172.16.0.1", []string{"::ffff:10.0.0.7"}, ok, "10.0.0.7"},
		"proxy, port":              {"172.16.0.1", []string{"10.0.0.7:999"}, ok, "10.0.0.7"},
		"proxy, IPv6":              {"172.16.0.1", []string{"2001:db8::1"}, ok, "2001:db8::1"},
		"proxy, IPv6 and port":     {"172.16.0.1", []string{"[2001:db8::1]:9"}, ok, "2001:db8::1"},
		"proxy, IPv6 in brackets":  {"172.16.0.1", []string{"[2001:db8::1]"}, ok, "2001:db8::1"},
		"two proxies":              {"172.16.0.1", []string{"10.0.0.7, 172.16.0.2"}, ok, "10.0.0.7"},
		"two lines":                {"172.16.0.1", []string{"10.0.0.7", "172.16.0.2"}, ok, "10.0.0.7"},
		"spoofed on the left":      {"172.16.0.1", []string{"10.0.0.1, 10.0.0.7"}, ok, "10.0.0.7"},
		"spoofed line on the left": {"172.16.0.1", []string{"10.0.0.1", "10.0.0.7"}, ok, "10.0.0.7"},
		"nonsense on the left":     {"172.16.0.1", []string{"x, 10.0.0.7"}, ok, "10.0.0.7"},
		"only proxies":             {"172.16.0.1", []string{"172.16.0.3, 172.16.0.2"}, denied, "172.16.0.3"},
		"outside":                  {"172.16.0.1", []string{"192.0.2.1"}, denied, "192.0.2.1"},
		"empty":                    {"172.16.0.1", []string{""}, bad, ""},
		"nonsense":                 {"172.16.0.1", []string{"unknown"}, bad, ""},
		"nonsense behind a proxy":  {"172.16.0.1", []string{"_hidden, 172.16.0.2"}, bad, ""},
		"trailing comma":           {"172.16.0.1", []string{"10.0.0.7,"}, bad, ""},
		"half a bracket":           {"172.16.0.1", []string{"[2001:db8::1"}, bad, ""},
		"IPv4 in brackets":         {"172.16.0.1", []string{"[10.0.0.7]"}, bad, ""},
		"zone":                     {"172.16.0.1", []string{"fe80::1%eth0"}, bad, ""},
		"decimal":                  {"172.16.0.1", []string{"167772167"}, bad, ""},
	} {
		t.Run(name, func(t *testing.T) {
			var heard auditLog
			c := newCoreServer(t, func(cfg *bootsrv.Config) {
				cfg.Audit = heard.recordFetch
				cfg.Proxies = []netip.Prefix{netip.MustParsePrefix("172.16.0.0/24")}
				cfg.Allow = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("2001:db8::/32")}
			})
			var header []string
			for _, line := range test.forwarded {
				header = append(header, "X-Forwarded-For", line)
			}
			require.Equal(t, test.status, c.get(test.peer, "/kickstart/raw.ks", header...).Code)
			require.NoError(t, c.Close(context.Background()))
			if test.client != "" {
				require.Equal(t, test.client, heard.recordedFetches()[0].Client.String())
			}
		})
	}
}

func TestClientsWithoutAddress(t *testing.T) {
	ask := func(allow ...netip.Prefix) int {
		c := newCoreServer(t, func(cfg *bootsrv.Config) { cfg.Allow = allow })
		r := httptest.NewRequest(http.MethodGet, "/kickstart/raw.ks", nil)
		r.RemoteAddr = "@"
		w := httptest.NewRecorder()
		c.ServeHTTP(w, r)
		return w.Code
	}
	require.Equal(t, 200, ask())
	require.Equal(t, 403, ask(netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")))
}

// auditLog remembers fetches.
type auditLog struct {
	mu      sync.Mutex
	fetches []bootsrv.Fetch
}

func (l *auditLog) recordFetch(f bootsrv.Fetch) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.fetches = append(l.fetches, f)
}

func (l *auditLog) recordedFetches() []bootsrv.Fetch {
	l.mu.Lock()
	defer l.mu.Unlock()
	return append([]bootsrv.Fetch(nil), l.fetches...)
}

func TestAudit(t *testing.T) {
	others := goleak.IgnoreCurrent()
	var heard auditLog
	c := newCoreServer(t, func(cfg *bootsrv.Config) { cfg.Audit = heard.recordFetch })
	etag := c.get("10.0.0.1", "/ignition/u1").Header().Get("Etag")
	c.get("10.0.0.1", "/ignition/u1", "If-None-Match", etag)
	c.get("10.0.0.1", "/ignition/bin", "Range", "bytes=0-2")
	c.get("10.9.9.9", "/kickstart/raw.ks")
	c.get("10.9.9.9", "/elsewhere")
	require.NoError(t, c.Close(context.Background()))
	goleak.VerifyNone(t, others)
	a, u := netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.9.9.9")
	raw := sha256.Sum256([]byte("raw text"))
	want := []bootsrv.Fetch{
		{Endpoint: bootsrv.Ignition, Name: "u1", Client: a, Node: "n1", Status: 200, ETag: etag, Bytes: 9},
		{Endpoint: bootsrv.Ignition, Name: "u1", Client: a, Node: "n1", Status: 304, ETag: etag},
		{Endpoint: bootsrv.IgnitionBin, Client: a, Node: "n1", Status: 206, ETag: `"v1"`, Bytes: 3},
		{Endpoint: bootsrv.Kickstart, Name: "raw.ks", Client: u, Status: 200, ETag: `"` + hex.EncodeToString(raw[:]) + `"`, Bytes: 8},
		{Client: u, Status: 404},
	}
	ignore := cmpopts.IgnoreFields(bootsrv.Fetch{}, "At", "Took", "Note")
	got := heard.recordedFetches()
	got[4].Bytes = 0
	require.Empty(t, cmp.Diff(want, got, ignore, cmpopts.EquateComparable(netip.Addr{})))
	require.NotEmpty(t, got[4].Note)
	require.NotZero(t, got[0].At)
}

func TestAuditNeverSlowsABoot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hold := make(chan struct{})
		var heard atomic.Int64
		c := newCoreServer(t, func(cfg *bootsrv.Config) {
			cfg.Limits.AuditQueue = 4
			cfg.Audit = func(bootsrv.Fetch) {
				<-hold
				if heard.Add(1) == 2 {
					panic(errors.New("the audit broke"))
				}
			}
		})
		require.Zero(t, c.Lost())
		c.get("10.0.0.1", "/kickstart/raw.ks")
		time.Sleep(time.Second)
		synctest.Wait() // the first one is with the audit
		for range 10 {
			require.Equal(t, 200, c.get("10.0.0.1", "/kickstart/raw.ks").Code)
		}
		require.EqualValues(t, 6, c.Lost())

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.ErrorIs(t, c.Close(ctx), lifecycle.Timeout)
		close(hold)
		require.NoError(t, c.Close(t.Context()))
		require.EqualValues(t, 5, heard.Load())
		require.EqualValues(t, 7, c.Lost(), "with the one that broke it")
		require.Equal(t, 200, c.get("10.0.0.1", "/kickstart/raw.ks").Code)
		require.EqualValues(t, 8, c.Lost(), "what comes after Close is counted")
	})
}

func TestRefusalsTellClientsNothingOfTheInside(t *testing.T) {
	var log bytes.Buffer
	c := newCoreServer(t, func(cfg *bootsrv.Config) { cfg.Log = slog.New(slog.NewTextHandler(&log, nil)) })
	c.files.setError(errors.New("open /srv/secret-path: input/output error"))
	w := c.get("10.0.0.1", "/kickstart/raw.ks")
	require.Equal(t, 503, w.Code)
	require.NotContains(t, w.Body.String(), "secret-path")
	require.Equal(t, "no-store", w.Header().Get("Cache-Control"))
	_, after, ok := strings.Cut(w.Body.String(), "(request ")
	require.True(t, ok)
	id, _, _ := strings.Cut(after, " ")
	require.Contains(t, log.String(), "request="+id)
	require.Contains(t, log.String(), "secret-path")
}

func TestMethodNotAllowed(t *testing.T) {
	c := newCoreServer(t, nil)
	w := c.sendRequest("PUT", "10.0.0.1", "/kickstart/raw.ks")
	require.Equal(t, 405, w.Code)
	require.Equal(t, "GET, HEAD", w.Header().Get("Allow"))
	require.Equal(t, "POST", c.get("10.0.0.1", "/install/password").Header().Get("Allow"))
}

func TestRefusalsInTheClientsOwnSyntax(t *testing.T) {
	hostile := "it's\x00 $(reboot)\r\nreboot\x1b[2J\u202e `x` \\ \"q\" é\xff"
	reason := bootsrv.Printable(hostile)
	require.Equal(t, "it's $(reboot) reboot [2J `x` \\ \"q\" é", reason)
	for _, e := range []bootsrv.Endpoint{bootsrv.Kickstart, bootsrv.ZTP} {
		_, text := bootsrv.InSyntax(e, reason)
		require.Equal(t, "# "+reason+"\n", text)
	}
	for _, e := range []bootsrv.Endpoint{bootsrv.InstallHead, bootsrv.Installer} {
		_, text := bootsrv.InSyntax(e, reason)
		require.Equal(t, "#!/bin/sh\nprintf '%s\\n' '"+strings.ReplaceAll(reason, "'", `'\''`)+"' >&2\nexit 1\n", text)
	}
	for _, e := range []bootsrv.Endpoint{bootsrv.Password, bootsrv.Repo} {
		media, text := bootsrv.InSyntax(e, reason)
		require.Equal(t, "application/json", media)
		require.JSONEq(t, `{"success":false,"message":"it's $(reboot) reboot [2J `+"`x`"+` \\ \"q\" é"}`, text)
	}
	_, text := bootsrv.InSyntax(bootsrv.Download, reason)
	require.Equal(t, reason+"\n", text)
	require.Less(t, len(bootsrv.Printable(strings.Repeat("é", 4000))), 600)
}

func TestFileTag(t *testing.T) {
	require.Equal(t, `"1-2-3"`, bootsrv.FileTag("1-2-3"))
	for _, version := range []string{`a"b`, "a b", "a\nb", "é"} {
		require.Regexp(t, `^"[0-9a-f]{64}"$`, bootsrv.FileTag(version))
	}
}

func TestWarm(t *testing.T) {
	c := newCoreServer(t, nil)
	require.NoError(t, c.Warm(t.Context()))
	require.EqualValues(t, 2, c.compiler.calls.Load())
	opens := c.files.opens.Load()
	c.requireResponse(c.get("10.0.0.1", "/ignition/u1"), 200, "n1 is web")
	c.requireResponse(c.get("10.0.0.1", "/ztp/script"), 200, "#!/bin/sh\n")
	require.Equal(t, opens, c.files.opens.Load())
	require.EqualValues(t, 2, c.compiler.calls.Load())

	c = newCoreServer(t, nil)
	c.files.setFile("kickstarts/node.ign.tmpl", "{{.attr.absent}}")
	err := c.Warm(t.Context())
	require.ErrorIs(t, err, lifecycle.Precondition)
	require.ErrorContains(t, err, "2 nodes")
	require.ErrorContains(t, err, "n1: ")
	require.ErrorContains(t, err, "absent")

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	require.ErrorIs(t, c.Warm(ctx), lifecycle.Canceled)
}
