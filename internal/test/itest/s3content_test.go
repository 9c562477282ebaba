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
	"sync"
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

// putObject writes an object as an administrator does with a client of S3, over what is there.
func (ss *s3Server) putObject(ctx context.Context, s *s3store.Store, name string, data []byte) error {
	if err := s.Delete(ctx, name); err != nil {
		return err
	}
	return s.Put(ctx, name, strings.NewReader(string(data)))
}

// The suite of contents, over a real server. Names that a backup's key cannot have are written
// where the server keeps them.
func TestS3ContentConformance(t *testing.T) {
	for _, secure := range []bool{false, true} {
		bootsrvtest.RunContent(t, func(bootsrvtest.TB) bootsrvtest.ContentHarness {
			g := startGatewayWith(t, secure)
			s := g.newStore(t)
			return bootsrvtest.ContentHarness{Content: s3content.New(g.contentConfig(t)), Timeout: patience,
				Put: func(ctx context.Context, name string, data []byte) error {
					if backup.CheckKey(name) == nil {
						return g.putObject(ctx, s, name, data)
					}
					path := filepath.Join(g.dir, name)
					return errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, data, 0o600))
				}}
		})
	}
}

// A large package, read whole by several at once and in parts, is what was stored.
func TestS3ContentLargeObject(t *testing.T) {
	const size, name = 64 << 20, "clientpkgs/rpm/large.rpm"
	g := startGateway(t)
	content := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{7}).Read(content)
	require.NoError(t, g.putObject(testContext(t), g.newStore(t), name, content))
	c := s3content.New(g.contentConfig(t))
	ctx := testContext(t)
	var wg sync.WaitGroup
	errs := make([]error, 4)
	began := time.Now()
	for i := range errs {
		wg.Go(func() {
			f, err := c.Open(ctx, name)
			if err != nil {
				errs[i] = err
				return
			}
			defer f.Body.Close()
			got, err := io.ReadAll(f.Body)
			if err == nil && string(got) != string(content) {
				err = fmt.Errorf("read %d bytes that differ", len(got))
			}
			errs[i] = err
		})
	}
	wg.Wait()
	require.NoError(t, errors.Join(errs...))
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
	require.NoError(t, g.putObject(ctx, g.newStore(t), name, content))
	_, err = f.Body.Seek(40<<20, io.SeekStart)
	require.NoError(t, err)
	_, err = io.ReadFull(f.Body, part)
	requireKind(t, lifecycle.Unavailable, err)
	require.ErrorContains(t, err, "changed")
}

// The head of a cluster whose bucket or keys are wrong tells nodes to ask again, and its operator
// why.
func TestS3ContentRefused(t *testing.T) {
	g := startGateway(t)
	for why, change := range map[string]func(*s3content.Config){
		"make the bucket":       func(c *s3content.Config) { c.Bucket = "another" },
		"check the credentials": func(c *s3content.Config) { c.Credentials = s3Keys{s3User, "another secret"} },
	} {
		cfg := g.contentConfig(t)
		change(&cfg)
		c := s3content.New(cfg)
		_, err := c.Open(testContext(t), "kickstarts/a.ks")
		requireKind(t, lifecycle.Unavailable, err)
		require.ErrorContains(t, err, why)
		_, err = c.List(testContext(t), "kickstarts")
		requireKind(t, lifecycle.Unavailable, err)
		requireKind(t, lifecycle.Unavailable, c.(bootsrv.Storer).Store(testContext(t), "clientpkgs/tar/a.tar.gz",
			func(w io.Writer) error { _, err := w.Write([]byte("x")); return err }))
	}
	require.Empty(t, g.listFiles(t))
}
