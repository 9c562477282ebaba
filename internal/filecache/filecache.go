// Package filecache keeps what was read from a file or directory for as long as it is unchanged.
package filecache

import (
	"os"
	"sync"
	"time"
)

// maxEntries bounds the memory that entries of removed files can take.
const maxEntries = 50_000

// Cache maps paths to values. The zero Cache is ready, and safe for concurrent use.
type Cache[V any] struct {
	mu      sync.Mutex
	entries map[string]*entry[V]
}

type entry[V any] struct {
	mu    sync.Mutex
	info  os.FileInfo // from before value was read; nil if there is no value
	value V
}

// Get returns the value of an earlier call if the file is unchanged, and otherwise calls read. The
// result is kept if read says so and has no error. Callers must not modify a value.
func (c *Cache[V]) Get(path string, read func() (_ V, keep bool, _ error)) (V, error) {
	e := c.entryOf(path)
	e.mu.Lock() // so that concurrent callers share one read
	defer e.mu.Unlock()

	now := time.Now()
	info, statErr := os.Stat(path)
	if statErr == nil && e.info != nil && isUnchanged(e.info, info) {
		return e.value, nil
	}

	e.info = nil
	value, keep, err := read()
	if isValid := keep && err == nil && statErr == nil; isValid && hasSettled(info.ModTime(), now) {
		e.info, e.value = info, value
	}
	return value, err
}

func (c *Cache[V]) entryOf(path string) *entry[V] {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.entries == nil || len(c.entries) > maxEntries {
		c.entries = map[string]*entry[V]{}
	}
	if c.entries[path] == nil {
		c.entries[path] = &entry[V]{}
	}
	return c.entries[path]
}

func isUnchanged(old, now os.FileInfo) bool {
	hasSameContent := old.Size() == now.Size() && old.ModTime().Equal(now.ModTime())
	return hasSameContent && os.SameFile(old, now) && old.Mode() == now.Mode()
}

// hasSettled reports whether the next change would get another modification time. That time
// advances with the kernel's tick, and on some file systems only every one or two seconds.
func hasSettled(modified, now time.Time) bool {
	if modified.Nanosecond() == 0 {
		return now.Sub(modified) > 3*time.Second
	}
	return now.Sub(modified) > 50*time.Millisecond
}
