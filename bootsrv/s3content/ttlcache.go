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
	cfg Config, slots chan struct{}, ask func(context.Context, string, T) (T, error), size func(T) int64,
) *ttlCache[T] {
	return &ttlCache[T]{
		cfg: cfg, slots: slots, fetch: ask, size: size, entries: cache.NewLRU[string, cacheEntry[T]](cfg.CacheBytes),
	}
}

// getOrFetch returns the cached response if it is recent enough, and otherwise queries the store.
func (c *ttlCache[T]) getOrFetch(ctx context.Context, name string) (none T, err error) {
	if err := ctx.Err(); err != nil {
		return none, err
	}
	a := c.entries.Get(name)
	if time.Since(a.at) >= c.cfg.CacheTTL {
		r := flightKey{name, c.writes.Load()}
		a, err = c.flights.Do(ctx, r, func(ctx context.Context) (cacheEntry[T], error) {
			return c.refreshEntry(ctx, r), nil
		})
		if err != nil {
			return none, err
		}
	}
	return a.value, a.err
}

// refreshEntry queries the store, and caches the response. The time limit includes the wait for a
// free slot.
func (c *ttlCache[T]) refreshEntry(ctx context.Context, r flightKey) (a cacheEntry[T]) {
	last := c.entries.Get(r.name)
	if time.Since(last.at) < c.cfg.CacheTTL { // another request has just ended
		return last
	}
	ctx, cancel := context.WithTimeout(ctx, c.cfg.Timeout)
	defer cancel()
	select {
	case c.slots <- struct{}{}:
		defer func() { <-c.slots }()
		a.value, a.err = c.fetch(ctx, r.name, last.value)
	case <-ctx.Done():
		a.err = lifecycle.Unavailable.Errorf(
			"timed out waiting for other requests to the store: check the store and the number of clients")
	}
	if a.err != nil && lifecycle.KindOf(a.err) != lifecycle.NotFound {
		a.value = last.value // so that an unchanged value need not be fetched again
	}
	a.at = time.Now()
	c.entries.Put(r.name, a, c.size(a.value)+int64(len(r.name)))
	if c.writes.Load() != r.writes {
		c.entries.Remove(r.name)
	}
	return a
}

// invalidateEntry removes the response for a name, so that the next get queries the store.
func (c *ttlCache[T]) invalidateEntry(name string) {
	c.writes.Add(1)
	c.entries.Remove(name)
}
