package s3content

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/cache"
)

// ttlCache caches responses of the store by name for Config.CacheTTL. Concurrent calls for a name
// share one request. A ttlCache is safe for concurrent use.
type ttlCache[T any] struct {
	cfg   Config
	slots chan struct{}
	fetch func(ctx context.Context, name string, last T) (T, error) // last is the cached value, or zero
	size  func(T) int64

	entries *cache.LRU[string, cacheEntry[T]]
	flights cache.SingleFlight[flightKey, cacheEntry[T]]
	writes  atomic.Int64 // calls of invalidateEntry
}

// flightKey keeps callers from sharing a response that is older than their own write.
type flightKey struct {
	name   string
	writes int64
}

type cacheEntry[T any] struct {
	value T
	err   error
	at    time.Time
}

func newTTLCache[T any](
	cfg Config, slots chan struct{}, fetch func(context.Context, string, T) (T, error), size func(T) int64,
) *ttlCache[T] {
	return &ttlCache[T]{
		cfg: cfg, slots: slots, fetch: fetch, size: size, entries: cache.NewLRU[string, cacheEntry[T]](cfg.CacheBytes),
	}
}

// getOrFetch returns the cached response if it is recent enough, and otherwise queries the store.
func (c *ttlCache[T]) getOrFetch(ctx context.Context, name string) (none T, err error) {
	if err := ctx.Err(); err != nil {
		return none, err
	}

	entry := c.entries.Get(name)
	if time.Since(entry.at) >= c.cfg.CacheTTL {
		key := flightKey{name, c.writes.Load()}
		entry, err = c.flights.Do(ctx, key, func(ctx context.Context) (cacheEntry[T], error) {
			return c.refreshEntry(ctx, key), nil
		})
		if err != nil {
			return none, err
		}
	}
	return entry.value, entry.err
}

// refreshEntry queries the store, and caches the response. The time limit includes the wait for a
// free slot.
func (c *ttlCache[T]) refreshEntry(ctx context.Context, key flightKey) (entry cacheEntry[T]) {
	last := c.entries.Get(key.name)
	if time.Since(last.at) < c.cfg.CacheTTL { // another request has just ended
		return last
	}

	ctx, cancel := context.WithTimeout(ctx, c.cfg.Timeout)
	defer cancel()
	select {
	case c.slots <- struct{}{}:
		defer func() { <-c.slots }()
		entry.value, entry.err = c.fetch(ctx, key.name, last.value)
	case <-ctx.Done():
		entry.err = lifecycle.Unavailable.Errorf(
			"timed out waiting for other requests to the store: check the store and the number of clients")
	}
	if entry.err != nil && lifecycle.KindOf(entry.err) != lifecycle.NotFound {
		entry.value = last.value // so that an unchanged value need not be fetched again
	}

	entry.at = time.Now()
	c.entries.Put(key.name, entry, c.size(entry.value)+int64(len(key.name)))
	// A concurrent write may have made the response stale.
	if c.writes.Load() != key.writes {
		c.entries.Remove(key.name)
	}
	return entry
}

// invalidateEntry removes the response for a name, so that the next getOrFetch queries the store.
func (c *ttlCache[T]) invalidateEntry(name string) {
	c.writes.Add(1)
	c.entries.Remove(name)
}
