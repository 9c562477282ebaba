package s3store

import (
	"bytes"
	"context"
	"crypto/md5"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"io"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/s3client"
)

// Put stores the data of r under key, in one request if it fits into one part, and otherwise as a
// multipart upload. An existing key is refused before anything is read, and again by the server
// when the object is complete. On a server that ignores If-None-Match, two simultaneous Puts of one
// key may both succeed; then the later object stays.
//
// A public bucket is refused before anything is read from r: see the package documentation. Failed
// and canceled uploads are aborted. Uploads left by killed processes are removed by a later Put
// once they are a day old.
func (s *Store) Put(ctx context.Context, key string, r io.Reader) error {
	return lifecycle.Wrap(s.putObject(ctx, key, r), "")
}

func (s *Store) putObject(ctx context.Context, key string, r io.Reader) error {
	fullKey, err := s.validatedFullKey(key)
	if err != nil {
		return err
	}
	if r == nil {
		return lifecycle.Invalid.Errorf("the reader for %s is nil", key)
	}
	if err := ctx.Err(); err != nil {
		return newNotStoredError(err)
	}

	if err := s.checkPrivateAndSweepUploads(ctx, key); err != nil {
		return err
	}
	if err := s.checkKeyUnused(ctx, fullKey); err != nil {
		return err
	}

	parts := newPartReader(r, s)
	first, err := parts.nextPart(ctx)
	if err != nil {
		return err
	}
	if first.last {
		return s.putSinglePart(ctx, fullKey, first.data)
	}
	return s.putMultipart(ctx, fullKey, first, parts)
}

func newKeyExistsError(fullKey string) error {
	return lifecycle.Conflict.Errorf("the object %s exists, and objects are never replaced: use another key", fullKey)
}

// putIDMetadataKey is the metadata that identifies the Put that wrote an object.
const putIDMetadataKey = "lifecycle-put"

// readPutID returns the ID of the Put that wrote an object, or a NotFound error.
func (s *Store) readPutID(ctx context.Context, fullKey string) (string, error) {
	out, err := s3client.CallWithKeyRefresh(ctx, s.client, func(ctx context.Context) (*s3.HeadObjectOutput, error) {
		return s.client.HeadObject(ctx, &s3.HeadObjectInput{Bucket: &s.cfg.Bucket, Key: &fullKey})
	})
	if err != nil {
		return "", err
	}
	return out.Metadata[putIDMetadataKey], nil
}

// checkKeyUnused returns an error if the object exists, before any data is read. If these
// credentials may write but not read, it returns nil, and the server decides later.
func (s *Store) checkKeyUnused(ctx context.Context, fullKey string) error {
	_, err := s.readPutID(ctx, fullKey)
	switch {
	case err == nil:
		return newKeyExistsError(fullKey)
	case errors.Is(err, lifecycle.NotFound) || errors.Is(err, lifecycle.Denied):
		return nil
	}
	return err
}

func (s *Store) putSinglePart(ctx context.Context, fullKey string, data []byte) error {
	putID := rand.Text()
	err := s.putIfAbsent(ctx, fullKey, data, putID)
	if err == nil {
		return nil
	}
	return s.checkStoredDespiteError(ctx, fullKey, putID, err)
}

// putIfAbsent stores an object in one request, unless the key exists.
func (s *Store) putIfAbsent(ctx context.Context, fullKey string, data []byte, putID string) error {
	return withIfNoneMatchFallback(func(ifNoneMatch *string) error {
		_, err := s3client.CallWithKeyRefresh(ctx, s.client, func(ctx context.Context) (*s3.PutObjectOutput, error) {
			return s.client.PutObject(ctx, &s3.PutObjectInput{
				Bucket:        &s.cfg.Bucket,
				Key:           &fullKey,
				Body:          bytes.NewReader(data),
				ContentMD5:    s.optionalContentMD5(data),
				ContentLength: aws.Int64(int64(len(data))),
				ContentType:   aws.String(contentType),
				IfNoneMatch:   ifNoneMatch,
				Metadata:      map[string]string{putIDMetadataKey: putID},
			}, s3client.RetryShortBody)
		})
		return err
	})
}

const contentType = "application/octet-stream"

// optionalContentMD5 returns the Content-MD5 of a body (RFC 1864), which every server supports and
// which detects accidental damage. Over plain HTTP, the signature covers the body's SHA-256
// already.
func (s *Store) optionalContentMD5(data []byte) *string {
	if strings.HasPrefix(s.cfg.Endpoint, "http://") {
		return nil
	}
	return contentMD5(data)
}

func contentMD5(data []byte) *string {
	sum := md5.Sum(data)
	return aws.String(base64.StdEncoding.EncodeToString(sum[:]))
}

// withIfNoneMatchFallback makes a request with If-None-Match, and repeats it without if the server
// refuses the header. The result is not remembered, because a server may support the header for
// objects but not for uploads.
func withIfNoneMatchFallback(request func(ifNoneMatch *string) error) error {
	err := request(aws.String("*"))
	if s3client.ErrorCode(err) == "NotImplemented" {
		err = request(nil)
	}
	return err
}

// checkStoredDespiteError finds out whether an object was stored although the request failed. The
// response may have been lost, and a retry refused because the object existed by then.
// It reads the object's put ID, and does not send the object again.
func (s *Store) checkStoredDespiteError(ctx context.Context, fullKey, putID string, err error) error {
	switch lifecycle.KindOf(err) {
	case lifecycle.Invalid, lifecycle.Unauthenticated, lifecycle.Denied, lifecycle.NotFound:
		return err // the server rejected the request before storing anything
	}

	ctx, cancel := newCleanupContext(ctx)
	defer cancel()
	storedID, readErr := s.readPutID(ctx, fullKey)
	switch {
	case readErr == nil && storedID == putID:
		return nil
	case readErr == nil:
		return newKeyExistsError(fullKey)
	case errors.Is(readErr, lifecycle.NotFound):
		return err
	case errors.Is(readErr, lifecycle.Denied) && errors.Is(err, lifecycle.Conflict):
		return err // with write-only credentials, the server decides
	}
	return lifecycle.Unknown.Errorf("the object %s may have been stored: %w; and checking failed: %v; "+
		"check again when the store responds", fullKey, err, readErr)
}
