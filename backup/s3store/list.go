package s3store

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/internal/s3client"
)

// List returns the objects whose keys start with prefix, in key order (ListObjectsV2, page by
// page). Other programs' objects whose names are not valid keys are ignored.
func (s *Store) List(ctx context.Context, prefix string) ([]backup.Object, error) {
	objects, err := s.listObjects(ctx, prefix)
	if err != nil {
		return nil, lifecycle.Wrap(err, "")
	}
	return objects, nil
}

func (s *Store) listObjects(ctx context.Context, prefix string) ([]backup.Object, error) {
	if s.err != nil {
		return nil, s.err
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if !isValidKeyPrefix(prefix) {
		return nil, nil
	}

	in := s3.ListObjectsV2Input{
		Bucket: &s.cfg.Bucket, Prefix: aws.String(s.addKeyPrefix(prefix)), EncodingType: types.EncodingTypeUrl,
	}
	var objects []backup.Object
	for {
		page, err := s3client.CallWithKeyRefresh(ctx, s.client,
			func(ctx context.Context) (*s3.ListObjectsV2Output, error) {
				return s.client.ListObjectsV2(ctx, &in)
			})
		if err != nil {
			return nil, err
		}

		for _, o := range page.Contents {
			key, ok := s.stripKeyPrefix(s3client.DecodeListedKey(o.Key, page.EncodingType))
			if ok && strings.HasPrefix(key, prefix) {
				objects = append(objects, backup.Object{
					InBucket: true,
					Key:      key, Size: aws.ToInt64(o.Size), Modified: aws.ToTime(o.LastModified),
				})
			}
		}

		if !aws.ToBool(page.IsTruncated) {
			break
		}
		next := aws.ToString(page.NextContinuationToken)
		if next == "" || next == aws.ToString(in.ContinuationToken) {
			return nil, newEndlessListingError()
		}
		in.ContinuationToken = &next
	}

	slices.SortFunc(objects, func(a, b backup.Object) int { return cmp.Compare(a.Key, b.Key) })
	return objects, nil
}

// isValidKeyPrefix reports whether prefix can be the beginning of a key.
func isValidKeyPrefix(prefix string) bool {
	i := strings.LastIndexByte(prefix, '/')
	return i < 0 || backup.CheckKey(prefix[:i]) == nil
}

func newEndlessListingError() error {
	return lifecycle.Unavailable.Errorf("the store's listing does not end: check the store")
}
