package s3store

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/internal/s3client"
)

// Config configures a [Store].
type Config struct {
	Endpoint  string // base URL of the service: "https://rgw-vip.nmn"; empty means that of AWS in Region
	Region    string // as the service names it; empty means "us-east-1", which most services accept
	Bucket    string
	Prefix    string // of all keys, without a slash at the end, which may be that much shorter then; empty means none
	PathStyle bool   // https://endpoint/bucket/key in place of https://bucket.endpoint/key
	PlainHTTP bool   // permit an Endpoint with http://, over which archives can be read on the way
	Owner     string // account that must own the bucket (x-amz-expected-bucket-owner); empty means any

	// Set exactly one of Credentials and WebIdentity.
	Credentials lifecycle.Credentials // credential "s3": user name is the access key ID, password the secret key
	WebIdentity *WebIdentity

	HTTP    *http.Client  // CA bundle, proxy, tracing; nil means a plain client. Its Timeout is not used: see Timeout
	Timeout time.Duration // limit for a request without progress; the last request of a multipart upload has ten times as long; default: 1 min

	PartSize    int64 // bytes, 5 MiB to 1 GiB; 0 means 8 MiB. 10,000 parts make the largest object
	Concurrency int   // parts under way at once, 1 to 64; 0 means 2. A Put takes PartSize x (Concurrency + 1) bytes of memory
	MaxObject   int64 // bytes that an object may have; 0 means PartSize x 10,000
}

// WebIdentity exchanges a token of the site's identity provider for credentials (AssumeRoleWithWebIdentity of AWS STS, of Ceph
// RGW and of MinIO).
type WebIdentity struct {
	Tokens   lifecycle.TokenSource
	RoleARN  string
	Session  string // names the session in the store's logs; empty means "lifecycle"
	Endpoint string // of STS; empty means Config.Endpoint, or that of AWS in Region
}

const (
	minPartSize, maxPartSize = 5 << 20, 1 << 30 // bytes; the lower limit is that of S3
	maxParts                 = 10_000           // of S3
	maxKeyLen                = 1024             // bytes; of S3
)

// Store is a [backup.Store] in a bucket, safe for concurrent use, by several processes too.
//
// Errors have these kinds: Invalid for an invalid [Config], for a key that [backup.CheckKey] refuses, for a missing bucket, and
// for requests that the server does not support; Unauthenticated, after a retry with new credentials; Denied; NotFound; Conflict
// for a key that exists; Precondition for a public bucket and for an object larger than [Config] allows; Unavailable when the
// server cannot be reached, fails, is full, or sends an invalid answer; Unknown when an object may have been stored and checking
// failed; Canceled or Timeout when the context ended. Requests are retried a few times before they fail. The server's error is a
// [ServerError] in the chain.
type Store struct {
	cfg    Config
	err    error // error in cfg, returned by every call
	client *s3client.Client
	alloc  func(int64) []byte

	checked struct { // when each top-level folder was last found private
		sync.Mutex
		at map[string]time.Time
	}
}

var _ backup.Store = (*Store)(nil)

// New returns a store, and does no I/O. With an invalid Config, every call returns Invalid.
func New(cfg Config) *Store {
	cfg.Timeout = cmp.Or(cfg.Timeout, time.Minute)
	cfg.PartSize = cmp.Or(cfg.PartSize, 8<<20)
	cfg.Concurrency = cmp.Or(cfg.Concurrency, 2)
	cfg.MaxObject = cmp.Or(cfg.MaxObject, cfg.PartSize*maxParts)
	client := s3client.Config{
		Endpoint: cfg.Endpoint, Region: cfg.Region, Bucket: cfg.Bucket, Owner: cfg.Owner, PathStyle: cfg.PathStyle,
		PlainHTTP: cfg.PlainHTTP, Credentials: cfg.Credentials, HTTP: cfg.HTTP, Timeout: cfg.Timeout,
		Attempts: 4, MaxBackoff: 5 * time.Second, // all bodies are in memory, so each request can be repeated
	}
	s := &Store{cfg: cfg, client: s3client.New(client), alloc: func(n int64) []byte { return make([]byte, n) }}
	s.checked.at = map[string]time.Time{}
	if err := cmp.Or(client.Check(), cfg.validate()); err != nil {
		s.err = lifecycle.Invalid.Errorf("s3store.Config: %w", err)
	}
	if cfg.WebIdentity != nil {
		s.client.FetchKeys = cfg.newWebIdentityProvider(s.client.Options())
	}
	return s
}

// ServerError is an error answer of the server, with the fields Status (of HTTP), Code (such as
// "AccessDenied"), Message (the server's words, without secrets) and RequestID.
type ServerError = s3client.ServerError

// validate returns errors without URLs, which may contain passwords.
func (cfg Config) validate() error {
	switch {
	case cfg.Prefix != "" && backup.CheckKey(cfg.Prefix) != nil:
		return fmt.Errorf("Prefix %.100q is not the beginning of a key: want parts of letters, digits, '.', '_', '-' between slashes",
			cfg.Prefix)
	case (cfg.Credentials == nil) == (cfg.WebIdentity == nil):
		return fmt.Errorf("set either Credentials or WebIdentity, not both")
	case cfg.WebIdentity != nil && (cfg.WebIdentity.Tokens == nil || cfg.WebIdentity.RoleARN == ""):
		return fmt.Errorf("WebIdentity lacks Tokens or RoleARN")
	case cfg.PartSize < minPartSize || cfg.PartSize > maxPartSize:
		return fmt.Errorf("PartSize is %d: want %d to %d bytes", cfg.PartSize, minPartSize, maxPartSize)
	case cfg.Concurrency < 1 || cfg.Concurrency > 64:
		return fmt.Errorf("Concurrency is %d: want 1 to 64", cfg.Concurrency)
	case cfg.MaxObject < 0 || cfg.MaxObject > cfg.PartSize*maxParts:
		return fmt.Errorf("MaxObject is %d: %d parts of %d bytes are less; raise PartSize", cfg.MaxObject, maxParts, cfg.PartSize)
	case cfg.WebIdentity != nil:
		return s3client.CheckURL("WebIdentity.Endpoint", cfg.WebIdentity.Endpoint, cfg.PlainHTTP)
	}
	return nil
}

// validatedFullKey returns the full key of an object in the bucket.
func (s *Store) validatedFullKey(key string) (string, error) {
	if s.err != nil {
		return "", s.err
	}
	if err := backup.CheckKey(key); err != nil {
		return "", err
	}
	full := s.addPrefix(key)
	if len(full) > maxKeyLen {
		return "", lifecycle.Errorf(lifecycle.Invalid, "", "", "%.100q and the prefix %s are longer than %d bytes together",
			key, s.cfg.Prefix, maxKeyLen)
	}
	return full, nil
}

// addPrefix adds Config.Prefix to the beginning of a key.
func (s *Store) addPrefix(key string) string {
	if s.cfg.Prefix == "" {
		return key
	}
	return s.cfg.Prefix + "/" + key
}

// stripPrefix removes Config.Prefix from a full key.
func (s *Store) stripPrefix(full string) (string, bool) {
	key, ok := full, true
	if s.cfg.Prefix != "" {
		key, ok = strings.CutPrefix(full, s.cfg.Prefix+"/")
	}
	return key, ok && backup.CheckKey(key) == nil
}

// newCleanupContext returns a context for cleaning up after ctx has ended.
func newCleanupContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), 30*time.Second)
}
