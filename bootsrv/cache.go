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
	cachedFileKind cacheKind = iota // *cachedFile
	renderedKind                    // *renderResult: a file, rendered for a node
	compiledKind                    // *renderResult: a file, rendered and then compiled by the Compiler
	listingKind                     // *cachedListing of a directory
)

// digestSet records the digests of valid contents for longer than the cache keeps the contents, because parsing is the most expensive part of a request. A digestSet holds at most 2*size digests. When the newer half is full, the older half is removed. A digestSet is safe for concurrent use.
type digestSet struct {
	size int

	mu          sync.Mutex
	recent, old map[digest]struct{}
}

type digest [32]byte

func (k *digestSet) contains(d digest) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	if _, ok := k.recent[d]; ok {
		return true
	}
	_, ok := k.old[d]
	if ok {
		k.addLocked(d)
	}
	return ok
}

func (k *digestSet) add(d digest) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.addLocked(d)
}

func (k *digestSet) addLocked(d digest) {
	if k.recent == nil || len(k.recent) >= k.size {
		k.recent, k.old = map[digest]struct{}{}, k.recent
	}
	k.recent[d] = struct{}{}
}
