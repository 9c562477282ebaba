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
	Endpoint  string // base URL of the service, such as "https://rgw-vip.nmn"; default: AWS in Region
	Region    string // default: "us-east-1", which most services accept
	Bucket    string
	Prefix    string // prepended to all keys, without a trailing slash; counts toward the key length; default: none
	PathStyle bool   // use https://endpoint/bucket/key instead of https://bucket.endpoint/key
	PlainHTTP bool   // allow an http:// Endpoint, over which archives can be read in transit
	Owner     string // account that must own the bucket (x-amz-expected-bucket-owner); default: any

	// Set exactly one of Credentials and WebIdentity.
	Credentials lifecycle.Credentials // credential "s3": user name is the access key ID, password the secret key
	WebIdentity *WebIdentity

	HTTP *http.Client // for CA bundle, proxy and tracing; its own Timeout is ignored; default: a plain client
	// Timeout limits a request that makes no progress. Completing a multipart upload may take ten
	// times as long. Default: 1 min.
	Timeout time.Duration

	PartSize      int64 // bytes, 5 MiB to 1 GiB; an object has at most 10,000 parts; default: 27 MiB
	Concurrency   int   // parallel part uploads, 1 to 64; a Put needs PartSize x (Concurrency + 1) bytes; default: 1
	MaxObjectSize int64 // maximum object size in bytes; default: PartSize x 10,000
}

// WebIdentity exchanges a token of the site's identity provider for credentials
// (AssumeRoleWithWebIdentity of AWS STS, of Ceph RGW and of MinIO).
type WebIdentity struct {
	Tokens      lifecycle.TokenSource
	RoleARN     string
	SessionName string // session name in the store's logs; default: "lifecycle"
	Endpoint    string // STS endpoint; default: Config.Endpoint, or AWS in Region
}

func (web WebIdentity) isComplete() bool { return web.Tokens != nil && web.RoleARN != "" }

const (
	minPartSize, maxPartSize = 5 << 20, 1 << 30 // bytes; the lower limit is that of S3
	maxParts                 = 10_000           // the limit of S3
	maxKeyLen                = 1024             // bytes; the limit of S3
)

// defaultPartSize is the smallest number of whole MiB at which the largest backup fits in maxParts.
const defaultPartSize = (backup.MaxArchiveBytes/maxParts>>20 + 1) << 20

// Store is a [backup.Store] in a bucket. It is safe for concurrent use, even by several
// processes.
//
// Requests are retried a few times before they fail. Errors:
//
//   - Invalid: a bad [Config], a key that [backup.CheckKey] refuses, a missing bucket, or a request
//     that the server does not support.
//   - Unauthenticated, after a retry with new credentials; Denied; NotFound.
//   - Conflict: the key exists.
//   - Precondition: the bucket is public, or the object is larger than [Config] allows.
//   - Unavailable: the server is unreachable, fails, is full, or sends an invalid response.
//   - Unknown: the object may have been stored, and the check failed.
//   - Canceled or Timeout: the context ended.
type Store struct {
	cfg    Config
	err    error // error in cfg, returned by every call
	client *s3client.Client
	alloc  func(int64) []byte

	checked struct { // when each top-level directory was last found private
		sync.Mutex
		at map[string]time.Time
	}
}

var _ backup.Store = (*Store)(nil)

// New returns a store, and does no I/O. With an invalid Config, every call returns Invalid.
func New(cfg Config) *Store {
	cfg.Timeout = cmp.Or(cfg.Timeout, time.Minute)
	cfg.PartSize = cmp.Or(cfg.PartSize, defaultPartSize)
	cfg.Concurrency = cmp.Or(cfg.Concurrency, 1)
	cfg.MaxObjectSize = cmp.Or(cfg.MaxObjectSize, cfg.PartSize*maxParts)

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

// validate checks cfg. Its errors quote no URLs, which may contain passwords.
func (cfg Config) validate() error {
	switch {
	case cfg.Prefix != "" && backup.CheckKey(cfg.Prefix) != nil:
		return fmt.Errorf(
			"Prefix %.100q is not a valid key prefix: expected parts of letters, digits, '.', '_', '-' between slashes",
			cfg.Prefix)
	case (cfg.Credentials == nil) == (cfg.WebIdentity == nil):
		return fmt.Errorf("set either Credentials or WebIdentity, not both")
	case cfg.WebIdentity != nil && !cfg.WebIdentity.isComplete():
		return fmt.Errorf("WebIdentity is missing Tokens or RoleARN")
	case cfg.PartSize < minPartSize || cfg.PartSize > maxPartSize:
		return fmt.Errorf("PartSize is %d: must be %d to %d bytes", cfg.PartSize, minPartSize, maxPartSize)
	case cfg.Concurrency < 1 || cfg.Concurrency > 64:
		return fmt.Errorf("Concurrency is %d: must be 1 to 64", cfg.Concurrency)
	case cfg.MaxObjectSize < 0 || cfg.MaxObjectSize > cfg.PartSize*maxParts:
		return fmt.Errorf("MaxObjectSize is %d: must be 0 to %d parts of %d bytes; raise PartSize", cfg.MaxObjectSize,
			maxParts, cfg.PartSize)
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

	fullKey := s.addKeyPrefix(key)
	if len(fullKey) > maxKeyLen {
		return "", lifecycle.Invalid.Errorf("%.100q and the prefix %s are longer than %d bytes together",
			key, s.cfg.Prefix, maxKeyLen)
	}
	return fullKey, nil
}

// addKeyPrefix adds Config.Prefix to the beginning of a key.
func (s *Store) addKeyPrefix(key string) string {
	if s.cfg.Prefix == "" {
		return key
	}
	return s.cfg.Prefix + "/" + key
}

// stripKeyPrefix removes Config.Prefix from a full key.
func (s *Store) stripKeyPrefix(fullKey string) (string, bool) {
	key, ok := fullKey, true
	if s.cfg.Prefix != "" {
		key, ok = strings.CutPrefix(fullKey, s.cfg.Prefix+"/")
	}
	return key, ok && backup.CheckKey(key) == nil
}

// newCleanupContext returns a context for cleaning up after ctx has ended.
func newCleanupContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), 30*time.Second)
}

// Sealer returns nil. To encrypt archives, see package agecrypt.
func (*Store) Sealer() backup.Sealer { return nil }
