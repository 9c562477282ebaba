package s3content

import (
	"context"
	"crypto/md5"
	"encoding/base64"
	"errors"
	"io"
	"net/http"
	"os"
	"path"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/s3client"
)

// Store stores the output of write under name, unless the object exists. The request has the header
// If-None-Match, so that the store does not replace an object of another server. With a store that
// does not support this header, the last of two concurrent calls wins. Before the request, Store
// writes the output to an unnamed temporary file in Config.SpoolDir.
func (c *content) Store(ctx context.Context, name string, write func(io.Writer) error) error {
	return lifecycle.Wrap(c.storeIfAbsent(ctx, name, write), "")
}

func (c *content) storeIfAbsent(ctx context.Context, name string, write func(io.Writer) error) error {
	if c.err != nil {
		return c.err
	}
	key, ok := c.objectKey(name)
	if !ok {
		return lifecycle.Invalid.Errorf("%.200q is not the name of a file that can be served", name)
	}

	exists, err := c.objectExists(ctx, key)
	if err != nil {
		return err
	}
	if exists {
		return nil
	}

	file, sum, size, err := c.writeTempFile(write)
	if err != nil {
		return err
	}
	defer func() { _ = file.Close() }()
	if err := c.uploadIfAbsent(ctx, key, file, sum, size); err != nil {
		return err
	}

	c.objects.invalidateEntry(name)
	c.lists.invalidateEntry(path.Dir(name))
	return nil
}

// objectExists queries the store, bypassing the cache.
func (c *content) objectExists(ctx context.Context, key string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.Timeout)
	defer cancel()

	_, err := callS3(ctx, c, func(ctx context.Context) (*s3.HeadObjectOutput, error) {
		return c.client.HeadObject(ctx, &s3.HeadObjectInput{Bucket: &c.cfg.Bucket, Key: &key})
	})
	if errors.Is(err, lifecycle.NotFound) {
		return false, nil
	}
	return err == nil, err
}

// writeTempFile returns a temporary file with the output of write, its MD5 in base64, and its size.
func (c *content) writeTempFile(write func(io.Writer) error) (*os.File, string, int64, error) {
	file, err := os.CreateTemp(c.cfg.SpoolDir, "s3content-*")
	if err != nil {
		return nil, "", 0, tempFileError(err)
	}

	sum, size, err := fillTempFile(file, write)
	if err != nil {
		_ = file.Close()
		return nil, "", 0, err
	}
	return file, sum, size, nil
}

// fillTempFile unlinks a new file, writes to it, and rewinds it.
func fillTempFile(file *os.File, write func(io.Writer) error) (sum string, size int64, err error) {
	// The system frees an unlinked file when it is closed, even after a crash.
	if err := os.Remove(file.Name()); err != nil {
		return "", 0, tempFileError(err)
	}

	hash := md5.New()
	if err := write(io.MultiWriter(file, hash)); err != nil {
		return "", 0, err
	}

	size, err = file.Seek(0, io.SeekEnd)
	if err != nil {
		return "", 0, tempFileError(err)
	}
	if _, err := file.Seek(0, io.SeekStart); err != nil {
		return "", 0, tempFileError(err)
	}
	return base64.StdEncoding.EncodeToString(hash.Sum(nil)), size, nil
}

func tempFileError(err error) error {
	return lifecycle.Unavailable.Errorf(
		"cannot write the temporary file: %w; free some space (in Go, see Config.SpoolDir)", err)
}

// uploadIfAbsent uploads the object if there is none.
func (c *content) uploadIfAbsent(ctx context.Context, key string, file io.ReadSeeker, sum string, size int64) error {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.Timeout+time.Duration(size>>20)*time.Second) // allows 1 MiB/s
	defer cancel()
	put := func(ifNoneMatch *string) error {
		_, err := callS3(ctx, c, func(ctx context.Context) (*s3.PutObjectOutput, error) {
			if _, err := file.Seek(0, io.SeekStart); err != nil {
				return nil, err
			}
			return c.client.PutObject(ctx, &s3.PutObjectInput{
				Bucket: &c.cfg.Bucket, Key: &key, Body: file, ContentLength: &size,
				ContentMD5: c.contentMD5UnlessPlainHTTP(sum), IfNoneMatch: ifNoneMatch,
				ContentType: aws.String("application/octet-stream"),
			})
		})
		return err
	}

	err := put(aws.String("*"))
	if s3client.HTTPStatusOf(err) == http.StatusNotImplemented {
		err = put(nil)
	}

	switch s3client.HTTPStatusOf(err) {
	case http.StatusPreconditionFailed, http.StatusConflict:
		// Another server has stored the object, or an earlier try of this request has.
		exists, headErr := c.objectExists(ctx, key)
		if headErr != nil {
			return headErr
		}
		if exists {
			return nil
		}
	}
	return err
}

// contentMD5UnlessPlainHTTP returns the Content-MD5 of a body, which every store checks. Over plain
// HTTP, it returns nil, because the signature covers the body.
func (c *content) contentMD5UnlessPlainHTTP(sum string) *string {
	if strings.HasPrefix(c.cfg.Endpoint, "http://") {
		return nil
	}
	return &sum
}
