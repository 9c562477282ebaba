package csm

import (
	"context"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/cache"
)

// defaultCacheTTL is how long a [Cache] keeps a credential by default.
const defaultCacheTTL = time.Minute

// Cache is a [lifecycle.Credentials] that caches the credentials of another source for a short
// time. Use it with SCSD and Vault, which are slow when queried for a whole site:
//
//	creds := csm.NewCache(csm.Chain{csm.NewVault(…), csm.NewSCSD(cfg)}, 0)
//
// By default, credentials are cached for a minute. Errors are not cached. Call [Cache.Invalidate]
// when a secret is rejected; otherwise, the cache returns the old secret until it expires.
// [NewTokens], ncn/sshrun and the packages under power do this already.
//
// A Cache is safe for concurrent use. Concurrent lookups of the same name share one request.
type Cache struct {
	source lifecycle.Credentials
	ttl    time.Duration

	mu      sync.Mutex
	entries map[string]*cache.Value[lifecycle.Credential]
}

var (
	_ lifecycle.Credentials = (*Cache)(nil)
	_ lifecycle.Invalidator = (*Cache)(nil)
)

// NewCache returns a cache that keeps the credentials of source for the given duration; 0 means one
// minute. It does no I/O. If source is nil or keep is negative, the first lookup returns Invalid.
func NewCache(source lifecycle.Credentials, keep time.Duration) *Cache {
	if keep == 0 {
		keep = defaultCacheTTL
	}
	return &Cache{source: source, ttl: keep, entries: map[string]*cache.Value[lifecycle.Credential]{}}
}

// Credential returns the named credential, from the cache if possible. Besides the source's errors,
// it returns Invalid, and Canceled or Timeout if ctx ends while waiting for another caller's lookup
// of the same name.
func (c *Cache) Credential(ctx context.Context, name string) (lifecycle.Credential, error) {
	cred, err := c.lookupCredential(ctx, name)
	return cred, lifecycle.Wrap(err, "")
}

func (c *Cache) lookupCredential(ctx context.Context, name string) (none lifecycle.Credential, err error) {
	switch {
	case c.source == nil:
		return none, lifecycle.Invalid.Errorf("the cache has no source: pass one to csm.NewCache")
	case c.ttl < 0:
		return none, lifecycle.Invalid.Errorf("the cache lifetime %v is negative: pass a positive duration", c.ttl)
	}

	return c.getOrCreateEntry(name).Get(ctx, false, "another caller's lookup",
		func(ctx context.Context) (lifecycle.Credential, time.Time, error) {
			requested := time.Now()
			cred, err := c.source.Credential(ctx, name)
			return cred, requested.Add(c.ttl), err
		})
}

// getOrCreateEntry returns the cache entry for name. Whenever it adds an entry, it also evicts the
// expired entries that are not in use.
func (c *Cache) getOrCreateEntry(name string) *cache.Value[lifecycle.Credential] {
	c.mu.Lock()
	defer c.mu.Unlock()
	entry := c.entries[name]
	if entry != nil {
		return entry
	}

	for other, old := range c.entries {
		if old.IsEmptyAndIdle() {
			delete(c.entries, other)
		}
	}
	entry = cache.NewValue[lifecycle.Credential]()
	c.entries[name] = entry
	return entry
}

// Invalidate removes a rejected credential from the cache, so that the next lookup queries the
// source again. The response to a request that is already in progress is not cached. If the source
// is a [lifecycle.Invalidator], its copy is invalidated too.
func (c *Cache) Invalidate(name string) {
	if source, ok := c.source.(lifecycle.Invalidator); ok {
		// Invalidate the source first, or it could put its old secret back into this cache.
		source.Invalidate(name)
	}

	c.mu.Lock()
	entry := c.entries[name]
	c.mu.Unlock()
	if entry != nil {
		entry.Invalidate()
	}
}
