package bootsrv

import (
	"context"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv/internal/nodekey"
)

// Index implements [Nodes] in memory. The zero Index returns Unavailable until the first
// [Index.Replace]. An Index is safe for concurrent use. Lookups take no lock, and use either the
// complete old list or the complete new one. An Index must not be copied.
type Index struct {
	list atomic.Pointer[nodeList]
}

var _ Nodes = (*Index)(nil)

// nodeList is an immutable list of nodes, sorted by name. The maps have positions in nodes.
type nodeList struct {
	nodes  []*Node
	uid    map[string]int32
	addr   map[netip.Addr]int32
	mac    map[string]int32
	uuid   map[string]int32
	serial map[string]int32
}

// NewIndex returns an index of nodes. Errors are those of [Index.Replace].
func NewIndex(nodes []Node) (*Index, error) {
	l, err := newNodeList(nodes, nil)
	if err != nil {
		return nil, lifecycle.Wrap(err, "")
	}

	idx := &Index{}
	idx.list.Store(l)
	return idx, nil
}

// Replace replaces the list of nodes. On an error, the old list stays. MAC addresses and UUIDs may
// have any common notation. Malformed values, and keys shared by several nodes, are Invalid. An
// empty list is allowed; callers that load lists should treat an empty one as an error. Replace
// does not copy attributes and groups: do not change them afterwards.
//
// An unchanged node keeps its pointer, so that cached results for the node stay valid.
func (idx *Index) Replace(nodes []Node) error {
	l, err := newNodeList(nodes, idx.list.Load())
	if err != nil {
		return lifecycle.Wrap(err, "")
	}
	idx.list.Store(l)
	return nil
}

// Find returns the node with that key. Find does no I/O and ignores ctx.
func (idx *Index) Find(_ context.Context, kind KeyKind, key string) (*Node, error) {
	l := idx.list.Load()
	if l == nil {
		return nil, lifecycle.Unavailable.Errorf("the nodes are not loaded yet: retry later")
	}

	i, ok, err := l.findIndex(kind, key)
	switch {
	case err != nil:
		return nil, lifecycle.Wrap(err, "")
	case !ok:
		return nil, lifecycle.NotFound.Errorf("no node has the %s %.80q: check the list of nodes", kind, key)
	}
	return l.nodes[i], nil
}

// All calls yield for each node, sorted by name, until yield returns false. All returns an error
// only when ctx ends first, or before the first Replace.
func (idx *Index) All(ctx context.Context, yield func(*Node) bool) error {
	l := idx.list.Load()
	if l == nil {
		return lifecycle.Unavailable.Errorf("the nodes are not loaded yet: retry later")
	}

	for i := range l.nodes {
		if err := ctx.Err(); err != nil {
			return lifecycle.Wrap(err, "")
		}
		if !yield(l.nodes[i]) {
			return nil
		}
	}
	return nil
}

func (l *nodeList) findIndex(kind KeyKind, key string) (i int32, ok bool, err error) {
	switch kind {
	case ByName:
		at, found := slices.BinarySearchFunc(l.nodes, key, func(n *Node, key string) int {
			return strings.Compare(n.Name, key)
		})
		return int32(at), found, nil
	case ByUID:
		i, ok = l.uid[nodekey.NormalizeUID(key)]
	case ByAddr:
		if addr, err := netip.ParseAddr(key); err == nil {
			i, ok = l.addr[nodekey.NormalizeAddr(addr)]
		}
	case ByMAC:
		if mac, valid := nodekey.NormalizeMAC(key); valid {
			i, ok = l.mac[mac]
		}
	case ByUUID:
		if uuid, valid := nodekey.NormalizeUUID(key); valid {
			i, ok = l.uuid[uuid]
		}
	case BySerial:
		i, ok = l.serial[key]
	default:
		err = lifecycle.Invalid.Errorf("unknown kind of key %.80q", kind)
	}
	return i, ok, err
}

// newNodeList returns a list of nodes, and reuses the unchanged nodes of before, which may be nil.
func newNodeList(nodes []Node, before *nodeList) (*nodeList, error) {
	l := &nodeList{
		nodes:  make([]*Node, len(nodes)),
		uid:    map[string]int32{},
		addr:   map[netip.Addr]int32{},
		mac:    map[string]int32{},
		uuid:   map[string]int32{},
		serial: map[string]int32{},
	}

	for i, n := range nodes {
		normal, err := n.validateAndNormalizeKeys()
		if err == nil {
			err = checkAttributes(n.Attributes)
		}
		if err != nil {
			return nil, lifecycle.Wrap(err, validHostNameOrEmpty(n.Name))
		}
		l.nodes[i] = before.reuseNodeIfUnchanged(normal)
	}

	slices.SortStableFunc(l.nodes, func(a, b *Node) int { return strings.Compare(a.Name, b.Name) })
	for i := range l.nodes {
		if err := l.indexNode(int32(i)); err != nil {
			return nil, err
		}
	}
	return l, nil
}

// reuseNodeIfUnchanged returns the node of l that equals n, or else a new pointer to n.
func (l *nodeList) reuseNodeIfUnchanged(n Node) *Node {
	if l != nil {
		if i, ok, _ := l.findIndex(ByName, n.Name); ok && reflect.DeepEqual(*l.nodes[i], n) {
			return l.nodes[i]
		}
	}
	return &n
}

// indexNode adds the keys of the node at i to the maps.
func (l *nodeList) indexNode(i int32) error {
	n := l.nodes[i]
	if i > 0 && l.nodes[i-1].Name == n.Name {
		return lifecycle.Wrap(lifecycle.Invalid.Errorf("two nodes are called %s: rename or remove one", n.Name),
			n.Name)
	}

	if err := addUniqueKey(l, l.uid, ByUID, n.UID, i); err != nil {
		return err
	}
	if err := addUniqueKey(l, l.uuid, ByUUID, n.UUID, i); err != nil {
		return err
	}
	if err := addUniqueKey(l, l.serial, BySerial, n.Serial, i); err != nil {
		return err
	}

	for _, mac := range n.MACs {
		if err := addUniqueKey(l, l.mac, ByMAC, mac, i); err != nil {
			return err
		}
	}
	for _, addr := range n.Addrs {
		if err := addUniqueKey(l, l.addr, ByAddr, addr, i); err != nil {
			return err
		}
	}
	return nil
}

// addUniqueKey adds one key of the node at i. A key that another node has is an error. The zero key
// is ignored.
func addUniqueKey[K comparable](l *nodeList, keys map[K]int32, kind KeyKind, key K, i int32) error {
	var none K
	if key == none {
		return nil
	}
	if first, taken := keys[key]; taken && first != i {
		return lifecycle.Wrap(lifecycle.Invalid.Errorf("%s and %s both claim the %s %v: correct one of them",
			l.nodes[first].Name, l.nodes[i].Name, kind, key), l.nodes[i].Name)
	}
	keys[key] = i
	return nil
}

// validHostNameOrEmpty returns name, or "" if name is malformed and must not become the host of an
// error.
func validHostNameOrEmpty(name string) string {
	if lifecycle.CheckName(name) != nil {
		return ""
	}
	return name
}
