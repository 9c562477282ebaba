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
// time, because SCSD and Vault are slow for a whole site:
//
//	creds := csm.NewCache(csm.Chain{csm.NewVault(…), csm.NewSCSD(cfg)}, 0)
//
// By default, credentials are cached for a minute. Errors are not cached. When a secret is refused,
// call [Cache.Invalidate], as the source of [NewTokens], ncn/sshrun and the packages under power
// do; otherwise, the cache returns the old secret until it expires. A Cache is safe for concurrent
// use; a call during a request for the same name waits for its response.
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

// NewCache returns a cache that keeps the credentials of source for keep; 0 means one minute.
// NewCache does no I/O, and the first use reports a nil source, or a negative keep, as Invalid.
func NewCache(source lifecycle.Credentials, keep time.Duration) *Cache {
	if keep == 0 {
		keep = defaultCacheTTL
	}
	return &Cache{source: source, ttl: keep, entries: map[string]*cache.Value[lifecycle.Credential]{}}
}

// Credential returns the credential of that name from the cache, or else from the source. Its
// errors are those of the source, Invalid, and Canceled or Timeout when ctx ends while another
// caller asks for the same name.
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

// getOrCreateEntry returns the cache entry of a name. When entry adds one, it removes expired
// entries that are not in use.
func (c *Cache) getOrCreateEntry(name string) *cache.Value[lifecycle.Credential] {
	c.mu.Lock()
	defer c.mu.Unlock()
	k := c.entries[name]
	if k != nil {
		return k
	}
	for other, old := range c.entries {
		if old.IsEmptyAndIdle() {
			delete(c.entries, other)
		}
	}
	k = cache.NewValue[lifecycle.Credential]()
	c.entries[name] = k
	return k
}

// Invalidate removes a refused credential from the cache, and does not cache the response to a
// request in progress. The next call asks the source again. If the source is a
// [lifecycle.Invalidator], its copy is invalidated first.
func (c *Cache) Invalidate(name string) {
	if f, ok := c.source.(lifecycle.Invalidator); ok {
		f.Invalidate(name) // first, or else the source could return its old secret to this cache
	}
	c.mu.Lock()
	k := c.entries[name]
	c.mu.Unlock()
	if k != nil {
		k.Invalidate()
	}
}
