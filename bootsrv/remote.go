package bootsrv

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"log/slog"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv/internal/redact"
	"github.com/ncnkit/lifecycle/bootsrv/internal/render"
	"github.com/ncnkit/lifecycle/internal/cache"
)

const (
	remoteRetryDelay = 5 * time.Second // time between a failed fetch and the next
	maxRemoteFetches = 16              // concurrent fetches, so that a boot storm does not overload the sources
	maxURL           = 4096            // bytes
)

// remoteConfigCache caches remote configs. Concurrent requests for a config share one fetch. A
// config is fresh for Limits.RemoteTTL. If the next fetch fails, the old config is used for up to
// Limits.RemoteMaxStale, with a retry every few seconds. If the source returns NotFound, the old
// config is dropped.
//
// A URL may end in "#sha256=<hex>". The content must have that digest, and is fetched only once
// while it is cached.
//
// A remoteConfigCache is safe for concurrent use.
type remoteConfigCache struct {
	sources map[string]Source
	limits  Limits
	check   func(*cachedFile) error // returns an error for an invalid config
	log     *slog.Logger
	cache   *cache.LRU[string, *remoteConfig] // by URL
	flights cache.SingleFlight[string, *remoteConfig]
	slots   chan struct{}
}

// remoteConfig is the state of one URL. Only renewing changes.
type remoteConfig struct {
	file     *cachedFile // nil if there is no usable config
	at       time.Time   // when file was fetched
	pinned   bool
	err      error       // result of the last fetch
	tried    time.Time   // end of the last fetch
	renewing atomic.Bool // a fetch runs in the background
}

// newRemoteCache returns a cache with room for at least the largest config. limits must have its
// defaults set.
func newRemoteCache(
	sources map[string]Source, limits Limits, check func(*cachedFile) error, log *slog.Logger,
) *remoteConfigCache {
	return &remoteConfigCache{
		sources: sources, limits: limits, check: check, log: log,
		cache: cache.NewLRU[string, *remoteConfig](max(limits.CacheBytes/4, limits.RenderBytes+cache.ItemOverhead)),
		slots: make(chan struct{}, maxRemoteFetches),
	}
}

// getOrFetch returns a config, and a note if the config is outdated because its source fails.
//
// Errors: NotFound when the source has no such config; Unavailable, Timeout, Canceled; Precondition
// for problems that an administrator must solve (a malformed URL, a denied host, a wrong digest),
// so that a booting node retries and does not give up.
func (c *remoteConfigCache) getOrFetch(ctx context.Context, raw string) (f *cachedFile, note string, err error) {
	cached := c.cache.Get(raw)
	if cached == nil {
		cached = &remoteConfig{}
	}

	err = cached.err
	if c.needsRefresh(cached) {
		cached, err = c.refreshConfig(ctx, raw, cached)
	}

	switch {
	case err == nil:
		return cached.file, "", nil
	case !c.canServeStale(cached):
		return nil, "", err
	}
	return cached.file, fmt.Sprintf("a config %s old is served: %v", time.Since(cached.at).Round(time.Second), err), nil
}

// needsRefresh reports whether to fetch the config again.
func (c *remoteConfigCache) needsRefresh(cached *remoteConfig) bool {
	if cached.err != nil {
		return time.Since(cached.tried) >= remoteRetryDelay
	}
	return !cached.pinned && time.Since(cached.at) >= c.limits.RemoteTTL
}

// canServeStale reports whether the cached config may be used while its source fails.
func (c *remoteConfigCache) canServeStale(cached *remoteConfig) bool {
	return cached.file != nil && time.Since(cached.at) < c.limits.RemoteMaxStale
}

// refreshConfig fetches a config, or joins a running fetch, and returns the new state. If the old
// config can be used, it waits only briefly. If the last fetch failed too, it fetches in the
// background and returns immediately, because the source may hang.
func (c *remoteConfigCache) refreshConfig(
	ctx context.Context, raw string, cached *remoteConfig,
) (*remoteConfig, error) {
	configURL, err := c.parseConfigURL(raw)
	if err != nil {
		return cached, err
	}

	fetch := func(ctx context.Context) (*remoteConfig, error) { return c.fetchAndCache(ctx, configURL, cached), nil }
	timeout := 2 * c.limits.RemoteTimeout // includes the wait for a free slot
	if c.canServeStale(cached) {
		timeout = revalidateTimeout
		if cached.err != nil {
			if cached.renewing.CompareAndSwap(false, true) {
				go func() { _, _ = c.flights.Do(context.WithoutCancel(ctx), raw, fetch) }()
			}
			return cached, cached.err
		}
	}

	wait, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	got, err := c.flights.Do(wait, raw, fetch)
	if err != nil {
		return cached, lifecycle.KindOf(err).Errorf("a remote config did not arrive within %s: check its source: %w",
			timeout, err)
	}
	return got, got.err
}

// fetchAndCache waits for a free slot, fetches the config, and caches the result.
func (c *remoteConfigCache) fetchAndCache(
	ctx context.Context, configURL remoteConfigURL, cached *remoteConfig,
) *remoteConfig {
	if latest := c.cache.Get(configURL.raw); latest != nil && latest != cached {
		return latest // another request has renewed the config
	}

	c.slots <- struct{}{}
	file, err := c.fetchAndValidate(ctx, configURL)
	<-c.slots

	now := time.Now()
	got := &remoteConfig{file: file, at: now, pinned: configURL.pin != "", err: err, tried: now}
	if err != nil && lifecycle.KindOf(err) != lifecycle.NotFound && c.canServeStale(cached) {
		got.file = cached.file
		got.at = cached.at
		c.log.Warn("an old remote config is served", "since", cached.at, "error", err)
	}

	var bytes int64
	if got.file != nil {
		bytes = got.file.size
	}
	c.cache.Put(configURL.raw, got, bytes)
	return got
}

// fetchAndValidate fetches and checks a config. It returns a panic as an error, because hostile
// data must not end the server.
func (c *remoteConfigCache) fetchAndValidate(
	ctx context.Context, configURL remoteConfigURL,
) (f *cachedFile, err error) {
	defer func() {
		if r := recover(); r != nil {
			f, err = nil, configURL.redactAndClassifyError(
				lifecycle.Internal.Errorf("the source or the compiler panicked: %v; report this bug to its author", r))
		}
	}()

	ctx, cancel := context.WithTimeout(ctx, c.limits.RemoteTimeout)
	defer cancel()
	maxBytes := c.limits.RenderBytes
	name, data, err := configURL.source.Fetch(ctx, configURL.url, maxBytes)
	if err != nil {
		return nil, configURL.redactAndClassifyError(err)
	}

	sum := sha256.Sum256(data)
	digest := hex.EncodeToString(sum[:])
	f = &cachedFile{key: configURL.raw, version: digest}
	var isTemplate bool
	f.name, isTemplate = strings.CutSuffix(name, render.Suffix)

	switch {
	case len(data) == 0:
		err = lifecycle.Precondition.Errorf("the file is empty")
	case int64(len(data)) > maxBytes:
		err = lifecycle.Precondition.Errorf(
			"the file exceeds %d bytes: reduce its size (in Go, see Limits.RenderBytes)", maxBytes)
	case configURL.pin != "" && digest != configURL.pin:
		err = lifecycle.Precondition.Errorf("its SHA-256 is %s, which differs from the digest in the URL: "+
			"find out who changed the file, then correct the file or the URL", digest)
	default:
		if err = f.setRawOrParseTemplate(data, isTemplate); err == nil {
			err = c.check(f)
		}
	}
	if err != nil {
		return nil, configURL.redactAndClassifyError(err)
	}
	return f, nil
}

// remoteConfigURL is a parsed URL.
type remoteConfigURL struct {
	source   Source
	raw      string // the original URL, with secrets
	url      string // without the fragment
	redacted string // without possible secrets, for messages
	pin      string // hex, lower case; empty when there is none
	secret   []string
}

// parseConfigURL parses a URL. The errors do not quote the URL, because a malformed URL may have a
// password anywhere.
func (c *remoteConfigCache) parseConfigURL(raw string) (remoteConfigURL, error) {
	bad := func(format string, args ...any) (remoteConfigURL, error) {
		return remoteConfigURL{}, lifecycle.Precondition.Errorf("the URL of a remote config "+format, args...)
	}
	if len(raw) > maxURL {
		return bad("is longer than %d bytes", maxURL)
	}

	bare, fragment, _ := strings.Cut(raw, "#")
	u, err := url.Parse(bare)
	if err != nil || u.Host == "" {
		return bad("is not of the form scheme://host/path")
	}
	source := c.sources[u.Scheme]
	if source == nil {
		return bad("begins with %q, for which no source is configured", u.Scheme+"://")
	}

	configURL := remoteConfigURL{
		source: source, raw: raw, url: bare, redacted: redact.URL(u), secret: redact.SecretsOfURL(raw, u),
	}
	if fragment != "" {
		pin, ok := strings.CutPrefix(strings.ToLower(fragment), "sha256=")
		if _, err := hex.DecodeString(pin); !ok || err != nil || len(pin) != 2*sha256.Size {
			return bad("%s has a fragment that is not sha256= and 64 hexadecimal digits", configURL.redacted)
		}
		configURL.pin = pin
	}
	return configURL, nil
}

// redactAndClassifyError returns an error of a source without the URL's secrets. Kinds that would
// end a boot become Precondition.
func (u remoteConfigURL) redactAndClassifyError(err error) error {
	kind := lifecycle.KindOf(err)
	switch kind {
	case lifecycle.NotFound, lifecycle.Unavailable, lifecycle.Timeout, lifecycle.Internal:
	default:
		kind = lifecycle.Precondition
	}
	return kind.Errorf("the config %s: %w", u.redacted, redact.Error(err, u.secret))
}
