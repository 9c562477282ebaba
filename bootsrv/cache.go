package bootsrv

import (
	"net/netip"
	"sync"
)

// cacheKey has everything that a cached value depends on. The other fields are zero, so that nodes can share the value.
type cacheKey struct {
	kind    cacheKind
	name    string     // of the file, or URL
	version string     // of the file
	node    *Node      // a changed node has a new pointer
	addr    netip.Addr // the client
	base    string     // URL of this server
}

// cacheKind is the kind of a cached value.
type cacheKind uint8

const (
	fileOf     cacheKind = iota // *smallFile
	renderedOf                  // *made: a file, rendered for a node
	compiledOf                  // *made: likewise, and compiled by the Compiler
	listingOf                   // *listing: of a directory
)

// known records the digests of valid contents, longer than the cache keeps the contents, because parsing is the most expensive
// part of a request. A known holds at most 2*size digests. When the newer half is full, the older half is removed. A known is
// safe for concurrent use.
type known struct {
	size int

	mu       sync.Mutex
	now, old map[digest]struct{}
}

type digest [32]byte

func (k *known) has(d digest) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	if _, ok := k.now[d]; ok {
		return true
	}
	_, ok := k.old[d]
	if ok {
		k.insert(d)
	}
	return ok
}

func (k *known) add(d digest) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.insert(d)
}

func (k *known) insert(d digest) {
	if k.now == nil || len(k.now) >= k.size {
		k.now, k.old = map[digest]struct{}{}, k.now
	}
	k.now[d] = struct{}{}
}
