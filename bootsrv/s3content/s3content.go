package s3content

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"path"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/internal/s3client"
)

// Config configures the access to a bucket, and the cache.
type Config struct {
	Endpoint    string                // base URL of the service; empty means AWS in Region
	Region      string                // empty means "us-east-1", which most services accept
	Bucket      string                // required
	Prefix      string                // prepended to all names, without a trailing slash; empty means none
	PathStyle   bool                  // https://endpoint/bucket/key in place of https://bucket.endpoint/key
	PlainHTTP   bool                  // allow an http:// Endpoint, where anyone on the network can alter the files
	Owner       string                // account that must own the bucket (x-amz-expected-bucket-owner); empty means any
	Credentials lifecycle.Credentials // credential "s3": user name is the access key ID, password the secret key

	HTTP    *http.Client  // CA bundle, tracing; nil means a plain client without a proxy. Its Timeout is not used
	Timeout time.Duration // for a request, or a stalled transfer; 0 means 10 s

	CacheTTL   time.Duration // how long the store's responses are cached; 0 means 1 s
	CacheBytes int64         // memory for caching small objects; 0 means 32 MiB
	SpoolDir   string        // directory for the temporary files of Store; empty means [os.TempDir]
}

const (
	maxCachedBytes        = 1 << 20 // bytes; larger objects are not kept in memory
	maxKey                = 1024    // S3's limit for a key, in bytes
	maxConcurrentRequests = 64      // concurrent requests of the cache
	maxAttempts           = 3
)

// content is the Content of [New].
type content struct {
	cfg     Config
	err     error // the problem of a bad cfg; all methods return it
	client  *s3client.Client
	objects *ttlCache[*cachedObject]
	lists   *ttlCache[[]string]
}

var (
	_ bootsrv.Content = (*content)(nil)
	_ bootsrv.Storer  = (*content)(nil)
)

// New returns the content of a bucket, and does no I/O; the first use reports a bad Config as
// Invalid. The content is also a [bootsrv.Storer]. Several processes may share the bucket.
//
// Errors: NotFound for missing objects, invalid names, and names with an element that begins with a
// dot; Invalid for a bad [Config], and for an invalid name in Store; Unavailable for all errors of
// the store, so that booting nodes retry; Timeout; Canceled.
func New(cfg Config) bootsrv.Content {
	cfg.Timeout = cmp.Or(cfg.Timeout, 10*time.Second)
	cfg.CacheTTL = cmp.Or(cfg.CacheTTL, time.Second)
	cfg.CacheBytes = cmp.Or(cfg.CacheBytes, 32<<20)

	client := s3client.Config{
		Endpoint: cfg.Endpoint, Region: cfg.Region, Bucket: cfg.Bucket, Owner: cfg.Owner, PathStyle: cfg.PathStyle,
		PlainHTTP: cfg.PlainHTTP, Credentials: cfg.Credentials, HTTP: clientWithDefaultTransport(cfg.HTTP),
		Timeout:  cfg.Timeout,
		Attempts: maxAttempts, MaxBackoff: time.Second,
	}
	c := &content{cfg: cfg, client: s3client.New(client)}
	if err := cmp.Or(client.Check(), cfg.validate()); err != nil {
		c.err = lifecycle.Invalid.Errorf("s3content.Config: %w", err)
	}

	slots := make(chan struct{}, maxConcurrentRequests)
	c.objects = newTTLCache(cfg, slots, c.fetchObjectIfChanged, func(o *cachedObject) int64 {
		if o == nil {
			return 0
		}
		return int64(len(o.data))
	})
	c.lists = newTTLCache(cfg, slots, c.listObjects, func(names []string) int64 { return int64(32 * len(names)) })
	return c
}

// clientWithDefaultTransport returns a copy of hc whose default transport uses no proxy, and keeps
// enough connections for the cache.
func clientWithDefaultTransport(hc *http.Client) *http.Client {
	own := *cmp.Or(hc, &http.Client{})
	if own.Transport == nil {
		own.Transport = &http.Transport{
			MaxIdleConnsPerHost: maxConcurrentRequests, IdleConnTimeout: time.Minute,
			TLSHandshakeTimeout: 10 * time.Second,
		}
	}
	return &own
}

func (cfg Config) validate() error {
	switch {
	case cfg.Prefix != "" && !isServableName(cfg.Prefix):
		return fmt.Errorf("Prefix %.100q must be a valid name without a trailing slash", cfg.Prefix)
	case cfg.Credentials == nil:
		return errors.New("Credentials are missing")
	case cfg.CacheTTL < 0 || cfg.CacheBytes < 0:
		return errors.New("CacheTTL or CacheBytes is negative")
	}
	return nil
}

// isServableName reports whether a file of this name may be served. Like [bootsrv.Dir], Content
// does not serve names that begin with a dot.
func isServableName(name string) bool {
	return fs.ValidPath(name) && name[0] != '.' && !strings.Contains(name, "/.") && strings.IndexByte(name, 0) < 0
}

// objectKey returns the object's key for a file, and false for an invalid name.
func (c *content) objectKey(name string) (string, bool) {
	if !isServableName(name) {
		return "", false
	}
	key := path.Join(c.cfg.Prefix, name)
	return key, len(key) <= maxKey
}

func fileNotFoundError(name string) error {
	return lifecycle.NotFound.Errorf("there is no file %.200q", name)
}
