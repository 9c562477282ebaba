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
	method string // GET
	target string
	send   string   // body
	header []string // that is sent
	status int      // 200
	media  string   // how Content-Type begins
	exact  string   // the body, when it matters to the byte
	holds  string   // or something in it
	match  string   // X-Installer-Match
}

// installs and detects are in the two kinds of client installers.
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
		{target: "/kickstart/none.cfg", status: 404, media: text, holds: "# "},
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
		{target: "/ignition/uid-3", status: 404, media: text, holds: "_ignition"},
		{target: "/ignition/uid-9", status: 404, media: text},

		// GET /install/head/scyld-install, and its newer name
		{target: "/install/head/scyld-install", media: shell, exact: headFiles()["install/scyld-install"]},
		{target: "/install/head/cw-install", media: shell, exact: headFiles()["install/scyld-install"]},
		{target: "/install/head/other", status: 404},

		// POST /install/password
		{
			method: "POST", target: "/install/password", send: `{"admin_pass":"right"}`, media: data,
			holds: `"success":true`,
		},
		{
			method: "POST", target: "/install/password", send: `{"admin_pass":"wrong"}`, status: 401, media: data,
			holds: `"success":false`,
		},
		{
			method: "POST", target: "/install/password", send: `{"admin_pass":""}`, status: 400, media: data,
			holds: `"success":false`,
		},
		{
			method: "POST", target: "/install/password", send: `admin_pass=right`, status: 400, media: data,
			holds: `"success":false`,
		},
		{target: "/install/password", status: 405, media: data, holds: `"success":false`},

		// GET /install/repo
		{target: "/install/repo", media: data, holds: `"success":true`},

		// GET /install/client/installer
		{target: "/install/client/installer", media: shell, holds: detects},
		{
			target: "/install/client/installer?cpu=x86_64&os=rhel8&pkg=rpm", media: shell, holds: installs,
			match: "cpu=x86_64 os=rhel pkg=rpm",
		},
		{
			target: "/install/client/installer?cpu=x86_64&os=rhel&pkg=rpm", media: shell, holds: installs,
			match: "cpu=x86_64 os=rhel pkg=rpm",
		},
		{
			target: "/install/client/installer?cpu=amd64&os=rhel9.4&pkg=rpm", media: shell, holds: installs,
			match: "cpu=x86_64 os=rhel pkg=rpm",
		},
		{
			target: "/install/client/installer?cpu=aarm64&os=debian&pkg=deb", media: shell, holds: installs,
			match: "cpu=aarch64 os=debian pkg=deb",
		},
		{
			target: "/install/client/installer?cpu=arm64&os=cumulus", media: shell, holds: installs,
			match: "cpu=aarch64 os=cumulus",
		},
		{target: "/install/client/installer?os=sonic", media: shell, holds: installs, match: "os=sonic"},
		{
			target: "/install/client/installer?os=rhel", media: shell, holds: installs,
			match: "cpu=x86_64 os=rhel pkg=rpm",
		},
		{target: "/install/client/installer?pkg=rpm", media: shell, holds: installs, match: "pkg=rpm"},
		{target: "/install/client/installer?cpu=x86_64", media: shell, holds: installs, match: "cpu=x86_64"},
		{target: "/install/client/installer?pkg=tgz&os=rhel", media: shell, holds: installs, match: "pkg=tar"},
		{target: "/install/client/installer?pkg=tar.gz&os=rhel", media: shell, holds: installs, match: "pkg=tar"},
		{target: "/install/client/installer?os=beos", status: 400, holds: "#!/bin/sh\n"},
		{target: "/install/client/installer?cpu=mips", status: 400, holds: "exit 1\n"},
		{target: "/install/client/installer?pkg=zip", status: 400, holds: ">&2\n"},

		// The refusals of a whole file.
		{target: "/", status: 404},
		{target: "/install", status: 404},
		{target: "/api/v2/kickstart/ks.cfg", status: 404},
		{method: "DELETE", target: "/kickstart/ks.cfg", status: 405, holds: "# "},
	}
	all = append(all, downloadCases()...)
	for _, e := range all { // each has its twin below /api/v1
		if !strings.HasPrefix(e.target, "/api/") && e.target != "/" {
			e.target = "/api/v1" + e.target
			all = append(all, e)
		}
	}
	return all
}

// downloadCases are the three forms, the parameters, and the aliases of each.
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
	for tail, want := range map[string]string{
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
		"/tar.gz/X86_64/done":            x86tar, // as the document once spells it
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
	} {
		all = append(all,
			endpointCase{target: "/install/client/download" + tail, exact: want},
			endpointCase{target: "/api/v1/download" + tail, exact: want})
	}
	for tail, status := range map[string]int{
		"/none": 404, "/deb/tool": 404, "/tar/none": 404, "/rpm/": 404, "": 404, "/a/b/c/d": 404, "/rpm/x86_64/": 404,
		"/zip/kit": 400, "/rpm/mips/kit": 400, "/kit?pkg=zip": 400, "/kit?arch=mips": 400,
	} {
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
	l := startLiveServer(t, cfg)
	transports := map[string]func(*testing.T, endpointCase) rawResponse{
		"raw": func(t *testing.T, e endpointCase) rawResponse {
			t.Helper()
			return l.sendRaw(t, formatRawRequest(e.method, e.target, e.send, e.header...))
		},
		"tls": func(t *testing.T, e endpointCase) rawResponse {
			t.Helper()
			return requestOverTLS(t, l, e)
		},
	}
	if curl, err := exec.LookPath("curl"); err == nil && !level.IsQuick() {
		ca := filepath.Join(t.TempDir(), "ca.pem")
		require.NoError(t, os.WriteFile(ca,
			pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: l.tls.Certificate().Raw}), 0o600))
		for name, base := range map[string]string{"curl": "http://" + l.addr, "curl over TLS": l.tls.URL} {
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
					continue // a process each; the other transports have them
				}
				if e.method == "" {
					e.method = "GET"
				}
				requireEndpointCase(t, e, send(t, e))
			}
		})
	}
	require.EqualValues(t, 2, converter.times.Load(), "an rpm is converted once and kept")
	kept, err := os.ReadFile(filepath.Join(root, "clientpkgs/tar/kit-1.10-1.x86_64.tar.gz"))
	require.NoError(t, err)
	require.Equal(t, "tar.gz of x86_64 rpm of kit", string(kept))
}

func requireEndpointCase(t *testing.T, e endpointCase, a rawResponse) {
	t.Helper()
	what := e.method + " " + e.target
	if e.status == 0 {
		e.status = 200
	}
	require.Equal(t, e.status, a.status, "%s: %s", what, a.body)
	require.Truef(t, strings.HasPrefix(a.header.Get("Content-Type"), e.media), "%s: %s", what,
		a.header.Get("Content-Type"))
	require.Contains(t, a.header.Get("X-Installer-Match"), e.match, what)
	require.NotEmpty(t, a.header.Get("Content-Length"), "%s: iPXE shows progress by it", what)
	switch {
	case e.method == "HEAD":
		require.Empty(t, a.body, what)
	case e.exact != "":
		require.Equal(t, e.exact, a.body, what)
	default:
		require.Contains(t, a.body, e.holds, what)
	}
	if e.status == 200 && e.method != "POST" {
		require.Regexp(t, `^"[^"]+"$`, a.header.Get("Etag"), "%s: the tag is strong", what)
	}
	if e.status == 200 && !strings.Contains(e.target, "/install/repo") && e.method != "POST" {
		require.NotContains(t, a.body, `"success"`, "%s: just the file", what)
	}
	if e.status == 503 || e.status == 429 {
		require.NotEmpty(t, a.header.Get("Retry-After"), what)
	}
}

// requestOverTLS sends the target as it is written over TLS.
func requestOverTLS(t *testing.T, l *liveServer, e endpointCase) rawResponse {
	t.Helper()
	roots := x509.NewCertPool()
	roots.AddCert(l.tls.Certificate())
	conn, err := tls.Dial("tcp", l.tls.Listener.Addr().String(),
		&tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12, ServerName: "example.com"})
	require.NoError(t, err)
	defer conn.Close()
	_, err = io.WriteString(conn, formatRawRequest(e.method, e.target, e.send, e.header...))
	require.NoError(t, err)
	return readLimitedResponseBody(t, conn, e.method == "HEAD")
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
	return readLimitedResponseBody(t, bytes.NewReader(out), e.method == "HEAD")
}

// TestConformanceUnconfiguredEndpoints checks that endpoints that are not configured return 404.
func TestConformanceUnconfiguredEndpoints(t *testing.T) {
	for _, target := range []string{
		"/kickstart/ks.cfg", "/ztp/script", "/ignition/bin", "/ignition/uid-1", "/install/head/cw-install",
		"/install/repo",
		"/install/client/download/kit",
	} {
		a := callHandler(t, bootsrv.New(bootsrv.Config{}), target)
		require.Equal(t, 404, a.status, "%s: %s", target, a.body)
	}
	l := startLiveServer(t, headConfig(t, writeContentTree(t, headFiles())))
	a := l.postBody(t, "/install/password", `{"admin_pass":"right"}`)
	require.Equal(t, 404, a.status)
	require.Contains(t, a.body, `"success":false`)
}

// TestConformanceNodes sends requests from the addresses of other nodes, and from unknown
// addresses.
func TestConformanceNodes(t *testing.T) {
	cfg := headConfig(t, writeContentTree(t, headFiles()))
	cfg.Proxies = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	l := startLiveServer(t, cfg)
	for _, tt := range []struct {
		from, target string
		status       int
		holds        string
	}{
		{"10.0.0.2", "/kickstart/node.cfg", 200, "hostname=n2 --gateway=10.0.0.253"},
		{"10.0.0.2", "/ignition/bin", 200, "ELF aarch64"},
		{"10.0.0.2", "/ignition/bin?arch=x86_64", 200, "ELF x86_64"},
		{"10.0.0.2", "/ignition/uid-1", 200, "data:,n1"}, // the UID says who, not the address
		{"10.0.0.3", "/ztp/script", 404, "# bare does not boot by ZTP"},
		{"10.0.0.3", "/kickstart/node.cfg", 503, "# "},
		{"10.0.0.3", "/kickstart/ks.cfg", 200, "lang en_US"},
		{"10.0.0.3", "/ignition/bin", 200, "ELF x86_64"},
		{"10.0.0.9", "/ztp/script", 404, "# no node has the address 10.0.0.9"},
		{"10.0.0.9", "/kickstart/node.cfg", 404, "# no node has the address 10.0.0.9"},
		{"10.0.0.9", "/kickstart/ks.cfg", 200, "lang en_US"},
		{"10.0.0.9", "/ignition/bin", 200, "ELF x86_64"},
		{"10.0.0.9", "/install/client/download/kit", 200, "x86_64 rpm of kit"},
	} {
		a := l.get(t, tt.target, "X-Forwarded-For: "+tt.from)
		require.Equal(t, tt.status, a.status, "%s from %s: %s", tt.target, tt.from, a.body)
		require.Contains(t, a.body, tt.holds, "%s from %s", tt.target, tt.from)
	}
}

// TestConformanceRepo shows that the repository configuration comes without credentials.
func TestConformanceRepo(t *testing.T) {
	l := startLiveServer(t, headConfig(t, writeContentTree(t, headFiles())))
	a := l.get(t, "/install/repo")
	require.NotContains(t, a.body, "hunter2")
	var got struct {
		Success bool           `json:"success"`
		Data    map[string]any `json:"data"`
	}
	require.NoError(t, json.Unmarshal([]byte(a.body), &got))
	require.True(t, got.Success)
	require.Equal(t, map[string]any{
		"name": "site", "baseurl": "https://repo.example/el9", "gpgcheck": float64(1),
	}, got.Data)
}

// TestConformanceTransfer sends range and conditional requests for every kind of content.
func TestConformanceTransfer(t *testing.T) {
	l := startLiveServer(t, headConfig(t, writeContentTree(t, headFiles())))
	for _, target := range []string{
		"/kickstart/ks.cfg", "/kickstart/node.cfg", "/ztp/script", "/ignition/uid-1", "/ignition/bin",
		"/install/head/cw-install",
		"/install/client/installer", "/install/repo", "/install/client/download/kit",
	} {
		// The tag of a file that was written right now may change once more.
		require.Eventually(t, func() bool {
			first, second := l.get(t, target), l.get(t, target)
			return first.header.Get("Etag") == second.header.Get("Etag")
		}, time.Minute, 10*time.Millisecond, target)
		whole := l.get(t, target)
		tag := whole.header.Get("Etag")
		require.NotEmpty(t, tag, target)

		same := l.get(t, target, "If-None-Match: "+tag)
		require.Equal(t, http.StatusNotModified, same.status, target)
		require.Empty(t, same.body)
		require.Equal(t, tag, same.header.Get("Etag"))
		require.Equal(t, 200, l.get(t, target, `If-None-Match: "other"`).status, target)

		part := l.get(t, target, "Range: bytes=3-6")
		require.Equal(t, http.StatusPartialContent, part.status, target)
		require.Equal(t, whole.body[3:7], part.body, target)
		require.Equal(t, fmt.Sprintf("bytes 3-6/%d", len(whole.body)), part.header.Get("Content-Range"))
		require.Equal(t, whole.body[len(whole.body)-2:], l.get(t, target, "Range: bytes=-2").body, target)
		require.Equal(t, whole.body[3:7], l.get(t, target, "Range: bytes=3-6", "If-Range: "+tag).body, target)
		require.Equal(t, whole.body, l.get(t, target, "Range: bytes=3-6", `If-Range: "other"`).body, target)
		require.Equal(t, http.StatusRequestedRangeNotSatisfiable,
			l.get(t, target, "Range: bytes=100000-").status, target)
	}
}

// TestConformanceBroken checks that after an operator's mistake a booting node is told to retry,
// and gets no details.
func TestConformanceBroken(t *testing.T) {
	root := writeContentTree(t, map[string]string{
		"kickstarts/torn.tmpl": "{{if}}", "kickstarts/secret.tmpl": "{{.attr.secret}}", "kickstarts/bad.ign": "{",
		"kickstarts/ztp.sh": "x",
		"install/repo.json": "[",
	})
	nodes, err := bootsrv.NewIndex([]bootsrv.Node{{
		Name: "n1", UID: "uid-1", Addrs: []netip.Addr{netip.MustParseAddr("127.0.0.1")},
		Attributes: map[string]string{"_ignition": "bad.ign", "secret": "hunter2 and more"},
	}})
	require.NoError(t, err)
	l := startLiveServer(t, bootsrv.Config{Content: bootsrv.NewDir(root), Nodes: nodes, Ignition: jsonCompiler{}})
	for _, target := range []string{"/kickstart/torn", "/kickstart/secret", "/ignition/uid-1", "/install/repo"} {
		a := l.get(t, target)
		require.Equal(t, 503, a.status, "%s: %s", target, a.body)
		require.NotEmpty(t, a.header.Get("Retry-After"), target)
		require.NotContains(t, a.body, "hunter2", target)
		require.NotContains(t, a.body, root, target)
	}
	failing := startLiveServer(t, bootsrv.Config{Content: failingContent{}, Nodes: nodes, Ignition: jsonCompiler{}})
	for _, target := range []string{
		"/kickstart/ks.cfg", "/ignition/uid-1", "/ignition/bin", "/install/head/cw-install", "/install/repo",
		"/install/client/download/kit",
	} {
		a := failing.get(t, target)
		require.Equal(t, 503, a.status, "%s: %s", target, a.body)
		require.NotContains(t, a.body, "nfs7", "%s: what failed is for the log", target)
	}
	unready := startLiveServer(t, bootsrv.Config{
		Content: bootsrv.NewDir(root), Nodes: &bootsrv.Index{}, Ignition: jsonCompiler{},
	})
	for _, target := range []string{"/ztp/script", "/ignition/uid-1", "/kickstart/secret"} {
		require.Equal(t, 503, unready.get(t, target).status, "%s: the nodes are not known yet", target)
	}
}

// failingContent simulates an unreachable file server.
type failingContent struct{}

var errAway = lifecycle.Denied.Errorf("nfs7:/export: stale file handle")

func (failingContent) Open(context.Context, string) (*bootsrv.File, error) { return nil, errAway }

func (failingContent) List(context.Context, string) ([]string, error) { return nil, errAway }

// TestConformanceGate fetches behind a Gate, in the ways in which the token may come. The token
// appears in no refusal and no audit record.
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
		a := callHandler(t, s, target+"?token="+token)
		require.Equal(t, 403, a.status, target)
		require.NotContains(t, a.body, token)
		require.Contains(t, a.body, "outside its boot window")
	}
	require.NoError(t, s.Close(t.Context()))
	require.Len(t, audit, 4*4+1)
	require.NotContains(t, fmt.Sprintf("%+v", audit), token)
}
