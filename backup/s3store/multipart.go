package s3store

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"slices"
	"sync"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/s3client"
)

// multipartUpload is a running multipart upload.
type multipartUpload struct {
	store   *Store
	fullKey string
	putID   string
	id      string
	parts   *partReader

	mu   sync.Mutex
	done []types.CompletedPart
}

// putMultipart stores an object of several parts. The first part was read already.
func (s *Store) putMultipart(ctx context.Context, fullKey string, first part, parts *partReader) error {
	u := &multipartUpload{store: s, fullKey: fullKey, putID: rand.Text(), parts: parts}
	if err := u.createUpload(ctx); err != nil {
		return err
	}
	if err := u.sendParts(ctx, first); err != nil {
		return u.abortAfterError(ctx, err)
	}
	return u.completeUpload(ctx)
}

func (u *multipartUpload) createUpload(ctx context.Context) error {
	out, err := s3client.CallWithKeyRefresh(ctx, u.store.client,
		func(ctx context.Context) (*s3.CreateMultipartUploadOutput, error) {
			return u.store.client.CreateMultipartUpload(ctx, &s3.CreateMultipartUploadInput{
				Bucket: &u.store.cfg.Bucket, Key: &u.fullKey, ContentType: aws.String(contentType),
				Metadata: map[string]string{putIDMetadataKey: u.putID},
			})
		})
	if err != nil {
		return err
	}

	u.id = aws.ToString(out.UploadId)
	if u.id == "" {
		return lifecycle.Unavailable.Errorf(
			"the store began an upload without an ID: check that Config.Endpoint is an S3 server")
	}
	return nil
}

// sendParts reads the parts and uploads several at once. When it returns, all uploads have ended.
func (u *multipartUpload) sendParts(ctx context.Context, p part) error {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var wg sync.WaitGroup
	defer wg.Wait() // before stop

	for {
		current := p
		wg.Go(func() {
			defer u.parts.releaseBuffer(current)
			if err := u.sendPart(ctx, current); err != nil {
				stop(err)
			}
		})
		if current.last {
			wg.Wait()
			return context.Cause(ctx)
		}

		var err error
		if p, err = u.parts.nextPart(ctx); err != nil {
			stop(err)
			return err
		}
	}
}

func (u *multipartUpload) sendPart(ctx context.Context, p part) error {
	md5 := u.store.optionalContentMD5(p.data)
	upload := func(ctx context.Context) (*s3.UploadPartOutput, error) {
		return u.store.client.UploadPart(ctx, &s3.UploadPartInput{
			Bucket: &u.store.cfg.Bucket, Key: &u.fullKey, UploadId: &u.id, PartNumber: &p.number,
			Body: bytes.NewReader(p.data), ContentLength: aws.Int64(int64(len(p.data))), ContentMD5: md5,
		}, s3client.RetryShortBody)
	}

	out, err := s3client.CallWithKeyRefresh(ctx, u.store.client, upload)
	if err != nil {
		return err
	}
	if aws.ToString(out.ETag) == "" {
		return lifecycle.Unavailable.Errorf(
			"the store accepted part %d of %s without an ETag: check for a proxy in between", p.number, u.fullKey)
	}

	u.mu.Lock()
	defer u.mu.Unlock()
	u.done = append(u.done, types.CompletedPart{ETag: out.ETag, PartNumber: aws.Int32(p.number)})
	return nil
}

// completeUpload assembles the parts into an object, unless the key exists.
func (u *multipartUpload) completeUpload(ctx context.Context) error {
	slices.SortFunc(u.done, func(a, b types.CompletedPart) int { return cmp.Compare(*a.PartNumber, *b.PartNumber) })
	err := withIfNoneMatchFallback(func(ifNoneMatch *string) error {
		_, err := s3client.CallWithKeyRefresh(ctx, u.store.client,
			func(ctx context.Context) (*s3.CompleteMultipartUploadOutput, error) {
				return u.store.client.CompleteMultipartUpload(ctx, &s3.CompleteMultipartUploadInput{
					Bucket: &u.store.cfg.Bucket, Key: &u.fullKey, UploadId: &u.id, IfNoneMatch: ifNoneMatch,
					MultipartUpload: &types.CompletedMultipartUpload{Parts: u.done},
				})
			})
		return err
	})
	if err == nil {
		return nil
	}

	// Abort the upload first, so that the result of the check is final.
	err = u.abortAfterError(ctx, err)
	return u.store.checkStoredDespiteError(ctx, u.fullKey, u.putID, err)
}

// abortAfterError aborts the upload, and returns err, extended by a failure to abort.
func (u *multipartUpload) abortAfterError(ctx context.Context, err error) error {
	ctx, cancel := newCleanupContext(ctx)
	defer cancel()
	if abortErr := u.store.abortUpload(ctx, u.fullKey, u.id); abortErr != nil {
		return lifecycle.KindOf(err).Errorf("%w; the upload could not be aborted either: %v; "+
			"its parts take space until a rule of the bucket, or an upload after a day, removes them", err,
			abortErr)
	}
	return err
}

// abortUpload removes an upload and its parts. A missing upload is no error.
func (s *Store) abortUpload(ctx context.Context, fullKey, id string) error {
	_, err := s3client.CallWithKeyRefresh(ctx, s.client,
		func(ctx context.Context) (*s3.AbortMultipartUploadOutput, error) {
			return s.client.AbortMultipartUpload(ctx,
				&s3.AbortMultipartUploadInput{Bucket: &s.cfg.Bucket, Key: &fullKey, UploadId: &id})
		})
	if s3client.ErrorCode(err) == "NoSuchUpload" || lifecycle.KindOf(err) == lifecycle.NotFound {
		return nil
	}
	return err
}
