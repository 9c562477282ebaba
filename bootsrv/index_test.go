package bootsrv_test

import (
	"fmt"
	"net/netip"
	"runtime"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bootsrv/bootsrvtest"
	"github.com/ncnkit/lifecycle/internal/test/level"
)

func TestIndexConformance(t *testing.T) {
	bootsrvtest.RunNodes(t, func(tb bootsrvtest.TB, nodes []bootsrv.Node) bootsrv.Nodes {
		x, err := bootsrv.NewIndex(nodes)
		if err != nil {
			tb.Fatalf("NewIndex: %v", err)
		}
		return x
	})
}

// recordingTB records failures, so that a test can check that the suite fails.
type recordingTB struct {
	bootsrvtest.TB
	mu   sync.Mutex
	said []string
}

func (rt *recordingTB) Errorf(format string, args ...any) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	rt.said = append(rt.said, fmt.Sprintf(format, args...))
}

// The suite detects an implementation that returns other nodes than it was given.
func TestNodesSuiteDetectsWrongNodes(t *testing.T) {
	for name, spoil := range map[string]func([]bootsrv.Node) []bootsrv.Node{
		"a node missing":       func(n []bootsrv.Node) []bootsrv.Node { return n[:len(n)-1] },
		"a node too many":      func(n []bootsrv.Node) []bootsrv.Node { return append(n, bootsrv.Node{Name: "more"}) },
		"an address missing":   func(n []bootsrv.Node) []bootsrv.Node { n[0].Addrs = nil; return n },
		"a MAC missing":        func(n []bootsrv.Node) []bootsrv.Node { n[0].MACs = n[0].MACs[:1]; return n },
		"another UUID":         func(n []bootsrv.Node) []bootsrv.Node { n[0].UUID = ""; return n },
		"another serial":       func(n []bootsrv.Node) []bootsrv.Node { n[0].Serial = "stranger"; return n },
		"another UID":          func(n []bootsrv.Node) []bootsrv.Node { n[0].UID = "leaf.1"; return n },
		"another architecture": func(n []bootsrv.Node) []bootsrv.Node { n[0].Arch = "aarch64"; return n },
		"attributes missing":   func(n []bootsrv.Node) []bootsrv.Node { n[0].Attributes = nil; return n },
	} {
		t.Run(name, func(t *testing.T) {
			c := &recordingTB{TB: t}
			bootsrvtest.RunNodes(c, func(tb bootsrvtest.TB, nodes []bootsrv.Node) bootsrv.Nodes {
				x, err := bootsrv.NewIndex(spoil(nodes))
				require.NoError(t, err)
				return x
			})
			require.NotEmpty(t, c.said)
		})
	}
}

func TestIndexRefuses(t *testing.T) {
	addr := netip.MustParseAddr
	for name, tc := range map[string]struct {
		nodes []bootsrv.Node
		says  []string
	}{
		"no name":       {[]bootsrv.Node{{}}, []string{"node name"}},
		"a bad name":    {[]bootsrv.Node{{Name: "a/b"}}, []string{"node name"}},
		"a bad UID":     {[]bootsrv.Node{{Name: "a", UID: "../x"}}, []string{"a: UID"}},
		"a UID of dots": {[]bootsrv.Node{{Name: "a", UID: ".."}}, []string{"a: UID"}},
		"a long UID":    {[]bootsrv.Node{{Name: "a", UID: strings.Repeat("u", 129)}}, []string{"a: UID"}},
		"a bad UUID":    {[]bootsrv.Node{{Name: "a", UUID: "123e4567"}}, []string{"a: UUID"}},
		"a UUID without": {
			[]bootsrv.Node{{Name: "a", UUID: "123e4567ae89ba12d3aa456a426614174000"}}, []string{"a: UUID"},
		},
		"no UUID": {
			[]bootsrv.Node{{Name: "a", UUID: "ffffffff-ffff-ffff-ffff-ffffffffffff"}}, []string{"a: UUID"},
		},
		"a bad serial":    {[]bootsrv.Node{{Name: "a", Serial: "A\n"}}, []string{"a: serial"}},
		"an odd machine":  {[]bootsrv.Node{{Name: "a", Arch: "vax"}}, []string{"vax"}},
		"a bad MAC":       {[]bootsrv.Node{{Name: "a", MACs: []string{"52:54:00:12:34:5"}}}, []string{"a: MAC"}},
		"a split MAC":     {[]bootsrv.Node{{Name: "a", MACs: []string{"5:2540:01:23:45:6"}}}, []string{"a: MAC"}},
		"a mixed MAC":     {[]bootsrv.Node{{Name: "a", MACs: []string{"52-54:00-12:34-56"}}}, []string{"a: MAC"}},
		"a broadcast MAC": {[]bootsrv.Node{{Name: "a", MACs: []string{"ff:ff:ff:ff:ff:ff"}}}, []string{"a: MAC"}},
		"a zero MAC":      {[]bootsrv.Node{{Name: "a", MACs: []string{"00:00:00:00:00:00"}}}, []string{"a: MAC"}},
		"no address":      {[]bootsrv.Node{{Name: "a", Addrs: []netip.Addr{{}}}}, []string{"a: address"}},
		"any address":     {[]bootsrv.Node{{Name: "a", Addrs: []netip.Addr{addr("::")}}}, []string{"a: address"}},
		"a group of clients": {
			[]bootsrv.Node{{Name: "a", Addrs: []netip.Addr{addr("224.0.0.1")}}}, []string{"a: address"},
		},
		"a bad attribute": {
			[]bootsrv.Node{{Name: "a", Attributes: map[string]string{"a-b": ""}}}, []string{"a: attribute name", "a-b"},
		},
		"a binary value": {
			[]bootsrv.Node{{Name: "a", Attributes: map[string]string{"b": "canary\xff"}}}, []string{"attribute b"},
		},
		"a long value": {
			[]bootsrv.Node{{Name: "a", Attributes: map[string]string{"b": strings.Repeat("canary", 20_000)}}},
			[]string{"attribute b"},
		},

		"one name": {[]bootsrv.Node{{Name: "a"}, {Name: "b"}, {Name: "a"}}, []string{"two nodes are called a"}},
		"one UID":  {[]bootsrv.Node{{Name: "b", UID: "u"}, {Name: "a", UID: "u"}}, []string{"a and b", "uid u"}},
		"one UID, in either case": {[]bootsrv.Node{{Name: "b", UID: "C1BF15749D724105BCE9E07A3D79CB69"},
			{Name: "a", UID: "c1bf15749d724105bce9e07a3d79cb69"}}, []string{"a and b"}},
		"one UUID": {[]bootsrv.Node{{Name: "b", UUID: "123e4567-e89b-12d3-a456-426614174000"},
			{Name: "a", UUID: "123E4567-E89B-12D3-A456-426614174000"}}, []string{"a and b", "uuid"}},
		"one serial": {
			[]bootsrv.Node{{Name: "b", Serial: "s"}, {Name: "a", Serial: "s"}}, []string{"a and b", "serial s"},
		},
		"one MAC": {
			[]bootsrv.Node{{Name: "b", MACs: []string{"525400123456"}},
				{Name: "a", MACs: []string{"52-54-00-12-34-56"}}}, []string{"a and b", "52:54:00:12:34:56"},
		},
		"one address": {
			[]bootsrv.Node{
				{Name: "b", Addrs: []netip.Addr{addr("::ffff:10.0.0.1")}},
				{Name: "a", Addrs: []netip.Addr{addr("10.0.0.1")}},
			}, []string{"a and b", "10.0.0.1"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			x, err := bootsrv.NewIndex([]bootsrv.Node{{Name: "old"}})
			require.NoError(t, err)
			err = x.Replace(tc.nodes)
			require.ErrorIs(t, err, lifecycle.Invalid)
			for _, part := range tc.says {
				require.ErrorContains(t, err, part)
			}
			require.NotContains(t, err.Error(), "canary")
			_, err = x.Find(t.Context(), bootsrv.ByName, "old")
			require.NoError(t, err, "a bad list leaves the old one")
		})
	}
}

func TestIndexNormalizesKeys(t *testing.T) {
	given := []bootsrv.Node{{
		Name: "a", UID: "C1BF15749D724105BCE9E07A3D79CB69", UUID: "123E4567-E89B-12D3-A456-426614174000", Arch: "arm64",
		MACs:  []string{"5254.0012.3456", "52-54-00-AB-CD-EF", "52:54:00:12:34:56"},
		Addrs: []netip.Addr{netip.MustParseAddr("::ffff:10.0.0.1"), netip.MustParseAddr("fe80::1%eth0")},
	}}
	x, err := bootsrv.NewIndex(given)
	require.NoError(t, err, "a node may say one thing twice")
	got, err := x.Find(t.Context(), bootsrv.ByUID, "c1bf15749d724105bce9e07a3d79cb69")
	require.NoError(t, err)
	want := &bootsrv.Node{
		Name: "a", UID: "c1bf15749d724105bce9e07a3d79cb69", UUID: "123e4567-e89b-12d3-a456-426614174000",
		Arch:  "aarch64",
		MACs:  []string{"52:54:00:12:34:56", "52:54:00:ab:cd:ef", "52:54:00:12:34:56"},
		Addrs: []netip.Addr{netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("fe80::1")},
	}
	if diff := cmp.Diff(want, got, cmpopts.EquateComparable(netip.Addr{})); diff != "" {
		t.Errorf("(-want +got)\n%s", diff)
	}
	require.Equal(t, "5254.0012.3456", given[0].MACs[0], "what the caller gave is left alone")
}

func TestIndexBeforeTheFirstList(t *testing.T) {
	var x bootsrv.Index
	_, err := x.Find(t.Context(), bootsrv.ByName, "a")
	require.ErrorIs(t, err, lifecycle.Unavailable)
	require.ErrorIs(t, x.All(t.Context(), func(*bootsrv.Node) bool { return true }), lifecycle.Unavailable)
	require.NoError(t, x.Replace(nil))
	_, err = x.Find(t.Context(), bootsrv.ByName, "a")
	require.ErrorIs(t, err, lifecycle.NotFound)
}

// A lookup sees the old list or the new, and never a mixture.
func TestIndexReplaceIsAtomic(t *testing.T) {
	lists := [2][]bootsrv.Node{}
	for i := range lists {
		serials := [2]string{"even", "odd"}
		lists[i] = []bootsrv.Node{{Name: "a", Serial: serials[i]}, {Name: "b", Serial: serials[1-i]}}
	}
	x, err := bootsrv.NewIndex(lists[0])
	require.NoError(t, err)
	var readers sync.WaitGroup
	stop := make(chan struct{})
	for range 2 {
		readers.Go(func() {
			for {
				select {
				case <-stop:
					return
				default:
				}
				serials := ""
				_ = x.All(t.Context(), func(n *bootsrv.Node) bool { serials += n.Serial; return true })
				if serials != "evenodd" && serials != "oddeven" {
					t.Errorf("serials %q", serials)
					return
				}
				n, err := x.Find(t.Context(), bootsrv.BySerial, "odd")
				if err != nil || n.Serial != "odd" {
					t.Errorf("got %v, %v", n, err)
					return
				}
			}
		})
	}
	for i := range 200 {
		if err := x.Replace(lists[i%2]); err != nil {
			t.Error(err)
		}
	}
	close(stop)
	readers.Wait()
}

func generateNodes(n int) []bootsrv.Node {
	nodes := make([]bootsrv.Node, n)
	shared := map[string]string{bootsrv.AttrIgnition: "worker.ign"}
	for i := range nodes {
		nodes[i] = bootsrv.Node{
			Name: fmt.Sprintf("nid%06d", i), UID: fmt.Sprintf("%032x", i),
			UUID:   fmt.Sprintf("123e4567-e89b-12d3-a456-%012x", i),
			Serial: fmt.Sprintf("SN%08d", i), Arch: "x86_64",
			MACs:  []string{fmt.Sprintf("52:54:00:%02x:%02x:%02x", i>>16, i>>8&0xff, i&0xff)},
			Addrs: []netip.Addr{netip.AddrFrom4([4]byte{10, byte(i >> 16), byte(i >> 8), byte(i)})}, Attributes: shared,
		}
	}
	return nodes
}

func TestIndexLooksUpWithoutAllocation(t *testing.T) {
	x, err := bootsrv.NewIndex(generateNodes(1000))
	require.NoError(t, err)
	for kind, key := range map[bootsrv.KeyKind]string{
		bootsrv.ByName: "nid000700", bootsrv.ByUID: "000000000000000000000000000002bc", bootsrv.ByAddr: "10.0.2.188",
		bootsrv.ByMAC: "52:54:00:00:02:bc", bootsrv.ByUUID: "123e4567-e89b-12d3-a456-0000000002bc",
		bootsrv.BySerial: "SN00000700",
	} {
		allocs := testing.AllocsPerRun(100, func() {
			if n, err := x.Find(t.Context(), kind, key); err != nil || n.Name != "nid000700" {
				t.Fatalf("%v, %v", n, err)
			}
		})
		require.Zero(t, allocs, kind)
	}
}

// 100,000 nodes with all kinds of keys, and what the index adds to them.
func TestIndexMemory(t *testing.T) {
	level.SkipIfQuick(t, "indexes a large inventory")

	heap := func() int64 {
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	before := heap()
	nodes := generateNodes(100_000)
	x, err := bootsrv.NewIndex(nodes)
	require.NoError(t, err)
	nodes = nil //nolint:ineffassign,wastedassign // it would count twice
	used := (heap() - before) >> 20
	t.Logf("%d MiB", used)
	require.Less(t, used, int64(100), "MiB")
	count := 0
	require.NoError(t, x.All(t.Context(), func(*bootsrv.Node) bool { count++; return true }))
	require.Equal(t, 100_000, count)
}

func BenchmarkIndexFind(b *testing.B) {
	for _, n := range []int{1000, 100_000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			x, err := bootsrv.NewIndex(generateNodes(n))
			require.NoError(b, err)
			keys := make([]string, 1000)
			for i := range keys {
				keys[i] = netip.AddrFrom4([4]byte{10, byte(i >> 16), byte(i >> 8), byte(i)}).String()
			}
			b.ReportAllocs()
			for i := 0; b.Loop(); i++ {
				if _, err := x.Find(b.Context(), bootsrv.ByAddr, keys[i%len(keys)]); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

func BenchmarkIndexReplace(b *testing.B) {
	nodes := generateNodes(100_000)
	x := &bootsrv.Index{}
	for b.Loop() {
		if err := x.Replace(nodes); err != nil {
			b.Fatal(err)
		}
	}
}

// Refreshing the list keeps unchanged nodes, and the configs made for them.
func TestIndexReusesUnchangedNodes(t *testing.T) {
	list := func(rack string) []bootsrv.Node {
		return []bootsrv.Node{
			{Name: "a", UID: "ua", MACs: []string{"52:54:00:00:00:01"}, Attributes: map[string]string{"rack": "1"}},
			{Name: "b", UID: "ub", Attributes: map[string]string{"rack": rack}},
		}
	}
	x, err := bootsrv.NewIndex(list("1"))
	require.NoError(t, err)
	find := func(name string) *bootsrv.Node {
		n, err := x.Find(t.Context(), bootsrv.ByName, name)
		require.NoError(t, err)
		return n
	}
	a, b := find("a"), find("b")
	require.NoError(t, x.Replace(list("2")))
	require.Same(t, a, find("a"))
	require.NotSame(t, b, find("b"))
	require.Equal(t, "2", find("b").Attributes["rack"])
	require.Equal(t, "1", b.Attributes["rack"], "who has it still has what it was")
}

// The UID bin would be the Ignition binary.
func TestIndexRefusesUIDBin(t *testing.T) {
	_, err := bootsrv.NewIndex([]bootsrv.Node{
		{Name: "n1", UID: "bin", Attributes: map[string]string{bootsrv.AttrIgnition: "node.ign"}},
	})
	require.ErrorIs(t, err, lifecycle.Invalid)
}
