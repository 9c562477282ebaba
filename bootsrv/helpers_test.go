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
	"testing/synctest"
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
	opens atomic.Int64 // calls of Open
	open  atomic.Int64 // files that are open now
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
		// Backdate the file, because the server waits for a new file to settle.
		require.NoError(tb, os.Chtimes(full, time.Time{}, time.Now().Add(-time.Minute)))
	}
	return root
}

// headFiles returns the files of a typical head node.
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
				"_boot_config": "ztp:ztp.sh",
				"_ignition":    "node.ign",
				"gateway":      "10.0.0.254",
				"hostname_url": "data:,n1",
			},
		},
		{
			Name: "n2", UID: "uid-2", Addrs: []netip.Addr{netip.MustParseAddr("10.0.0.2")},
			MACs: []string{"52:54:00:00:00:02"},
			Arch: "aarch64", Attributes: map[string]string{
				"_boot_config": "ztp:ztp.sh",
				"_ignition":    "plain.ign",
				"gateway":      "10.0.0.253",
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

// headConfig serves the directory root to headNodes.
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

// rawResponse is a response that was read from a raw connection.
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
	_, _ = io.WriteString(conn, request) // the server may refuse a request before it has read all of it
	method, _, _ := strings.Cut(request, " ")
	return readResponse(tb, conn, method)
}

// readResponse reads the response to a request with the given method.
func readResponse(tb testing.TB, conn io.Reader, method string) rawResponse {
	tb.Helper()
	resp, err := http.ReadResponse(bufio.NewReader(conn), &http.Request{Method: method})
	require.NoError(tb, err)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	require.NoError(tb, err)
	return rawResponse{status: resp.StatusCode, header: resp.Header, body: string(body), last: resp.Close}
}

// get requests a target without cleaning or escaping it.
func (l *liveServer) get(tb testing.TB, target string, header ...string) rawResponse {
	tb.Helper()
	return l.sendRaw(tb, formatRawRequest("GET", target, "", header...))
}

// postBody sends a POST request.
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

// coreNodes returns n1, n2 and n3, at 10.0.0.1, 10.0.0.2 and 10.0.0.3. n3 has no attributes.
func coreNodes(tb testing.TB) *bootsrv.Index {
	attrs := func(ign, boot string) map[string]string {
		return map[string]string{bootsrv.AttrIgnition: ign, bootsrv.AttrBootConfig: boot, "role": "web"}
	}
	index, err := bootsrv.NewIndex([]bootsrv.Node{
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
	return index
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

// coreServer serves coreFiles to coreNodes, without a network.
type coreServer struct {
	*bootsrv.Server
	files    *memFiles
	compiler *stubCompiler
}

// newCoreServer returns a server whose configuration was edited by change, which may be nil.
func newCoreServer(tb testing.TB, change func(*bootsrv.Config)) *coreServer {
	c := &coreServer{files: coreFiles(), compiler: &stubCompiler{}}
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

func requireResponse(tb testing.TB, w *httptest.ResponseRecorder, status int, body string) {
	tb.Helper()
	require.Equal(tb, status, w.Code, w.Body)
	require.Empty(tb, cmp.Diff(body, w.Body.String()))
}

// gateFunc adapts a function to bootsrv.Gate.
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

// serveOnPipes runs web on an in-memory listener until the test ends.
func serveOnPipes(t *testing.T, web *http.Server) *pipeListener {
	l := &pipeListener{conns: make(chan net.Conn), done: make(chan struct{})}
	ended := make(chan error, 1)
	go func() { ended <- web.Serve(l) }()

	t.Cleanup(func() {
		require.NoError(t, web.Close())
		require.ErrorIs(t, <-ended, http.ErrServerClosed)
		synctest.Sleep(time.Second) // net/http lingers before it closes a connection with an unread body.
	})
	return l
}

// dialFrom opens a connection that the server sees as coming from addr, a "host:port".
func (l *pipeListener) dialFrom(addr string) net.Conn {
	near, far := net.Pipe()
	l.conns <- connFromAddr{far, addr}
	return near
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
	l := serveOnPipes(t, newTestServer(t, cfg).HTTPServer(""))

	return func(request string) net.Conn {
		near := l.dialFrom("127.0.0.1:4711")
		t.Cleanup(func() { _ = near.Close() })
		_, err := io.WriteString(near, request)
		require.NoError(t, err)
		return near
	}
}

// sendRequest sends a request from 10.0.0.7, without a network.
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

// connFromAddr overrides the remote address of a connection.
type connFromAddr struct {
	net.Conn
	addr string
}

func (c connFromAddr) RemoteAddr() net.Addr {
	return net.TCPAddrFromAddrPort(netip.MustParseAddrPort(c.addr))
}

// callHandler sends a GET request from 127.0.0.1, without a listener.
func callHandler(tb testing.TB, h http.Handler, target string, header ...string) rawResponse {
	tb.Helper()
	req, err := http.NewRequestWithContext(tb.Context(), http.MethodGet, target, http.NoBody)
	require.NoError(tb, err)
	req.RemoteAddr, req.Host = "127.0.0.1:1000", "head1"
	for _, line := range header {
		name, value, _ := strings.Cut(line, ": ")
		req.Header.Add(name, value)
	}
	w := &minimalRecorder{header: http.Header{}}
	h.ServeHTTP(w, req)
	return rawResponse{status: w.status, header: w.header, body: w.body.String()}
}

// minimalRecorder is a minimal http.ResponseWriter.
type minimalRecorder struct {
	header http.Header
	status int
	body   bytes.Buffer
}

func (r *minimalRecorder) Header() http.Header { return r.header }

func (r *minimalRecorder) WriteHeader(status int) {
	if r.status == 0 {
		r.status = status
	}
}

func (r *minimalRecorder) Write(p []byte) (int, error) {
	r.WriteHeader(http.StatusOK)
	return r.body.Write(p)
}
