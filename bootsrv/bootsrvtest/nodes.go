package bootsrvtest

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
)

// RunNodes tests a [bootsrv.Nodes]. RunNodes calls open more than once, each time with the nodes
// that the returned value must contain.
func RunNodes(tb TB, open func(tb TB, nodes []bootsrv.Node) bootsrv.Nodes) {
	tb.Helper()
	nodes := sampleNodes()
	s := &nodesSuite{TB: tb, nodes: nodes, impl: open(tb, slices.Clone(nodes))}

	s.testFindByEachKey()
	s.testAlternateKeySpellings()
	s.testUnknownKeys()
	s.testUnknownKeyKind()
	s.testAllYieldsEachNode()
	s.testAllStopsEarly()
	s.testConcurrentFind()

	s.impl = open(tb, slices.Clone(nodes[:1]))
	s.nodes = nodes[:1]
	s.testAllYieldsEachNode()
}

// sampleNodes returns two nodes. They are not sorted by name, because implementations may get them
// in any order.
func sampleNodes() []bootsrv.Node {
	return []bootsrv.Node{
		{
			Name: "x3000c0s7b0n0", UID: "c1bf1574-9d72-4105-bce9-e07a3d79cb69",
			UUID:   "123e4567-e89b-12d3-a456-426614174000",
			Serial: "J30A Q7", Arch: "x86_64",
			Addrs:      []netip.Addr{netip.MustParseAddr("10.1.0.7"), netip.MustParseAddr("fd00::7")},
			MACs:       []string{"52:54:00:12:34:56", "52:54:00:ab:cd:ef"},
			Attributes: map[string]string{bootsrv.AttrIgnition: "worker.ign", "role": "worker"},
		},
		{
			Name: "x1000c0s0b0n0", UID: "Leaf.1", UUID: "00000000-0000-0000-0000-3cecef000001", Serial: "MT2115",
			Arch:  "aarch64",
			Addrs: []netip.Addr{netip.MustParseAddr("10.1.0.8")}, MACs: []string{"3c:ec:ef:00:00:01"},
			Attributes: map[string]string{bootsrv.AttrBootConfig: "ztp:leaf.sh"},
		},
	}
}

type nodesSuite struct {
	TB
	nodes []bootsrv.Node
	impl  bootsrv.Nodes
}

// assertFound fails the test unless Find returns the wanted node for the key.
func (s *nodesSuite) assertFound(kind bootsrv.KeyKind, key string, want *bootsrv.Node) {
	s.Helper()
	got, err := s.impl.Find(s.Context(), kind, key)
	switch {
	case err != nil:
		s.Errorf("Find(%s, %q): %v; want %s", kind, key, err, want.Name)
	case got == nil:
		s.Errorf("Find(%s, %q): nil without an error", kind, key)
	default:
		s.assertSameNode("Find", got, want)
	}
}

func (s *nodesSuite) assertSameNode(what string, got, want *bootsrv.Node) {
	s.Helper()
	if got.Name != want.Name {
		s.Errorf("%s: got node %s, want %s", what, got.Name, want.Name)
	}
	if !maps.Equal(got.Attributes, want.Attributes) {
		s.Errorf("%s: attributes of %s: got %v, want %v", what, want.Name, got.Attributes, want.Attributes)
	}

	parts := []struct {
		kind      bootsrv.KeyKind
		got, want []string
	}{
		{bootsrv.ByUID, []string{got.UID}, []string{want.UID}},
		{bootsrv.ByUUID, []string{got.UUID}, []string{want.UUID}},
		{bootsrv.BySerial, []string{got.Serial}, []string{want.Serial}},
		{bootsrv.ByMAC, slices.Sorted(slices.Values(got.MACs)), slices.Sorted(slices.Values(want.MACs))},
		{bootsrv.ByAddr, sortedAddrStrings(got.Addrs), sortedAddrStrings(want.Addrs)},
		{"architecture", []string{got.Arch}, []string{want.Arch}},
	}
	for _, part := range parts {
		if !slices.Equal(part.got, part.want) {
			s.Errorf("%s: %s of %s: got %q, want %q", what, part.kind, want.Name, part.got, part.want)
		}
	}
}

func sortedAddrStrings(addrs []netip.Addr) []string {
	var s []string
	for _, a := range addrs {
		s = append(s, a.String())
	}
	slices.Sort(s)
	return s
}

// testFindByEachKey looks for each node by each of its keys.
func (s *nodesSuite) testFindByEachKey() {
	s.Helper()
	for i := range s.nodes {
		n := &s.nodes[i]
		s.assertFound(bootsrv.ByName, n.Name, n)
		s.assertFound(bootsrv.ByUID, n.UID, n)
		s.assertFound(bootsrv.ByUUID, n.UUID, n)
		s.assertFound(bootsrv.BySerial, n.Serial, n)
		for _, mac := range n.MACs {
			s.assertFound(bootsrv.ByMAC, mac, n)
		}
		for _, addr := range n.Addrs {
			s.assertFound(bootsrv.ByAddr, addr.String(), n)
		}
	}
}

// testAlternateKeySpellings looks up a node by the spellings of its keys that firmware, installers
// and people use.
func (s *nodesSuite) testAlternateKeySpellings() {
	s.Helper()
	n := &s.nodes[0]
	s.assertFound(bootsrv.ByUID, "C1BF1574-9D72-4105-BCE9-E07A3D79CB69", n)
	s.assertFound(bootsrv.ByUUID, "123E4567-E89B-12D3-A456-426614174000", n)
	s.assertFound(bootsrv.ByAddr, "::ffff:10.1.0.7", n)
	s.assertFound(bootsrv.ByAddr, "fd00:0::7", n)
	for _, mac := range []string{"52:54:00:AB:CD:EF", "52-54-00-ab-cd-ef", "5254.00ab.cdef", "525400ABCDEF"} {
		s.assertFound(bootsrv.ByMAC, mac, n)
	}
}

// testUnknownKeys looks up unknown and malformed keys.
func (s *nodesSuite) testUnknownKeys() {
	s.Helper()
	kinds := []bootsrv.KeyKind{
		bootsrv.ByName, bootsrv.ByUID, bootsrv.ByAddr, bootsrv.ByMAC, bootsrv.ByUUID, bootsrv.BySerial,
	}
	keys := []string{
		"", "stranger", "10.1.0.9", "52:54:00:12:34:57", "99999999-0000-0000-0000-000000000001",
		"leaf.1", "../x3000c0s7b0n0", "\x00", "é", "10.1.0.7 ", "52:54:00:12:34:56:78",
	}

	for _, kind := range kinds {
		for _, key := range keys {
			if n, err := s.impl.Find(s.Context(), kind, key); lifecycle.KindOf(err) != lifecycle.NotFound || n != nil {
				s.Errorf("Find(%s, %q): %v, %v; want no node and a NotFound error", kind, key, n, err)
			}
		}
	}
}

func (s *nodesSuite) testUnknownKeyKind() {
	s.Helper()
	if _, err := s.impl.Find(s.Context(), "color", "red"); lifecycle.KindOf(err) != lifecycle.Invalid {
		s.Errorf("Find by an unknown kind of key: %v; want an Invalid error", err)
	}
}

// listNodeNames returns the names of all nodes.
func (s *nodesSuite) listNodeNames() []string {
	s.Helper()
	var names []string
	if err := s.impl.All(s.Context(), func(n *bootsrv.Node) bool {
		names = append(names, n.Name)
		return true
	}); err != nil {
		s.Fatalf("All: %v", err)
	}
	return names
}

// testAllYieldsEachNode checks that All calls yield once for each node, in the same order each
// time.
func (s *nodesSuite) testAllYieldsEachNode() {
	s.Helper()
	first := s.listNodeNames()
	if second := s.listNodeNames(); !slices.Equal(first, second) {
		s.Errorf("All: %q, and then in another order %q", first, second)
	}

	var want []string
	for _, n := range s.nodes {
		want = append(want, n.Name)
	}
	if got := slices.Sorted(slices.Values(first)); !slices.Equal(got, slices.Sorted(slices.Values(want))) {
		s.Errorf("All: got %q, want %q in any order", first, want)
	}

	if err := s.impl.All(s.Context(), func(n *bootsrv.Node) bool {
		if i := slices.Index(want, n.Name); i >= 0 {
			s.assertSameNode("All", n, &s.nodes[i])
		}
		return true
	}); err != nil {
		s.Errorf("All: %v", err)
	}
}

// testAllStopsEarly checks that All ends early when yield returns false, and when ctx ends.
func (s *nodesSuite) testAllStopsEarly() {
	s.Helper()
	calls := 0
	if err := s.impl.All(s.Context(), func(*bootsrv.Node) bool { calls++; return false }); err != nil || calls != 1 {
		s.Errorf("All with a yield that returns false: %d calls, error %v; want 1 call and no error", calls, err)
	}

	ctx, cancel := context.WithCancel(s.Context())
	cancel()
	err := s.impl.All(ctx, func(*bootsrv.Node) bool { return true })
	if lifecycle.KindOf(err) != lifecycle.Canceled {
		s.Errorf("All with a canceled context: %v; want a Canceled error", err)
	}
}

// testConcurrentFind calls Find from many goroutines, so that the race detector can find data
// races.
func (s *nodesSuite) testConcurrentFind() {
	s.Helper()
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for range 100 {
				n, err := s.impl.Find(s.Context(), bootsrv.ByName, s.nodes[0].Name)
				if err != nil || n.Name != s.nodes[0].Name {
					s.Errorf("Find from many goroutines: %v, %v", n, err)
					return
				}
			}
		})
	}
	wg.Wait()
}
