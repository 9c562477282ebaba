package bearer

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-jose/go-jose/v4"

	"github.com/ncnkit/lifecycle"
)

const (
	maxKeyAge        = 5 * time.Minute  // how long a revoked key may still be accepted
	minFetchInterval = 10 * time.Second // bounds the requests that forged tokens can cause
	fetchTimeout     = 5 * time.Second
	maxKeySetBytes   = 1 << 20
)

// keyCache caches the issuer's public keys. We do not use go-oidc's key set, because it refetches
// the keys for every token with a bad signature and never drops a revoked key.
type keyCache struct {
	url    string
	client *http.Client
	log    *slog.Logger

	current atomic.Pointer[keySet] // nil before the first successful fetch

	fetching    sync.Mutex
	lastAttempt time.Time
	lastErr     error
}

type keySet struct {
	keys    []jose.JSONWebKey
	fetched time.Time
}

// verifySignatureWithRefresh returns the token's payload if one of the issuer's keys signed it.
func (c *keyCache) verifySignatureWithRefresh(ctx context.Context, token *jose.JSONWebSignature) ([]byte, error) {
	set := c.current.Load()
	if payload, ok := set.verifySignature(token); ok && time.Since(set.fetched) <= maxKeyAge {
		return payload, nil
	}

	// The issuer may have a new key, or may have withdrawn this one.
	c.fetching.Lock()
	c.refreshKeysUnlessRecent(ctx)
	isUnreachable := c.lastErr != nil
	c.fetching.Unlock()

	if payload, ok := c.current.Load().verifySignature(token); ok {
		return payload, nil
	}
	if isUnreachable {
		return nil, lifecycle.Unavailable.Errorf(
			"the issuer's keys cannot be fetched to check the token; try again later")
	}
	return nil, lifecycle.Unauthenticated.Errorf("the bearer token is not signed by any of the issuer's keys")
}

func (s *keySet) verifySignature(token *jose.JSONWebSignature) (payload []byte, ok bool) {
	if s == nil {
		return nil, false
	}

	id := token.Signatures[0].Header.KeyID // the compact form has one signature
	for _, key := range s.keys {
		if id != "" && id != key.KeyID {
			continue
		}
		if payload, err := token.Verify(key); err == nil {
			return payload, true
		}
	}
	return nil, false
}

// refreshKeysUnlessRecent fetches the keys, unless the last attempt is recent. The caller holds
// c.fetching.
func (c *keyCache) refreshKeysUnlessRecent(ctx context.Context) {
	if time.Since(c.lastAttempt) < minFetchInterval {
		return
	}

	// The result is shared, so a client that disconnects must not cancel the fetch.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), fetchTimeout)
	defer cancel()
	keys, err := c.fetchKeys(ctx)
	c.lastAttempt = time.Now()
	c.lastErr = err
	if err != nil {
		c.log.ErrorContext(ctx, "the issuer's keys cannot be fetched", "error", err)
		return
	}
	c.current.Store(&keySet{keys, c.lastAttempt})
}

func checkRedirectIsEncrypted(next *http.Request, earlier []*http.Request) error {
	const maxRedirects = 10 // as in net/http
	if next.URL.Scheme != "https" || len(earlier) >= maxRedirects {
		return errors.New("the redirect is unencrypted or endless")
	}
	return nil
}

func (c *keyCache) fetchKeys(ctx context.Context) (keys []jose.JSONWebKey, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, c.url, nil)
	if err != nil {
		return nil, err
	}
	client := *c.client
	if req.URL.Scheme == "https" && client.CheckRedirect == nil {
		client.CheckRedirect = checkRedirectIsEncrypted
	}
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s returned %s", c.url, resp.Status)
	}

	var set struct{ Keys []json.RawMessage }
	if err := json.NewDecoder(io.LimitReader(resp.Body, maxKeySetBytes)).Decode(&set); err != nil {
		return nil, fmt.Errorf("%s returned no key set: %w", c.url, err)
	}
	if set.Keys == nil {
		return nil, errors.New(c.url + " returned no key set")
	}

	for _, text := range set.Keys {
		var key jose.JSONWebKey // RFC 7517, section 5: keys of unknown types are ignored
		if json.Unmarshal(text, &key) == nil && key.IsPublic() && key.Use != "enc" {
			keys = append(keys, key)
		}
	}
	return keys, nil
}
