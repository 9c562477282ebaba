package s3store

import (
	"context"
	"io"

	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/s3client"
)

// Get opens the object under key. Close it after use. If the connection breaks, reading ends with
// an error, never with io.EOF, provided that the server has reported the object's length.
func (s *Store) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	body, err := s.openObject(ctx, key)
	if err != nil {
		return nil, lifecycle.Wrap(err, "")
	}
	return body, nil
}

func (s *Store) openObject(ctx context.Context, key string) (io.ReadCloser, error) {
	fullKey, err := s.validatedFullKey(key)
	if err != nil {
		return nil, err
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}

	out, err := s3client.CallWithKeyRefresh(ctx, s.client, func(ctx context.Context) (*s3.GetObjectOutput, error) {
		return s.client.GetObject(ctx, &s3.GetObjectInput{Bucket: &s.cfg.Bucket, Key: &fullKey})
	})
	if err != nil {
		return nil, err
	}

	size := int64(-1)
	if out.ContentLength != nil {
		size = *out.ContentLength
	}
	return &objectReader{ctx: ctx, body: out.Body, key: key, remaining: size}, nil
}

// objectReader is an open object.
type objectReader struct {
	ctx       context.Context
	body      io.ReadCloser
	key       string
	remaining int64 // remaining bytes; -1 if unknown
}

func (o *objectReader) Read(p []byte) (int, error) {
	var n int
	err := o.ctx.Err()
	if err == nil {
		n, err = o.body.Read(p)
	}

	if o.remaining >= 0 {
		o.remaining = max(o.remaining-int64(n), 0)
	}
	if err == io.EOF && o.remaining > 0 {
		err = io.ErrUnexpectedEOF
	}
	if err == nil || err == io.EOF {
		return n, err
	}
	return n, o.newCutOffError(err)
}

// newCutOffError classifies a failed read. The end of the context takes precedence over err.
func (o *objectReader) newCutOffError(err error) error {
	kind := lifecycle.KindOf(err)
	switch {
	case o.ctx.Err() != nil:
		kind, err = lifecycle.KindOf(o.ctx.Err()), o.ctx.Err()
	case kind == lifecycle.Internal:
		kind = lifecycle.Unavailable
	}
	return kind.Errorf("%s was cut off: %w; try again", o.key, err)
}

func (o *objectReader) Close() error { return o.body.Close() }
