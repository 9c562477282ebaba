package bootsrv_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
)

func newIdentityIndex(tb testing.TB) *bootsrv.Index {
	tb.Helper()
	x, err := bootsrv.NewIndex([]bootsrv.Node{
		{
			Name: "ncn-w001", Serial: "J30A Q7", MACs: []string{"52:54:00:12:34:56"},
			Addrs: []netip.Addr{netip.MustParseAddr("10.1.0.7"), netip.MustParseAddr("fd00::7")},
		},
		{
			Name: "leaf-1", Serial: "MT2115", MACs: []string{"3c:ec:ef:00:00:01", "3c:ec:ef:00:00:02"},
			Addrs: []netip.Addr{netip.MustParseAddr("10.1.0.8")},
		},
	})
	require.NoError(tb, err)
	return x
}

func TestIdentifyNode(t *testing.T) {
	const ncn, leaf, stranger = "10.1.0.7", "10.1.0.8", "10.1.0.9"
	h := func(pairs ...string) http.Header {
		h := http.Header{}
		for i := 0; i < len(pairs); i += 2 {
			h.Add(pairs[i], pairs[i+1])
		}
		return h
	}
	for name, tc := range map[string]struct {
		from   string
		header http.Header
		trust  bool
		node   string
		kind   lifecycle.Kind
		says   []string
	}{
		"address alone": {from: ncn, node: "ncn-w001"},
		"IPv6":          {from: "fd00::7", node: "ncn-w001"},
		"mapped":        {from: "::ffff:10.1.0.7", node: "ncn-w001"},
		"Anaconda agrees": {
			from: ncn, header: h("X-RHN-Provisioning-MAC-0", "eth0 52:54:00:12:34:56", "X-System-Serial-Number",
				"J30A Q7"), node: "ncn-w001",
		},
		"Cumulus agrees": {
			from: leaf, header: h("CUMULUS-SERIAL", "MT2115", "CUMULUS-MGMT-MAC", "3C:EC:EF:00:00:01",
				"CUMULUS-BASE-MAC", "3c:ec:ef:00:00:02"), node: "leaf-1",
		},
		"SONiC agrees": {
			from: leaf, header: h("PRODUCT-NAME", "MSN2700", "SERIAL-NUMBER", "MT2115", "BASE-MAC-ADDRESS",
				"3C-EC-EF-00-00-01"), node: "leaf-1",
		},
		"unknown identities": {
			from: ncn, header: h("X-RHN-Provisioning-MAC-0", "eth0 52:54:00:00:00:01", "SERIAL-NUMBER",
				"Not Specified"), node: "ncn-w001",
		},
		"garbage": {
			from: ncn, header: h("X-RHN-Provisioning-MAC-0", "\xff\x00", "SERIAL-NUMBER", strings.Repeat("MT2115", 100),
				"BASE-MAC-ADDRESS", "ff:ff:ff:ff:ff:ff"), node: "ncn-w001",
		},
		"another by MAC": {
			from: ncn, header: h("X-RHN-Provisioning-MAC-0", "eth0 3c:ec:ef:00:00:01"), kind: lifecycle.Denied,
			says: []string{"ncn-w001", "leaf-1", "X-Rhn-Provisioning-Mac-0"},
		},
		"another by its second MAC": {
			from: ncn, header: h("X-RHN-Provisioning-MAC-0", "eth0 52:54:00:12:34:56", "X-RHN-Provisioning-MAC-1",
				"eth1 3c:ec:ef:00:00:01"), kind: lifecycle.Denied,
		},
		"another by Anaconda serial": {
			from: ncn, header: h("X-System-Serial-Number", "MT2115"), kind: lifecycle.Denied,
		},
		"another by Cumulus serial": {from: ncn, header: h("CUMULUS-SERIAL", " MT2115 "), kind: lifecycle.Denied},
		"another by Cumulus MACs": {
			from: ncn, header: h("CUMULUS-MGMT-MAC", "3c:ec:ef:00:00:01"), kind: lifecycle.Denied,
		},
		"another by Cumulus base": {
			from: ncn, header: h("CUMULUS-BASE-MAC", "3c:ec:ef:00:00:02"), kind: lifecycle.Denied,
		},
		"another by SONiC serial": {from: ncn, header: h("SERIAL-NUMBER", "MT2115"), kind: lifecycle.Denied},
		"another by SONiC MAC": {
			from: ncn, header: h("BASE-MAC-ADDRESS", "3c:ec:ef:00:00:01"), kind: lifecycle.Denied,
		},
		"another by a second value": {
			from: ncn, header: h("SERIAL-NUMBER", "J30A Q7", "SERIAL-NUMBER", "MT2115"), kind: lifecycle.Denied,
		},
		"trust changes nothing": {
			from: ncn, header: h("SERIAL-NUMBER", "MT2115"), trust: true, kind: lifecycle.Denied,
		},
		"a stranger": {
			from: stranger, kind: lifecycle.NotFound, says: []string{stranger, "list of nodes"},
		},
		"a stranger that says who": {
			from: stranger, header: h("SERIAL-NUMBER", "MT2115"), kind: lifecycle.NotFound,
			says: []string{stranger, "TrustHeaders"},
		},
		"who is believed": {
			from: stranger, header: h("SERIAL-NUMBER", "MT2115"), trust: true, node: "leaf-1",
		},
		"who says nothing": {from: stranger, trust: true, kind: lifecycle.NotFound},
		"who contradicts himself": {
			from: stranger, header: h("SERIAL-NUMBER", "MT2115", "X-RHN-Provisioning-MAC-0", "eth0 52:54:00:12:34:56"),
			trust: true, kind: lifecycle.Denied, says: []string{"ncn-w001", "leaf-1"},
		},
		"and is not believed": {
			from: stranger, header: h("SERIAL-NUMBER", "MT2115", "X-RHN-Provisioning-MAC-0", "eth0 52:54:00:12:34:56"),
			kind: lifecycle.Denied,
		},
	} {
		t.Run(name, func(t *testing.T) {
			n, err := bootsrv.IdentifyNode(t.Context(), newIdentityIndex(t), tc.trust,
				netip.MustParseAddr(tc.from), tc.header)
			require.Equal(t, tc.kind, lifecycle.KindOf(err), "%v", err)
			for _, part := range tc.says {
				require.ErrorContains(t, err, part)
			}
			if tc.node != "" {
				require.Equal(t, tc.node, n.Name)
			} else {
				require.Nil(t, n)
			}
		})
	}
	_, err := bootsrv.IdentifyNode(t.Context(), newIdentityIndex(t), false, netip.MustParseAddr(stranger),
		h("SERIAL-NUMBER", "MT2115"))
	require.NotContains(t, err.Error(), "leaf-1", "a stranger does not learn whose serial number it guessed")
}

// An invalid client address matches no node.
func TestIdentifyNodeWithoutAddress(t *testing.T) {
	_, err := bootsrv.IdentifyNode(t.Context(), newIdentityIndex(t), false, netip.Addr{}, nil)
	require.ErrorIs(t, err, lifecycle.NotFound)
}

// Until the nodes are loaded, no client is accepted or permanently refused.
func TestIdentifyNodeBeforeFirstLoad(t *testing.T) {
	_, err := bootsrv.IdentifyNode(t.Context(), &bootsrv.Index{}, true, netip.MustParseAddr("10.1.0.7"),
		http.Header{"Serial-Number": {"MT2115"}})
	require.ErrorIs(t, err, lifecycle.Unavailable)
}

// countingNodes counts the lookups of one request.
type countingNodes struct {
	bootsrv.Nodes
	finds int
}

func (c *countingNodes) Find(ctx context.Context, kind bootsrv.KeyKind, key string) (*bootsrv.Node, error) {
	c.finds++
	return c.Nodes.Find(ctx, kind, key)
}

// The number of lookups for one request is limited.
func TestIdentifyNodeIsBounded(t *testing.T) {
	h := http.Header{}
	for range 10_000 {
		h.Add("SERIAL-NUMBER", "nobody")
	}
	c := &countingNodes{Nodes: newIdentityIndex(t)}
	_, err := bootsrv.IdentifyNode(t.Context(), c, false, netip.MustParseAddr("10.1.0.7"), h)
	require.NoError(t, err)
	require.LessOrEqual(t, c.finds, 20)
}

func FuzzNodeOf(f *testing.F) {
	f.Add("eth0 52:54:00:12:34:56", "MT2115", "3c:ec:ef:00:00:01", true)
	f.Add("", "Not Specified", "\xff", false)
	f.Add("eth0 ::::::::::::", "J30A Q7 ", "3cecef000001", false)
	x := newIdentityIndex(f)
	f.Fuzz(func(t *testing.T, anaconda, serial, mac string, trust bool) {
		h := http.Header{"X-Rhn-Provisioning-Mac-0": {anaconda}, "Serial-Number": {serial}, "Base-Mac-Address": {mac}}
		n, err := bootsrv.IdentifyNode(t.Context(), x, trust, netip.MustParseAddr("10.1.0.7"), h)
		switch lifecycle.KindOf(err) {
		case "":
			require.Equal(t, "ncn-w001", n.Name, "headers never make somebody else of a known address")
		case lifecycle.Denied:
			require.ErrorContains(t, err, "leaf-1")
		default:
			t.Errorf("%v", err)
		}
		n, err = bootsrv.IdentifyNode(t.Context(), x, trust, netip.MustParseAddr("10.1.0.9"), h)
		if !trust {
			require.Error(t, err)
			require.Nil(t, n)
		}
	})
}

func TestHostHeaderIsTheBaseURLOnlyWhenPlain(t *testing.T) {
	c := newCoreServer(t, func(cfg *bootsrv.Config) {
		cfg.BaseURL = ""
		cfg.Proxies = []netip.Prefix{netip.MustParsePrefix("10.1.0.0/24")}
	})
	c.requireResponse(c.get("10.0.0.1", "http://head1:8080/kickstart/same.ks"), 200, "all of http://head1:8080")
	c.requireResponse(c.get("10.0.0.1", "http://head2/kickstart/same.ks"), 200, "all of http://head2")
	c.requireResponse(c.get("10.0.0.1", "http://head2/kickstart/same.ks", "X-Forwarded-Proto", "https"), 200,
		"all of http://head2")
	c.requireResponse(c.get("10.1.0.1", "http://head2/kickstart/same.ks", "X-Forwarded-Proto", "https"), 200,
		"all of https://head2")
	c.requireResponse(c.get("10.0.0.1", "https://head2/kickstart/same.ks"), 200, "all of https://head2")
	for _, host := range []string{"a b", "a$(reboot)", "", strings.Repeat("a", 300), "a/b", "u@h"} {
		r := httptest.NewRequest(http.MethodGet, "/kickstart/same.ks", nil)
		r.Host = host
		w := httptest.NewRecorder()
		c.ServeHTTP(w, r)
		require.Equal(t, 400, w.Code, host)
	}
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
