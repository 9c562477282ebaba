package itest_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/backup/s3store"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bootsrv/bootsrvtest"
	"github.com/ncnkit/lifecycle/bootsrv/s3content"
)

func (ss *s3Server) contentConfig(t *testing.T) s3content.Config {
	t.Helper()
	store := ss.storeConfig(t)
	return s3content.Config{
		Endpoint: ss.url, Bucket: s3Bucket, PathStyle: true, PlainHTTP: ss.cert == nil, Credentials: store.Credentials,
		HTTP:     store.HTTP,
		CacheTTL: 10 * time.Millisecond, Timeout: patience, SpoolDir: t.TempDir(),
	}
}

// putObject creates or replaces an object.
func (ss *s3Server) putObject(ctx context.Context, s *s3store.Store, name string, data []byte) error {
	if err := s.Delete(ctx, name); err != nil {
		return err
	}
	return s.Put(ctx, name, strings.NewReader(string(data)))
}

// Package s3content passes the conformance suite against a real server. Objects whose names are
// not valid backup keys are written directly to the server's directory.
func TestS3ContentConformance(t *testing.T) {
	for _, scheme := range []string{"http", "https"} {
		t.Run(scheme, func(t *testing.T) {
			bootsrvtest.RunContent(t, func(bootsrvtest.TB) bootsrvtest.ContentHarness {
				gateway := startGatewayWith(t, scheme)
				s := gateway.newStore(t)
				put := func(ctx context.Context, name string, data []byte) error {
					if backup.CheckKey(name) == nil {
						return gateway.putObject(ctx, s, name, data)
					}
					path := filepath.Join(gateway.dir, name)
					return errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, data, 0o600))
				}

				content := s3content.New(gateway.contentConfig(t))
				return bootsrvtest.ContentHarness{Content: content, Timeout: patience, Put: put}
			})
		})
	}
}

// Concurrent reads and range reads of a large object return the stored bytes.
func TestS3ContentLargeObject(t *testing.T) {
	const size, name = 64 << 20, "clientpkgs/rpm/large.rpm"
	gateway := startGateway(t)
	content := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{7}).Read(content)
	require.NoError(t, gateway.putObject(testContext(t), gateway.newStore(t), name, content))
	c := s3content.New(gateway.contentConfig(t))
	ctx := testContext(t)

	began := time.Now()
	require.NoError(t, runConcurrently(4, func(int) error {
		f, err := c.Open(ctx, name)
		if err != nil {
			return err
		}
		defer f.Body.Close()

		got, err := io.ReadAll(f.Body)
		if err != nil {
			return err
		}
		if !bytes.Equal(got, content) {
			return fmt.Errorf("read %d bytes that differ", len(got))
		}
		return nil
	}))
	t.Logf("4 x 64 MiB out of versitygw: %.0f MB/s", 4*size/time.Since(began).Seconds()/1e6)

	f, err := c.Open(ctx, name)
	require.NoError(t, err)
	defer f.Body.Close()
	part := make([]byte, 100_000)
	for _, at := range []int64{size - 100_000, 1, 33 << 20} {
		_, err = f.Body.Seek(at, io.SeekStart)
		require.NoError(t, err)
		_, err = io.ReadFull(f.Body, part)
		require.NoError(t, err)
		require.True(t, bytes.Equal(part, content[at:at+100_000]))
	}

	// The object is replaced while it is read: the rest must not come from the new version.
	content[0] ^= 1
	require.NoError(t, gateway.putObject(ctx, gateway.newStore(t), name, content))
	_, err = f.Body.Seek(40<<20, io.SeekStart)
	require.NoError(t, err)
	_, err = io.ReadFull(f.Body, part)
	requireKind(t, lifecycle.Unavailable, err)
	require.ErrorContains(t, err, "changed")
}

// A wrong bucket or key is reported as Unavailable, so that nodes retry. The message has the fix.
func TestS3ContentRefused(t *testing.T) {
	gateway := startGateway(t)

	mistakesByAdvice := map[string]func(*s3content.Config){
		"make the bucket":       func(c *s3content.Config) { c.Bucket = "another" },
		"check the credentials": func(c *s3content.Config) { c.Credentials = s3Keys{s3User, "another secret"} },
	}
	for why, change := range mistakesByAdvice {
		t.Run(why, func(t *testing.T) {
			cfg := gateway.contentConfig(t)
			change(&cfg)
			c := s3content.New(cfg)

			_, err := c.Open(testContext(t), "kickstarts/a.ks")
			requireKind(t, lifecycle.Unavailable, err)
			require.ErrorContains(t, err, why)

			_, err = c.List(testContext(t), "kickstarts")
			requireKind(t, lifecycle.Unavailable, err)

			write := func(w io.Writer) error { _, err := w.Write([]byte("x")); return err }
			err = c.(bootsrv.Storer).Store(testContext(t), "clientpkgs/tar/a.tar.gz", write)
			requireKind(t, lifecycle.Unavailable, err)
		})
	}

	require.Empty(t, gateway.listFiles(t))
}
