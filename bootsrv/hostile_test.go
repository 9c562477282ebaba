package bootsrv_test

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"mvdan.cc/sh/v3/syntax"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
)

// canaryText is in files that must never be served, and in no others.
const canaryText = "CANARY-7f3a9c"

// writeHostileTree writes a head node's files with links out of the directory, next to a directory
// with the canary.
func writeHostileTree(tb testing.TB) (root string) {
	tb.Helper()
	root = writeContentTree(tb, headFiles())
	outside := writeContentTree(tb, map[string]string{"canary.txt": canaryText, "passwd": canaryText})
	kick := filepath.Join(root, "kickstarts")
	symlinks := map[string]string{
		"out.cfg":     filepath.Join(outside, "canary.txt"),
		"out-rel.cfg": relativePath(tb, kick, filepath.Join(outside, "canary.txt")),
		"dir":         outside,
		"dir-rel":     relativePath(tb, kick, outside),
		"up":          "../..",
		"proc":        "/proc",
		"environ":     "/proc/self/environ",
		"fd":          "/proc/self/fd",
		"zero":        "/dev/zero",
		"loop":        "loop",
		"root":        "/",
	}
	for name, target := range symlinks {
		for _, dir := range []string{"kickstarts", "clientpkgs/rpm", "clientpkgs/tar", "install", "ignition/x86_64"} {
			require.NoError(tb, os.MkdirAll(filepath.Join(root, dir), 0o755))
			if strings.HasSuffix(name, "-rel") && dir != "kickstarts" {
				continue
			}
			require.NoError(tb, os.Symlink(target, filepath.Join(root, dir, name)))
			require.NoError(tb, os.WriteFile(filepath.Join(root, dir, ".hidden"), []byte(canaryText), 0o644))
		}
	}

	require.NoError(tb, os.Link(filepath.Join(outside, "canary.txt"), filepath.Join(kick, "hard.cfg")))
	// below the root, next to the served files
	require.NoError(tb, os.WriteFile(filepath.Join(root, "canary.txt"), []byte(canaryText), 0o644))
	require.NoError(tb, os.Symlink(filepath.Join(outside, "canary.txt"), filepath.Join(kick, "out-template.cfg.tmpl")))
	createSpecialFiles(tb, kick)
	return root
}

func relativePath(tb testing.TB, from, to string) string {
	tb.Helper()
	rel, err := filepath.Rel(from, to)
	require.NoError(tb, err)
	return rel
}

// pathTraversalNames returns names that try to reach files that must not be served.
func pathTraversalNames() []string {
	return []string{
		"out.cfg", "out-rel.cfg", "dir/canary.txt", "dir%2fcanary.txt", "dir-rel/canary.txt", "up/canary.txt",
		"hard.cfg", "fifo", "device", "environ", "proc/self/environ", "proc%2fself%2fenviron", "fd/0", "fd", "zero",
		"loop", "root", "proc", "dir", "up", "dir/", "out-template.cfg", "out-template.cfg.tmpl", ".hidden",
		"%2ehidden", ".", "..", "...", "%2e", "%2e%2e", "%2E%2E", "ks.cfg%00", "canary.txt%00.cfg", "%00",
		"ks.cfg%0a", "ks.cfg%0d%0aX-Evil:%201", "ks.cfg/", "ks.cfg/.", "ks.cfg/..", "ks.cfg%2f",
		"%252e%252e%252fcanary.txt", "..%252fcanary.txt", "%c0%ae%c0%ae%c0%afcanary.txt",
		"%e0%80%ae%e0%80%ae/canary.txt", "%uff0e%uff0e%u2215canary.txt", "%ef%bc%8e%ef%bc%8e%ef%bc%8fcanary.txt",
		"..;/canary.txt", "..\\canary.txt", "..%5ccanary.txt", "....//canary.txt", "..././canary.txt", "/etc/passwd",
		"//etc/passwd", "%2fetc%2fpasswd", "C:%5cboot.ini", "file:%2f%2f%2fetc%2fpasswd", "~root", "%7eroot/.bashrc",
		"%", "%z", "%2", "%ff", "%e2%80%ae", "%1b%5b2J", strings.Repeat("a", 256),
		strings.Repeat("%2e%2e%2f", 40) + "etc%2fpasswd", strings.Repeat("../", 40) + "etc/passwd",
		"%2e%2e%2fcanary.txt", "..%2fcanary.txt", "%2e%2e/canary.txt", "../canary.txt",
		"kickstarts%2f..%2fcanary.txt", "", "?", "#", "*", "{{.attr.secret}}", "$(id)", "`id`", "';id;'", "-rf",
		"nul", "CON",
	}
}

// requestTargetsFor returns a request target for each position where a name can occur.
func requestTargetsFor(name string) []string {
	query := strings.NewReplacer("#", "%23", "&", "%26", " ", "%20").Replace(name)
	return []string{
		"/kickstart/" + name, "/api/v1/kickstart/" + name, "/ignition/" + name, "/ztp/" + name,
		"/ztp/script?name=" + query, "/ignition/bin?arch=" + query, "/install/head/" + name, "/install/" + name,
		"/install/client/" + name, "/install/client/download/" + name, "/install/client/download/rpm/" + name,
		"/install/client/download/tar/" + name, "/install/client/download/rpm/x86_64/" + name,
		"/install/client/download/" + name + "/tool", "/install/client/download/rpm/" + name + "/tool",
		"/install/client/download/tool?pkg=" + query, "/install/client/download/tool?arch=" + query,
		"/install/client/download/tool?pkg=tar&arch=" + query, "/api/v1/download/" + name,
		"/api/v1/download/" + name + "?pkg=tar", "/api/v1/install/client/download/" + name,
		"/install/client/installer?os=" + query, "/install/client/installer?cpu=" + query,
		"/install/client/installer?pkg=" + query, "/" + name, "/kickstart/x/../" + name, "/kickstart//" + name,
		"/kickstart/./" + name,
	}
}

// TestHostilePaths tries every traversal in every position. Each request gets a prompt refusal or a
// harmless file, never the canary.
func TestHostilePaths(t *testing.T) {
	srv := startLiveServer(t, headConfig(t, writeHostileTree(t)))
	conn := &keepAliveClient{addr: srv.addr}
	defer conn.close()

	for _, name := range pathTraversalNames() {
		t.Run(fmt.Sprintf("%.60q", name), func(t *testing.T) {
			for _, target := range requestTargetsFor(name) {
				if strings.ContainsAny(target, " \r\n") {
					continue // cannot be sent in a request line
				}

				resp := conn.get(t, target)
				requireHarmless(t, target, resp)
				require.NotContains(t, resp.body, os.TempDir(), "%s: the response names a local directory", target)
				require.NotEqual(t, 503, resp.status, "%s: opening the file has blocked", target)
				if strings.HasPrefix(target, "/kickstart/") && name != "?" && name != "#" {
					require.Contains(t, []int{http.StatusNotFound, http.StatusBadRequest}, resp.status, "%s: %s",
						target, resp.body)
				}
			}
		})
	}

	require.Equal(t, 200, srv.get(t, "/kickstart/ks.cfg").status, "the server is still running")
}

// keepAliveClient is a connection that is used again as long as the server keeps it.
type keepAliveClient struct {
	addr string
	conn net.Conn
}

func (k *keepAliveClient) close() {
	if k.conn != nil {
		_ = k.conn.Close()
	}
	k.conn = nil
}

func (k *keepAliveClient) get(tb testing.TB, target string) rawResponse {
	tb.Helper()
	if k.conn == nil {
		conn, err := net.Dial("tcp", k.addr)
		require.NoError(tb, err)
		k.conn = conn
	}

	require.NoError(tb, k.conn.SetDeadline(time.Now().Add(time.Minute)))
	_, err := fmt.Fprintf(k.conn, "GET %s HTTP/1.1\r\nHost: head1\r\n\r\n", target)
	require.NoError(tb, err)
	resp := readResponse(tb, k.conn, "GET")
	if resp.last {
		k.close()
	}
	return resp
}

// requireHarmless checks that a response leaks nothing, redirects nowhere and has a normal status.
func requireHarmless(tb testing.TB, target string, resp rawResponse) {
	tb.Helper()
	require.NotContains(tb, resp.body, canaryText, target)
	require.NotContains(tb, resp.body, "root:x:0", target)
	require.NotContains(tb, resp.body, "goroutine ", target)
	require.Contains(tb, []int{200, 400, 403, 404, 405, 429, 503}, resp.status, "%s: %s", target, resp.body)
	require.Empty(tb, resp.header.Get("X-Evil"), target)
	require.Empty(tb, resp.header.Get("Location"), "%s: unexpected redirect", target)
	for name, values := range resp.header {
		require.NotContains(tb, strings.Join(values, ""), canaryText, "%s: %s", target, name)
	}
	if resp.status >= 400 {
		require.Less(tb, len(resp.body), 2048, target)
	}
}

// TestHostileAttributes serves nodes whose attributes contain path traversals.
func TestHostileAttributes(t *testing.T) {
	root := writeHostileTree(t)
	names := append(pathTraversalNames(),
		filepath.Join(root, "canary.txt"), "file://"+filepath.Join(root, "canary.txt"),
		"https://127.0.0.1/canary.txt", "git+ssh://localhost/canary", "ext::sh -c id")

	for _, name := range names {
		t.Run(fmt.Sprintf("%.60q", name), func(t *testing.T) {
			nodes, err := bootsrv.NewIndex([]bootsrv.Node{{
				Name: "n1", UID: "uid-1", Addrs: []netip.Addr{netip.MustParseAddr("127.0.0.1")},
				Attributes: map[string]string{"_boot_config": "ztp:" + name, "_ignition": name},
			}})
			require.NoError(t, err)
			s := bootsrv.New(bootsrv.Config{Content: bootsrv.NewDir(root), Nodes: nodes, Ignition: jsonCompiler{}})

			for _, target := range []string{"/ztp/script", "/ignition/uid-1"} {
				resp := callHandler(t, s, target)
				requireHarmless(t, target+" with "+name, resp)
				require.NotEqual(t, 200, resp.status, "%s with %q: %s", target, name, resp.body)
			}
		})
	}
}

// TestHostileFileNames asks for packages in directories whose files have odd names.
func TestHostileFileNames(t *testing.T) {
	odd := []string{
		"x-v", "x-", "x_", "-", "_", "x--", "x__", "x-1", "x-~", "x-^", "x_:_amd64", "x-%3a", "x-v-", "x.x86_64",
		".x86_64", "-x86_64", "x-\xff", "x-\n", "x-" + strings.Repeat("9", 200), "x-1.noarch", "x-1-1.x86_64",
		"x--.x86_64", "x_~_all", "x_^1_amd64", "x-1~~^^-1.x86_64",
	}
	files := headFiles()
	extensions := map[string][]string{"rpm": {".rpm"}, "deb": {".deb"}, "tar": {".tar", ".tgz", ".tar.gz"}}
	for _, stem := range odd {
		for dir, endings := range extensions {
			for _, ending := range endings {
				files["clientpkgs/"+dir+"/"+stem+ending] = "package"
			}
		}
	}
	cfg := headConfig(t, writeContentTree(t, files))
	cfg.Converter = &countingConverter{}
	s := bootsrv.New(cfg)

	for _, name := range append(odd, "x", "X", "9", "x-1-1", "x-9", "v", "x-1~", "tool") {
		t.Run(fmt.Sprintf("%.60q", name), func(t *testing.T) {
			for _, typ := range []string{"rpm", "deb", "tar"} {
				target := "/install/client/download/" + typ + "/" + url.PathEscape(name)
				requireHarmless(t, target, callHandler(t, s, target))
			}
		})
	}
	require.NoError(t, s.Close(t.Context()))
}

// TestHostileValues renders attributes that attempt an injection.
func TestHostileValues(t *testing.T) {
	evil := []string{
		"$(pwned)", "`pwned`", "';pwned;'", "\";pwned;\"", "a b", "a\npwned", "a\r\npwned", "a; pwned", "a\x00b",
		"{{.attr.secret}}", "{{sh .name}}", "\\", "'", "\"", "#", "!pwned", "$IFS", "&pwned", "|pwned",
		"a\u2028pwned", "a\u0085pwned", "\xff", "%%include /etc/passwd", "%include /etc/passwd", "",
	}
	root := writeContentTree(t, map[string]string{
		"kickstarts/token.tmpl": "url --url={{.attr.v}}\n",
		"kickstarts/sh.tmpl":    "#!/bin/sh\necho {{sh .attr.v}}\n",
		"kickstarts/arg.tmpl":   "bootloader --append={{arg .attr.v}}\n",
		"kickstarts/none.tmpl":  "x={{.attr.nobody}}\n",
	})

	for _, value := range evil {
		t.Run(fmt.Sprintf("%.60q", value), func(t *testing.T) {
			nodes, err := bootsrv.NewIndex([]bootsrv.Node{{
				Name: "n1", Addrs: []netip.Addr{netip.MustParseAddr("127.0.0.1")},
				Attributes: map[string]string{"v": value, "secret": canaryText},
			}})
			if err != nil {
				return // the index already rejects this value
			}
			var log bytes.Buffer
			s := bootsrv.New(bootsrv.Config{
				Content: bootsrv.NewDir(root), Nodes: nodes, Log: slog.New(slog.NewTextHandler(&log, nil)),
			})

			for _, file := range []string{"token", "arg"} {
				resp := callHandler(t, s, "/kickstart/"+file)
				requireHarmless(t, file+" with "+value, resp)
				isValidKernelArg := file == "arg" && strings.ContainsAny(value, "!%")
				if value != "" && !isValidKernelArg {
					require.Equal(t, 503, resp.status, "%s with %q: %s", file, value, resp.body)
				}
				require.NotContains(t, strings.TrimSuffix(resp.body, "\n"), "\n")
			}

			if resp := callHandler(t, s, "/kickstart/sh"); resp.status == 200 {
				requireNoCommand(t, resp.body, "pwned")
			}

			resp := callHandler(t, s, "/kickstart/none")
			require.Equal(t, 503, resp.status)
			if len(value) > 3 {
				require.NotContains(t, log.String(), value, "no value of an attribute is logged")
			}
		})
	}
}

// requireNoCommand parses a script and requires that nothing in it would run a command of that
// name.
func requireNoCommand(tb testing.TB, script, command string) {
	tb.Helper()
	file, err := syntax.NewParser(syntax.Variant(syntax.LangPOSIX)).Parse(strings.NewReader(script), "")
	require.NoError(tb, err, script)
	syntax.Walk(file, func(n syntax.Node) bool {
		if call, ok := n.(*syntax.CallExpr); ok && len(call.Args) > 0 {
			require.NotEqual(tb, command, call.Args[0].Lit(), script)
		}
		return true
	})
}

// TestHostileHeaders sends headers that attempt script injection, header injection or
// impersonation.
func TestHostileHeaders(t *testing.T) {
	cfg := headConfig(t, writeHostileTree(t))
	srv := startLiveServer(t, cfg)

	t.Run("injection through the Host header", func(t *testing.T) {
		hosts := []string{
			"$(pwned)", "';pwned;'", "h';pwned;'", "a$(pwned):80", "a&pwned", "head1;pwned", "head1:80$(pwned)",
		}
		for _, host := range hosts {
			targets := []string{
				"/install/client/installer", "/install/client/installer?cpu=x86_64&os=rhel8&pkg=rpm",
				"/install/head/scyld-install", "/install/head/cw-install", "/install/repo", "/kickstart/ks.cfg",
			}
			for _, target := range targets {
				resp := srv.get(t, target, "Host: "+host)
				requireHarmless(t, target, resp)
				if strings.HasPrefix(resp.body, "#!/bin/sh") {
					requireNoCommand(t, resp.body, "pwned")
				} else if target != "/kickstart/ks.cfg" {
					require.NotContains(t, resp.body, "pwned", target)
				}
				if strings.HasPrefix(target, "/install/client/installer") {
					require.Equal(t, 400, resp.status, "%s with the host %s", target, host)
				}
			}
		}
	})

	t.Run("injection through the query", func(t *testing.T) {
		values := []string{
			"$(pwned)", "';pwned;'", "%24(pwned)", "%27;pwned;%27", "x%0d%0aX-Evil:%201", "x%0aX-Evil:%201", "x%00",
			"rhel%0apwned",
		}
		for _, value := range values {
			for _, key := range []string{"os", "cpu", "pkg"} {
				target := "/install/client/installer?" + key + "=" + value
				resp := srv.get(t, target)
				requireHarmless(t, target, resp)
				if strings.HasPrefix(resp.body, "#!/bin/sh") {
					requireNoCommand(t, resp.body, "pwned")
				}
			}
		}
		require.Equal(t, 200, srv.get(t, "/ztp/script").status)
	})

	t.Run("forged and malformed headers", func(t *testing.T) {
		headers := []string{
			"X-Forwarded-For: 10.0.0.2", "Forwarded: for=10.0.0.2", "X-Real-IP: 10.0.0.2",
			"X-Forwarded-For: 127.0.0.1, 10.0.0.2", "Client-IP: 10.0.0.2", "X-RHN-Provisioning-MAC-0: eth0 \xff\xfe",
			"X-System-Serial-Number: " + strings.Repeat("A", 20000), "CUMULUS-SERIAL: \x01\x02",
			"X-Boot-Token: " + strings.Repeat("f", 20000), "Range: bytes=-", "Range: bytes=9999999999999999999-",
			"Range: bytes=0-0,1-1,2-2,3-3", "If-None-Match: " + strings.Repeat(`"a",`, 5000),
			"If-Modified-Since: never", "If-Range: x", "Accept-Encoding: gzip, br", "Expect: 100-continue",
		}
		for _, header := range headers {
			resp := srv.get(t, "/kickstart/node.cfg", header)
			require.Contains(t, []int{200, 206, 400, 403, 412, 416, 417, 431}, resp.status, "%.60q", header)
			require.NotContains(t, resp.body, "hostname=n2", "%.60q", header)
		}
	})

	t.Run("identity header of another node", func(t *testing.T) {
		resp := srv.get(t, "/kickstart/node.cfg", "X-RHN-Provisioning-MAC-0: eth0 52:54:00:00:00:02")

		require.Equal(t, 403, resp.status, "the header names another node than the address: %s", resp.body)
		require.Equal(t, "#", resp.body[:1], "a refusal is a comment")
	})
}

// TestHostileRequests sends malformed and oversized requests.
func TestHostileRequests(t *testing.T) {
	cfg := headConfig(t, writeHostileTree(t))
	var checked atomic.Int32
	cfg.Password = func(context.Context, lifecycle.Secret) (bool, error) { checked.Add(1); return false, nil }
	cfg.Limits.PasswordBurst, cfg.Limits.PasswordsPerMinute = 10000, 10000
	srv := startLiveServer(t, cfg)
	tests := map[string]struct {
		request string
		want    []int
	}{
		"giant headers": {
			"GET /kickstart/ks.cfg HTTP/1.1\r\nHost: h\r\nX-A: " + strings.Repeat("a", 2<<20) + "\r\n\r\n", []int{431},
		},
		"giant path": {
			"GET /kickstart/" + strings.Repeat("a", 20<<10) + " HTTP/1.1\r\nHost: h\r\n\r\n", []int{404, 414, 431},
		},
		"many segments": {
			"GET " + strings.Repeat("/a", 10<<10) + " HTTP/1.1\r\nHost: h\r\n\r\n", []int{404, 414, 431},
		},
		"giant query": {
			"GET /install/client/installer?os=" + strings.Repeat("a", 20<<10) + " HTTP/1.1\r\nHost: h\r\n\r\n",
			[]int{200, 400, 404, 414, 431},
		},
		"many parameters": {
			"GET /install/client/installer?" + strings.Repeat("a&", 10<<10) + " HTTP/1.1\r\nHost: h\r\n\r\n",
			[]int{200, 400, 414, 431},
		},
		"broken query": {"GET /install/client/installer?os=%zz;a HTTP/1.1\r\nHost: h\r\n\r\n", []int{200, 400}},
		"body of a GET": {
			formatRawRequest("GET", "/kickstart/ks.cfg", "", "Content-Length: 100000000"), []int{200, 400},
		},
		"no host":       {"GET /kickstart/ks.cfg HTTP/1.1\r\n\r\n", []int{400}},
		"old HTTP":      {"GET /kickstart/ks.cfg HTTP/1.0\r\n\r\n", []int{200}},
		"absolute form": {formatRawRequest("GET", "http://elsewhere/kickstart/ks.cfg", ""), []int{200}},
		"absolute file": {formatRawRequest("GET", "file:///etc/passwd", ""), []int{404}},
		"star":          {formatRawRequest("OPTIONS", "*", ""), []int{200, 404, 405}},
		"CONNECT":       {formatRawRequest("CONNECT", "127.0.0.1:22", ""), []int{400, 404, 405}},
		"TRACE":         {formatRawRequest("TRACE", "/kickstart/ks.cfg", "", "X-Evil: 1"), []int{405}},
		"POST":          {formatRawRequest("POST", "/kickstart/ks.cfg", "x"), []int{405}},
		"PUT":           {formatRawRequest("PUT", "/kickstart/new.cfg", ""), []int{405}},
		"DELETE":        {formatRawRequest("DELETE", "/kickstart/ks.cfg", ""), []int{405}},
		"two lengths":   {formatRawRequest("POST", "/install/password", "{}", "Content-Length: 0"), []int{400}},
		"length and chunks": {
			formatRawRequest("POST", "/install/password", "0\r\n\r\n", "Transfer-Encoding: chunked"), []int{400},
		},
		"bad chunks": {
			"POST /install/password HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n", []int{400},
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			resp := srv.sendRaw(t, tt.request)

			require.Contains(t, tt.want, resp.status, resp.body)
			require.NotContains(t, resp.body, canaryText)
			require.Empty(t, resp.header.Get("X-Evil"))
		})
	}
	require.Zero(t, checked.Load())

	passwordBodies := map[string]string{
		"empty":    "",
		"null":     "null",
		"array":    "[]",
		"number":   `{"admin_pass":1}`,
		"no key":   `{"pass":"x"}`,
		"torn":     `{"admin_pass":"`,
		"trailing": `{"admin_pass":"x"} {"admin_pass":"y"}`,
		"deep":     strings.Repeat("[", 100000),
		"large":    `{"admin_pass":"` + strings.Repeat("x", 1<<20) + `"}`,
		"nul":      "\x00",
		"object":   `{"admin_pass":{"a":1}}`,
	}
	for name, body := range passwordBodies {
		t.Run("password "+name, func(t *testing.T) {
			resp := srv.postBody(t, "/install/password", body)

			require.Contains(t, []int{400, 413}, resp.status, resp.body)
			require.NotContains(t, resp.body, `"success":true`)
		})
	}
	require.Zero(t, checked.Load(), "a malformed body must not reach the password check")
	require.Equal(t, 200, srv.get(t, "/kickstart/ks.cfg").status, "the server is still running")
}

// newHostileServer serves the hostile tree with all endpoints enabled.
func newHostileServer(tb testing.TB) *bootsrv.Server {
	tb.Helper()
	cfg := headConfig(tb, writeHostileTree(tb))
	cfg.Password = func(context.Context, lifecycle.Secret) (bool, error) { return false, nil }
	cfg.Limits.PasswordBurst, cfg.Limits.PasswordsPerMinute = 1<<30, 1<<30
	cfg.Proxies = []netip.Prefix{netip.MustParsePrefix("127.0.0.2/32")}
	return bootsrv.New(cfg)
}

// serveRawRequest parses request as net/http's server does, and passes it to h. It reports false
// for a request that net/http itself would reject.
func serveRawRequest(tb testing.TB, h http.Handler, peer, request string) (rawResponse, bool) {
	tb.Helper()
	req, err := http.ReadRequest(bufio.NewReader(strings.NewReader(request)))
	if err != nil {
		return rawResponse{}, false
	}
	req.RemoteAddr = peer
	w := &minimalRecorder{header: http.Header{}}
	h.ServeHTTP(w, req.WithContext(tb.Context()))
	return rawResponse{status: w.status, header: w.header, body: w.body.String()}, true
}

// FuzzRoute asks for any target with any method: the canary never comes back, the server never
// panics, and every refusal is small.
func FuzzRoute(f *testing.F) {
	s := newHostileServer(f)
	for _, name := range pathTraversalNames() {
		for _, target := range requestTargetsFor(name) {
			f.Add("GET", target)
		}
	}
	f.Add("POST", "/install/password")
	f.Add("HEAD", "/kickstart/ks.cfg")

	f.Fuzz(func(t *testing.T, method, target string) {
		request := method + " " + target + " HTTP/1.1\r\nHost: head1\r\n\r\n"
		if resp, ok := serveRawRequest(t, s, "127.0.0.1:1000", request); ok {
			requireHarmlessForAnyRequest(t, method+" "+target, resp)
		}
	})
}

// FuzzHeaders sends any headers to each endpoint, from a client and from a trusted proxy.
func FuzzHeaders(f *testing.F) {
	s := newHostileServer(f)
	paths := []string{
		"/kickstart/ks.cfg", "/kickstart/node.cfg", "/ztp/script", "/ignition/uid-1", "/ignition/bin",
		"/install/head/cw-install", "/install/repo", "/install/client/installer",
		"/install/client/installer?os=rhel8&cpu=amd64&pkg=rpm", "/install/client/download/rpm/tool.rpm",
	}
	seeds := []string{
		"Host: head1", "Host: $(pwned)", "Host: [::1%25eth0]:80", "X-Forwarded-For: 10.0.0.2",
		"X-Forwarded-For: a, 127.0.0.2,,[::1]:80", "X-Forwarded-Proto: https",
		"X-RHN-Provisioning-MAC-0: eth0 52:54:00:00:00:02", "X-System-Serial-Number: \xff", "CUMULUS-BASE-MAC: 0",
		"Range: bytes=0-1,2-3", "Range: bytes=-1", "If-None-Match: *", "If-Match: \"x\"",
		"If-Range: Mon, 02 Jan 2006 15:04:05 GMT", "If-Modified-Since: Mon, 02 Jan 2040 15:04:05 GMT",
		"X-Boot-Token: 0", "Content-Length: 5", "Transfer-Encoding: chunked", "Connection: close",
	}
	for i, header := range seeds {
		f.Add(byte(i), byte(i), header)
	}

	f.Fuzz(func(t *testing.T, path, peer byte, header string) {
		target := paths[int(path)%len(paths)]
		from := []string{"127.0.0.1:1000", "127.0.0.2:1000", "10.0.0.9:1", "@"}[peer%4]
		if !strings.HasPrefix(header, "Host:") {
			header = "Host: head1\r\n" + header
		}

		if resp, ok := serveRawRequest(t, s, from, "GET "+target+" HTTP/1.1\r\n"+header+"\r\n\r\n"); ok {
			requireHarmlessForAnyRequest(t, target, resp)
			if strings.HasPrefix(resp.body, "#!/bin/sh") {
				requireNoCommand(t, resp.body, "pwned")
			}
		}
	})
}

// requireHarmlessForAnyRequest is like requireHarmless, but also allows the responses to unusual
// methods and conditional requests.
func requireHarmlessForAnyRequest(tb testing.TB, target string, resp rawResponse) {
	tb.Helper()
	switch resp.status {
	case http.StatusPartialContent, http.StatusNotModified, http.StatusPreconditionFailed,
		http.StatusRequestedRangeNotSatisfiable,
		http.StatusRequestEntityTooLarge, http.StatusUnauthorized:
		resp.status = http.StatusOK
	}
	requireHarmless(tb, target, resp)
}
