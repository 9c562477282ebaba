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
	x, err := bootsrv.NewIndex([]bootsrv.Node{
		{Name: "ncn-w001", Serial: "J30A Q7", MACs: []string{"52:54:00:12:34:56"}, Addrs: []netip.Addr{netip.MustParseAddr("10.1.0.7"), netip.MustParseAddr("fd00::7")}},
		{Name: "leaf-1", Serial: "MT2115", MACs: []string{"3c:ec:ef:00:00:01", "3c:ec:ef:00:00:02"}, Addrs: []netip.Addr{netip.MustParseAddr("10.1.0.8")}},
	})
	require.NoError(tb, err)
	return x
}

func TestNodeOf(t *testing.T) {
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
		"address alone":              {from: ncn, node: "ncn-w001"},
		"IPv6":                       {from: "fd00::7", node: "ncn-w001"},
		"mapped":                     {from: "::ffff:10.1.0.7", node: "ncn-w001"},
		"Anaconda agrees":            {from: ncn, header: h("X-RHN-Provisioning-MAC-0", "eth0 52:54:00:12:34:56", "X-System-Serial-Number", "J30A Q7"), node: "ncn-w001"},
		"Cumulus agrees":             {from: leaf, header: h("CUMULUS-SERIAL", "MT2115", "CUMULUS-MGMT-MAC", "3C:EC:EF:00:00:01", "CUMULUS-BASE-MAC", "3c:ec:ef:00:00:02"), node: "leaf-1"},
		"SONiC agrees":               {from: leaf, header: h("PRODUCT-NAME", "MSN2700", "SERIAL-NUMBER", "MT2115", "BASE-MAC-ADDRESS", "3C-EC-EF-00-00-01"), node: "leaf-1"},
		"unknown identities":         {from: ncn, header: h("X-RHN-Provisioning-MAC-0", "eth0 52:54:00:00:00:01", "SERIAL-NUMBER", "Not Specified"), node: "ncn-w001"},
		"garbage":                    {from: ncn, header: h("X-RHN-Provisioning-MAC-0", "\xff\x00", "SERIAL-NUMBER", strings.Repeat("MT2115", 100), "BASE-MAC-ADDRESS", "ff:ff:ff:ff:ff:ff"), node: "ncn-w001"},
		"another by MAC":             {from: ncn, header: h("X-RHN-Provisioning-MAC-0", "eth0 3c:ec:ef:00:00:01"), kind: lifecycle.Denied, says: []string{"ncn-w001", "leaf-1", "X-Rhn-Provisioning-Mac-0"}},
		"another by its second MAC":  {from: ncn, header: h("X-RHN-Provisioning-MAC-0", "eth0 52:54:00:12:34:56", "X-RHN-Provisioning-MAC-1", "eth1 3c:ec:ef:00:00:01"), kind: lifecycle.Denied},
		"another by Anaconda serial": {from: ncn, header: h("X-System-Serial-Number", "MT2115"), kind: lifecycle.Denied},
		"another by Cumulus serial":  {from: ncn, header: h("CUMULUS-SERIAL", " MT2115 "), kind: lifecycle.Denied},
		"another by Cumulus MACs":    {from: ncn, header: h("CUMULUS-MGMT-MAC", "3c:ec:ef:00:00:01"), kind: lifecycle.Denied},
		"another by Cumulus base":    {from: ncn, header: h("CUMULUS-BASE-MAC", "3c:ec:ef:00:00:02"), kind: lifecycle.Denied},
		"another by SONiC serial":    {from: ncn, header: h("SERIAL-NUMBER", "MT2115"), kind: lifecycle.Denied},
		"another by SONiC MAC":       {from: ncn, header: h("BASE-MAC-ADDRESS", "3c:ec:ef:00:00:01"), kind: lifecycle.Denied},
		"another by a second value":  {from: ncn, header: h("SERIAL-NUMBER", "J30A Q7", "SERIAL-NUMBER", "MT2115"), kind: lifecycle.Denied},
		"trust changes nothing":      {from: ncn, header: h("SERIAL-NUMBER", "MT2115"), trust: true, kind: lifecycle.Denied},
		"a stranger":                 {from: stranger, kind: lifecycle.NotFound, says: []string{stranger, "list of nodes"}},
		"a stranger that says who":   {from: stranger, header: h("SERIAL-NUMBER", "MT2115"), kind: lifecycle.NotFound, says: []string{stranger, "TrustHeaders"}},
		"who is believed":            {from: stranger, header: h("SERIAL-NUMBER", "MT2115"), trust: true, node: "leaf-1"},
		"who says nothing":           {from: stranger, trust: true, kind: lifecycle.NotFound},
		"who contradicts himself":    {from: stranger, header: h("SERIAL-NUMBER", "MT2115", "X-RHN-Provisioning-MAC-0", "eth0 52:54:00:12:34:56"), trust: true, kind: lifecycle.Denied, says: []string{"ncn-w001", "leaf-1"}},
		"and is not believed":        {from: stranger, header: h("SERIAL-NUMBER", "MT2115", "X-RHN-Provisioning-MAC-0", "eth0 52:54:00:12:34:56"), kind: lifecycle.Denied},
	} {
		t.Run(name, func(t *testing.T) {
			n, err := bootsrv.NodeOf(t.Context(), newIdentityIndex(t), tc.trust, netip.MustParseAddr(tc.from), tc.header)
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
	_, err := bootsrv.NodeOf(t.Context(), newIdentityIndex(t), false, netip.MustParseAddr(stranger), h("SERIAL-NUMBER", "MT2115"))
	require.NotContains(t, err.Error(), "leaf-1", "a stranger does not learn whose serial number it guessed")
}

// An address that no client can have finds nobody.
func TestNodeOfWithoutAddress(t *testing.T) {
	_, err := bootsrv.NodeOf(t.Context(), newIdentityIndex(t), false, netip.Addr{}, nil)
	require.ErrorIs(t, err, lifecycle.NotFound)
}

// Nobody is let in, or turned away for good, while the nodes are not known.
func TestNodeOfBeforeTheFirstList(t *testing.T) {
	_, err := bootsrv.NodeOf(t.Context(), &bootsrv.Index{}, true, netip.MustParseAddr("10.1.0.7"), http.Header{"Serial-Number": {"MT2115"}})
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

// A request full of identities is not looked up forever.
func TestNodeOfIsBounded(t *testing.T) {
	h := http.Header{}
	for range 10_000 {
		h.Add("SERIAL-NUMBER", "nobody")
	}
	c := &countingNodes{Nodes: newIdentityIndex(t)}
	_, err := bootsrv.NodeOf(t.Context(), c, false, netip.MustParseAddr("10.1.0.7"), h)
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
		n, err := bootsrv.NodeOf(t.Context(), x, trust, netip.MustParseAddr("10.1.0.7"), h)
		switch lifecycle.KindOf(err) {
		case "":
			require.Equal(t, "ncn-w001", n.Name, "headers never make somebody else of a known address")
		case lifecycle.Denied:
			require.ErrorContains(t, err, "leaf-1")
		default:
			t.Errorf("%v", err)
		}
		n, err = bootsrv.NodeOf(t.Context(), x, trust, netip.MustParseAddr("10.1.0.9"), h)
		if !trust {
			require.Error(t, err)
			require.Nil(t, n)
		}
	})
}

func FuzzNormalMAC(f *testing.F) {
	for _, mac := range []string{"52:54:00:12:34:56", "52-54-00-12-34-56", "5254.0012.3456", "525400123456", "ff:ff:ff:ff:ff:ff", ""} {
		f.Add(mac)
	}
	f.Fuzz(func(t *testing.T, s string) {
		mac, ok := bootsrv.NormalMAC(s)
		if !ok {
			require.Empty(t, mac)
			return
		}
		require.Regexp(t, `^[0-9a-f]{2}(:[0-9a-f]{2}){5}$`, mac)
		again, ok := bootsrv.NormalMAC(strings.ToUpper(mac))
		require.True(t, ok)
		require.Equal(t, mac, again)
	})
}
