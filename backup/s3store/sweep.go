package s3store

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awsmiddleware "github.com/aws/aws-sdk-go-v2/aws/middleware"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/s3client"
)

// defaultSweepPrefix is the prefix under which uploads are aborted if Config.Prefix is empty,
// because other programs may use the bucket.
const defaultSweepPrefix = "ncn-backups"

// abandonedAge is the age at which Put treats an upload as abandoned by a killed process.
const abandonedAge = 24 * time.Hour

// abortStaleUploads aborts multipart uploads of killed processes, and returns their number. It
// aborts uploads that began more than olderThan ago, by the server's clock. Only uploads under
// Config.Prefix are aborted, or under "ncn-backups/" if the prefix is empty.
//
// On MinIO, it finds no uploads, because MinIO lists uploads only by their exact key. MinIO removes
// old uploads itself.
func (s *Store) abortStaleUploads(ctx context.Context, olderThan time.Duration) (int, error) {
	uploads, now, err := s.listMultipartUploads(ctx)
	if err != nil {
		return 0, err
	}

	aborted := 0
	var failed []error
	for _, u := range uploads {
		if u.Initiated == nil || now.Sub(*u.Initiated) <= olderThan {
			continue
		}
		if err := s.abortUpload(ctx, *u.Key, aws.ToString(u.UploadId)); err != nil {
			failed = append(failed, err)
			continue
		}
		aborted++
	}

	if len(failed) > 0 {
		return aborted, lifecycle.KindOf(failed[0]).Errorf("%d of %d uploads could not be aborted, try again: %w",
			len(failed), aborted+len(failed), errors.Join(failed[:min(len(failed), 3)]...))
	}
	return aborted, nil
}

// listMultipartUploads lists our uploads, and returns the server's time.
func (s *Store) listMultipartUploads(ctx context.Context) ([]types.MultipartUpload, time.Time, error) {
	now := time.Now()
	prefix := s.addKeyPrefix("")
	if prefix == "" {
		prefix = defaultSweepPrefix + "/"
	}

	in := s3.ListMultipartUploadsInput{Bucket: &s.cfg.Bucket, Prefix: &prefix, EncodingType: types.EncodingTypeUrl}
	var all []types.MultipartUpload
	for {
		page, err := s3client.CallWithKeyRefresh(ctx, s.client,
			func(ctx context.Context) (*s3.ListMultipartUploadsOutput, error) {
				return s.client.ListMultipartUploads(ctx, &in)
			})
		if err != nil {
			return nil, now, err
		}

		if at, ok := awsmiddleware.GetServerTime(page.ResultMetadata); ok {
			now = at
		}
		for _, u := range page.Uploads {
			fullKey := s3client.DecodeListedKey(u.Key, page.EncodingType)
			if _, ok := s.stripKeyPrefix(fullKey); ok && strings.HasPrefix(fullKey, prefix) {
				u.Key = &fullKey
				all = append(all, u)
			}
		}

		if !aws.ToBool(page.IsTruncated) {
			return all, now, nil
		}
		key, id := s3client.DecodeListedKey(page.NextKeyMarker, page.EncodingType), page.NextUploadIdMarker
		if key == aws.ToString(in.KeyMarker) && aws.ToString(id) == aws.ToString(in.UploadIdMarker) {
			return nil, now, newEndlessListingError()
		}
		in.KeyMarker, in.UploadIdMarker = &key, id
	}
}
