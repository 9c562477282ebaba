package bootsrv_test

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
)

// memFiles is a Content in memory that counts calls of Open, and can fail.
type memFiles struct {
	mu    sync.Mutex
	files map[string]memFile
	fail  error
	opens atomic.Int64
	open  atomic.Int64 // and not closed
}

type memFile struct {
	text     string
	version  int
	modified time.Time
}

func newMemFiles(files map[string]string) *memFiles {
	m := &memFiles{files: map[string]memFile{}}
	for name, text := range files {
		m.files[name] = memFile{text: text, version: 1, modified: time.Unix(1, 0)}
	}
	return m
}

func (m *memFiles) setFile(name, text string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.files[name] = memFile{text: text, version: m.files[name].version + 1, modified: time.Now()}
}

func (m *memFiles) removeFile(name string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.files, name)
}

func (m *memFiles) setError(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.fail = err
}

func (m *memFiles) Open(_ context.Context, name string) (*bootsrv.File, error) {
	m.opens.Add(1)
	m.mu.Lock()
	defer m.mu.Unlock()
	f, ok := m.files[name]
	switch {
	case m.fail != nil:
		return nil, m.fail
	case !ok:
		return nil, lifecycle.NotFound.Errorf("there is no file %s", name)
	}
	m.open.Add(1)
	return &bootsrv.File{Body: &memBody{bytes.NewReader([]byte(f.text)), m}, Size: int64(len(f.text)),
		Modified: f.modified, Version: "v" + strconv.Itoa(f.version)}, nil
}

func (m *memFiles) List(_ context.Context, dir string) (names []string, _ error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for name := range m.files {
		if rest, ok := strings.CutPrefix(name, dir+"/"); ok && !strings.Contains(rest, "/") {
			names = append(names, rest)
		}
	}
	slices.Sort(names)
	return names, nil
}

type memBody struct {
	io.ReadSeeker
	of *memFiles
}

func (b *memBody) Close() error {
	b.of.open.Add(-1)
	return nil
}

// stubCompiler accepts all configs except those that contain "bad", and translates Butane files.
type stubCompiler struct{ calls atomic.Int64 }

func (c *stubCompiler) Compile(name string, data []byte) ([]byte, error) {
	c.calls.Add(1)
	switch {
	case bytes.Contains(data, []byte("bad")):
		return nil, lifecycle.Invalid.Errorf("line 1 is bad")
	case strings.HasSuffix(name, ".bu"), strings.HasSuffix(name, ".butane"):
		return append([]byte("translated: "), data...), nil
	}
	return data, nil
}

// writeContentTree writes files below a new directory and returns it. Names that end in a slash are
// directories.
func writeContentTree(tb testing.TB, files map[string]string) string {
	tb.Helper()
	root := tb.TempDir()
	for name, text := range files {
		full := filepath.Join(root, filepath.FromSlash(name))
		if strings.HasSuffix(name, "/") {
			require.NoError(tb, os.MkdirAll(full, 0o755))
			continue
		}
		require.NoError(tb, os.MkdirAll(filepath.Dir(full), 0o755))
		require.NoError(tb, os.WriteFile(full, []byte(text), 0o644))
		require.NoError(tb, os.Chtimes(full, time.Time{}, time.Now().Add(-time.Minute))) // not half copied
	}
	return root
}

// headFiles are what an ordinary head node serves.
func headFiles() map[string]string {
	return map[string]string{
		"kickstarts/ks.cfg":                              "# kickstart\nlang en_US\n",
		"kickstarts/node.cfg.tmpl":                       "network --hostname={{.name}} --gateway={{.attr.gateway}}\n",
		"kickstarts/ztp.sh":                              "#!/bin/sh\n# CUMULUS-AUTOPROVISIONING\nexit 0\n",
		"kickstarts/plain.ign":                           `{"ignition":{"version":"3.4.0"}}`,
		"kickstarts/node.ign.tmpl":                       `{"ignition":{"version":"3.4.0"},"storage":{"files":[{"path":"/etc/hostname","contents":{"source":{{json .attr.hostname_url}}}}]}}`,
		"clientpkgs/rpm/tool.rpm":                        "rpm of tool",
		"clientpkgs/rpm/kit-1.9-1.x86_64.rpm":            "old rpm of kit",
		"clientpkgs/rpm/kit-1.10-1.x86_64.rpm":           "x86_64 rpm of kit",
		"clientpkgs/rpm/kit-1.10-1.aarch64.rpm":          "aarch64 rpm of kit",
		"clientpkgs/deb/kit_1.10_amd64.deb":              "amd64 deb of kit",
		"clientpkgs/deb/kit_1.10_arm64.deb":              "arm64 deb of kit",
		"clientpkgs/tar/done-1.0.x86_64.tar.gz":          "x86_64 tar of done",
		"clientpkgs/tar/done-1.0.aarch64.tar.gz":         "aarch64 tar of done",
		"clientpkgs/rpm/clusterware-node-1-1.x86_64.rpm": "rpm of the client",
		"install/scyld-install":                          "#!/bin/sh\n# joins the head node\n",
		"install/repo.json":                              `{"name":"site","baseurl":"https://user:hunter2@repo.example/el9","password":"hunter2","gpgcheck":1}`,
		"ignition/x86_64/ignition":                       "ELF x86_64",
		"ignition/aarch64/ignition":                      "ELF aarch64",
	}
}

// headNodes returns the nodes of a head node. The first has the address from which the tests send
// requests.
func headNodes() []bootsrv.Node {
	return []bootsrv.Node{
		{
			Name: "n1", UID: "uid-1", Addrs: []netip.Addr{netip.MustParseAddr("127.0.0.1")},
			MACs: []string{"52:54:00:00:00:01"},
			Arch: "x86_64", Attributes: map[string]string{
				"_boot_config": "ztp:ztp.sh", "_ignition": "node.ign", "gateway": "10.0.0.254",
				"hostname_url": "data:,n1",
			},
		},
		{
			Name: "n2", UID: "uid-2", Addrs: []netip.Addr{netip.MustParseAddr("10.0.0.2")},
			MACs: []string{"52:54:00:00:00:02"},
			Arch: "aarch64", Attributes: map[string]string{
				"_boot_config": "ztp:ztp.sh", "_ignition": "plain.ign", "gateway": "10.0.0.253",
			},
		},
		{Name: "bare", UID: "uid-3", Addrs: []netip.Addr{netip.MustParseAddr("10.0.0.3")}},
	}
}

// jsonCompiler is a Compiler that accepts any valid JSON.
type jsonCompiler struct{}

func (jsonCompiler) Compile(name string, data []byte) ([]byte, error) {
	if !json.Valid(data) {
		return nil, lifecycle.Invalid.Errorf("%s is not JSON", name)
	}
	return data, nil
}

func headConfig(tb testing.TB, root string) bootsrv.Config {
	tb.Helper()
	nodes, err := bootsrv.NewIndex(headNodes())
	require.NoError(tb, err)
	return bootsrv.Config{Content: bootsrv.NewDir(root), Nodes: nodes, Ignition: jsonCompiler{}}
}

// liveServer is a server behind a listener on 127.0.0.1.
type liveServer struct {
	*bootsrv.Server
	addr string
	tls  *httptest.Server
}

// startLiveServer starts a server, in the clear and over TLS.
func startLiveServer(tb testing.TB, cfg bootsrv.Config) *liveServer {
	tb.Helper()
	others := goleak.IgnoreCurrent()
	tb.Cleanup(func() { requireNoGoroutines(tb, others) })
	s := bootsrv.New(cfg)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(tb, err)
	h := s.HTTPServer("")
	h.ReadHeaderTimeout = time.Minute // on a busy machine, a client of TestStorm may be late
	done := make(chan error, 1)
	go func() { done <- h.Serve(l) }()
	secure := httptest.NewTLSServer(s)
	tb.Cleanup(func() {
		require.NoError(tb, h.Close())
		require.ErrorIs(tb, <-done, http.ErrServerClosed)
		secure.Close()
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		require.NoError(tb, s.Close(ctx))
	})
	return &liveServer{s, l.Addr().String(), secure}
}

// requireNoGoroutines retries, because net/http lingers for half a second on a connection that it
// closes early.
func requireNoGoroutines(tb testing.TB, others goleak.Option) {
	tb.Helper()
	err := goleak.Find(others)
	for i := 0; err != nil && i < 60; i++ {
		err = goleak.Find(others)
	}
	require.NoError(tb, err)
}

// rawResponse is what came back on a raw connection.
type rawResponse struct {
	status int
	header http.Header
	body   string
	last   bool // the server closes the connection
}

// sendRaw sends bytes as they are, and reads one response within a minute.
func (l *liveServer) sendRaw(tb testing.TB, request string) rawResponse {
	tb.Helper()
	conn, err := net.Dial("tcp", l.addr)
	require.NoError(tb, err)
	defer conn.Close()
	require.NoError(tb, conn.SetDeadline(time.Now().Add(time.Minute)))
	_, _ = io.WriteString(conn, request) // what is refused early may not be read to its end
	return readLimitedResponseBody(tb, conn, strings.HasPrefix(request, "HEAD "))
}

func readLimitedResponseBody(tb testing.TB, conn io.Reader, head bool) rawResponse {
	tb.Helper()
	method := http.MethodGet
	if head {
		method = http.MethodHead
	}
	resp, err := http.ReadResponse(bufio.NewReader(conn), &http.Request{Method: method})
	require.NoError(tb, err)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	require.NoError(tb, err)
	return rawResponse{resp.StatusCode, resp.Header, string(body), resp.Close}
}

// get asks for a target exactly as it is written.
func (l *liveServer) get(tb testing.TB, target string, header ...string) rawResponse {
	tb.Helper()
	return l.sendRaw(tb, formatRawRequest("GET", target, "", header...))
}

// postBody sends a body.
func (l *liveServer) postBody(tb testing.TB, target, body string, header ...string) rawResponse {
	tb.Helper()
	return l.sendRaw(tb, formatRawRequest("POST", target, body, header...))
}

func formatRawRequest(method, target, body string, header ...string) string {
	var b bytes.Buffer
	fmt.Fprintf(&b, "%s %s HTTP/1.1\r\nConnection: close\r\n", method, target)
	host := "head1.cluster.local"
	for _, h := range header {
		if name, value, _ := strings.Cut(h, ": "); name == "Host" {
			host = value
		} else {
			fmt.Fprintf(&b, "%s\r\n", h)
		}
	}
	fmt.Fprintf(&b, "Host: %s\r\n", host)
	if method == "POST" {
		fmt.Fprintf(&b, "Content-Length: %d\r\n", len(body))
	}
	fmt.Fprintf(&b, "\r\n%s", body)
	return b.String()
}

// coreNodes are two nodes, at 10.0.0.1 and 10.0.0.2.
func coreNodes(tb testing.TB) *bootsrv.Index {
	attrs := func(ign, boot string) map[string]string {
		return map[string]string{bootsrv.AttrIgnition: ign, bootsrv.AttrBootConfig: boot, "role": "web"}
	}
	x, err := bootsrv.NewIndex([]bootsrv.Node{
		{
			Name: "n1", UID: "u1", Addrs: []netip.Addr{netip.MustParseAddr("10.0.0.1")}, Arch: "aarch64",
			Attributes: attrs("node.ign", "ztp:setup.sh"),
		},
		{
			Name: "n2", UID: "u2", Addrs: []netip.Addr{netip.MustParseAddr("10.0.0.2")},
			Attributes: attrs("node.ign", "ztp:setup.sh"),
		},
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

// get sends a request from the client at addr. header has alternating names and values.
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

// gateFunc is a Gate.
type gateFunc func(node *bootsrv.Node, from netip.Addr, token string) (string, error)

func (f gateFunc) Admit(_ context.Context, node *bootsrv.Node, from netip.Addr, token string) (string, error) {
	return f(node, from, token)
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

// serveInMemory starts a server for synctest. Each call of send opens a connection from 127.0.0.1,
// and writes the request to it.
func serveInMemory(t *testing.T, cfg bootsrv.Config) (send func(request string) net.Conn) {
	l := newPipeListener()
	web := newTestServer(t, cfg).HTTPServer("")
	go func() { _ = web.Serve(l) }()
	t.Cleanup(func() { require.NoError(t, web.Close()) })
	return func(request string) net.Conn {
		near, far := net.Pipe()
		t.Cleanup(func() { _ = near.Close() })
		l.conns <- connFromAddr{far, "127.0.0.1:4711"}
		_, err := io.WriteString(near, request)
		require.NoError(t, err)
		return near
	}
}

// sendRequest sends a request to a server without a network.
func sendRequest(t *testing.T, h http.Handler, method, target, body string) *httptest.ResponseRecorder {
	t.Helper()
	return sendRequestFrom(t, h, "10.0.0.7", method, target, body)
}

func sendRequestFrom(t *testing.T, h http.Handler, from, method, target, body string) *httptest.ResponseRecorder {
	t.Helper()
	r := httptest.NewRequestWithContext(t.Context(), method, target, strings.NewReader(body))
	r.RemoteAddr = from + ":1234"
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w
}

// newTestServer returns a server that is closed at the end.
func newTestServer(t *testing.T, cfg bootsrv.Config) *bootsrv.Server {
	t.Helper()
	s := bootsrv.New(cfg)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		require.NoError(t, s.Close(ctx))
	})
	return s
}
