package s3store

import (
	"context"

	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/s3client"
)

// Delete removes the object under key. In a bucket with versioning, the object is only hidden, and
// the bucket's rules decide when it is removed.
func (s *Store) Delete(ctx context.Context, key string) error {
	return lifecycle.Wrap(s.deleteObject(ctx, key), "")
}

func (s *Store) deleteObject(ctx context.Context, key string) error {
	fullKey, err := s.validatedFullKey(key)
	if err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return err
	}

	_, err = s3client.CallWithKeyRefresh(ctx, s.client, func(ctx context.Context) (*s3.DeleteObjectOutput, error) {
		return s.client.DeleteObject(ctx, &s3.DeleteObjectInput{Bucket: &s.cfg.Bucket, Key: &fullKey})
	})
	if lifecycle.KindOf(err) == lifecycle.NotFound {
		return nil
	}
	return err
}
