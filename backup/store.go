package backup

import (
	"context"
	"io"
	"regexp"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
)

// defaultMaxBytes is the default of [Limits].MaxBytes, which counts tar's headers and padding.
const defaultMaxBytes = 256 << 30

// MaxArchiveBytes is the size of the largest object that a [Store] must accept under the default
// [Limits]. Incompressible data grows by less than 0.1% when it is compressed and encrypted.
const MaxArchiveBytes int64 = defaultMaxBytes + defaultMaxBytes/1000

// Store stores objects under slash-separated keys. Put, Get and Delete return Invalid for a key
// that [CheckKey] refuses. Implementations are safe for concurrent use, and pass backuptest.Run.
//
// Store may gain methods before v1: see "Compatibility" in docs/limits.md.
type Store interface {
	// Put stores the data of r under key, atomically: if reading r fails, no object is created. An
	// existing key is a Conflict error, and its object is unchanged.
	Put(ctx context.Context, key string, r io.Reader) error
	// Get opens an object, or returns a NotFound error.
	Get(ctx context.Context, key string) (io.ReadCloser, error)
	// List returns the objects whose keys start with prefix, in key order.
	List(ctx context.Context, prefix string) ([]Object, error)
	// Delete removes an object. A missing object is not an error.
	Delete(ctx context.Context, key string) error
	// Sealer returns the encryption of the store's archives, or nil if they are not encrypted. A
	// store that looks up its key may return nil until Get has been called.
	Sealer() Sealer
}

// Object is an entry of a listing.
type Object struct {
	Key      string
	Size     int64     // bytes
	Modified time.Time // by the store's clock
	// InBucket is set by package s3store. No file permissions protect such an object, so package
	// ncn refuses to put a node's secrets there unencrypted.
	InBucket bool
}

const maxKeyLen = 1024 // bytes; the limit of S3

var keyPartPattern = regexp.MustCompile(`^[A-Za-z0-9_-][A-Za-z0-9._-]{0,199}$`)

// CheckKey returns an Invalid error for a key that some stores do not support. A valid key is at
// most 1024 bytes long. Each of its slash-separated parts consists of 1 to 200 letters, digits,
// ".", "_" and "-", and does not begin with a dot.
func CheckKey(key string) error {
	bad := len(key) > maxKeyLen
	for part := range strings.SplitSeq(key, "/") {
		bad = bad || !keyPartPattern.MatchString(part)
	}
	if bad {
		return lifecycle.Invalid.Errorf(
			"%.100q is not a key: expected parts of letters, digits, '.', '_', '-' between slashes, "+
				"none beginning with a dot",
			key,
		)
	}
	return nil
}
