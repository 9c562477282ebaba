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
		index, err := bootsrv.NewIndex(nodes)
		if err != nil {
			tb.Fatalf("NewIndex: %v", err)
		}
		return index
	})
}

// recordingTB records failures, so that a test can check that the suite fails.
type recordingTB struct {
	bootsrvtest.TB
	mu       sync.Mutex
	failures []string
}

func (rt *recordingTB) Errorf(format string, args ...any) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	rt.failures = append(rt.failures, fmt.Sprintf(format, args...))
}

// The suite detects an implementation that returns other nodes than it was given.
func TestNodesSuiteDetectsWrongNodes(t *testing.T) {
	tests := map[string]func([]bootsrv.Node) []bootsrv.Node{
		"a node missing":       func(n []bootsrv.Node) []bootsrv.Node { return n[:len(n)-1] },
		"a node too many":      func(n []bootsrv.Node) []bootsrv.Node { return append(n, bootsrv.Node{Name: "more"}) },
		"an address missing":   func(n []bootsrv.Node) []bootsrv.Node { n[0].Addrs = nil; return n },
		"a MAC missing":        func(n []bootsrv.Node) []bootsrv.Node { n[0].MACs = n[0].MACs[:1]; return n },
		"another UUID":         func(n []bootsrv.Node) []bootsrv.Node { n[0].UUID = ""; return n },
		"another serial":       func(n []bootsrv.Node) []bootsrv.Node { n[0].Serial = "stranger"; return n },
		"another UID":          func(n []bootsrv.Node) []bootsrv.Node { n[0].UID = "leaf.1"; return n },
		"another architecture": func(n []bootsrv.Node) []bootsrv.Node { n[0].Arch = "aarch64"; return n },
		"attributes missing":   func(n []bootsrv.Node) []bootsrv.Node { n[0].Attributes = nil; return n },
	}
	for name, spoil := range tests {
		t.Run(name, func(t *testing.T) {
			recorder := &recordingTB{TB: t}

			bootsrvtest.RunNodes(recorder, func(tb bootsrvtest.TB, nodes []bootsrv.Node) bootsrv.Nodes {
				index, err := bootsrv.NewIndex(spoil(nodes))
				require.NoError(t, err)
				return index
			})

			require.NotEmpty(t, recorder.failures)
		})
	}
}

func TestIndexRefuses(t *testing.T) {
	addr := netip.MustParseAddr
	tests := map[string]struct {
		nodes   []bootsrv.Node
		wantErr []string
	}{
		"no name":       {nodes: []bootsrv.Node{{}}, wantErr: []string{"node name"}},
		"a bad name":    {nodes: []bootsrv.Node{{Name: "a/b"}}, wantErr: []string{"node name"}},
		"a bad UID":     {nodes: []bootsrv.Node{{Name: "a", UID: "../x"}}, wantErr: []string{"a: UID"}},
		"a UID of dots": {nodes: []bootsrv.Node{{Name: "a", UID: ".."}}, wantErr: []string{"a: UID"}},
		"a long UID": {
			nodes:   []bootsrv.Node{{Name: "a", UID: strings.Repeat("u", 129)}},
			wantErr: []string{"a: UID"},
		},
		"a bad UUID": {
			nodes:   []bootsrv.Node{{Name: "a", UUID: "123e4567"}},
			wantErr: []string{"a: UUID"},
		},
		"a UUID without dashes": {
			nodes:   []bootsrv.Node{{Name: "a", UUID: "123e4567ae89ba12d3aa456a426614174000"}},
			wantErr: []string{"a: UUID"},
		},
		"a placeholder UUID": {
			nodes:   []bootsrv.Node{{Name: "a", UUID: "ffffffff-ffff-ffff-ffff-ffffffffffff"}},
			wantErr: []string{"a: UUID"},
		},
		"a bad serial": {
			nodes:   []bootsrv.Node{{Name: "a", Serial: "A\n"}},
			wantErr: []string{"a: serial"},
		},
		"an unknown architecture": {
			nodes:   []bootsrv.Node{{Name: "a", Arch: "vax"}},
			wantErr: []string{"vax"},
		},
		"a bad MAC": {
			nodes:   []bootsrv.Node{{Name: "a", MACs: []string{"52:54:00:12:34:5"}}},
			wantErr: []string{"a: MAC"},
		},
		"a split MAC": {
			nodes:   []bootsrv.Node{{Name: "a", MACs: []string{"5:2540:01:23:45:6"}}},
			wantErr: []string{"a: MAC"},
		},
		"a mixed MAC": {
			nodes:   []bootsrv.Node{{Name: "a", MACs: []string{"52-54:00-12:34-56"}}},
			wantErr: []string{"a: MAC"},
		},
		"a broadcast MAC": {
			nodes:   []bootsrv.Node{{Name: "a", MACs: []string{"ff:ff:ff:ff:ff:ff"}}},
			wantErr: []string{"a: MAC"},
		},
		"a zero MAC": {
			nodes:   []bootsrv.Node{{Name: "a", MACs: []string{"00:00:00:00:00:00"}}},
			wantErr: []string{"a: MAC"},
		},
		"no address": {
			nodes:   []bootsrv.Node{{Name: "a", Addrs: []netip.Addr{{}}}},
			wantErr: []string{"a: address"},
		},
		"any address": {
			nodes:   []bootsrv.Node{{Name: "a", Addrs: []netip.Addr{addr("::")}}},
			wantErr: []string{"a: address"},
		},
		"a multicast address": {
			nodes:   []bootsrv.Node{{Name: "a", Addrs: []netip.Addr{addr("224.0.0.1")}}},
			wantErr: []string{"a: address"},
		},
		"a bad attribute": {
			nodes:   []bootsrv.Node{{Name: "a", Attributes: map[string]string{"a-b": ""}}},
			wantErr: []string{"a: attribute name", "a-b"},
		},
		"a binary value": {
			nodes:   []bootsrv.Node{{Name: "a", Attributes: map[string]string{"b": "canary\xff"}}},
			wantErr: []string{"attribute b"},
		},
		"a long value": {
			nodes:   []bootsrv.Node{{Name: "a", Attributes: map[string]string{"b": strings.Repeat("canary", 20_000)}}},
			wantErr: []string{"attribute b"},
		},

		"duplicate name": {
			nodes:   []bootsrv.Node{{Name: "a"}, {Name: "b"}, {Name: "a"}},
			wantErr: []string{"two nodes are called a"},
		},
		"duplicate UID": {
			nodes:   []bootsrv.Node{{Name: "b", UID: "u"}, {Name: "a", UID: "u"}},
			wantErr: []string{"a and b", "uid u"},
		},
		"duplicate UID in another case": {
			nodes: []bootsrv.Node{
				{Name: "b", UID: "C1BF15749D724105BCE9E07A3D79CB69"},
				{Name: "a", UID: "c1bf15749d724105bce9e07a3d79cb69"},
			},
			wantErr: []string{"a and b"},
		},
		"duplicate UUID": {
			nodes: []bootsrv.Node{
				{Name: "b", UUID: "123e4567-e89b-12d3-a456-426614174000"},
				{Name: "a", UUID: "123E4567-E89B-12D3-A456-426614174000"},
			},
			wantErr: []string{"a and b", "uuid"},
		},
		"duplicate serial": {
			nodes:   []bootsrv.Node{{Name: "b", Serial: "s"}, {Name: "a", Serial: "s"}},
			wantErr: []string{"a and b", "serial s"},
		},
		"duplicate MAC": {
			nodes: []bootsrv.Node{
				{Name: "b", MACs: []string{"525400123456"}},
				{Name: "a", MACs: []string{"52-54-00-12-34-56"}},
			},
			wantErr: []string{"a and b", "52:54:00:12:34:56"},
		},
		"duplicate address": {
			nodes: []bootsrv.Node{
				{Name: "b", Addrs: []netip.Addr{addr("::ffff:10.0.0.1")}},
				{Name: "a", Addrs: []netip.Addr{addr("10.0.0.1")}},
			},
			wantErr: []string{"a and b", "10.0.0.1"},
		},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			index, err := bootsrv.NewIndex([]bootsrv.Node{{Name: "old"}})
			require.NoError(t, err)

			err = index.Replace(tc.nodes)

			require.ErrorIs(t, err, lifecycle.Invalid)
			for _, part := range tc.wantErr {
				require.ErrorContains(t, err, part)
			}
			require.NotContains(t, err.Error(), "canary")

			_, err = index.Find(t.Context(), bootsrv.ByName, "old")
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

	index, err := bootsrv.NewIndex(given)
	require.NoError(t, err, "a node may list a MAC address twice")

	got, err := index.Find(t.Context(), bootsrv.ByUID, "c1bf15749d724105bce9e07a3d79cb69")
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
	require.Equal(t, "5254.0012.3456", given[0].MACs[0], "the argument must not be modified")
}

func TestIndexBeforeTheFirstList(t *testing.T) {
	var index bootsrv.Index
	_, err := index.Find(t.Context(), bootsrv.ByName, "a")
	require.ErrorIs(t, err, lifecycle.Unavailable)
	require.ErrorIs(t, index.All(t.Context(), func(*bootsrv.Node) bool { return true }), lifecycle.Unavailable)

	require.NoError(t, index.Replace(nil))
	_, err = index.Find(t.Context(), bootsrv.ByName, "a")
	require.ErrorIs(t, err, lifecycle.NotFound)
}

// A lookup sees the old list or the new, and never a mixture.
func TestIndexReplaceIsAtomic(t *testing.T) {
	lists := [2][]bootsrv.Node{}
	for i := range lists {
		serials := [2]string{"even", "odd"}
		lists[i] = []bootsrv.Node{{Name: "a", Serial: serials[i]}, {Name: "b", Serial: serials[1-i]}}
	}
	index, err := bootsrv.NewIndex(lists[0])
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
				_ = index.All(t.Context(), func(n *bootsrv.Node) bool { serials += n.Serial; return true })
				if serials != "evenodd" && serials != "oddeven" {
					t.Errorf("serials %q", serials)
					return
				}

				n, err := index.Find(t.Context(), bootsrv.BySerial, "odd")
				if err != nil || n.Serial != "odd" {
					t.Errorf("got %v, %v", n, err)
					return
				}
			}
		})
	}

	for i := range 200 {
		if err := index.Replace(lists[i%2]); err != nil {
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
	index, err := bootsrv.NewIndex(generateNodes(1000))
	require.NoError(t, err)
	tests := map[bootsrv.KeyKind]string{
		bootsrv.ByName:   "nid000700",
		bootsrv.ByUID:    "000000000000000000000000000002bc",
		bootsrv.ByAddr:   "10.0.2.188",
		bootsrv.ByMAC:    "52:54:00:00:02:bc",
		bootsrv.ByUUID:   "123e4567-e89b-12d3-a456-0000000002bc",
		bootsrv.BySerial: "SN00000700",
	}
	for kind, key := range tests {
		t.Run(string(kind), func(t *testing.T) {
			allocs := testing.AllocsPerRun(100, func() {
				if n, err := index.Find(t.Context(), kind, key); err != nil || n.Name != "nid000700" {
					t.Fatalf("%v, %v", n, err)
				}
			})

			require.Zero(t, allocs, kind)
		})
	}
}

// An index of 100,000 nodes with all kinds of keys takes less than 100 MiB.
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
	index, err := bootsrv.NewIndex(nodes)
	require.NoError(t, err)
	nodes = nil //nolint:ineffassign,wastedassign // it would count twice
	used := (heap() - before) >> 20

	t.Logf("%d MiB", used)
	require.Less(t, used, int64(100), "MiB")

	count := 0
	require.NoError(t, index.All(t.Context(), func(*bootsrv.Node) bool { count++; return true }))
	require.Equal(t, 100_000, count)
}

func BenchmarkIndexFind(b *testing.B) {
	for _, n := range []int{1000, 100_000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			index, err := bootsrv.NewIndex(generateNodes(n))
			require.NoError(b, err)
			keys := make([]string, 1000)
			for i := range keys {
				keys[i] = netip.AddrFrom4([4]byte{10, byte(i >> 16), byte(i >> 8), byte(i)}).String()
			}

			b.ReportAllocs()
			for i := 0; b.Loop(); i++ {
				if _, err := index.Find(b.Context(), bootsrv.ByAddr, keys[i%len(keys)]); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

func BenchmarkIndexReplace(b *testing.B) {
	nodes := generateNodes(100_000)
	index := &bootsrv.Index{}
	for b.Loop() {
		if err := index.Replace(nodes); err != nil {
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
	index, err := bootsrv.NewIndex(list("1"))
	require.NoError(t, err)
	find := func(name string) *bootsrv.Node {
		n, err := index.Find(t.Context(), bootsrv.ByName, name)
		require.NoError(t, err)
		return n
	}
	a, b := find("a"), find("b")

	require.NoError(t, index.Replace(list("2")))

	require.Same(t, a, find("a"))
	require.NotSame(t, b, find("b"))
	require.Equal(t, "2", find("b").Attributes["rack"])
	require.Equal(t, "1", b.Attributes["rack"], "the old node must not be modified")
}

// The UID bin would be the Ignition binary.
func TestIndexRefusesUIDBin(t *testing.T) {
	_, err := bootsrv.NewIndex([]bootsrv.Node{
		{Name: "n1", UID: "bin", Attributes: map[string]string{bootsrv.AttrIgnition: "node.ign"}},
	})
	require.ErrorIs(t, err, lifecycle.Invalid)
}
