package s3content_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bootsrv/bootsrvtest"
	"github.com/ncnkit/lifecycle/bootsrv/s3content"
	"github.com/ncnkit/lifecycle/internal/test/errtest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const canary = "canary-of-a-secret"

// rotatingCredentials returns a new access key after each call of Invalidate.
type rotatingCredentials struct{ invalidations atomic.Int32 }

func (c *rotatingCredentials) Credential(_ context.Context, name string) (lifecycle.Credential, error) {
	return lifecycle.Credential{
		Username: fmt.Sprintf("%s-key-%d", name, c.invalidations.Load()), Password: lifecycle.NewSecret(canary),
	}, nil
}

func (c *rotatingCredentials) Invalidate(string) { c.invalidations.Add(1) }

// startServer serves h, and returns a configuration that points to it.
func startServer(t *testing.T, h http.Handler) s3content.Config {
	t.Helper()
	srv := httptest.NewServer(h)
	t.Cleanup(srv.Close)
	return s3content.Config{
		Endpoint: srv.URL, PlainHTTP: true, PathStyle: true, Bucket: bucket, Credentials: &rotatingCredentials{},
		HTTP:     srv.Client(),
		CacheTTL: 5 * time.Millisecond, Timeout: time.Minute, SpoolDir: t.TempDir(),
	}
}

// readFile returns a file's content and version.
func readFile(t *testing.T, c bootsrv.Content, name string) (string, string) {
	t.Helper()
	f, err := c.Open(t.Context(), name)
	require.NoError(t, err)
	data, err := io.ReadAll(f.Body)
	require.NoError(t, errors.Join(err, f.Body.Close()))
	require.EqualValues(t, len(data), f.Size)
	return string(data), f.Version
}

// requireKind expects an error of the given kind that does not leak the canary.
func requireKind(t *testing.T, kind lifecycle.Kind, err error) {
	t.Helper()
	errtest.RequireKind(t, kind, err)
	require.NotContains(t, err.Error(), canary)
}

func TestContent(t *testing.T) {
	for _, prefix := range []string{"", "site/a"} {
		t.Run(fmt.Sprintf("prefix %q", prefix), func(t *testing.T) {
			bootsrvtest.RunContent(t, func(bootsrvtest.TB) bootsrvtest.ContentHarness {
				store := newFakeS3()
				cfg := startServer(t, store)
				cfg.Prefix = prefix
				put := func(_ context.Context, name string, data []byte) error {
					store.putObject(strings.TrimPrefix(prefix+"/"+name, "/"), string(data))
					return nil
				}
				return bootsrvtest.ContentHarness{Content: s3content.New(cfg), Timeout: time.Minute, Put: put}
			})
		})
	}
}

// A signature that covers Accept-Encoding no longer matches after a proxy has changed the header.
func TestContentWorksBehindAProxyThatChangesAcceptEncoding(t *testing.T) {
	store := newFakeS3()
	store.putObject("kernel", "vmlinuz")
	store.setInterceptor(func(w http.ResponseWriter, r *http.Request, _ string) bool {
		isSigned := strings.Contains(r.Header.Get("Authorization"), "accept-encoding")
		if isSigned {
			writeS3Error(w, http.StatusForbidden, "SignatureDoesNotMatch")
		}
		return isSigned
	})

	data, _ := readFile(t, s3content.New(startServer(t, store)), "kernel")

	require.Equal(t, "vmlinuz", data)
}

func TestConfig(t *testing.T) {
	good := s3content.Config{Endpoint: "https://s3.test", Bucket: bucket, Credentials: &rotatingCredentials{}}
	tests := map[string]func(*s3content.Config){
		"no bucket":      func(c *s3content.Config) { c.Bucket = "" },
		"odd bucket":     func(c *s3content.Config) { c.Bucket = "a/b" },
		"no credentials": func(c *s3content.Config) { c.Credentials = nil },
		"plain":          func(c *s3content.Config) { c.Endpoint = "http://s3.test" },
		"no URL":         func(c *s3content.Config) { c.Endpoint = "s3.test:" + canary },
		"password":       func(c *s3content.Config) { c.Endpoint = "https://u:" + canary + "@s3.test" },
		"query":          func(c *s3content.Config) { c.Endpoint = "https://s3.test/?" + canary },
		"prefix":         func(c *s3content.Config) { c.Prefix = "a/" },
		"prefix out":     func(c *s3content.Config) { c.Prefix = "../a" },
		"timeout":        func(c *s3content.Config) { c.Timeout = -1 },
	}
	for name, change := range tests {
		t.Run(name, func(t *testing.T) {
			cfg := good
			change(&cfg)
			c := s3content.New(cfg)

			_, err := c.Open(t.Context(), "kickstarts/a")
			requireKind(t, lifecycle.Invalid, err)
			_, err = c.List(t.Context(), "kickstarts")
			requireKind(t, lifecycle.Invalid, err)
			writeNothing := func(io.Writer) error { return nil }
			requireKind(t, lifecycle.Invalid, c.(bootsrv.Storer).Store(t.Context(), "a", writeNothing))
		})
	}
}

// Any number of requests cause only periodic checks in the store, and a small object is downloaded
// once.
func TestSmallObjectsComeFromMemory(t *testing.T) {
	store := newFakeS3()
	cfg := startServer(t, store)
	cfg.CacheTTL = time.Hour
	c := s3content.New(cfg)
	store.putObject("kickstarts/a", "one")

	var wg sync.WaitGroup
	for range 100 {
		wg.Go(func() {
			if f, err := c.Open(t.Context(), "kickstarts/a"); err != nil || f.Size != 3 {
				t.Errorf("got %v, %v", f, err)
			}
		})
	}
	wg.Wait()

	require.Equal(t, []string{"GET kickstarts/a"}, store.takeRequests())

	// An expired entry is revalidated with a conditional request.
	cfg.CacheTTL = time.Nanosecond
	c = s3content.New(cfg)
	readFile(t, c, "kickstarts/a")
	var sent atomic.Int64
	store.setInterceptor(func(w http.ResponseWriter, r *http.Request, _ string) bool {
		if r.Header.Get("If-None-Match") == "" {
			sent.Add(1)
		}
		return false
	})
	for range 5 {
		data, _ := readFile(t, c, "kickstarts/a")
		require.Equal(t, "one", data)
	}
	require.Zero(t, sent.Load(), "an unchanged object was downloaded again")

	store.putObject("kickstarts/a", "two")
	data, _ := readFile(t, c, "kickstarts/a")
	require.Equal(t, "two", data)

	store.removeObject("kickstarts/a")
	_, err := c.Open(t.Context(), "kickstarts/a")
	requireKind(t, lifecycle.NotFound, err)
}

// Missing names are cached too, and the cache is limited.
func TestMemoryIsBounded(t *testing.T) {
	store := newFakeS3()
	cfg := startServer(t, store)
	cfg.CacheTTL = time.Hour
	cfg.CacheBytes = 10_000
	c := s3content.New(cfg)

	_, err := c.Open(t.Context(), "kickstarts/none")
	requireKind(t, lifecycle.NotFound, err)
	_, err = c.Open(t.Context(), "kickstarts/none")
	requireKind(t, lifecycle.NotFound, err)
	require.Len(t, store.takeRequests(), 1)

	for i := range 20 {
		store.putObject(fmt.Sprintf("kickstarts/%d", i), strings.Repeat("x", 1000))
		readFile(t, c, fmt.Sprintf("kickstarts/%d", i))
	}
	require.Len(t, store.takeRequests(), 20)

	readFile(t, c, "kickstarts/19")
	require.Empty(t, store.takeRequests())
	readFile(t, c, "kickstarts/0")
	require.Len(t, store.takeRequests(), 1, "the least recently used object was evicted")
}

func largeContent() string {
	b := make([]byte, 3<<20)
	r := rand.NewChaCha8([32]byte{1})
	_, _ = r.Read(b)
	return string(b)
}

// A large object is requested from the read position, and not cached.
func TestLargeObjectsAreStreamed(t *testing.T) {
	store := newFakeS3()
	cfg := startServer(t, store)
	cfg.CacheTTL = time.Hour
	c := s3content.New(cfg)
	data := largeContent()
	store.putObject("clientpkgs/rpm/a", data)

	f, err := c.Open(t.Context(), "clientpkgs/rpm/a")
	require.NoError(t, err)
	require.Len(t, store.takeRequests(), 1)

	_, err = f.Body.Seek(-10, io.SeekEnd)
	require.NoError(t, err)
	_, err = f.Body.Seek(1<<20, io.SeekStart)
	require.NoError(t, err)
	require.Empty(t, store.takeRequests(), "Seek sends no request")

	got := make([]byte, 1<<20)
	_, err = io.ReadFull(f.Body, got)
	require.NoError(t, err)
	require.Equal(t, sha256Hex(data[1<<20:2<<20]), sha256Hex(string(got)))
	rest, err := io.ReadAll(f.Body)
	require.NoError(t, err)
	require.Equal(t, sha256Hex(data[2<<20:]), sha256Hex(string(rest)))
	require.Len(t, store.takeRequests(), 1, "sequential reads share one request")

	require.NoError(t, f.Body.Close())
	require.NoError(t, f.Body.Close())
	n, err := f.Body.Read(got)
	require.Zero(t, n)
	require.Equal(t, io.EOF, err)
}

// A broken stream is resumed at its position, unless the object's version has changed.
func TestLargeObjectsThatBreak(t *testing.T) {
	data := largeContent()
	tests := map[string]struct {
		// cut intercepts the nth request. Open sends the first, and Read the others.
		cut  func(store *fakeS3, w http.ResponseWriter, r *http.Request, n int32) bool
		kind lifecycle.Kind
	}{
		"breaks five times": {
			cut: func(_ *fakeS3, w http.ResponseWriter, r *http.Request, n int32) bool {
				if n == 1 || n > 6 {
					return false
				}
				return writePartialResponse(w, r, data, 500_000)
			},
		},
		"always breaks before any data": {
			cut: func(_ *fakeS3, w http.ResponseWriter, r *http.Request, n int32) bool {
				return n > 1 && writePartialResponse(w, r, data, 0)
			},
			kind: lifecycle.Unavailable,
		},
		"changed": {
			cut: func(store *fakeS3, w http.ResponseWriter, r *http.Request, n int32) bool {
				if n != 2 {
					return false
				}
				store.putObject("a", data[1:])
				return writePartialResponse(w, r, data, 500_000)
			},
			kind: lifecycle.Unavailable,
		},
		"changed, by a store that ignores If-Match": {
			cut: func(store *fakeS3, w http.ResponseWriter, r *http.Request, n int32) bool {
				r.Header.Del("If-Match")
				if n == 2 {
					store.putObject("a", data[1:])
				}
				return n == 2 && writePartialResponse(w, r, data, 500_000)
			},
			kind: lifecycle.Unavailable,
		},
		"a store that ignores Range": {
			cut: func(_ *fakeS3, w http.ResponseWriter, r *http.Request, n int32) bool {
				if n == 2 {
					return writePartialResponse(w, r, data, 500_000)
				}
				r.Header.Del("Range")
				return false
			},
			kind: lifecycle.Unavailable,
		},
		"deleted": {
			cut: func(store *fakeS3, w http.ResponseWriter, r *http.Request, n int32) bool {
				if n == 2 {
					store.removeObject("a")
				}
				return n == 2 && writePartialResponse(w, r, data, 500_000)
			},
			kind: lifecycle.Unavailable,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			store := newFakeS3()
			store.putObject("a", data)
			cfg := startServer(t, store)
			cfg.CacheTTL = time.Hour
			var n atomic.Int32
			store.setInterceptor(func(w http.ResponseWriter, r *http.Request, _ string) bool {
				return tt.cut(store, w, r, n.Add(1))
			})

			f, err := s3content.New(cfg).Open(t.Context(), "a")
			require.NoError(t, err)
			got, err := io.ReadAll(f.Body)
			require.NoError(t, f.Body.Close())

			if tt.kind != "" {
				requireKind(t, tt.kind, err)
				require.True(t, strings.HasPrefix(data, string(got)), "the partial data must not mix two versions")
				return
			}
			require.NoError(t, err)
			require.Equal(t, sha256Hex(data), sha256Hex(string(got)))
		})
	}
}

// stallingTransport lets the store respond to the first request. Later responses have a header, and
// a body that never arrives.
type stallingTransport struct {
	store    http.Handler
	requests atomic.Int32
}

func (s *stallingTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	s.store.ServeHTTP(w, r)
	resp := w.Result()
	if s.requests.Add(1) > 1 {
		body, sender := io.Pipe()
		context.AfterFunc(r.Context(), func() { sender.CloseWithError(r.Context().Err()) })
		resp.Body = body
	}
	return resp, nil
}

func TestLargeObjectThatStalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := newFakeS3()
		store.putObject("a", strings.Repeat("x", 3<<20))
		f, err := s3content.New(s3content.Config{
			Endpoint: "http://s3.test", PlainHTTP: true, PathStyle: true, Bucket: bucket,
			Credentials: &rotatingCredentials{},
			HTTP:        &http.Client{Transport: &stallingTransport{store: store}}, CacheTTL: time.Hour,
			Timeout:  time.Second,
			SpoolDir: t.TempDir(),
		}).Open(t.Context(), "a")
		require.NoError(t, err)

		got, err := io.ReadAll(f.Body)
		require.NoError(t, f.Body.Close())

		requireKind(t, lifecycle.Unavailable, err)
		require.Empty(t, got)
	})
}

// writePartialResponse sends n bytes of the requested range, and drops the connection.
func writePartialResponse(w http.ResponseWriter, r *http.Request, data string, n int) bool {
	var at int
	_, _ = fmt.Sscanf(r.Header.Get("Range"), "bytes=%d-", &at)
	w.Header().Set("ETag", r.Header.Get("If-Match"))
	w.Header().Set("Content-Range", fmt.Sprintf("bytes %d-%d/%d", at, len(data)-1, len(data)))
	w.Header().Set("Content-Length", fmt.Sprint(len(data)-at))
	w.WriteHeader(http.StatusPartialContent)

	_, _ = io.WriteString(w, data[at:min(at+n, len(data))])
	if n > 0 {
		w.(http.Flusher).Flush()
	}

	c, _, err := w.(http.Hijacker).Hijack()
	if err == nil {
		_ = c.Close()
	}
	return true
}

func TestStoreFails(t *testing.T) {
	tests := map[string]struct {
		respond interceptor
		kind    lifecycle.Kind
		wantErr string
	}{
		"denied": {
			respond: failWith(403, "AccessDenied"),
			kind:    lifecycle.Unavailable,
			wantErr: "403 AccessDenied: [redacted] (request request-1); check the credentials",
		},
		"bad keys": {
			respond: failWith(403, "SignatureDoesNotMatch"),
			kind:    lifecycle.Unavailable,
			wantErr: "check the credentials",
		},
		"slow down": {
			respond: failWith(503, "SlowDown"),
			kind:    lifecycle.Unavailable,
			wantErr: "look at the store",
		},
		"wrong region": {
			respond: failWith(301, "PermanentRedirect"),
			kind:    lifecycle.Unavailable,
			wantErr: "Config.Region",
		},
		"no bucket": {
			respond: failWith(404, "NoSuchBucket"),
			kind:    lifecycle.Unavailable,
			wantErr: "make the bucket",
		},
		"no object": {
			respond: failWith(404, "NoSuchKey"),
			kind:    lifecycle.NotFound,
			wantErr: "there is no file",
		},
		"malformed error": {
			respond: failWith(400, "\n<x>'&lt;"+strings.Repeat("x", 900)),
			kind:    lifecycle.Unavailable,
			wantErr: "look at the store",
		},
		"truncated body": {
			respond: func(w http.ResponseWriter, _ *http.Request, _ string) bool {
				w.Header().Set("Content-Length", "100")
				_, _ = w.Write([]byte("x"))
				return true
			},
			kind:    lifecycle.Unavailable,
			wantErr: "cut off",
		},
		"no length": {
			respond: func(w http.ResponseWriter, _ *http.Request, _ string) bool {
				w.(http.Flusher).Flush()
				_, _ = w.Write([]byte("x"))
				return true
			},
			kind:    lifecycle.Unavailable,
			wantErr: "sent no length",
		},
		"hangs up": {
			respond: func(w http.ResponseWriter, _ *http.Request, _ string) bool {
				c, _, _ := w.(http.Hijacker).Hijack()
				_ = c.Close()
				return true
			},
			kind:    lifecycle.Unavailable,
			wantErr: "cannot be reached",
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			store := newFakeS3()
			store.putObject("kickstarts/a", "x")
			store.setInterceptor(tt.respond)

			_, err := s3content.New(startServer(t, store)).Open(t.Context(), "kickstarts/a")

			requireKind(t, tt.kind, err)
			require.ErrorContains(t, err, tt.wantErr)
			require.Less(t, len(err.Error()), 500)
		})
	}
}

// silentTransport never responds.
type silentTransport struct{}

func (silentTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	<-r.Context().Done()
	return nil, r.Context().Err()
}

func TestStoreHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		_, err := s3content.New(s3content.Config{
			Endpoint: "http://s3.test", PlainHTTP: true, PathStyle: true, Bucket: bucket,
			Credentials: &rotatingCredentials{}, HTTP: &http.Client{Transport: silentTransport{}},
		}).Open(t.Context(), "kickstarts/a")

		requireKind(t, lifecycle.Timeout, err)
		require.ErrorContains(t, err, "waiting for the store")
		require.Less(t, len(err.Error()), 500)
		require.Equal(t, 10*time.Second, time.Since(began))
	})
}

// After a failure, data that have arrived are not requested again.
func TestStoreWorksAgain(t *testing.T) {
	store := newFakeS3()
	store.putObject("a", "one")
	cfg := startServer(t, store)
	cfg.CacheTTL = time.Nanosecond
	c := s3content.New(cfg)
	readFile(t, c, "a")

	store.setInterceptor(failWith(503, "SlowDown"))
	_, err := c.Open(t.Context(), "a")
	requireKind(t, lifecycle.Unavailable, err)

	store.setInterceptor(func(w http.ResponseWriter, r *http.Request, _ string) bool {
		if r.Header.Get("If-None-Match") == "" {
			t.Error("the cached object was downloaded again")
		}
		return false
	})
	data, _ := readFile(t, c, "a")
	require.Equal(t, "one", data)
}

func TestCredentialsRotate(t *testing.T) {
	store := newFakeS3()
	store.putObject("a", "one")
	cfg := startServer(t, store)
	store.setInterceptor(func(w http.ResponseWriter, r *http.Request, _ string) bool {
		if strings.Contains(r.Header.Get("Authorization"), "s3-key-0/") {
			writeS3Error(w, 403, "InvalidAccessKeyId")
			return true
		}
		return false
	})

	data, _ := readFile(t, s3content.New(cfg), "a")

	require.Equal(t, "one", data)
	require.EqualValues(t, 1, cfg.Credentials.(*rotatingCredentials).invalidations.Load())
}

// When the first caller gives up, the other callers still get the object.
func TestOpenIsCanceled(t *testing.T) {
	store := newFakeS3()
	store.putObject("a", "one")
	cfg := startServer(t, store)
	cfg.CacheTTL = time.Hour
	c := s3content.New(cfg)
	requested, release := make(chan struct{}), make(chan struct{})
	store.setInterceptor(func(http.ResponseWriter, *http.Request, string) bool {
		close(requested)
		<-release
		return false
	})

	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { _, err := c.Open(ctx, "a"); ended <- err }()
	<-requested
	cancel()
	requireKind(t, lifecycle.Canceled, <-ended)

	close(release)
	data, _ := readFile(t, c, "a")
	require.Equal(t, "one", data)
	require.Len(t, store.takeRequests(), 1)
}

func TestListPages(t *testing.T) {
	store := newFakeS3()
	store.page = 7
	cfg := startServer(t, store)
	c := s3content.New(cfg)
	var want []string
	for i := range 50 {
		want = append(want, fmt.Sprintf("%03d ü+%%2f", i))
		store.putObject("clientpkgs/rpm/"+want[i], "x")
	}
	store.putObject("clientpkgs/rpm/", "a directory, as some clients make them")
	store.putObject("clientpkgs/rpm/.hidden", "x")
	store.putObject("clientpkgs/rpm/sub/x", "x")

	names, err := c.List(t.Context(), "clientpkgs/rpm")
	require.NoError(t, err)
	require.Equal(t, want, names)

	names[0] = "changed"
	again, err := c.List(t.Context(), "clientpkgs/rpm")
	require.NoError(t, err)
	require.Equal(t, want, again, "modifying a result must not change the cache")

	store.putObject("top", "x")
	names, err = c.List(t.Context(), ".")
	require.NoError(t, err)
	require.Equal(t, []string{"top"}, names)
}

func TestListThatDoesNotEnd(t *testing.T) {
	store := newFakeS3()
	store.setInterceptor(func(w http.ResponseWriter, _ *http.Request, _ string) bool {
		_, _ = io.WriteString(
			w,
			"<ListBucketResult><IsTruncated>true</IsTruncated><NextContinuationToken>x</NextContinuationToken></ListBucketResult>",
		)
		return true
	})

	_, err := s3content.New(startServer(t, store)).List(t.Context(), "kickstarts")

	requireKind(t, lifecycle.Unavailable, err)
}

func TestStore(t *testing.T) {
	write := func(text string) func(io.Writer) error {
		return func(w io.Writer) error { _, err := io.WriteString(w, text); return err }
	}
	var puts atomic.Int32
	tests := map[string]func(store *fakeS3, w http.ResponseWriter, r *http.Request, key string) bool{
		"a store that refuses If-None-Match": func(_ *fakeS3, w http.ResponseWriter, r *http.Request, _ string) bool {
			if r.Method == http.MethodPut && r.Header.Get("If-None-Match") != "" {
				writeS3Error(w, http.StatusNotImplemented, "NotImplemented")
				return true
			}
			return false
		},
		"a response that is lost": func(store *fakeS3, w http.ResponseWriter, r *http.Request, key string) bool {
			if _, exists := store.getObject(key); r.Method != http.MethodPut || exists {
				return false
			}
			store.handlePut(httptest.NewRecorder(), r, key)
			c, _, _ := w.(http.Hijacker).Hijack()
			_ = c.Close()
			return true
		},
		"a store that fails first": func(_ *fakeS3, w http.ResponseWriter, r *http.Request, _ string) bool {
			if r.Method == http.MethodPut && puts.Add(1) == 1 {
				writeS3Error(w, 500, "InternalError")
				return true
			}
			return false
		},
	}
	for name, respond := range tests {
		t.Run(name, func(t *testing.T) {
			store := newFakeS3()
			store.setInterceptor(func(w http.ResponseWriter, r *http.Request, key string) bool {
				return respond(store, w, r, key)
			})
			cfg := startServer(t, store)
			c := s3content.New(cfg)
			text := strings.Repeat("text", 100_000)

			require.NoError(t, c.(bootsrv.Storer).Store(t.Context(), "clientpkgs/tar/a.tar.gz", write(text)))

			got, _ := store.getObject("clientpkgs/tar/a.tar.gz")
			require.Equal(t, sha256Hex(text), sha256Hex(got))
			left, err := os.ReadDir(cfg.SpoolDir)
			require.NoError(t, err)
			require.Empty(t, left)
		})
	}

	t.Run("an existing object is not written again", func(t *testing.T) {
		store := newFakeS3()
		store.putObject("a", "one")
		storer := s3content.New(startServer(t, store)).(bootsrv.Storer)

		require.NoError(t, storer.Store(t.Context(), "a", func(io.Writer) error {
			t.Error("it was written")
			return nil
		}))
	})

	t.Run("a concurrent writer wins", func(t *testing.T) {
		store := newFakeS3()
		storer := s3content.New(startServer(t, store)).(bootsrv.Storer)

		require.NoError(t, storer.Store(t.Context(), "a", func(w io.Writer) error {
			store.putObject("a", "first")
			return write("second")(w)
		}))

		got, _ := store.getObject("a")
		require.Equal(t, "first", got)
	})

	t.Run("a stored object is visible immediately", func(t *testing.T) {
		store := newFakeS3()
		cfg := startServer(t, store)
		cfg.CacheTTL = time.Hour
		c := s3content.New(cfg)
		_, err := c.Open(t.Context(), "tar/a")
		requireKind(t, lifecycle.NotFound, err)
		names, err := c.List(t.Context(), "tar")
		require.NoError(t, err)
		require.Empty(t, names)

		require.NoError(t, c.(bootsrv.Storer).Store(t.Context(), "tar/a", write("one")))

		data, _ := readFile(t, c, "tar/a")
		require.Equal(t, "one", data)
		names, err = c.List(t.Context(), "tar")
		require.NoError(t, err)
		require.Equal(t, []string{"a"}, names)
	})

	t.Run("the upload or the temporary file fails", func(t *testing.T) {
		store := newFakeS3()
		cfg := startServer(t, store)
		store.setInterceptor(func(w http.ResponseWriter, r *http.Request, _ string) bool {
			if r.Method == http.MethodPut {
				writeS3Error(w, 403, "AccessDenied")
			}
			return r.Method == http.MethodPut
		})

		requireKind(t, lifecycle.Unavailable, s3content.New(cfg).(bootsrv.Storer).Store(t.Context(), "a", write("x")))

		cfg.SpoolDir += "/none"
		requireKind(t, lifecycle.Unavailable, s3content.New(cfg).(bootsrv.Storer).Store(t.Context(), "a", write("x")))
	})
}

// Over TLS, an upload includes the content's digest.
func TestStoreOverTLS(t *testing.T) {
	store := newFakeS3()
	srv := httptest.NewTLSServer(store)
	t.Cleanup(srv.Close)
	var digest atomic.Value
	store.setInterceptor(func(_ http.ResponseWriter, r *http.Request, _ string) bool {
		if r.Method == http.MethodPut {
			digest.Store(r.Header.Get("Content-MD5"))
		}
		return false
	})
	c := s3content.New(s3content.Config{
		Endpoint: srv.URL, PathStyle: true, Bucket: bucket, Credentials: &rotatingCredentials{}, HTTP: srv.Client(),
		SpoolDir: t.TempDir(), Timeout: time.Minute,
	})

	require.NoError(t, c.(bootsrv.Storer).Store(t.Context(), "a", func(w io.Writer) error {
		_, err := w.Write([]byte("one"))
		return err
	}))

	require.Equal(t, "+XxdKZQb+xsv2rCHSQargg==", digest.Load())

	// A client without the server's CA gets advice.
	srv.Client().Transport = nil
	_, err := s3content.New(s3content.Config{
		Endpoint: srv.URL, PathStyle: true, Bucket: bucket, Credentials: &rotatingCredentials{}, Timeout: time.Minute,
	}).Open(t.Context(), "a")
	requireKind(t, lifecycle.Unavailable, err)
	require.ErrorContains(t, err, "CA bundle")
}

// An ETag of any form becomes a version that fits into a header.
func TestVersions(t *testing.T) {
	seen := map[string]string{}
	for _, etag := range []string{`"abc-3"`, `W/"abc"`, `"a\"b"`, `"ä"`, `""`, `"` + strings.Repeat("x", 200) + `"`} {
		t.Run(fmt.Sprintf("%.60q", etag), func(t *testing.T) {
			store := newFakeS3()
			store.objects["a"] = storedObject{[]byte("x"), etag, time.Unix(1, 0)}

			_, version := readFile(t, s3content.New(startServer(t, store)), "a")

			require.NotEmpty(t, version)
			require.LessOrEqual(t, len(version), 100)
			isUnsafe := func(r rune) bool { return r <= ' ' || r >= 0x7f || r == '"' || r == '\\' }
			require.False(t, strings.ContainsFunc(version, isUnsafe), version)
			require.Empty(t, seen[version], etag)
			seen[version] = etag
		})
	}
}

func FuzzOpen(f *testing.F) {
	for _, name := range []string{"kickstarts/a", "../a", "a//b", "a\x00", ".a", "a/.b", "ü", "a b?c#d%2e"} {
		f.Add(name)
	}

	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if bytes.Contains([]byte(r.URL.Path), []byte("/.")) || !strings.HasPrefix(r.URL.Path, "/"+bucket+"/site/") {
			w.Header().Set("ETag", `"escaped"`)
		}
		_, _ = io.WriteString(w, r.URL.Path)
	}))
	f.Cleanup(srv.Close)
	c := s3content.New(s3content.Config{
		Endpoint: srv.URL, PlainHTTP: true, PathStyle: true, Bucket: bucket, Prefix: "site",
		Credentials: &rotatingCredentials{}, HTTP: srv.Client(), Timeout: time.Minute,
	})

	f.Fuzz(func(t *testing.T, name string) {
		file, err := c.Open(t.Context(), name)
		if err != nil {
			return
		}

		got, err := io.ReadAll(file.Body)
		require.NoError(t, err)
		require.NotEqual(t, "escaped", file.Version)
		require.Equal(t, "/"+bucket+"/site/"+name, string(got))
	})
}

// sha256Hex keeps a difference of megabytes out of the log.
func sha256Hex(data string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(data))) }
