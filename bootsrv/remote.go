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
	err      error       // of the last fetch
	tried    time.Time   // end of the last fetch
	renewing atomic.Bool // a fetch runs in the background
}

// newRemoteCache returns a remote whose cache has room for at least the largest config. l must have
// its defaults set.
func newRemoteCache(
	sources map[string]Source, l Limits, check func(*cachedFile) error, log *slog.Logger,
) *remoteConfigCache {
	return &remoteConfigCache{
		sources: sources, limits: l, check: check, log: log,
		cache: cache.NewLRU[string, *remoteConfig](max(l.CacheBytes/4, l.RenderBytes+cache.ItemOverhead)),
		slots: make(chan struct{}, maxRemoteFetches),
	}
}

// getOrFetch returns a config, and a note if the config is outdated because its source fails.
//
// Errors: NotFound when the source has no such config; Unavailable, Timeout, Canceled; Precondition
// for problems that an administrator must solve (a malformed URL, a denied host, a wrong digest),
// so that a booting node retries and does not give up.
func (c *remoteConfigCache) getOrFetch(ctx context.Context, raw string) (f *cachedFile, note string, err error) {
	have := c.cache.Get(raw)
	if have == nil {
		have = &remoteConfig{}
	}
	err = have.err
	if c.needsRefresh(have) {
		have, err = c.refreshConfig(ctx, raw, have)
	}
	switch {
	case err == nil:
		return have.file, "", nil
	case !c.canServeStale(have):
		return nil, "", err
	}
	return have.file, fmt.Sprintf("a config %s old is served: %v", time.Since(have.at).Round(time.Second), err), nil
}

// needsRefresh reports whether to fetch the config again.
func (c *remoteConfigCache) needsRefresh(have *remoteConfig) bool {
	if have.err != nil {
		return time.Since(have.tried) >= remoteRetryDelay
	}
	return !have.pinned && time.Since(have.at) >= c.limits.RemoteTTL
}

// canServeStale reports whether the cached config may be used while its source fails.
func (c *remoteConfigCache) canServeStale(have *remoteConfig) bool {
	return have.file != nil && time.Since(have.at) < c.limits.RemoteMaxStale
}

// refreshConfig fetches a config, or joins a running fetch, and returns the new state. If the old
// config can be used, refreshConfig waits only for a short time. If the last fetch failed too,
// refreshConfig fetches in the background and returns at once, because the source may hang.
func (c *remoteConfigCache) refreshConfig(ctx context.Context, raw string, have *remoteConfig) (*remoteConfig, error) {
	t, err := c.parseConfigURL(raw)
	if err != nil {
		return have, err
	}
	fetch := func(ctx context.Context) (*remoteConfig, error) { return c.fetchAndCache(ctx, t, have), nil }
	patience := 2 * c.limits.RemoteTimeout // includes the wait for a free slot
	if c.canServeStale(have) {
		patience = revalidateTimeout
		if have.err != nil {
			if have.renewing.CompareAndSwap(false, true) {
				go func() { _, _ = c.flights.Do(context.WithoutCancel(ctx), raw, fetch) }()
			}
			return have, have.err
		}
	}
	wait, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	got, err := c.flights.Do(wait, raw, fetch)
	if err != nil {
		return have, lifecycle.KindOf(err).Errorf("a remote config did not arrive within %s: check its source: %w",
			patience, err)
	}
	return got, got.err
}

// fetchAndCache waits for a free slot, fetches the config, and caches the result.
func (c *remoteConfigCache) fetchAndCache(ctx context.Context, t remoteConfigURL, have *remoteConfig) *remoteConfig {
	if now := c.cache.Get(t.raw); now != nil && now != have {
		return now // another request has renewed the config
	}
	c.slots <- struct{}{}
	file, err := c.fetchAndValidate(ctx, t)
	<-c.slots
	now := time.Now()
	got := &remoteConfig{file: file, at: now, pinned: t.pin != "", err: err, tried: now}
	if err != nil && lifecycle.KindOf(err) != lifecycle.NotFound && c.canServeStale(have) {
		got.file, got.at = have.file, have.at
		c.log.Warn("an old remote config is served", "since", have.at, "error", err)
	}
	var bytes int64
	if got.file != nil {
		bytes = got.file.size
	}
	c.cache.Put(t.raw, got, bytes)
	return got
}

// fetchAndValidate fetches and checks a config. fetchAndValidate returns a panic as an error,
// because hostile data must not end the server.
func (c *remoteConfigCache) fetchAndValidate(ctx context.Context, t remoteConfigURL) (f *cachedFile, err error) {
	defer func() {
		if r := recover(); r != nil {
			f, err = nil, t.redactAndClassifyError(
				lifecycle.Internal.Errorf("the source or the compiler panicked: %v; report this bug to its author", r))
		}
	}()
	ctx, cancel := context.WithTimeout(ctx, c.limits.RemoteTimeout)
	defer cancel()
	most := c.limits.RenderBytes
	name, data, err := t.source.Fetch(ctx, t.url, most)
	if err != nil {
		return nil, t.redactAndClassifyError(err)
	}
	sum := sha256.Sum256(data)
	digest := hex.EncodeToString(sum[:])
	f = &cachedFile{key: t.raw, version: digest}
	var isTemplate bool
	f.name, isTemplate = strings.CutSuffix(name, render.Suffix)
	switch {
	case len(data) == 0:
		err = lifecycle.Precondition.Errorf("the file is empty")
	case int64(len(data)) > most:
		err = lifecycle.Precondition.Errorf(
			"the file exceeds %d bytes: reduce its size or raise Limits.RenderBytes", most)
	case t.pin != "" && digest != t.pin:
		err = lifecycle.Precondition.Errorf("its SHA-256 is %s, which differs from the digest in the URL: "+
			"find out who changed the file, then correct the file or the URL", digest)
	default:
		if err = f.setRawOrParseTemplate(data, isTemplate); err == nil {
			err = c.check(f)
		}
	}
	if err != nil {
		return nil, t.redactAndClassifyError(err)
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
	t := remoteConfigURL{
		source: source, raw: raw, url: bare, redacted: redact.URL(u), secret: redact.SecretsOfURL(raw, u),
	}
	if fragment != "" {
		pin, ok := strings.CutPrefix(strings.ToLower(fragment), "sha256=")
		if _, err := hex.DecodeString(pin); !ok || err != nil || len(pin) != 2*sha256.Size {
			return bad("%s has a fragment that is not sha256= and 64 hexadecimal digits", t.redacted)
		}
		t.pin = pin
	}
	return t, nil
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
