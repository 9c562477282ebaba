package bootsrv_test

import (
	"context"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
)

func newIdentityIndex(tb testing.TB) *bootsrv.Index {
	tb.Helper()
	index, err := bootsrv.NewIndex([]bootsrv.Node{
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
	return index
}

func TestIdentifyNode(t *testing.T) {
	const ncn, leaf, stranger = "10.1.0.7", "10.1.0.8", "10.1.0.9"
	headers := func(pairs ...string) http.Header {
		headers := http.Header{}
		for i := 0; i < len(pairs); i += 2 {
			headers.Add(pairs[i], pairs[i+1])
		}
		return headers
	}
	tests := map[string]struct {
		from    string
		header  http.Header
		trust   bool
		node    string
		kind    lifecycle.Kind
		wantErr []string
	}{
		"address alone": {from: ncn, node: "ncn-w001"},
		"IPv6":          {from: "fd00::7", node: "ncn-w001"},
		"mapped":        {from: "::ffff:10.1.0.7", node: "ncn-w001"},
		"Anaconda agrees": {
			from: ncn,
			header: headers("X-RHN-Provisioning-MAC-0", "eth0 52:54:00:12:34:56", "X-System-Serial-Number",
				"J30A Q7"),
			node: "ncn-w001",
		},
		"Cumulus agrees": {
			from: leaf,
			header: headers("CUMULUS-SERIAL", "MT2115", "CUMULUS-MGMT-MAC", "3C:EC:EF:00:00:01",
				"CUMULUS-BASE-MAC", "3c:ec:ef:00:00:02"),
			node: "leaf-1",
		},
		"SONiC agrees": {
			from: leaf,
			header: headers("PRODUCT-NAME", "MSN2700", "SERIAL-NUMBER", "MT2115", "BASE-MAC-ADDRESS",
				"3C-EC-EF-00-00-01"),
			node: "leaf-1",
		},
		"unknown identities": {
			from: ncn,
			header: headers("X-RHN-Provisioning-MAC-0", "eth0 52:54:00:00:00:01", "SERIAL-NUMBER",
				"Not Specified"),
			node: "ncn-w001",
		},
		"garbage": {
			from: ncn,
			header: headers("X-RHN-Provisioning-MAC-0", "\xff\x00", "SERIAL-NUMBER", strings.Repeat("MT2115", 100),
				"BASE-MAC-ADDRESS", "ff:ff:ff:ff:ff:ff"),
			node: "ncn-w001",
		},
		"another by MAC": {
			from:    ncn,
			header:  headers("X-RHN-Provisioning-MAC-0", "eth0 3c:ec:ef:00:00:01"),
			kind:    lifecycle.Denied,
			wantErr: []string{"ncn-w001", "leaf-1", "X-Rhn-Provisioning-Mac-0"},
		},
		"another by its second MAC": {
			from: ncn,
			header: headers("X-RHN-Provisioning-MAC-0", "eth0 52:54:00:12:34:56", "X-RHN-Provisioning-MAC-1",
				"eth1 3c:ec:ef:00:00:01"),
			kind: lifecycle.Denied,
		},
		"another by Anaconda serial": {
			from:   ncn,
			header: headers("X-System-Serial-Number", "MT2115"),
			kind:   lifecycle.Denied,
		},
		"another by Cumulus serial": {
			from:   ncn,
			header: headers("CUMULUS-SERIAL", " MT2115 "),
			kind:   lifecycle.Denied,
		},
		"another by Cumulus MACs": {
			from:   ncn,
			header: headers("CUMULUS-MGMT-MAC", "3c:ec:ef:00:00:01"),
			kind:   lifecycle.Denied,
		},
		"another by Cumulus base": {
			from:   ncn,
			header: headers("CUMULUS-BASE-MAC", "3c:ec:ef:00:00:02"),
			kind:   lifecycle.Denied,
		},
		"another by SONiC serial": {
			from:   ncn,
			header: headers("SERIAL-NUMBER", "MT2115"),
			kind:   lifecycle.Denied,
		},
		"another by SONiC MAC": {
			from:   ncn,
			header: headers("BASE-MAC-ADDRESS", "3c:ec:ef:00:00:01"),
			kind:   lifecycle.Denied,
		},
		"another by a second value": {
			from:   ncn,
			header: headers("SERIAL-NUMBER", "J30A Q7", "SERIAL-NUMBER", "MT2115"),
			kind:   lifecycle.Denied,
		},
		"trust changes nothing": {
			from:   ncn,
			header: headers("SERIAL-NUMBER", "MT2115"),
			trust:  true,
			kind:   lifecycle.Denied,
		},
		"unknown address": {
			from:    stranger,
			kind:    lifecycle.NotFound,
			wantErr: []string{stranger, "list of nodes"},
		},
		"unknown address with an untrusted header": {
			from:    stranger,
			header:  headers("SERIAL-NUMBER", "MT2115"),
			kind:    lifecycle.NotFound,
			wantErr: []string{stranger, "TrustHeaders"},
		},
		"unknown address with a trusted header": {
			from:   stranger,
			header: headers("SERIAL-NUMBER", "MT2115"),
			trust:  true,
			node:   "leaf-1",
		},
		"unknown address without headers to trust": {
			from:  stranger,
			trust: true,
			kind:  lifecycle.NotFound,
		},
		"trusted headers name two nodes": {
			from:    stranger,
			header:  headers("SERIAL-NUMBER", "MT2115", "X-RHN-Provisioning-MAC-0", "eth0 52:54:00:12:34:56"),
			trust:   true,
			kind:    lifecycle.Denied,
			wantErr: []string{"ncn-w001", "leaf-1"},
		},
		"untrusted headers name two nodes": {
			from:   stranger,
			header: headers("SERIAL-NUMBER", "MT2115", "X-RHN-Provisioning-MAC-0", "eth0 52:54:00:12:34:56"),
			kind:   lifecycle.Denied,
		},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			cfg := bootsrv.Config{Nodes: newIdentityIndex(t), TrustHeaders: tc.trust}

			n, err := bootsrv.IdentifyNode(t.Context(), cfg, netip.MustParseAddr(tc.from), tc.header)

			require.Equal(t, tc.kind, lifecycle.KindOf(err), "%v", err)
			for _, part := range tc.wantErr {
				require.ErrorContains(t, err, part)
			}
			if tc.node != "" {
				require.Equal(t, tc.node, n.Name)
			} else {
				require.Nil(t, n)
			}
		})
	}

	t.Run("the error does not reveal the owner of a guessed serial number", func(t *testing.T) {
		cfg := bootsrv.Config{Nodes: newIdentityIndex(t)}
		guess := headers("SERIAL-NUMBER", "MT2115")

		_, err := bootsrv.IdentifyNode(t.Context(), cfg, netip.MustParseAddr(stranger), guess)

		require.NotContains(t, err.Error(), "leaf-1")
	})
}

// An invalid client address matches no node.
func TestIdentifyNodeWithoutAddress(t *testing.T) {
	_, err := bootsrv.IdentifyNode(t.Context(), bootsrv.Config{Nodes: newIdentityIndex(t)}, netip.Addr{}, nil)
	require.ErrorIs(t, err, lifecycle.NotFound)
}

// Until the nodes are loaded, no client is accepted or permanently refused.
func TestIdentifyNodeBeforeFirstLoad(t *testing.T) {
	cfg := bootsrv.Config{Nodes: &bootsrv.Index{}, TrustHeaders: true}
	header := http.Header{"Serial-Number": {"MT2115"}}

	_, err := bootsrv.IdentifyNode(t.Context(), cfg, netip.MustParseAddr("10.1.0.7"), header)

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

	_, err := bootsrv.IdentifyNode(t.Context(), bootsrv.Config{Nodes: c}, netip.MustParseAddr("10.1.0.7"), h)

	require.NoError(t, err)
	require.LessOrEqual(t, c.finds, 20)
}

func FuzzNodeOf(f *testing.F) {
	f.Add("eth0 52:54:00:12:34:56", "MT2115", "3c:ec:ef:00:00:01", true)
	f.Add("", "Not Specified", "\xff", false)
	f.Add("eth0 ::::::::::::", "J30A Q7 ", "3cecef000001", false)
	index := newIdentityIndex(f)

	f.Fuzz(func(t *testing.T, anaconda, serial, mac string, trust bool) {
		h := http.Header{"X-Rhn-Provisioning-Mac-0": {anaconda}, "Serial-Number": {serial}, "Base-Mac-Address": {mac}}
		cfg := bootsrv.Config{Nodes: index, TrustHeaders: trust}

		n, err := bootsrv.IdentifyNode(t.Context(), cfg, netip.MustParseAddr("10.1.0.7"), h)
		switch lifecycle.KindOf(err) {
		case "":
			require.Equal(t, "ncn-w001", n.Name, "headers never override a known address")
		case lifecycle.Denied:
			require.ErrorContains(t, err, "leaf-1")
		default:
			t.Errorf("%v", err)
		}

		n, err = bootsrv.IdentifyNode(t.Context(), cfg, netip.MustParseAddr("10.1.0.9"), h)
		if !trust {
			require.Error(t, err)
			require.Nil(t, n)
		}
	})
}
