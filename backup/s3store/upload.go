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

// upload is a running multipart upload.
type upload struct {
	s    *Store
	full string
	mark string
	id   string
	in   *parts

	mu   sync.Mutex
	done []types.CompletedPart
}

// putParts stores an object of several parts. The first part was read already.
func (s *Store) putParts(ctx context.Context, full string, first part, in *parts) error {
	u := &upload{s: s, full: full, mark: rand.Text(), in: in}
	if err := u.begin(ctx); err != nil {
		return err
	}
	if err := u.send(ctx, first); err != nil {
		return u.abandoned(ctx, err)
	}
	return u.complete(ctx)
}

func (u *upload) begin(ctx context.Context) error {
	out, err := s3client.Call(ctx, u.s.client, func(ctx context.Context) (*s3.CreateMultipartUploadOutput, error) {
		return u.s.client.CreateMultipartUpload(ctx, &s3.CreateMultipartUploadInput{
			Bucket: &u.s.cfg.Bucket, Key: &u.full, ContentType: aws.String(contentType), Metadata: map[string]string{marker: u.mark},
		})
	})
	if err != nil {
		return err
	}
	u.id = aws.ToString(out.UploadId)
	if u.id == "" {
		return lifecycle.Errorf(lifecycle.Unavailable, "", "", "the store began an upload without an ID: check that Config.Endpoint is an S3 server")
	}
	return nil
}

// send reads the parts and uploads several at once. When send returns, all uploads have ended.
func (u *upload) send(ctx context.Context, p part) error {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var wg sync.WaitGroup
	defer wg.Wait() // before stop
	for {
		now := p
		wg.Go(func() {
			defer u.in.release(now)
			if err := u.sendPart(ctx, now); err != nil {
				stop(err)
			}
		})
		if now.last {
			wg.Wait()
			return context.Cause(ctx)
		}
		var err error
		if p, err = u.in.next(ctx); err != nil {
			stop(err)
			return err
		}
	}
}

func (u *upload) sendPart(ctx context.Context, p part) error {
	md5 := u.s.digest(p.data)
	out, err := s3client.Call(ctx, u.s.client, func(ctx context.Context) (*s3.UploadPartOutput, error) {
		return u.s.client.UploadPart(ctx, &s3.UploadPartInput{
			Bucket: &u.s.cfg.Bucket, Key: &u.full, UploadId: &u.id, PartNumber: &p.number,
			Body: bytes.NewReader(p.data), ContentLength: aws.Int64(int64(len(p.data))), ContentMD5: md5,
		})
	})
	if err == nil && aws.ToString(out.ETag) == "" {
		err = lifecycle.Errorf(lifecycle.Unavailable, "", "", "the store accepted part %d of %s without an ETag: check for a proxy on the way", p.number, u.full)
	}
	if err != nil {
		return err
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	u.done = append(u.done, types.CompletedPart{ETag: out.ETag, PartNumber: aws.Int32(p.number)})
	return nil
}

// complete makes an object of the parts, unless the key exists.
func (u *upload) complete(ctx context.Context) error {
	slices.SortFunc(u.done, func(a, b types.CompletedPart) int { return cmp.Compare(*a.PartNumber, *b.PartNumber) })
	err := conditional(func(none *string) error {
		_, err := s3client.Call(ctx, u.s.client, func(ctx context.Context) (*s3.CompleteMultipartUploadOutput, error) {
			return u.s.client.CompleteMultipartUpload(ctx, &s3.CompleteMultipartUploadInput{
				Bucket: &u.s.cfg.Bucket, Key: &u.full, UploadId: &u.id, IfNoneMatch: none,
				MultipartUpload: &types.CompletedMultipartUpload{Parts: u.done},
			})
		})
		return err
	})
	if err == nil {
		return nil
	}
	// Abort the upload first, so that the result of the check is final.
	err = u.abandoned(ctx, err)
	return u.s.resolve(ctx, u.full, u.mark, err)
}

// abandoned aborts the upload, and returns the reason.
func (u *upload) abandoned(ctx context.Context, err error) error {
	ctx, cancel := fresh(ctx)
	defer cancel()
	if left := u.s.abort(ctx, u.full, u.id); left != nil {
		return lifecycle.Errorf(lifecycle.KindOf(err), "", "", "%w; the upload could not be aborted either: %v; "+
			"its parts take space until s3store.Store.Sweep or a rule of the bucket removes them", err, left)
	}
	return err
}

// abort removes an upload and its parts. A missing upload is no error.
func (s *Store) abort(ctx context.Context, full, id string) error {
	_, err := s3client.Call(ctx, s.client, func(ctx context.Context) (*s3.AbortMultipartUploadOutput, error) {
		return s.client.AbortMultipartUpload(ctx, &s3.AbortMultipartUploadInput{Bucket: &s.cfg.Bucket, Key: &full, UploadId: &id})
	})
	if s3client.Code(err) == "NoSuchUpload" || lifecycle.KindOf(err) == lifecycle.NotFound {
		return nil
	}
	return err
}
