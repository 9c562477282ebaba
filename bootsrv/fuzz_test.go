package bootsrv_test

import (
	"bufio"
	"context"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
)

// newHostileServer serves the tree with the ways out, with all that can be configured.
func newHostileServer(tb testing.TB) *bootsrv.Server {
	tb.Helper()
	cfg := headConfig(tb, writeHostileTree(tb))
	cfg.Password = func(context.Context, lifecycle.Secret) (bool, error) { return false, nil }
	cfg.Limits.PasswordRate, cfg.Limits.PasswordAll = 1<<30, 1<<30
	cfg.Proxies = []netip.Prefix{netip.MustParsePrefix("127.0.0.2/32")}
	return bootsrv.New(cfg)
}

// serveRawRequest parses request as net/http's server does, and answers it. ask reports false for what that server refuses itself.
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

// FuzzRoute asks for any target with any method: the canary never comes back, the server never panics, and every refusal
// is small.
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
			requireAnswer(t, method+" "+target, a)
		}
	})
}

// FuzzHeaders sends any headers to each endpoint, from a client and from a trusted proxy.
func FuzzHeaders(f *testing.F) {
	s := newHostileServer(f)
	paths := []string{
		"/kickstart/ks.cfg", "/kickstart/node.cfg", "/ztp/script", "/ignition/uid-1", "/ignition/bin", "/install/head/cw-install", "/install/repo",
		"/install/client/installer", "/install/client/installer?os=rhel8&cpu=amd64&pkg=rpm", "/install/client/download/rpm/tool.rpm",
	}
	for i, header := range []string{
		"Host: head1", "Host: $(pwned)", "Host: [::1%25eth0]:80", "X-Forwarded-For: 10.0.0.2", "X-Forwarded-For: a, 127.0.0.2,,[::1]:80",
		"X-Forwarded-Proto: https", "X-RHN-Provisioning-MAC-0: eth0 52:54:00:00:00:02", "X-System-Serial-Number: \xff", "CUMULUS-BASE-MAC: 0",
		"Range: bytes=0-1,2-3", "Range: bytes=-1", "If-None-Match: *", "If-Match: \"x\"", "If-Range: Mon, 02 Jan 2006 15:04:05 GMT",
		"If-Modified-Since: Mon, 02 Jan 2040 15:04:05 GMT", "X-Boot-Token: 0", "Content-Length: 5", "Transfer-Encoding: chunked", "Connection: close",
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
			requireAnswer(t, target, a)
			if strings.HasPrefix(a.body, "#!/bin/sh") {
				requireNoCommand(t, a.body, "pwned")
			}
		}
	})
}

// requireAnswer is requireHarmless with what only odd methods and conditions bring.
func requireAnswer(tb testing.TB, target string, a rawResponse) {
	tb.Helper()
	switch a.status {
	case http.StatusPartialContent, http.StatusNotModified, http.StatusPreconditionFailed, http.StatusRequestedRangeNotSatisfiable,
		http.StatusRequestEntityTooLarge, http.StatusUnauthorized:
		a.status = http.StatusOK
	}
	requireHarmless(tb, target, a)
}
