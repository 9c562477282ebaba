package s3content

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/internal/s3client"
)

// cachedObject has the cached data of an object.
type cachedObject struct {
	etag     string // in the store's spelling
	size     int64
	modified time.Time
	data     []byte // nil for a large object
}

// Open opens an object. Reads of a large object fail after ctx ends.
func (c *content) Open(ctx context.Context, name string) (*bootsrv.File, error) {
	f, err := c.openObject(ctx, name)
	if err != nil {
		return nil, lifecycle.Wrap(err, "")
	}
	return f, nil
}

func (c *content) openObject(ctx context.Context, name string) (*bootsrv.File, error) {
	if c.err != nil {
		return nil, c.err
	}
	key, ok := c.objectKey(name)
	if !ok {
		return nil, fileNotFoundError(name)
	}

	o, err := c.objects.getOrFetch(ctx, name)
	if err != nil {
		return nil, err
	}

	f := &bootsrv.File{Size: o.size, Modified: o.modified, Version: objectVersion(o)}
	if o.data != nil {
		f.Body = &memoryBody{bytes.NewReader(o.data)}
	} else {
		f.Body = &objectStream{c: c, ctx: ctx, name: name, key: key, etag: o.etag, size: o.size}
	}
	return f, nil
}

// memoryBody is the body of a small object.
type memoryBody struct{ *bytes.Reader }

func (*memoryBody) Close() error { return nil }

// objectVersion returns the version for an ETag: printable, and without quotes.
func objectVersion(o *cachedObject) string {
	tag := strings.Trim(strings.TrimPrefix(o.etag, "W/"), `"`)
	isUnsafe := func(r rune) bool { return r <= ' ' || r >= 0x7f || r == '"' || r == '\\' }
	if tag != "" && len(tag) <= 100 && !strings.ContainsFunc(tag, isUnsafe) {
		return tag
	}

	sum := sha256.Sum256([]byte(tag + o.modified.UTC().Format(time.RFC3339Nano)))
	return hex.EncodeToString(sum[:16])
}

// fetchObjectIfChanged gets an object from the store, or returns last if the object has not
// changed. The content of a large object is not read.
func (c *content) fetchObjectIfChanged(ctx context.Context, name string, last *cachedObject) (*cachedObject, error) {
	key, _ := c.objectKey(name)
	in := &s3.GetObjectInput{Bucket: &c.cfg.Bucket, Key: &key}
	if last != nil && last.etag != "" {
		in.IfNoneMatch = &last.etag
	}

	out, err := callS3(ctx, c, func(ctx context.Context) (*s3.GetObjectOutput, error) {
		return c.client.GetObject(ctx, in)
	})
	switch {
	case s3client.HTTPStatusOf(err) == http.StatusNotModified && last != nil:
		return last, nil
	case err != nil && lifecycle.KindOf(err) == lifecycle.NotFound:
		return nil, fileNotFoundError(name)
	case err != nil:
		return nil, err
	}
	defer func() { _ = out.Body.Close() }()

	if out.ContentLength == nil || *out.ContentLength < 0 {
		return nil, lifecycle.Unavailable.Errorf("the store sent no length for %.200q: check for a proxy", key)
	}
	o := &cachedObject{etag: aws.ToString(out.ETag), size: *out.ContentLength, modified: aws.ToTime(out.LastModified)}
	if o.size > maxCachedBytes {
		return o, nil
	}

	o.data = make([]byte, o.size)
	if _, err := io.ReadFull(out.Body, o.data); err != nil {
		return nil, truncatedReadError(ctx, key, err)
	}
	return o, nil
}

func truncatedReadError(ctx context.Context, key string, err error) error {
	kind := lifecycle.Unavailable
	if ctx.Err() != nil {
		kind, err = lifecycle.KindOf(ctx.Err()), ctx.Err()
	}
	return kind.Errorf("the transfer of %.200q from the store was cut off: %w; retry later", key, err)
}

// objectStream is a large object that is being read. An objectStream belongs to one goroutine.
type objectStream struct {
	c    *content
	ctx  context.Context
	name string
	key  string
	etag string
	size int64
	pos  int64 // position of the next Read

	body   io.ReadCloser // nil when there is none
	at     int64         // position of body
	failed int           // failed reads since the last data
}

// Seek sets the position of the next Read, without a request.
func (s *objectStream) Seek(offset int64, whence int) (int64, error) {
	switch whence {
	case io.SeekCurrent:
		offset += s.pos
	case io.SeekEnd:
		offset += s.size
	}
	if offset < 0 || whence < io.SeekStart || whence > io.SeekEnd {
		return 0, lifecycle.Invalid.Errorf("invalid offset or whence")
	}
	s.pos = offset
	return offset, nil
}

// Read reads from the current position. If the transfer breaks, Read requests the rest of the same
// version.
func (s *objectStream) Read(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}

	for s.pos < s.size {
		n, err := s.readOnce(p)
		if n > 0 {
			s.pos += int64(n)
			s.at += int64(n)
			s.failed = 0
			return n, nil
		}
		if err == nil {
			continue
		}

		s.closeBody()
		s.failed++
		if s.failed >= maxAttempts || s.ctx.Err() != nil || lifecycle.KindOf(err) == lifecycle.Conflict {
			return 0, lifecycle.Wrap(truncatedReadError(s.ctx, s.key, err), "")
		}
	}
	return 0, io.EOF
}

func (s *objectStream) readOnce(p []byte) (int, error) {
	if s.body != nil && s.at != s.pos {
		s.closeBody()
	}
	if s.body == nil {
		if err := s.requestFromOffset(); err != nil {
			return 0, err
		}
	}

	n, err := s.body.Read(p[:min(int64(len(p)), s.size-s.pos)])
	if n == 0 && err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	return n, err
}

// requestFromOffset requests the object from the current position on.
func (s *objectStream) requestFromOffset() error {
	out, err := callS3(s.ctx, s.c, func(ctx context.Context) (*s3.GetObjectOutput, error) {
		return s.c.client.GetObject(ctx, &s3.GetObjectInput{
			Bucket: &s.c.cfg.Bucket, Key: &s.key, IfMatch: s.ifMatchETag(), Range: aws.String(formatRangeHeader(s.pos)),
		})
	})
	if err == nil {
		err = s.checkETagAndRange(out)
	}
	if err != nil {
		if out != nil && out.Body != nil {
			_ = out.Body.Close()
		}
		return err
	}

	s.body = out.Body
	s.at = s.pos
	return nil
}

func formatRangeHeader(pos int64) string { return "bytes=" + strconv.FormatInt(pos, 10) + "-" }

func (s *objectStream) ifMatchETag() *string {
	if s.etag == "" {
		return nil
	}
	return &s.etag
}

// checkETagAndRange checks the version and the range of a response, because some stores ignore the
// conditions of a request.
func (s *objectStream) checkETagAndRange(out *s3.GetObjectOutput) error {
	wantRange := strings.Replace(formatRangeHeader(s.pos), "=", " ", 1)
	switch {
	case aws.ToString(out.ETag) != s.etag:
		return lifecycle.Conflict.Errorf("the object changed while it was read")
	case s.pos > 0 && !strings.HasPrefix(aws.ToString(out.ContentRange), wantRange):
		return lifecycle.Unavailable.Errorf("the store ignores range requests: check for a proxy")
	}
	return nil
}

func (s *objectStream) closeBody() {
	if s.body == nil {
		return
	}
	_ = s.body.Close()
	s.body = nil
}

// Close ends the transfer.
func (s *objectStream) Close() error {
	s.closeBody()
	s.pos = s.size
	return nil
}
