package bootsrv_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/internal/test/level"
)

// endpointCase is a request to an endpoint, with the minimum that its response must contain.
type endpointCase struct {
	method string // default: GET
	target string
	send   string   // request body
	header []string // request headers

	status   int    // default: 200
	media    string // prefix of Content-Type
	exact    string // the whole response body
	contains string // or a part of it
	match    string // part of X-Installer-Match
}

// installs and detects identify the two kinds of client installer scripts.
const (
	installs = "install/client/download/$pkg/$cpu/$name"
	detects  = "install/client/installer?cpu=$cpu&os=$os&pkg=$pkg"
)

// endpointCases covers the documented endpoints with their parameters, aliases and defaults. The
// client is n1.
func endpointCases() []endpointCase {
	const (
		text  = "text/plain"
		shell = "text/x-shellscript"
		ign   = "application/vnd.coreos.ignition+json"
		data  = "application/json"
	)
	all := []endpointCase{
		// GET /kickstart/<NAME>
		{target: "/kickstart/ks.cfg", media: text, exact: "# kickstart\nlang en_US\n"},
		{target: "/kickstart/node.cfg", media: text, exact: "network --hostname=n1 --gateway=10.0.0.254\n"},
		{target: "/kickstart/ks%2Ecfg", media: text, exact: "# kickstart\nlang en_US\n"},
		{target: "/kickstart/none.cfg", status: 404, media: text, contains: "# "},
		{target: "/kickstart/", status: 404},
		{target: "/kickstart", status: 404},
		{method: "HEAD", target: "/kickstart/ks.cfg", media: text},

		// GET /ztp/script
		{target: "/ztp/script", media: text, exact: headFiles()["kickstarts/ztp.sh"]},
		{target: "/ztp/none", status: 404},

		// GET /ignition/bin
		{target: "/ignition/bin", media: "application/octet-stream", exact: "ELF x86_64"},
		{target: "/ignition/bin?arch=x86_64", exact: "ELF x86_64"},
		{target: "/ignition/bin?arch=amd64", exact: "ELF x86_64"},
		{target: "/ignition/bin?arch=aarch64", exact: "ELF aarch64"},
		{target: "/ignition/bin?arch=arm64", exact: "ELF aarch64"},
		{target: "/ignition/bin?arch=aarm64", exact: "ELF aarch64"},
		{target: "/ignition/bin?arch=mips", status: 400},

		// GET /ignition/<UID>
		{
			target: "/ignition/uid-1",
			media:  ign,
			exact:  `{"ignition":{"version":"3.4.0"},"storage":{"files":[{"path":"/etc/hostname","contents":{"source":"data:,n1"}}]}}`,
		},
		{target: "/ignition/uid-2", media: ign, exact: headFiles()["kickstarts/plain.ign"]},
		{target: "/ignition/uid-3", status: 404, media: text, contains: "_ignition"},
		{target: "/ignition/uid-9", status: 404, media: text},

		// GET /install/head/scyld-install, and its newer name
		{target: "/install/head/scyld-install", media: shell, exact: headFiles()["install/scyld-install"]},
		{target: "/install/head/cw-install", media: shell, exact: headFiles()["install/scyld-install"]},
		{target: "/install/head/other", status: 404},

		// POST /install/password
		{
			method: "POST", target: "/install/password", send: `{"admin_pass":"right"}`, media: data,
			contains: `"success":true`,
		},
		{
			method: "POST", target: "/install/password", send: `{"admin_pass":"wrong"}`, status: 401, media: data,
			contains: `"success":false`,
		},
		{
			method: "POST", target: "/install/password", send: `{"admin_pass":""}`, status: 400, media: data,
			contains: `"success":false`,
		},
		{
			method: "POST", target: "/install/password", send: `admin_pass=right`, status: 400, media: data,
			contains: `"success":false`,
		},
		{target: "/install/password", status: 405, media: data, contains: `"success":false`},

		// GET /install/repo
		{target: "/install/repo", media: data, contains: `"success":true`},

		// GET /install/client/installer
		{target: "/install/client/installer", media: shell, contains: detects},
		{
			target: "/install/client/installer?cpu=x86_64&os=rhel8&pkg=rpm", media: shell, contains: installs,
			match: "cpu=x86_64 os=rhel pkg=rpm",
		},
		{
			target: "/install/client/installer?cpu=x86_64&os=rhel&pkg=rpm", media: shell, contains: installs,
			match: "cpu=x86_64 os=rhel pkg=rpm",
		},
		{
			target: "/install/client/installer?cpu=amd64&os=rhel9.4&pkg=rpm", media: shell, contains: installs,
			match: "cpu=x86_64 os=rhel pkg=rpm",
		},
		{
			target: "/install/client/installer?cpu=aarm64&os=debian&pkg=deb", media: shell, contains: installs,
			match: "cpu=aarch64 os=debian pkg=deb",
		},
		{
			target: "/install/client/installer?cpu=arm64&os=cumulus", media: shell, contains: installs,
			match: "cpu=aarch64 os=cumulus",
		},
		{target: "/install/client/installer?os=sonic", media: shell, contains: installs, match: "os=sonic"},
		{
			target: "/install/client/installer?os=rhel", media: shell, contains: installs,
			match: "cpu=x86_64 os=rhel pkg=rpm",
		},
		{target: "/install/client/installer?pkg=rpm", media: shell, contains: installs, match: "pkg=rpm"},
		{target: "/install/client/installer?cpu=x86_64", media: shell, contains: installs, match: "cpu=x86_64"},
		{target: "/install/client/installer?pkg=tgz&os=rhel", media: shell, contains: installs, match: "pkg=tar"},
		{target: "/install/client/installer?pkg=tar.gz&os=rhel", media: shell, contains: installs, match: "pkg=tar"},
		{target: "/install/client/installer?os=beos", status: 400, contains: "#!/bin/sh\n"},
		{target: "/install/client/installer?cpu=mips", status: 400, contains: "exit 1\n"},
		{target: "/install/client/installer?pkg=zip", status: 400, contains: ">&2\n"},

		// Unknown paths and methods
		{target: "/", status: 404},
		{target: "/install", status: 404},
		{target: "/api/v2/kickstart/ks.cfg", status: 404},
		{method: "DELETE", target: "/kickstart/ks.cfg", status: 405, contains: "# "},
	}
	all = append(all, downloadCases()...)

	for _, e := range all { // each endpoint is also served below /api/v1
		if !strings.HasPrefix(e.target, "/api/") && e.target != "/" {
			e.target = "/api/v1" + e.target
			all = append(all, e)
		}
	}
	return all
}

// downloadCases covers the three forms of a download path, with their parameters and aliases.
func downloadCases() []endpointCase {
	const (
		x86rpm = "x86_64 rpm of kit"
		armrpm = "aarch64 rpm of kit"
		x86deb = "amd64 deb of kit"
		armdeb = "arm64 deb of kit"
		x86tar = "x86_64 tar of done"
		armtar = "aarch64 tar of done"
	)
	var all []endpointCase
	bodies := map[string]string{
		"/kit":                           x86rpm,
		"/rpm/kit":                       x86rpm,
		"/rpm/x86_64/kit":                x86rpm,
		"/rpm/amd64/kit":                 x86rpm,
		"/rpm/aarch64/kit":               armrpm,
		"/rpm/arm64/kit":                 armrpm,
		"/deb/kit":                       x86deb,
		"/deb/amd64/kit":                 x86deb,
		"/deb/x86_64/kit":                x86deb,
		"/deb/aarch64/kit":               armdeb,
		"/deb/arm64/kit":                 armdeb,
		"/tar/done":                      x86tar,
		"/tgz/done":                      x86tar,
		"/tar.gz/done":                   x86tar,
		"/tar/arm64/done":                armtar,
		"/tgz/aarch64/done":              armtar,
		"/tar.gz/aarm64/done":            armtar,
		"/tar.gz/X86_64/done":            x86tar, // this spelling occurs in the documentation
		"/DEB/ARM64/kit":                 armdeb,
		"/kit?pkg=deb":                   x86deb,
		"/kit?arch=arm64":                armrpm,
		"/kit?pkg=deb&arch=aarch64":      armdeb,
		"/kit?pkg=rpm&arch=x86_64":       x86rpm, // the documented example
		"/done?pkg=tgz&arch=amd64":       x86tar,
		"/rpm/kit?pkg=deb":               x86rpm, // the path wins
		"/rpm/kit?arch=arm64":            armrpm,
		"/rpm/x86_64/kit?arch=arm64":     x86rpm,
		"/rpm/x86_64/kit?pkg=deb":        x86rpm,
		"/rpm/tool.rpm":                  "rpm of tool",
		"/rpm/tool":                      "rpm of tool",
		"/tool.rpm":                      "rpm of tool",
		"/rpm/kit-1.9-1.x86_64.rpm":      "old rpm of kit",
		"/rpm/kit-1.9":                   "old rpm of kit",
		"/tar/done-1.0.aarch64.tar.gz":   armtar,
		"/deb/kit_1.10_arm64.deb":        armdeb,
		"/tar/kit":                       "tar.gz of x86_64 rpm of kit", // converted
		"/tar/arm64/kit":                 "tar.gz of aarch64 rpm of kit",
		"/kit?pkg=tar":                   "tar.gz of x86_64 rpm of kit",
		"/tgz/kit-1.10-1.x86_64.tar.gz":  "tar.gz of x86_64 rpm of kit",
		"/tar.gz/kit-1.10-1.aarch64.tgz": "tar.gz of aarch64 rpm of kit",
	}
	for tail, want := range bodies {
		all = append(all,
			endpointCase{target: "/install/client/download" + tail, exact: want},
			endpointCase{target: "/api/v1/download" + tail, exact: want})
	}

	refused := map[string]int{
		"/none":          404,
		"/deb/tool":      404,
		"/tar/none":      404,
		"/rpm/":          404,
		"":               404,
		"/a/b/c/d":       404,
		"/rpm/x86_64/":   404,
		"/zip/kit":       400,
		"/rpm/mips/kit":  400,
		"/kit?pkg=zip":   400,
		"/kit?arch=mips": 400,
	}
	for tail, status := range refused {
		all = append(all, endpointCase{target: "/install/client/download" + tail, status: status})
	}
	return all
}

// countingConverter counts its calls, and writes no real tar.
type countingConverter struct{ times atomic.Int32 }

func (c *countingConverter) Convert(_ context.Context, rpm io.Reader, tarball io.Writer) error {
	c.times.Add(1)
	data, err := io.ReadAll(rpm)
	if err == nil {
		_, err = fmt.Fprintf(tarball, "tar.gz of %s", data)
	}
	return err
}

// TestConformance sends each case over a raw connection, with curl, and with curl over TLS. All
// must get the same response.
func TestConformance(t *testing.T) {
	root := writeContentTree(t, headFiles())
	cfg := headConfig(t, root)
	converter := &countingConverter{}
	cfg.Converter = converter
	cfg.Password = func(_ context.Context, p lifecycle.Secret) (bool, error) { return p.Reveal() == "right", nil }
	cfg.Limits.PasswordBurst, cfg.Limits.PasswordsPerMinute = 1000, 1000
	srv := startLiveServer(t, cfg)

	transports := map[string]func(*testing.T, endpointCase) rawResponse{
		"raw": func(t *testing.T, e endpointCase) rawResponse {
			t.Helper()
			return srv.sendRaw(t, formatRawRequest(e.method, e.target, e.send, e.header...))
		},
		"tls": func(t *testing.T, e endpointCase) rawResponse {
			t.Helper()
			return requestOverTLS(t, srv, e)
		},
	}
	if curl, err := exec.LookPath("curl"); err == nil && !level.IsQuick() {
		ca := filepath.Join(t.TempDir(), "ca.pem")
		require.NoError(t, os.WriteFile(ca,
			pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: srv.tls.Certificate().Raw}), 0o600))
		for name, base := range map[string]string{"curl": "http://" + srv.addr, "curl over TLS": srv.tls.URL} {
			transports[name] = func(t *testing.T, e endpointCase) rawResponse {
				t.Helper()
				return requestWithCurl(t, curl, ca, base, e)
			}
		}
	}

	for name, send := range transports {
		t.Run(name, func(t *testing.T) {
			for _, e := range endpointCases() {
				if strings.HasPrefix(name, "curl") && strings.HasPrefix(e.target, "/api/v1/") {
					continue // curl needs a process per request, and the other transports cover these
				}
				if e.method == "" {
					e.method = "GET"
				}
				t.Run(e.method+" "+e.target, func(t *testing.T) { requireEndpointCase(t, e, send(t, e)) })
			}
		})
	}

	require.EqualValues(t, 2, converter.times.Load(), "an rpm is converted once and kept")
	kept, err := os.ReadFile(filepath.Join(root, "clientpkgs/tar/kit-1.10-1.x86_64.tar.gz"))
	require.NoError(t, err)
	require.Equal(t, "tar.gz of x86_64 rpm of kit", string(kept))
}

func requireEndpointCase(t *testing.T, e endpointCase, resp rawResponse) {
	t.Helper()
	what := e.method + " " + e.target
	if e.status == 0 {
		e.status = 200
	}

	require.Equal(t, e.status, resp.status, "%s: %s", what, resp.body)
	require.Truef(t, strings.HasPrefix(resp.header.Get("Content-Type"), e.media), "%s: %s", what,
		resp.header.Get("Content-Type"))
	require.Contains(t, resp.header.Get("X-Installer-Match"), e.match, what)
	require.NotEmpty(t, resp.header.Get("Content-Length"), "%s: iPXE needs it to show progress", what)
	switch {
	case e.method == "HEAD":
		require.Empty(t, resp.body, what)
	case e.exact != "":
		require.Equal(t, e.exact, resp.body, what)
	default:
		require.Contains(t, resp.body, e.contains, what)
	}

	if e.status == 200 && e.method != "POST" {
		require.Regexp(t, `^"[^"]+"$`, resp.header.Get("Etag"), "%s: the tag is strong", what)
	}
	if e.status == 200 && !strings.Contains(e.target, "/install/repo") && e.method != "POST" {
		require.NotContains(t, resp.body, `"success"`, "%s: just the file", what)
	}
	if e.status == 503 || e.status == 429 {
		require.NotEmpty(t, resp.header.Get("Retry-After"), what)
	}
}

// requestOverTLS sends the target as it is written over TLS.
func requestOverTLS(t *testing.T, srv *liveServer, e endpointCase) rawResponse {
	t.Helper()
	roots := x509.NewCertPool()
	roots.AddCert(srv.tls.Certificate())
	conn, err := tls.Dial("tcp", srv.tls.Listener.Addr().String(),
		&tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12, ServerName: "example.com"})
	require.NoError(t, err)
	defer conn.Close()

	_, err = io.WriteString(conn, formatRawRequest(e.method, e.target, e.send, e.header...))
	require.NoError(t, err)
	return readResponse(t, conn, e.method)
}

// requestWithCurl runs curl as an installer would.
func requestWithCurl(t *testing.T, curl, ca, base string, e endpointCase) rawResponse {
	t.Helper()
	args := []string{"-sS", "--path-as-is", "--cacert", ca, "--max-time", "20"}
	if e.method == "HEAD" {
		args = append(args, "-I")
	} else {
		args = append(args, "-D", "-", "-X", e.method)
	}
	for _, h := range e.header {
		args = append(args, "-H", h)
	}
	if e.send != "" {
		args = append(args, "--data-binary", e.send)
	}

	cmd := exec.CommandContext(t.Context(), curl, append(args, base+e.target)...)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH")} // no proxy
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	require.NoError(t, err, "%v: %s", cmd.Args, stderr.String())

	if strings.HasPrefix(string(out), "HTTP/2") {
		out = append([]byte("HTTP/1.1"), out[len("HTTP/2"):]...)
	}
	return readResponse(t, bytes.NewReader(out), e.method)
}

// TestConformanceUnconfiguredEndpoints checks that endpoints that are not configured return 404.
func TestConformanceUnconfiguredEndpoints(t *testing.T) {
	targets := []string{
		"/kickstart/ks.cfg", "/ztp/script", "/ignition/bin", "/ignition/uid-1", "/install/head/cw-install",
		"/install/repo", "/install/client/download/kit",
	}
	for _, target := range targets {
		t.Run(target, func(t *testing.T) {
			resp := callHandler(t, bootsrv.New(bootsrv.Config{}), target)

			require.Equal(t, 404, resp.status, "%s: %s", target, resp.body)
		})
	}

	t.Run("/install/password", func(t *testing.T) {
		srv := startLiveServer(t, headConfig(t, writeContentTree(t, headFiles())))
		resp := srv.postBody(t, "/install/password", `{"admin_pass":"right"}`)

		require.Equal(t, 404, resp.status)
		require.Contains(t, resp.body, `"success":false`)
	})
}

// TestConformanceNodes sends requests from the addresses of other nodes, and from unknown
// addresses.
func TestConformanceNodes(t *testing.T) {
	cfg := headConfig(t, writeContentTree(t, headFiles()))
	cfg.Proxies = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	srv := startLiveServer(t, cfg)
	tests := []struct {
		from, target string
		status       int
		contains     string
	}{
		{"10.0.0.2", "/kickstart/node.cfg", 200, "hostname=n2 --gateway=10.0.0.253"},
		{"10.0.0.2", "/ignition/bin", 200, "ELF aarch64"},
		{"10.0.0.2", "/ignition/bin?arch=x86_64", 200, "ELF x86_64"},
		{"10.0.0.2", "/ignition/uid-1", 200, "data:,n1"}, // the UID selects the node, not the address
		{"10.0.0.3", "/ztp/script", 404, "# bare does not boot by ZTP"},
		{"10.0.0.3", "/kickstart/node.cfg", 503, "# "},
		{"10.0.0.3", "/kickstart/ks.cfg", 200, "lang en_US"},
		{"10.0.0.3", "/ignition/bin", 200, "ELF x86_64"},
		{"10.0.0.9", "/ztp/script", 404, "# no node has the address 10.0.0.9"},
		{"10.0.0.9", "/kickstart/node.cfg", 404, "# no node has the address 10.0.0.9"},
		{"10.0.0.9", "/kickstart/ks.cfg", 200, "lang en_US"},
		{"10.0.0.9", "/ignition/bin", 200, "ELF x86_64"},
		{"10.0.0.9", "/install/client/download/kit", 200, "x86_64 rpm of kit"},
	}
	for _, tt := range tests {
		t.Run(tt.from+" "+tt.target, func(t *testing.T) {
			resp := srv.get(t, tt.target, "X-Forwarded-For: "+tt.from)

			require.Equal(t, tt.status, resp.status, resp.body)
			require.Contains(t, resp.body, tt.contains)
		})
	}
}

// TestConformanceRepo shows that the repository configuration comes without credentials.
func TestConformanceRepo(t *testing.T) {
	srv := startLiveServer(t, headConfig(t, writeContentTree(t, headFiles())))

	resp := srv.get(t, "/install/repo")

	require.NotContains(t, resp.body, "hunter2")
	var got struct {
		Success bool           `json:"success"`
		Data    map[string]any `json:"data"`
	}
	require.NoError(t, json.Unmarshal([]byte(resp.body), &got))
	require.True(t, got.Success)
	require.Equal(t, map[string]any{
		"name":     "site",
		"baseurl":  "https://repo.example/el9",
		"gpgcheck": float64(1),
	}, got.Data)
}

// TestConformanceTransfer sends range and conditional requests for every kind of content.
func TestConformanceTransfer(t *testing.T) {
	srv := startLiveServer(t, headConfig(t, writeContentTree(t, headFiles())))
	targets := []string{
		"/kickstart/ks.cfg", "/kickstart/node.cfg", "/ztp/script", "/ignition/uid-1", "/ignition/bin",
		"/install/head/cw-install", "/install/client/installer", "/install/repo", "/install/client/download/kit",
	}
	for _, target := range targets {
		t.Run(target, func(t *testing.T) {
			// The tag of a file that was written right now may change once more.
			require.Eventually(t, func() bool {
				first, second := srv.get(t, target), srv.get(t, target)
				return first.header.Get("Etag") == second.header.Get("Etag")
			}, time.Minute, 10*time.Millisecond, target)

			whole := srv.get(t, target)
			tag := whole.header.Get("Etag")
			require.NotEmpty(t, tag)

			same := srv.get(t, target, "If-None-Match: "+tag)
			require.Equal(t, http.StatusNotModified, same.status)
			require.Empty(t, same.body)
			require.Equal(t, tag, same.header.Get("Etag"))
			require.Equal(t, 200, srv.get(t, target, `If-None-Match: "other"`).status)

			part := srv.get(t, target, "Range: bytes=3-6")
			require.Equal(t, http.StatusPartialContent, part.status)
			require.Equal(t, whole.body[3:7], part.body)
			require.Equal(t, fmt.Sprintf("bytes 3-6/%d", len(whole.body)), part.header.Get("Content-Range"))
			require.Equal(t, whole.body[len(whole.body)-2:], srv.get(t, target, "Range: bytes=-2").body)
			require.Equal(t, whole.body[3:7], srv.get(t, target, "Range: bytes=3-6", "If-Range: "+tag).body)
			require.Equal(t, whole.body, srv.get(t, target, "Range: bytes=3-6", `If-Range: "other"`).body)
			require.Equal(t, http.StatusRequestedRangeNotSatisfiable,
				srv.get(t, target, "Range: bytes=100000-").status, target)
		})
	}
}

// TestConformanceBroken checks that after an operator's mistake a booting node is told to retry,
// and gets no details.
func TestConformanceBroken(t *testing.T) {
	root := writeContentTree(t, map[string]string{
		"kickstarts/torn.tmpl":   "{{if}}",
		"kickstarts/secret.tmpl": "{{.attr.secret}}",
		"kickstarts/bad.ign":     "{",
		"kickstarts/ztp.sh":      "x",
		"install/repo.json":      "[",
	})
	nodes, err := bootsrv.NewIndex([]bootsrv.Node{{
		Name: "n1", UID: "uid-1", Addrs: []netip.Addr{netip.MustParseAddr("127.0.0.1")},
		Attributes: map[string]string{"_ignition": "bad.ign", "secret": "hunter2 and more"},
	}})
	require.NoError(t, err)

	t.Run("malformed files", func(t *testing.T) {
		srv := startLiveServer(t, bootsrv.Config{Content: bootsrv.NewDir(root), Nodes: nodes, Ignition: jsonCompiler{}})
		for _, target := range []string{"/kickstart/torn", "/kickstart/secret", "/ignition/uid-1", "/install/repo"} {
			resp := srv.get(t, target)

			require.Equal(t, 503, resp.status, "%s: %s", target, resp.body)
			require.NotEmpty(t, resp.header.Get("Retry-After"), target)
			require.NotContains(t, resp.body, "hunter2", target)
			require.NotContains(t, resp.body, root, target)
		}
	})

	t.Run("failing file server", func(t *testing.T) {
		content := errContent{lifecycle.Denied.Errorf("nfs7:/export: stale file handle")}
		failing := startLiveServer(t, bootsrv.Config{Content: content, Nodes: nodes, Ignition: jsonCompiler{}})
		targets := []string{
			"/kickstart/ks.cfg", "/ignition/uid-1", "/ignition/bin", "/install/head/cw-install", "/install/repo",
			"/install/client/download/kit",
		}
		for _, target := range targets {
			resp := failing.get(t, target)

			require.Equal(t, 503, resp.status, "%s: %s", target, resp.body)
			require.NotContains(t, resp.body, "nfs7", "%s: only the log has the details", target)
		}
	})

	t.Run("nodes are not loaded yet", func(t *testing.T) {
		unready := startLiveServer(t, bootsrv.Config{
			Content: bootsrv.NewDir(root), Nodes: &bootsrv.Index{}, Ignition: jsonCompiler{},
		})
		for _, target := range []string{"/ztp/script", "/ignition/uid-1", "/kickstart/secret"} {
			require.Equal(t, 503, unready.get(t, target).status, "%s: the nodes are not known yet", target)
		}
	})
}

// A Gate receives the token from the query or from a header. The token appears in no error response
// and no audit record.
func TestConformanceGate(t *testing.T) {
	var audit []bootsrv.FetchRecord
	const token = "open-sesame"
	open := true
	cfg := headConfig(t, writeContentTree(t, headFiles()))
	cfg.Gate = gateFunc(func(node *bootsrv.Node, _ netip.Addr, got string) (string, error) {
		if open && node != nil && node.Name == "n1" && got == token {
			return "", nil
		}
		return "", lifecycle.Denied.Errorf("outside its boot window")
	})
	cfg.Audit = func(f bootsrv.FetchRecord) { audit = append(audit, f) }
	s := bootsrv.New(cfg)
	targets := []string{"/kickstart/ks.cfg", "/kickstart/node.cfg", "/ztp/script", "/ignition/uid-1"}

	for _, target := range targets {
		require.Equal(t, 403, callHandler(t, s, target).status, target)
		require.Equal(t, 200, callHandler(t, s, target+"?token="+token).status, target)
		require.Equal(t, 200, callHandler(t, s, target, "X-Boot-Token: "+token).status, target)
	}
	require.Equal(t, 403, callHandler(t, s, "/ignition/uid-2?token="+token).status, "the token of another node")

	open = false
	for _, target := range targets {
		resp := callHandler(t, s, target+"?token="+token)
		require.Equal(t, 403, resp.status, target)
		require.NotContains(t, resp.body, token)
		require.Contains(t, resp.body, "outside its boot window")
	}

	require.NoError(t, s.Close(t.Context()))
	require.Len(t, audit, 4*len(targets)+1)
	require.NotContains(t, fmt.Sprintf("%+v", audit), token)
}
