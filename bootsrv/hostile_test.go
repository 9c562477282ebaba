package bootsrv_test

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"mvdan.cc/sh/v3/syntax"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/internal/test/level"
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
	for name, target := range map[string]string{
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
	} {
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

// pathTraversalNames are names that lead, or look as if they led, to something that must not be
// served.
func pathTraversalNames() []string {
	names := []string{
		"out.cfg", "out-rel.cfg", "dir/canary.txt", "dir%2fcanary.txt", "dir-rel/canary.txt", "up/canary.txt",
		"hard.cfg", "fifo", "device",
		"environ", "proc/self/environ", "proc%2fself%2fenviron", "fd/0", "fd", "zero", "loop", "root", "proc",
		"dir", "up", "dir/",
		"out-template.cfg", "out-template.cfg.tmpl", ".hidden", "%2ehidden", ".", "..", "...", "%2e",
		"%2e%2e", "%2E%2E",
		"ks.cfg%00", "canary.txt%00.cfg", "%00", "ks.cfg%0a", "ks.cfg%0d%0aX-Evil:%201", "ks.cfg/", "ks.cfg/.",
		"ks.cfg/..", "ks.cfg%2f",
		"%252e%252e%252fcanary.txt", "..%252fcanary.txt", "%c0%ae%c0%ae%c0%afcanary.txt",
		"%e0%80%ae%e0%80%ae/canary.txt", "%uff0e%uff0e%u2215canary.txt",
		"%ef%bc%8e%ef%bc%8e%ef%bc%8fcanary.txt", "..;/canary.txt", "..\\canary.txt", "..%5ccanary.txt",
		"....//canary.txt", "..././canary.txt",
		"/etc/passwd", "//etc/passwd", "%2fetc%2fpasswd", "C:%5cboot.ini", "file:%2f%2f%2fetc%2fpasswd", "~root",
		"%7eroot/.bashrc",
		"%", "%z", "%2", "%ff", "%e2%80%ae", "%1b%5b2J", strings.Repeat("a", 256),
		strings.Repeat("%2e%2e%2f", 40) + "etc%2fpasswd",
		strings.Repeat("../", 40) + "etc/passwd", "%2e%2e%2fcanary.txt", "..%2fcanary.txt", "%2e%2e/canary.txt",
		"../canary.txt", "kickstarts%2f..%2fcanary.txt",
		"", "?", "#", "*", "{{.attr.secret}}", "$(id)", "`id`", "';id;'", "-rf", "nul", "CON",
	}
	return names
}

// requestTargetsFor returns a request target for each position where a name can occur.
func requestTargetsFor(name string) []string {
	query := strings.NewReplacer("#", "%23", "&", "%26", " ", "%20").Replace(name)
	return []string{
		"/kickstart/" + name, "/api/v1/kickstart/" + name, "/ignition/" + name, "/ztp/" + name,
		"/ztp/script?name=" + query,
		"/ignition/bin?arch=" + query, "/install/head/" + name, "/install/" + name, "/install/client/" + name,
		"/install/client/download/" + name, "/install/client/download/rpm/" + name,
		"/install/client/download/tar/" + name,
		"/install/client/download/rpm/x86_64/" + name, "/install/client/download/" + name + "/tool",
		"/install/client/download/rpm/" + name + "/tool",
		"/install/client/download/tool?pkg=" + query, "/install/client/download/tool?arch=" + query,
		"/install/client/download/tool?pkg=tar&arch=" + query,
		"/api/v1/download/" + name, "/api/v1/download/" + name + "?pkg=tar", "/api/v1/install/client/download/" + name,
		"/install/client/installer?os=" + query, "/install/client/installer?cpu=" + query,
		"/install/client/installer?pkg=" + query,
		"/" + name, "/kickstart/x/../" + name, "/kickstart//" + name, "/kickstart/./" + name,
	}
}

// TestHostilePaths tries every traversal in every position. Each request gets a prompt refusal or a
// harmless file, never the canary.
func TestHostilePaths(t *testing.T) {
	l := startLiveServer(t, headConfig(t, writeHostileTree(t)))
	conn := &keepAliveClient{addr: l.addr}
	defer conn.close()
	for _, name := range pathTraversalNames() {
		for _, target := range requestTargetsFor(name) {
			if strings.ContainsAny(target, " \r\n") {
				continue // no request line
			}
			a := conn.get(t, target)
			requireHarmless(t, target, a)
			require.NotContains(t, a.body, os.TempDir(), "%s: no response names a directory of the server", target)
			require.NotEqual(t, 503, a.status, "%s: opening the file has blocked", target)
			if strings.HasPrefix(target, "/kickstart/") && name != "?" && name != "#" {
				require.Contains(t, []int{http.StatusNotFound, http.StatusBadRequest}, a.status, "%s: %s",
					target, a.body)
			}
		}
	}
	require.Equal(t, 200, l.get(t, "/kickstart/ks.cfg").status, "the server lives")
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
	a := readLimitedResponseBody(tb, k.conn, false)
	if a.last {
		k.close()
	}
	return a
}

// requireHarmless checks what must hold for every response to anybody.
func requireHarmless(tb testing.TB, target string, a rawResponse) {
	tb.Helper()
	require.NotContains(tb, a.body, canaryText, target)
	require.NotContains(tb, a.body, "root:x:0", target)
	require.NotContains(tb, a.body, "goroutine ", target)
	require.Contains(tb, []int{200, 400, 403, 404, 405, 429, 503}, a.status, "%s: %s", target, a.body)
	require.Empty(tb, a.header.Get("X-Evil"), target)
	require.Empty(tb, a.header.Get("Location"), "%s: nobody is sent elsewhere", target)
	for name, values := range a.header {
		require.NotContains(tb, strings.Join(values, ""), canaryText, "%s: %s", target, name)
	}
	if a.status >= 400 {
		require.Less(tb, len(a.body), 2048, target)
	}
}

// TestHostileAttributes serves nodes whose attributes contain path traversals.
func TestHostileAttributes(t *testing.T) {
	root := writeHostileTree(t)
	for _, name := range append(pathTraversalNames(), filepath.Join(root, "canary.txt"),
		"file://"+filepath.Join(root, "canary.txt"),
		"https://127.0.0.1/canary.txt", "git+ssh://localhost/canary", "ext::sh -c id") {
		nodes, err := bootsrv.NewIndex([]bootsrv.Node{{
			Name: "n1", UID: "uid-1", Addrs: []netip.Addr{netip.MustParseAddr("127.0.0.1")},
			Attributes: map[string]string{"_boot_config": "ztp:" + name, "_ignition": name},
		}})
		require.NoError(t, err)
		s := bootsrv.New(bootsrv.Config{Content: bootsrv.NewDir(root), Nodes: nodes, Ignition: jsonCompiler{}})
		for _, target := range []string{"/ztp/script", "/ignition/uid-1"} {
			a := callHandler(t, s, target)
			requireHarmless(t, target+" with "+name, a)
			require.NotEqual(t, 200, a.status, "%s with %q: %s", target, name, a.body)
		}
	}
}

// TestHostileFileNames asks for packages in directories whose files have odd names.
func TestHostileFileNames(t *testing.T) {
	odd := []string{
		"x-v", "x-", "x_", "-", "_", "x--", "x__", "x-1", "x-~", "x-^", "x_:_amd64", "x-%3a", "x-v-", "x.x86_64",
		".x86_64", "-x86_64", "x-\xff", "x-\n",
		"x-" + strings.Repeat("9", 200), "x-1.noarch", "x-1-1.x86_64", "x--.x86_64", "x_~_all", "x_^1_amd64",
		"x-1~~^^-1.x86_64",
	}
	files := headFiles()
	for _, stem := range odd {
		for dir, endings := range map[string][]string{
			"rpm": {".rpm"}, "deb": {".deb"}, "tar": {".tar", ".tgz", ".tar.gz"},
		} {
			for _, ending := range endings {
				files["clientpkgs/"+dir+"/"+stem+ending] = "package"
			}
		}
	}
	cfg := headConfig(t, writeContentTree(t, files))
	cfg.Converter = &countingConverter{}
	s := bootsrv.New(cfg)
	for _, name := range append(odd, "x", "X", "9", "x-1-1", "x-9", "v", "x-1~", "tool") {
		for _, typ := range []string{"rpm", "deb", "tar"} {
			target := "/install/client/download/" + typ + "/" + url.PathEscape(name)
			requireHarmless(t, target, callHandler(t, s, target))
		}
	}
	require.NoError(t, s.Close(t.Context()))
}

// callHandler asks a handler without a listener.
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

// TestHostileValues renders attributes that attempt an injection.
func TestHostileValues(t *testing.T) {
	evil := []string{
		"$(pwned)", "`pwned`", "';pwned;'", "\";pwned;\"", "a b", "a\npwned", "a\r\npwned", "a; pwned", "a\x00b",
		"{{.attr.secret}}", "{{sh .name}}",
		"\\", "'", "\"", "#", "!pwned", "$IFS", "&pwned", "|pwned", "a\u2028pwned", "a\u0085pwned", "\xff",
		"%%include /etc/passwd", "%include /etc/passwd", "",
	}
	root := writeContentTree(t, map[string]string{
		"kickstarts/token.tmpl": "url --url={{.attr.v}}\n",
		"kickstarts/sh.tmpl":    "#!/bin/sh\necho {{sh .attr.v}}\n",
		"kickstarts/arg.tmpl":   "bootloader --append={{arg .attr.v}}\n",
		"kickstarts/none.tmpl":  "x={{.attr.nobody}}\n",
	})
	for _, value := range evil {
		nodes, err := bootsrv.NewIndex([]bootsrv.Node{{
			Name: "n1", Addrs: []netip.Addr{netip.MustParseAddr("127.0.0.1")},
			Attributes: map[string]string{"v": value, "secret": canaryText},
		}})
		if err != nil {
			continue // refused even earlier
		}
		var log bytes.Buffer
		s := bootsrv.New(bootsrv.Config{
			Content: bootsrv.NewDir(root), Nodes: nodes, Log: slog.New(slog.NewTextHandler(&log, nil)),
		})
		for _, file := range []string{"token", "arg"} {
			a := callHandler(t, s, "/kickstart/"+file)
			requireHarmless(t, file+" with "+value, a)
			if value != "" && (file == "token" || !strings.ContainsAny(value, "!%")) {
				require.Equal(t, 503, a.status, "%s with %q: %s", file, value, a.body)
			}
			require.NotContains(t, strings.TrimSuffix(a.body, "\n"), "\n")
		}
		if a := callHandler(t, s, "/kickstart/sh"); a.status == 200 {
			requireNoCommand(t, a.body, "pwned")
		}
		a := callHandler(t, s, "/kickstart/none")
		require.Equal(t, 503, a.status)
		if len(value) > 3 {
			require.NotContains(t, log.String(), value, "no value of an attribute is logged")
		}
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
	l := startLiveServer(t, cfg)
	for _, host := range []string{
		"$(pwned)", "';pwned;'", "h';pwned;'", "a$(pwned):80", "a&pwned", "head1;pwned", "head1:80$(pwned)",
	} {
		for _, target := range []string{
			"/install/client/installer", "/install/client/installer?cpu=x86_64&os=rhel8&pkg=rpm",
			"/install/head/scyld-install",
			"/install/head/cw-install", "/install/repo", "/kickstart/ks.cfg",
		} {
			a := l.get(t, target, "Host: "+host)
			requireHarmless(t, target, a)
			if strings.HasPrefix(a.body, "#!/bin/sh") {
				requireNoCommand(t, a.body, "pwned")
			} else if target != "/kickstart/ks.cfg" {
				require.NotContains(t, a.body, "pwned", target)
			}
			if strings.HasPrefix(target, "/install/client/installer") {
				require.Equal(t, 400, a.status, "%s with the host %s", target, host)
			}
		}
	}
	for _, value := range []string{
		"$(pwned)", "';pwned;'", "%24(pwned)", "%27;pwned;%27", "x%0d%0aX-Evil:%201", "x%0aX-Evil:%201", "x%00",
		"rhel%0apwned",
	} {
		for _, key := range []string{"os", "cpu", "pkg"} {
			target := "/install/client/installer?" + key + "=" + value
			a := l.get(t, target)
			requireHarmless(t, target, a)
			if strings.HasPrefix(a.body, "#!/bin/sh") {
				requireNoCommand(t, a.body, "pwned")
			}
		}
	}
	require.Equal(t, 200, l.get(t, "/ztp/script").status)
	for _, header := range []string{
		"X-Forwarded-For: 10.0.0.2", "Forwarded: for=10.0.0.2", "X-Real-IP: 10.0.0.2",
		"X-Forwarded-For: 127.0.0.1, 10.0.0.2", "Client-IP: 10.0.0.2",
		"X-RHN-Provisioning-MAC-0: eth0 \xff\xfe", "X-System-Serial-Number: " + strings.Repeat("A", 20000),
		"CUMULUS-SERIAL: \x01\x02",
		"X-Boot-Token: " + strings.Repeat("f", 20000), "Range: bytes=-", "Range: bytes=9999999999999999999-",
		"Range: bytes=0-0,1-1,2-2,3-3",
		"If-None-Match: " + strings.Repeat(`"a",`, 5000), "If-Modified-Since: never", "If-Range: x",
		"Accept-Encoding: gzip, br", "Expect: 100-continue",
	} {
		a := l.get(t, "/kickstart/node.cfg", header)
		require.Contains(t, []int{200, 206, 400, 403, 412, 416, 417, 431}, a.status, "%.60q", header)
		require.NotContains(t, a.body, "hostname=n2", "%.60q", header)
	}
	a := l.get(t, "/kickstart/node.cfg", "X-RHN-Provisioning-MAC-0: eth0 52:54:00:00:00:02")
	require.Equal(t, 403, a.status, "the header names another node than the address: %s", a.body)
	require.Equal(t, "#", a.body[:1], "a refusal is a comment")
}

// TestHostileRequests sends malformed and oversized requests.
func TestHostileRequests(t *testing.T) {
	cfg := headConfig(t, writeHostileTree(t))
	var checked atomic.Int32
	cfg.Password = func(context.Context, lifecycle.Secret) (bool, error) { checked.Add(1); return false, nil }
	cfg.Limits.PasswordBurst, cfg.Limits.PasswordsPerMinute = 10000, 10000
	l := startLiveServer(t, cfg)
	for name, tt := range map[string]struct {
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
	} {
		t.Run(name, func(t *testing.T) {
			a := l.sendRaw(t, tt.request)
			require.Contains(t, tt.want, a.status, a.body)
			require.NotContains(t, a.body, canaryText)
			require.Empty(t, a.header.Get("X-Evil"))
		})
	}
	require.Zero(t, checked.Load())
	for name, body := range map[string]string{
		"empty": "", "null": "null", "array": "[]", "number": `{"admin_pass":1}`, "no key": `{"pass":"x"}`,
		"torn":     `{"admin_pass":"`,
		"trailing": `{"admin_pass":"x"} {"admin_pass":"y"}`, "deep": strings.Repeat("[", 100000),
		"large": `{"admin_pass":"` + strings.Repeat("x", 1<<20) + `"}`,
		"nul":   "\x00", "object": `{"admin_pass":{"a":1}}`,
	} {
		t.Run("password "+name, func(t *testing.T) {
			a := l.postBody(t, "/install/password", body)
			require.Contains(t, []int{400, 413}, a.status, a.body)
			require.NotContains(t, a.body, `"success":true`)
		})
	}
	require.Zero(t, checked.Load(), "what cannot be a password is not tried")
	require.Equal(t, 200, l.get(t, "/kickstart/ks.cfg").status, "the server lives")
}

// TestHostileBody sends an endless body. The server responds after reading a limited part.
func TestHostileBody(t *testing.T) {
	cfg := headConfig(t, writeContentTree(t, headFiles()))
	cfg.Password = func(context.Context, lifecycle.Secret) (bool, error) { return false, nil }
	l := startLiveServer(t, cfg)
	for _, target := range []string{"/install/password", "/kickstart/ks.cfg"} {
		conn, err := net.Dial("tcp", l.addr)
		require.NoError(t, err)
		require.NoError(t, conn.SetDeadline(time.Now().Add(time.Minute)))
		_, err = fmt.Fprintf(conn, "POST %s HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n", target)
		require.NoError(t, err)
		chunk := "10000\r\n" + strings.Repeat("x", 1<<16) + "\r\n"
		sent := 0
		for ; sent < 512<<20; sent += 1 << 16 {
			if _, err := io.WriteString(conn, chunk); err != nil {
				break
			}
		}
		require.Less(t, sent, 64<<20, "the server continued reading %s", target)
		_ = conn.Close()
	}
}

// TestHostileSlowHeaders opens connections that never finish their request. They must not occupy a
// slot.
func TestHostileSlowHeaders(t *testing.T) {
	cfg := headConfig(t, writeContentTree(t, headFiles()))
	cfg.Limits.Concurrent, cfg.Limits.PerClient = 4, 4
	l := startLiveServer(t, cfg)
	for range 2*cfg.Limits.PerClient - 1 { // one more is allowed
		conn, err := net.Dial("tcp", l.addr)
		require.NoError(t, err)
		defer conn.Close()
		_, err = io.WriteString(conn, "GET /kickstart/ks.cfg HTTP/1.1\r\nHost: h\r\nX-A: ")
		require.NoError(t, err)
	}
	require.Equal(t, 200, l.get(t, "/kickstart/ks.cfg").status)
}

// TestHostileSlowBody sends the password one byte at a time. The server times out, and serves other
// clients meanwhile.
func TestHostileSlowBody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := headConfig(t, writeContentTree(t, headFiles()))
		cfg.Password = func(context.Context, lifecycle.Secret) (bool, error) { return true, nil }
		cfg.Limits.WriteTimeout = time.Second
		send := serveInMemory(t, cfg)
		began := time.Now()
		slow := send("POST /install/password HTTP/1.1\r\nHost: h\r\nContent-Length: 100\r\n\r\n{")
		other := send(formatRawRequest("GET", "/kickstart/ks.cfg", ""))
		require.Equal(t, 200, readLimitedResponseBody(t, other, false).status)
		require.Zero(t, time.Since(began))
		a := readLimitedResponseBody(t, slow, false)
		require.Equal(t, time.Second, time.Since(began))
		require.GreaterOrEqual(t, a.status, 400)
		require.NotContains(t, a.body, `"success":true`)
	})
}

// TestHostileUnsentBody announces a body that is never sent. Such a request occupies no slot, and
// is handled normally.
func TestHostileUnsentBody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := headConfig(t, writeContentTree(t, headFiles()))
		cfg.Limits.Concurrent, cfg.Limits.Transfers, cfg.Limits.PerClient = 4, 4, 32
		send := serveInMemory(t, cfg)
		began := time.Now()
		for _, target := range []string{
			"/kickstart/ks.cfg", "/ztp/script", "/ignition/uid-1", "/ignition/bin", "/kickstart/none",
		} {
			for range 8 {
				conn := send("GET " + target + " HTTP/1.1\r\nHost: h\r\nContent-Length: 100\r\n\r\n{")
				require.NotEqual(t, 503, readLimitedResponseBody(t, conn, false).status, target)
				synctest.Wait()
			}
		}
		conn := send(formatRawRequest("GET", "/kickstart/ks.cfg", ""))
		require.Equal(t, 200, readLimitedResponseBody(t, conn, false).status)
		require.Zero(t, time.Since(began))
	})
}

// TestHostileSlowReaders fills all transfer slots with clients that do not read. Other clients are
// told to retry, small files are still served, and the slots are freed when the slow clients time
// out.
func TestHostileSlowReaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		root := writeContentTree(t, headFiles())
		require.NoError(t, os.Truncate(filepath.Join(root, "clientpkgs/rpm/tool.rpm"), 256<<20))
		const large = "/install/client/download/rpm/tool.rpm"
		cfg := headConfig(t, root)
		cfg.Limits.Transfers = 4
		send := serveInMemory(t, cfg)
		get := func(target string, header ...string) rawResponse {
			synctest.Wait()
			return readLimitedResponseBody(t, send(formatRawRequest("GET", target, "", header...)), false)
		}
		for range cfg.Limits.Transfers {
			_, err := io.ReadFull(send(formatRawRequest("GET", large, "")), make([]byte, 1000))
			require.NoError(t, err)
		}
		time.Sleep(time.Minute - time.Nanosecond) // just before the default WriteTimeout
		a := get(large, "Range: bytes=0-9")
		require.Equal(t, 503, a.status)
		require.NotEmpty(t, a.header.Get("Retry-After"))
		require.Equal(t, 200, get("/kickstart/ks.cfg").status)

		time.Sleep(time.Nanosecond)
		require.Equal(t, 206, get(large, "Range: bytes=0-9").status)
	})
}

// TestHostileClientLimit lets one address reach its limit. Another address is still served.
func TestHostileClientLimit(t *testing.T) {
	root := writeContentTree(t, headFiles())
	require.NoError(t, os.Truncate(filepath.Join(root, "clientpkgs/rpm/tool.rpm"), 256<<20))
	cfg := headConfig(t, root)
	cfg.Limits.PerClient = 2
	cfg.Proxies = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	l := startLiveServer(t, cfg)
	const target = "/install/client/download/rpm/tool.rpm"
	for range cfg.Limits.PerClient {
		conn, err := net.Dial("tcp", l.addr)
		require.NoError(t, err)
		defer conn.Close()
		_, err = io.WriteString(conn, formatRawRequest("GET", target, "", "X-Forwarded-For: 10.0.0.66"))
		require.NoError(t, err)
		_, err = io.ReadFull(conn, make([]byte, 1000))
		require.NoError(t, err)
	}
	require.Equal(t, 503, l.get(t, target, "X-Forwarded-For: 10.0.0.66", "Range: bytes=0-9").status)
	require.Equal(t, 206, l.get(t, target, "X-Forwarded-For: 10.0.0.2", "Range: bytes=0-9").status)
}

// TestHostileGuessing guesses the password from one address, from many addresses, and from forged
// addresses.
func TestHostileGuessing(t *testing.T) {
	level.SkipIfQuick(t, "sends thousands of requests")

	for _, tt := range []struct {
		name    string
		trusted bool
		from    func(i int) string
		most    int32 // checks
	}{
		{"one address", true, func(int) string { return "10.0.0.66" }, 5},
		{"many addresses", true, func(i int) string { return fmt.Sprintf("10.1.%d.%d", i/250, i%250) }, 60},
		{"invented addresses", false, func(i int) string { return fmt.Sprintf("10.1.%d.%d", i/250, i%250) }, 5},
		{
			"invented in front", true, func(i int) string {
				return fmt.Sprintf("10.1.%d.%d, 10.0.0.66", i/250, i%250)
			}, 5,
		},
		{"IPv6 addresses of one host", true, func(i int) string { return fmt.Sprintf("2001:db8::%x", i) }, 5},
	} {
		t.Run(tt.name, func(t *testing.T) {
			cfg := headConfig(t, writeContentTree(t, headFiles()))
			var checked atomic.Int32
			cfg.Password = func(_ context.Context, p lifecycle.Secret) (bool, error) {
				checked.Add(1)
				return p.Reveal() == "right", nil
			}
			if tt.trusted {
				cfg.Proxies = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
			}
			l := startLiveServer(t, cfg)
			const guesses = 300
			began := time.Now()
			var mu sync.Mutex
			count := map[int]int{}
			var all sync.WaitGroup
			for worker := range 10 {
				all.Go(func() {
					for i := worker; i < guesses; i += 10 {
						a := l.postBody(t, "/install/password", fmt.Sprintf(`{"admin_pass":"guess%d"}`, i),
							"X-Forwarded-For: "+tt.from(i))
						mu.Lock()
						count[a.status]++
						mu.Unlock()
						if a.status == 429 && a.header.Get("Retry-After") == "" {
							t.Error("429 without Retry-After")
						}
					}
				})
			}
			all.Wait()
			refilled := int32(float64(tt.most) * time.Since(began).Minutes())
			require.LessOrEqual(t, checked.Load(), tt.most+refilled+1, "the rates allow %d in a minute", tt.most)
			require.Positive(t, checked.Load())
			require.Equal(t, guesses, count[401]+count[429], "%v", count)
		})
	}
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

// serveRawRequest parses request as net/http's server does, and responds to it. serveRawRequest
// reports false for what that server refuses itself.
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
		if a, ok := serveRawRequest(t, s, "127.0.0.1:1000", method+" "+target+" HTTP/1.1\r\nHost: head1\r\n\r\n"); ok {
			requireResponse(t, method+" "+target, a)
		}
	})
}

// FuzzHeaders sends any headers to each endpoint, from a client and from a trusted proxy.
func FuzzHeaders(f *testing.F) {
	s := newHostileServer(f)
	paths := []string{
		"/kickstart/ks.cfg", "/kickstart/node.cfg", "/ztp/script", "/ignition/uid-1", "/ignition/bin",
		"/install/head/cw-install", "/install/repo",
		"/install/client/installer", "/install/client/installer?os=rhel8&cpu=amd64&pkg=rpm",
		"/install/client/download/rpm/tool.rpm",
	}
	for i, header := range []string{
		"Host: head1", "Host: $(pwned)", "Host: [::1%25eth0]:80", "X-Forwarded-For: 10.0.0.2",
		"X-Forwarded-For: a, 127.0.0.2,,[::1]:80",
		"X-Forwarded-Proto: https", "X-RHN-Provisioning-MAC-0: eth0 52:54:00:00:00:02", "X-System-Serial-Number: \xff",
		"CUMULUS-BASE-MAC: 0",
		"Range: bytes=0-1,2-3", "Range: bytes=-1", "If-None-Match: *", "If-Match: \"x\"",
		"If-Range: Mon, 02 Jan 2006 15:04:05 GMT",
		"If-Modified-Since: Mon, 02 Jan 2040 15:04:05 GMT", "X-Boot-Token: 0", "Content-Length: 5",
		"Transfer-Encoding: chunked", "Connection: close",
	} {
		f.Add(byte(i), byte(i), header)
	}
	f.Fuzz(func(t *testing.T, path, peer byte, header string) {
		target := paths[int(path)%len(paths)]
		from := []string{"127.0.0.1:1000", "127.0.0.2:1000", "10.0.0.9:1", "@"}[peer%4]
		if !strings.HasPrefix(header, "Host:") {
			header = "Host: head1\r\n" + header
		}
		if a, ok := serveRawRequest(t, s, from, "GET "+target+" HTTP/1.1\r\n"+header+"\r\n\r\n"); ok {
			requireResponse(t, target, a)
			if strings.HasPrefix(a.body, "#!/bin/sh") {
				requireNoCommand(t, a.body, "pwned")
			}
		}
	})
}

// requireResponse is like requireHarmless, but also allows the responses to unusual methods and
// conditional requests.
func requireResponse(tb testing.TB, target string, a rawResponse) {
	tb.Helper()
	switch a.status {
	case http.StatusPartialContent, http.StatusNotModified, http.StatusPreconditionFailed,
		http.StatusRequestedRangeNotSatisfiable,
		http.StatusRequestEntityTooLarge, http.StatusUnauthorized:
		a.status = http.StatusOK
	}
	requireHarmless(tb, target, a)
}
