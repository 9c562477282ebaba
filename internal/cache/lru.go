package cache

import (
	"container/list"
	"sync"
	"sync/atomic"
)

// ItemOverhead is the approximate memory of an entry without its content, in bytes.
const ItemOverhead = 600

// LRU keeps values up to a total number of bytes. When full, it removes the oldest value that was
// not used since the last check (the clock algorithm). Readers only set a mark, so they do not wait
// for each other. An LRU is safe for concurrent use.
type LRU[K comparable, V any] struct {
	max int64

	mu    sync.RWMutex
	items map[K]*item[K, V]
	queue *list.List // holds *item values, oldest first
	bytes int64
}

type item[K comparable, V any] struct {
	key   K
	value V
	cost  int64 // bytes
	place *list.Element
	used  atomic.Bool
}

// NewLRU returns a cache of at most limit bytes.
func NewLRU[K comparable, V any](limit int64) *LRU[K, V] {
	return &LRU[K, V]{max: limit, items: map[K]*item[K, V]{}, queue: list.New()}
}

// Get returns the value under key, or the zero V.
func (l *LRU[K, V]) Get(key K) (value V) {
	l.mu.RLock()
	it := l.items[key]
	l.mu.RUnlock()
	if it == nil {
		return value
	}

	if !it.used.Load() { // an unnecessary write would invalidate the cache lines of other CPUs
		it.used.Store(true)
	}
	return it.value
}

// Put stores a value of the given size under key, and replaces an existing value. A value larger
// than the whole cache is not stored.
func (l *LRU[K, V]) Put(key K, value V, bytes int64) {
	it := &item[K, V]{key: key, value: value, cost: bytes + ItemOverhead}
	l.mu.Lock()
	defer l.mu.Unlock()

	if old := l.items[key]; old != nil {
		l.removeItem(old)
	}
	if it.cost > l.max {
		return
	}

	for l.bytes+it.cost > l.max {
		l.evictOne()
	}
	it.place = l.queue.PushBack(it)
	l.items[key] = it
	l.bytes += it.cost
}

// Remove removes the value under key.
func (l *LRU[K, V]) Remove(key K) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if it := l.items[key]; it != nil {
		l.removeItem(it)
	}
}

// evictOne removes one item. The loop ends, because evictOne clears the mark of each item that it
// skips.
func (l *LRU[K, V]) evictOne() {
	for {
		it := l.queue.Front().Value.(*item[K, V])
		if !it.used.Swap(false) {
			l.removeItem(it)
			return
		}
		l.queue.MoveToBack(it.place)
	}
}

func (l *LRU[K, V]) removeItem(it *item[K, V]) {
	l.queue.Remove(it.place)
	delete(l.items, it.key)
	l.bytes -= it.cost
}
