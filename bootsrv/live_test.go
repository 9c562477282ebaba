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
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
)

// writeContentTree writes files below a new directory and returns it. Names that end in a slash are directories.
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

// headNodes are the nodes that it knows. The first one is at the address from which tests ask.
func headNodes() []bootsrv.Node {
	return []bootsrv.Node{
		{
			Name: "n1", UID: "uid-1", Addrs: []netip.Addr{netip.MustParseAddr("127.0.0.1")}, MACs: []string{"52:54:00:00:00:01"},
			Arch: "x86_64", Attributes: map[string]string{
				"_boot_config": "ztp:ztp.sh", "_ignition": "node.ign", "gateway": "10.0.0.254", "hostname_url": "data:,n1",
			},
		},
		{
			Name: "n2", UID: "uid-2", Addrs: []netip.Addr{netip.MustParseAddr("10.0.0.2")}, MACs: []string{"52:54:00:00:00:02"},
			Arch: "aarch64", Attributes: map[string]string{"_boot_config": "ztp:ztp.sh", "_ignition": "plain.ign", "gateway": "10.0.0.253"},
		},
		{Name: "bare", UID: "uid-3", Addrs: []netip.Addr{netip.MustParseAddr("10.0.0.3")}},
	}
}

// jsonCompiler is a Compiler that takes what is JSON.
type jsonCompiler struct{}

func (jsonCompiler) Compile(name string, data []byte) ([]byte, error) {
	if !json.Valid(data) {
		return nil, lifecycle.Errorf(lifecycle.Invalid, "", "", "%s is not JSON", name)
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
	h.ReadHeaderTimeout = 2 * time.Second // tests do not wait for ten
	done := make(chan error, 1)
	go func() { done <- h.Serve(l) }()
	secure := httptest.NewTLSServer(s)
	tb.Cleanup(func() {
		require.NoError(tb, h.Close())
		require.ErrorIs(tb, <-done, http.ErrServerClosed)
		secure.Close()
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		require.NoError(tb, s.Close(ctx))
	})
	return &liveServer{s, l.Addr().String(), secure}
}

// requireNoGoroutines is patient, because net/http lingers for half a second on a connection that it closes early.
func requireNoGoroutines(tb testing.TB, others goleak.Option) {
	tb.Helper()
	err := goleak.Find(others)
	for i := 0; err != nil && i < 10; i++ {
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

// sendRaw sends bytes as they are, and reads one answer within 5 seconds.
func (l *liveServer) sendRaw(tb testing.TB, request string) rawResponse {
	tb.Helper()
	conn, err := net.Dial("tcp", l.addr)
	require.NoError(tb, err)
	defer conn.Close()
	require.NoError(tb, conn.SetDeadline(time.Now().Add(5*time.Second)))
	_, _ = io.WriteString(conn, request) // what is refused early may not be read to its end
	return readResponse(tb, conn, strings.HasPrefix(request, "HEAD "))
}

func readResponse(tb testing.TB, conn io.Reader, head bool) rawResponse {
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
