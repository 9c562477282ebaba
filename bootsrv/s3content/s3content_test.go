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
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const canary = "canary-of-a-secret"

// rotatingCredentials are credentials that rotate when they are forgotten.
type rotatingCredentials struct{ forgotten atomic.Int32 }

func (c *rotatingCredentials) Credential(_ context.Context, name string) (lifecycle.Credential, error) {
	return lifecycle.Credential{
		Username: fmt.Sprintf("%s-key-%d", name, c.forgotten.Load()), Password: lifecycle.NewSecret(canary),
	}, nil
}

func (c *rotatingCredentials) Invalidate(string) { c.forgotten.Add(1) }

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

func readFile(t *testing.T, c bootsrv.Content, name string) (string, string) {
	t.Helper()
	f, err := c.Open(t.Context(), name)
	require.NoError(t, err)
	data, err := io.ReadAll(f.Body)
	require.NoError(t, errors.Join(err, f.Body.Close()))
	require.EqualValues(t, len(data), f.Size)
	return string(data), f.Version
}

func requireKind(t *testing.T, kind lifecycle.Kind, err error) {
	t.Helper()
	require.Error(t, err)
	require.Equal(t, string(kind), string(lifecycle.KindOf(err)), "%v", err)
	require.NotContains(t, err.Error(), canary)
}

func TestContent(t *testing.T) {
	for _, prefix := range []string{"", "site/a"} {
		bootsrvtest.RunContent(t, func(bootsrvtest.TB) bootsrvtest.ContentHarness {
			s := newFakeS3()
			cfg := startServer(t, s)
			cfg.Prefix = prefix
			return bootsrvtest.ContentHarness{Content: s3content.New(cfg), Timeout: time.Minute,
				Put: func(_ context.Context, name string, data []byte) error {
					s.putObject(strings.TrimPrefix(prefix+"/"+name, "/"), string(data))
					return nil
				}}
		})
	}
}

// A signature that covers Accept-Encoding no longer matches after a proxy has changed the header.
func TestContentWorksBehindAProxyThatChangesAcceptEncoding(t *testing.T) {
	s := newFakeS3()
	s.putObject("kernel", "vmlinuz")
	s.setInterceptor(func(w http.ResponseWriter, r *http.Request, _ string) bool {
		isSigned := strings.Contains(r.Header.Get("Authorization"), "accept-encoding")
		if isSigned {
			writeS3Error(w, http.StatusForbidden, "SignatureDoesNotMatch")
		}
		return isSigned
	})

	data, _ := readFile(t, s3content.New(startServer(t, s)), "kernel")

	require.Equal(t, "vmlinuz", data)
}

func TestConfig(t *testing.T) {
	good := s3content.Config{Endpoint: "https://s3.test", Bucket: bucket, Credentials: &rotatingCredentials{}}
	for name, change := range map[string]func(*s3content.Config){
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
	} {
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
	s := newFakeS3()
	cfg := startServer(t, s)
	cfg.CacheTTL = time.Hour
	c := s3content.New(cfg)
	s.putObject("kickstarts/a", "one")
	var wg sync.WaitGroup
	for range 100 {
		wg.Go(func() {
			if f, err := c.Open(t.Context(), "kickstarts/a"); err != nil || f.Size != 3 {
				t.Errorf("got %v, %v", f, err)
			}
		})
	}
	wg.Wait()
	require.Equal(t, []string{"GET kickstarts/a"}, s.takeRequests())

	cfg.CacheTTL = time.Nanosecond
	c = s3content.New(cfg)
	readFile(t, c, "kickstarts/a")
	var sent atomic.Int64
	s.setInterceptor(func(w http.ResponseWriter, r *http.Request, _ string) bool {
		if r.Header.Get("If-None-Match") == "" {
			sent.Add(1)
		}
		return false
	})
	for range 5 {
		data, _ := readFile(t, c, "kickstarts/a")
		require.Equal(t, "one", data)
	}
	require.Zero(t, sent.Load(), "it did not change, and was sent again")
	s.putObject("kickstarts/a", "two")
	data, _ := readFile(t, c, "kickstarts/a")
	require.Equal(t, "two", data)
	s.removeObject("kickstarts/a")
	_, err := c.Open(t.Context(), "kickstarts/a")
	requireKind(t, lifecycle.NotFound, err)
}

// Missing names are cached too, and the cache is limited.
func TestMemoryIsBounded(t *testing.T) {
	s := newFakeS3()
	cfg := startServer(t, s)
	cfg.CacheTTL, cfg.CacheBytes = time.Hour, 10_000
	c := s3content.New(cfg)
	_, err := c.Open(t.Context(), "kickstarts/none")
	requireKind(t, lifecycle.NotFound, err)
	_, err = c.Open(t.Context(), "kickstarts/none")
	requireKind(t, lifecycle.NotFound, err)
	require.Len(t, s.takeRequests(), 1)
	for i := range 20 {
		s.putObject(fmt.Sprintf("kickstarts/%d", i), strings.Repeat("x", 1000))
		readFile(t, c, fmt.Sprintf("kickstarts/%d", i))
	}
	require.Len(t, s.takeRequests(), 20)
	readFile(t, c, "kickstarts/19")
	require.Empty(t, s.takeRequests())
	readFile(t, c, "kickstarts/0")
	require.Len(t, s.takeRequests(), 1, "the one used longest ago was let go of")
}

func largeContent() string {
	b := make([]byte, 3<<20)
	r := rand.NewChaCha8([32]byte{1})
	_, _ = r.Read(b)
	return string(b)
}

// A large object is requested from the read position, and not cached.
func TestLargeObjectsAreStreamed(t *testing.T) {
	s := newFakeS3()
	cfg := startServer(t, s)
	cfg.CacheTTL = time.Hour
	c := s3content.New(cfg)
	data := largeContent()
	s.putObject("clientpkgs/rpm/a", data)
	f, err := c.Open(t.Context(), "clientpkgs/rpm/a")
	require.NoError(t, err)
	require.Len(t, s.takeRequests(), 1)
	_, err = f.Body.Seek(-10, io.SeekEnd)
	require.NoError(t, err)
	_, err = f.Body.Seek(1<<20, io.SeekStart)
	require.NoError(t, err)
	require.Empty(t, s.takeRequests(), "seeking asks for nothing")
	got := make([]byte, 1<<20)
	_, err = io.ReadFull(f.Body, got)
	require.NoError(t, err)
	require.Equal(t, sha256Hex(data[1<<20:2<<20]), sha256Hex(string(got)))
	rest, err := io.ReadAll(f.Body)
	require.NoError(t, err)
	require.Equal(t, sha256Hex(data[2<<20:]), sha256Hex(string(rest)))
	require.Len(t, s.takeRequests(), 1, "reading on asks for nothing")
	require.NoError(t, f.Body.Close())
	require.NoError(t, f.Body.Close())
	n, err := f.Body.Read(got)
	require.Zero(t, n)
	require.Equal(t, io.EOF, err)
}

// A broken stream is resumed at its position, unless the object's version has changed.
func TestLargeObjectsThatBreak(t *testing.T) {
	data := largeContent()
	for name, tt := range map[string]struct {
		cut  func(s *fakeS3, w http.ResponseWriter, r *http.Request, n int32) bool // n: how often it was asked for
		kind lifecycle.Kind
	}{
		"now and then": {func(_ *fakeS3, w http.ResponseWriter, r *http.Request, n int32) bool {
			if n == 1 || n > 6 {
				return false
			}
			return writePartialResponse(w, r, data, 500_000)
		}, ""},
		"always at once": {func(_ *fakeS3, w http.ResponseWriter, r *http.Request, n int32) bool {
			return n > 1 && writePartialResponse(w, r, data, 0)
		}, lifecycle.Unavailable},
		"changed": {func(s *fakeS3, w http.ResponseWriter, r *http.Request, n int32) bool {
			if n != 2 {
				return false
			}
			s.putObject("a", data[1:])
			return writePartialResponse(w, r, data, 500_000)
		}, lifecycle.Unavailable},
		"changed, by a store that ignores If-Match": {func(
			s *fakeS3, w http.ResponseWriter, r *http.Request, n int32,
		) bool {
			r.Header.Del("If-Match")
			if n == 2 {
				s.putObject("a", data[1:])
			}
			return n == 2 && writePartialResponse(w, r, data, 500_000)
		}, lifecycle.Unavailable},
		"a store that ignores Range": {func(_ *fakeS3, w http.ResponseWriter, r *http.Request, n int32) bool {
			if n == 2 {
				return writePartialResponse(w, r, data, 500_000)
			}
			r.Header.Del("Range")
			return false
		}, lifecycle.Unavailable},
		"deleted": {func(s *fakeS3, w http.ResponseWriter, r *http.Request, n int32) bool {
			if n == 2 {
				s.removeObject("a")
			}
			return n == 2 && writePartialResponse(w, r, data, 500_000)
		}, lifecycle.Unavailable},
	} {
		t.Run(name, func(t *testing.T) {
			s := newFakeS3()
			s.putObject("a", data)
			cfg := startServer(t, s)
			cfg.CacheTTL = time.Hour
			var n atomic.Int32
			s.setInterceptor(func(w http.ResponseWriter, r *http.Request, _ string) bool {
				return tt.cut(s, w, r, n.Add(1))
			})
			f, err := s3content.New(cfg).Open(t.Context(), "a")
			require.NoError(t, err)
			got, err := io.ReadAll(f.Body)
			require.NoError(t, f.Body.Close())
			if tt.kind != "" {
				requireKind(t, tt.kind, err)
				require.True(t, strings.HasPrefix(data, string(got)), "what came before it broke is of one version")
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
		s := newFakeS3()
		s.putObject("a", strings.Repeat("x", 3<<20))
		f, err := s3content.New(s3content.Config{
			Endpoint: "http://s3.test", PlainHTTP: true, PathStyle: true, Bucket: bucket,
			Credentials: &rotatingCredentials{},
			HTTP:        &http.Client{Transport: &stallingTransport{store: s}}, CacheTTL: time.Hour,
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

// writePartialResponse responds as the server does, and breaks off.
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
	for name, tt := range map[string]struct {
		respond func(w http.ResponseWriter, r *http.Request, key string) bool
		kind    lifecycle.Kind
		text    string
	}{
		"denied": {func(w http.ResponseWriter, _ *http.Request, _ string) bool {
			writeS3Error(w, 403, "AccessDenied")
			return true
		}, lifecycle.Unavailable, "403 AccessDenied: [redacted] (request request-1); check the credentials"},
		"bad keys": {func(w http.ResponseWriter, _ *http.Request, _ string) bool {
			writeS3Error(w, 403, "SignatureDoesNotMatch")
			return true
		}, lifecycle.Unavailable, "check the credentials"},
		"slow down": {func(w http.ResponseWriter, _ *http.Request, _ string) bool {
			writeS3Error(w, 503, "SlowDown")
			return true
		}, lifecycle.Unavailable, "look at the store"},
		"elsewhere": {func(w http.ResponseWriter, _ *http.Request, _ string) bool {
			writeS3Error(w, 301, "PermanentRedirect")
			return true
		}, lifecycle.Unavailable, "Config.Region"},
		"no bucket": {func(w http.ResponseWriter, _ *http.Request, _ string) bool {
			writeS3Error(w, 404, "NoSuchBucket")
			return true
		}, lifecycle.Unavailable, "make the bucket"},
		"no such": {func(w http.ResponseWriter, _ *http.Request, _ string) bool {
			writeS3Error(w, 404, "NoSuchKey")
			return true
		}, lifecycle.NotFound, "there is no file"},
		"odd words": {func(w http.ResponseWriter, _ *http.Request, _ string) bool {
			writeS3Error(w, 400, "\n<x>'&lt;"+strings.Repeat("x", 900))
			return true
		}, lifecycle.Unavailable, "look at the store"},
		"cut": {func(w http.ResponseWriter, _ *http.Request, _ string) bool {
			w.Header().Set("Content-Length", "100")
			_, _ = w.Write([]byte("x"))
			return true
		}, lifecycle.Unavailable, "cut off"},
		"no length": {func(w http.ResponseWriter, _ *http.Request, _ string) bool {
			w.(http.Flusher).Flush()
			_, _ = w.Write([]byte("x"))
			return true
		}, lifecycle.Unavailable, "sent no length"},
		"hangs up": {func(w http.ResponseWriter, _ *http.Request, _ string) bool {
			c, _, _ := w.(http.Hijacker).Hijack()
			_ = c.Close()
			return true
		}, lifecycle.Unavailable, "cannot be reached"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newFakeS3()
			s.putObject("kickstarts/a", "x")
			s.setInterceptor(tt.respond)
			_, err := s3content.New(startServer(t, s)).Open(t.Context(), "kickstarts/a")
			requireKind(t, tt.kind, err)
			require.ErrorContains(t, err, tt.text)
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
	s := newFakeS3()
	s.putObject("a", "one")
	cfg := startServer(t, s)
	cfg.CacheTTL = time.Nanosecond
	c := s3content.New(cfg)
	readFile(t, c, "a")
	s.setInterceptor(func(w http.ResponseWriter, _ *http.Request, _ string) bool {
		writeS3Error(w, 503, "SlowDown")
		return true
	})
	_, err := c.Open(t.Context(), "a")
	requireKind(t, lifecycle.Unavailable, err)
	s.setInterceptor(func(w http.ResponseWriter, r *http.Request, _ string) bool {
		if r.Header.Get("If-None-Match") == "" {
			t.Error("it was asked for again")
		}
		return false
	})
	data, _ := readFile(t, c, "a")
	require.Equal(t, "one", data)
}

func TestCredentialsRotate(t *testing.T) {
	s := newFakeS3()
	s.putObject("a", "one")
	cfg := startServer(t, s)
	s.setInterceptor(func(w http.ResponseWriter, r *http.Request, _ string) bool {
		if strings.Contains(r.Header.Get("Authorization"), "s3-key-0/") {
			writeS3Error(w, 403, "InvalidAccessKeyId")
			return true
		}
		return false
	})
	data, _ := readFile(t, s3content.New(cfg), "a")
	require.Equal(t, "one", data)
	require.EqualValues(t, 1, cfg.Credentials.(*rotatingCredentials).forgotten.Load())
}

// When the first caller gives up, the other callers still get the object.
func TestOpenIsCanceled(t *testing.T) {
	s := newFakeS3()
	s.putObject("a", "one")
	cfg := startServer(t, s)
	cfg.CacheTTL = time.Hour
	c := s3content.New(cfg)
	asked, release := make(chan struct{}), make(chan struct{})
	s.setInterceptor(func(http.ResponseWriter, *http.Request, string) bool { close(asked); <-release; return false })
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { _, err := c.Open(ctx, "a"); ended <- err }()
	<-asked
	cancel()
	requireKind(t, lifecycle.Canceled, <-ended)
	close(release)
	data, _ := readFile(t, c, "a")
	require.Equal(t, "one", data)
	require.Len(t, s.takeRequests(), 1)
}

func TestListPages(t *testing.T) {
	s := newFakeS3()
	s.page = 7
	cfg := startServer(t, s)
	c := s3content.New(cfg)
	var want []string
	for i := range 50 {
		want = append(want, fmt.Sprintf("%03d ü+%%2f", i))
		s.putObject("clientpkgs/rpm/"+want[i], "x")
	}
	s.putObject("clientpkgs/rpm/", "a directory, as some clients make them")
	s.putObject("clientpkgs/rpm/.hidden", "x")
	s.putObject("clientpkgs/rpm/sub/x", "x")
	names, err := c.List(t.Context(), "clientpkgs/rpm")
	require.NoError(t, err)
	require.Equal(t, want, names)
	names[0] = "changed"
	again, err := c.List(t.Context(), "clientpkgs/rpm")
	require.NoError(t, err)
	require.Equal(t, want, again, "a listing belongs to who asked for it")
	s.putObject("top", "x")
	names, err = c.List(t.Context(), ".")
	require.NoError(t, err)
	require.Equal(t, []string{"top"}, names)
}

func TestListThatDoesNotEnd(t *testing.T) {
	s := newFakeS3()
	s.setInterceptor(func(w http.ResponseWriter, _ *http.Request, _ string) bool {
		_, _ = io.WriteString(
			w,
			"<ListBucketResult><IsTruncated>true</IsTruncated><NextContinuationToken>x</NextContinuationToken></ListBucketResult>",
		)
		return true
	})
	_, err := s3content.New(startServer(t, s)).List(t.Context(), "kickstarts")
	requireKind(t, lifecycle.Unavailable, err)
}

func TestStore(t *testing.T) {
	write := func(text string) func(io.Writer) error {
		return func(w io.Writer) error { _, err := io.WriteString(w, text); return err }
	}
	for name, respond := range map[string]func(s *fakeS3, w http.ResponseWriter, r *http.Request, key string) bool{
		"a store that refuses If-None-Match": func(_ *fakeS3, w http.ResponseWriter, r *http.Request, _ string) bool {
			if r.Method == http.MethodPut && r.Header.Get("If-None-Match") != "" {
				writeS3Error(w, http.StatusNotImplemented, "NotImplemented")
				return true
			}
			return false
		},
		"a response that is lost": func(s *fakeS3, w http.ResponseWriter, r *http.Request, key string) bool {
			if _, there := s.getObject(key); r.Method != http.MethodPut || there {
				return false
			}
			s.handlePut(httptest.NewRecorder(), r, key)
			c, _, _ := w.(http.Hijacker).Hijack()
			_ = c.Close()
			return true
		},
		"a store that fails first": func() func(*fakeS3, http.ResponseWriter, *http.Request, string) bool {
			var n atomic.Int32
			return func(_ *fakeS3, w http.ResponseWriter, r *http.Request, _ string) bool {
				if r.Method == http.MethodPut && n.Add(1) == 1 {
					writeS3Error(w, 500, "InternalError")
					return true
				}
				return false
			}
		}(),
	} {
		t.Run(name, func(t *testing.T) {
			s := newFakeS3()
			s.setInterceptor(func(w http.ResponseWriter, r *http.Request, key string) bool {
				return respond(s, w, r, key)
			})
			cfg := startServer(t, s)
			c := s3content.New(cfg)
			text := strings.Repeat("text", 100_000)
			require.NoError(t, c.(bootsrv.Storer).Store(t.Context(), "clientpkgs/tar/a.tar.gz", write(text)))
			got, _ := s.getObject("clientpkgs/tar/a.tar.gz")
			require.Equal(t, sha256Hex(text), sha256Hex(got))
			left, err := os.ReadDir(cfg.SpoolDir)
			require.NoError(t, err)
			require.Empty(t, left)
		})
	}
	t.Run("what is there is not written again", func(t *testing.T) {
		s := newFakeS3()
		s.putObject("a", "one")
		storer := s3content.New(startServer(t, s)).(bootsrv.Storer)
		require.NoError(t, storer.Store(t.Context(), "a", func(io.Writer) error {
			t.Error("it was written")
			return nil
		}))
	})
	t.Run("somebody is first", func(t *testing.T) {
		s := newFakeS3()
		storer := s3content.New(startServer(t, s)).(bootsrv.Storer)
		require.NoError(t, storer.Store(t.Context(), "a", func(w io.Writer) error {
			s.putObject("a", "first")
			return write("second")(w)
		}))
		got, _ := s.getObject("a")
		require.Equal(t, "first", got)
	})
	t.Run("it is seen at once", func(t *testing.T) {
		s := newFakeS3()
		cfg := startServer(t, s)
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
	t.Run("it cannot be spooled, or stored", func(t *testing.T) {
		s := newFakeS3()
		cfg := startServer(t, s)
		s.setInterceptor(func(w http.ResponseWriter, r *http.Request, _ string) bool {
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
	s := newFakeS3()
	srv := httptest.NewTLSServer(s)
	t.Cleanup(srv.Close)
	var digest atomic.Value
	s.setInterceptor(func(_ http.ResponseWriter, r *http.Request, _ string) bool {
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
		s := newFakeS3()
		s.objects["a"] = storedObject{[]byte("x"), etag, time.Unix(1, 0)}
		_, version := readFile(t, s3content.New(startServer(t, s)), "a")
		require.NotEmpty(t, version)
		require.LessOrEqual(t, len(version), 100)
		require.Equal(t, -1, strings.IndexFunc(version, func(r rune) bool {
			return r <= ' ' || r >= 0x7f || r == '"' || r == '\\'
		}), version)
		require.Empty(t, seen[version], etag)
		seen[version] = etag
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
		if err != nil || file.Version == "escaped" || string(got) != "/"+bucket+"/site/"+name {
			t.Errorf("%q was asked for as %q", name, got)
		}
	})
}

// sha256Hex keeps a difference of megabytes out of the log.
func sha256Hex(data string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(data))) }
