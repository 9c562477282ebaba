package bootsrv_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/bootsrv"
)

func TestHostHeaderIsTheBaseURLOnlyWhenPlain(t *testing.T) {
	srv := newCoreServer(t, func(cfg *bootsrv.Config) {
		cfg.BaseURL = ""
		cfg.Proxies = []netip.Prefix{netip.MustParsePrefix("10.1.0.0/24")}
	})

	requireResponse(t, srv.get("10.0.0.1", "http://head1:8080/kickstart/same.ks"), 200, "all of http://head1:8080")
	requireResponse(t, srv.get("10.0.0.1", "http://head2/kickstart/same.ks"), 200, "all of http://head2")
	requireResponse(t, srv.get("10.0.0.1", "http://head2/kickstart/same.ks", "X-Forwarded-Proto", "https"), 200,
		"all of http://head2")
	requireResponse(t, srv.get("10.1.0.1", "http://head2/kickstart/same.ks", "X-Forwarded-Proto", "https"), 200,
		"all of https://head2")
	requireResponse(t, srv.get("10.0.0.1", "https://head2/kickstart/same.ks"), 200, "all of https://head2")

	for _, host := range []string{"a b", "a$(reboot)", "", strings.Repeat("a", 300), "a/b", "u@h"} {
		t.Run(fmt.Sprintf("%.60q", host), func(t *testing.T) {
			r := httptest.NewRequest(http.MethodGet, "/kickstart/same.ks", nil)
			r.Host = host
			w := httptest.NewRecorder()

			srv.ServeHTTP(w, r)

			require.Equal(t, 400, w.Code, host)
		})
	}
}

func TestClientAddress(t *testing.T) {
	const ok, bad, denied = 200, 400, 403
	tests := map[string]struct {
		peer      string
		forwarded []string
		status    int
		client    string
	}{
		"direct":                   {"10.0.0.9", nil, ok, "10.0.0.9"},
		"mapped":                   {"::ffff:10.0.0.9", nil, ok, "10.0.0.9"},
		"forged":                   {"10.0.0.9", []string{"10.0.0.1"}, ok, "10.0.0.9"},
		"forged, malformed":        {"10.0.0.9", []string{"nonsense"}, ok, "10.0.0.9"},
		"proxy without a header":   {"172.16.0.1", nil, denied, "172.16.0.1"},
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
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			var audit auditLog
			srv := newCoreServer(t, func(cfg *bootsrv.Config) {
				cfg.Audit = audit.recordFetch
				cfg.Proxies = []netip.Prefix{netip.MustParsePrefix("172.16.0.0/24")}
				cfg.Allow = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("2001:db8::/32")}
			})
			var header []string
			for _, line := range test.forwarded {
				header = append(header, "X-Forwarded-For", line)
			}

			w := srv.get(test.peer, "/kickstart/raw.ks", header...)

			require.Equal(t, test.status, w.Code)
			require.NoError(t, srv.Close(context.Background()))
			if test.client != "" {
				require.Equal(t, test.client, audit.recordedFetches()[0].Client.String())
			}
		})
	}
}

func TestClientsWithoutAddress(t *testing.T) {
	statusWithAllow := func(allow ...netip.Prefix) int {
		srv := newCoreServer(t, func(cfg *bootsrv.Config) { cfg.Allow = allow })
		r := httptest.NewRequest(http.MethodGet, "/kickstart/raw.ks", nil)
		r.RemoteAddr = "@" // a Unix socket
		w := httptest.NewRecorder()
		srv.ServeHTTP(w, r)
		return w.Code
	}

	require.Equal(t, 200, statusWithAllow())
	require.Equal(t, 403, statusWithAllow(netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")))
}
