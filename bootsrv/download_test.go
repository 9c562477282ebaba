package bootsrv_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bootsrv/internal/packages"
)

func TestDownload(t *testing.T) {
	s := newTestServer(t, bootsrv.Config{Content: bootsrv.NewDir(writeContentTree(t, map[string]string{
		"clientpkgs/rpm/tool-1.0-1.x86_64.rpm":  "rpm x86",
		"clientpkgs/rpm/tool-1.0-1.aarch64.rpm": "rpm arm",
		"clientpkgs/rpm/tool-0.9-1.x86_64.rpm":  "old",
		"clientpkgs/deb/tool_1.0_amd64.deb":     "deb x86",
		"clientpkgs/deb/tool_1.0_arm64.deb":     "deb arm",
		"clientpkgs/tar/tool-1.0.x86_64.tgz":    "tar x86",
		"clientpkgs/rpm/README":                 "readme",
		"clientpkgs/secret":                     "secret",
		"clientpkgs/rpm/sub/x.rpm":              "x",
	}))})
	const base = "/install/client/download/"
	tests := []struct{ path, want string }{
		{"tool", "rpm x86"},
		{"rpm/tool", "rpm x86"},
		{"rpm/x86_64/tool", "rpm x86"},
		{"rpm/amd64/tool", "rpm x86"},
		{"rpm/aarch64/tool", "rpm arm"},
		{"rpm/arm64/tool", "rpm arm"},
		{"rpm/aarm64/tool", "rpm arm"},
		{"deb/tool", "deb x86"},
		{"deb/arm64/tool", "deb arm"},
		{"deb/aarch64/tool", "deb arm"},
		{"tar/tool", "tar x86"},
		{"tgz/tool", "tar x86"},
		{"tar.gz/tool", "tar x86"},
		{"tool?pkg=deb", "deb x86"},
		{"tool?pkg=rpm&arch=arm64", "rpm arm"},
		{"rpm/tool?pkg=deb", "rpm x86"},
		{"rpm/arm64/tool?arch=amd64", "rpm arm"},
		{"rpm/tool?arch=arm64", "rpm arm"},
		{"tool?arch=aarch64&pkg=deb", "deb arm"},
		{"tool-0.9-1.x86_64.rpm", "old"},
		{"rpm/tool-0.9", "old"},
		{"tool_1.0_arm64.deb", "deb arm"},
		{"tool-1.0.x86_64.tgz", "tar x86"},
		{"rpm/README", "readme"},
	}
	for _, tt := range tests {
		t.Run(tt.path, func(t *testing.T) {
			for _, prefix := range []string{base, "/api/v1" + base, "/api/v1/download/"} {
				w := sendRequest(t, s, "GET", "http://head"+prefix+tt.path, "")

				require.Equal(t, 200, w.Code, "%s%s: %s", prefix, tt.path, w.Body)
				require.Equal(t, tt.want, w.Body.String(), "%s%s", prefix, tt.path)
				require.NotEmpty(t, w.Header().Get("Etag"))
			}
		})
	}

	refused := map[string]int{
		"none":             404,
		"tar/aarch64/tool": 404,
		"zip/tool":         400,
		"rpm/sparc/tool":   400,
		"tool?pkg=zip":     400,
		"tool?arch=sparc":  400,
		"rpm/..%2fsecret":  404,
		"rpm/sub":          404,
		"rpm/..":           404,
		"rpm/x.rpm":        404,
	}
	for path, status := range refused {
		t.Run(path, func(t *testing.T) {
			w := sendRequest(t, s, "GET", "http://head"+base+path, "")

			require.Equal(t, status, w.Code, "%s: %s", path, w.Body)
			require.NotContains(t, w.Body.String(), "secret\n")
		})
	}

	t.Run("headers", func(t *testing.T) {
		w := sendRequest(t, s, "GET", "http://head"+base+"deb/tool", "")

		require.Equal(t, "application/vnd.debian.binary-package", w.Header().Get("Content-Type"))
		require.Equal(t, `attachment; filename="tool_1.0_amd64.deb"`, w.Header().Get("Content-Disposition"))
	})

	t.Run("server without content", func(t *testing.T) {
		empty := newTestServer(t, bootsrv.Config{})
		require.Equal(t, 404, sendRequest(t, empty, "GET", "http://head"+base+"tool", "").Code)
	})
}

// fakeConverter writes "tar of <rpm>", and counts its calls.
type fakeConverter struct {
	calls atomic.Int32
	gate  chan struct{} // if set, each conversion waits for a value
	err   error
}

func (c *fakeConverter) Convert(ctx context.Context, rpm io.Reader, tarball io.Writer) error {
	c.calls.Add(1)
	data, err := io.ReadAll(rpm)
	if err != nil {
		return err
	}

	if _, err := io.WriteString(tarball, "tar of "); err != nil {
		return err
	}
	if c.gate != nil {
		select {
		case <-c.gate:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	if c.err != nil {
		return c.err
	}
	_, err = tarball.Write(data)
	return err
}

func TestDownloadConverts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := writeContentTree(t, map[string]string{
			"clientpkgs/rpm/tool-1.0-1.x86_64.rpm":  "rpm",
			"clientpkgs/rpm/tool-1.0-1.aarch64.rpm": "arm",
		})
		converter := &fakeConverter{}
		s := newTestServer(t, bootsrv.Config{Content: bootsrv.NewDir(dir), Converter: converter})
		paths := []string{
			"tar/tool", "tgz/x86_64/tool", "tool?pkg=tar.gz", "tar/tool-1.0-1.x86_64.tar.gz",
			"tar/tool-1.0-1.x86_64.rpm", "tar/tool-1.0",
		}
		for _, path := range paths {
			w := sendRequest(t, s, "GET", "http://head/install/client/download/"+path, "")

			require.Equal(t, 200, w.Code, "%s: %s", path, w.Body)
			require.Equal(t, "tar of rpm", w.Body.String(), path)
			require.Equal(t, "application/gzip", w.Header().Get("Content-Type"))
		}

		require.EqualValues(t, 1, converter.calls.Load(), "the tar is stored and reused")
		kept, err := os.ReadFile(filepath.Join(dir, "clientpkgs/tar/tool-1.0-1.x86_64.tar.gz"))
		require.NoError(t, err)
		require.Equal(t, "tar of rpm", string(kept))

		w := sendRequest(t, s, "GET", "http://head/install/client/download/tar/aarch64/tool", "")
		require.Equal(t, "tar of arm", w.Body.String())

		dir = writeContentTree(t, map[string]string{"clientpkgs/rpm/tool-1.0-1.x86_64.rpm": "rpm"})
		none := newTestServer(t, bootsrv.Config{Content: bootsrv.NewDir(dir)})
		require.Equal(t, 404, sendRequest(t, none, "GET", "http://head/install/client/download/tar/tool", "").Code,
			"the server has no Converter")
	})
}

// Concurrent requests share one conversion, which continues when some clients give up.
func TestDownloadConvertsOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		converter := &fakeConverter{gate: make(chan struct{})}
		dir := writeContentTree(t, map[string]string{"clientpkgs/rpm/tool-1.0-1.x86_64.rpm": "rpm"})
		s := newTestServer(t, bootsrv.Config{Content: bootsrv.NewDir(dir), Converter: converter})
		const target = "http://head/install/client/download/tar/tool"

		// The first client starts the conversion, and disconnects.
		ctx, cancel := context.WithCancel(t.Context())
		first := make(chan int)
		go func() {
			w := httptest.NewRecorder()
			s.ServeHTTP(w, httptest.NewRequestWithContext(ctx, "GET", target, nil))
			first <- w.Code
		}()
		synctest.Wait()
		require.EqualValues(t, 1, converter.calls.Load())
		cancel()
		<-first

		// Later clients join the running conversion.
		var wg sync.WaitGroup
		for i := range 20 {
			wg.Go(func() {
				w := sendRequestFrom(t, s, fmt.Sprintf("10.0.1.%d", i%10), "GET", target, "")
				if w.Code != 200 || w.Body.String() != "tar of rpm" {
					t.Errorf("%d: %s", w.Code, w.Body)
				}
			})
		}
		synctest.Wait()
		converter.gate <- struct{}{}
		wg.Wait()

		require.EqualValues(t, 1, converter.calls.Load())
	})
}

// memContent is a Content and Storer without a disk, for tests in fake time.
type memContent struct {
	mu    sync.Mutex
	files map[string]string
	lists int
}

func (m *memContent) Open(_ context.Context, name string) (*bootsrv.File, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	text, ok := m.files[name]
	if !ok {
		return nil, lifecycle.NotFound.Errorf("there is no file %s", name)
	}
	return &bootsrv.File{Body: nopCloser{strings.NewReader(text)}, Size: int64(len(text)), Version: "v" + text}, nil
}

type nopCloser struct{ io.ReadSeeker }

func (nopCloser) Close() error { return nil }

func (m *memContent) List(_ context.Context, dir string) ([]string, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.lists++
	var names []string
	for name := range m.files {
		if rest, ok := strings.CutPrefix(name, dir+"/"); ok && !strings.Contains(rest, "/") {
			names = append(names, rest)
		}
	}
	slices.Sort(names)
	return names, nil
}

func (m *memContent) Store(_ context.Context, name string, write func(io.Writer) error) error {
	var b strings.Builder
	if err := write(&b); err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.files[name] = b.String()
	return nil
}

// A failed conversion is not repeated for each request, but is retried after a delay.
func TestDownloadConversionFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		converter := &fakeConverter{err: lifecycle.Invalid.Errorf("a hostile rpm")}
		s := newTestServer(t, bootsrv.Config{
			Content:   &memContent{files: map[string]string{"clientpkgs/rpm/tool-1.0-1.x86_64.rpm": "rpm"}},
			Converter: converter,
		})

		for range 10 {
			w := sendRequest(t, s, "GET", "http://head/install/client/download/tar/tool", "")
			require.Equal(t, 503, w.Code, "it is not the request's fault")
			require.NotEmpty(t, w.Header().Get("Retry-After"))
		}
		require.EqualValues(t, 1, converter.calls.Load())

		time.Sleep(31 * time.Second) // a failure is cached for 30 s
		converter.err = nil
		require.Equal(t, "tar of rpm",
			sendRequest(t, s, "GET", "http://head/install/client/download/tar/tool", "").Body.String())
		require.EqualValues(t, 2, converter.calls.Load())
	})
}

// panickingConverter is a Converter with a bug.
type panickingConverter struct{}

func (panickingConverter) Convert(context.Context, io.Reader, io.Writer) error {
	panic("a bug in the converter")
}

// A panic of the converter does not end the server, and leaves no partial file.
func TestDownloadConverterBreaks(t *testing.T) {
	dir := writeContentTree(t, map[string]string{"clientpkgs/rpm/tool-1-1.x86_64.rpm": "rpm"})
	s := newTestServer(t, bootsrv.Config{Content: bootsrv.NewDir(dir), Converter: panickingConverter{}})

	for range 2 {
		require.Equal(t, 503, sendRequest(t, s, "GET", "http://head/install/client/download/tar/tool", "").Code)
	}

	left, err := os.ReadDir(filepath.Join(dir, "clientpkgs/tar"))
	require.NoError(t, err)
	require.Empty(t, left)
}

// Concurrent conversions and a client's wait are limited, and Close cancels running conversions.
func TestDownloadConversionBounds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		converter := &fakeConverter{gate: make(chan struct{})}
		files := map[string]string{}
		for _, name := range []string{"a", "b", "c"} {
			files["clientpkgs/rpm/"+name+"-1-1.x86_64.rpm"] = name
		}
		s := bootsrv.New(bootsrv.Config{Content: &memContent{files: files}, Converter: converter})

		began := time.Now()
		var wg sync.WaitGroup
		for _, name := range []string{"a", "b"} {
			wg.Go(func() {
				if w := sendRequest(t, s, "GET", "http://head/install/client/download/tar/"+name, ""); w.Code != 503 {
					t.Errorf("%s: %d %s", name, w.Code, w.Body)
				}
			})
		}
		synctest.Wait()

		require.Equal(t, 503, sendRequest(t, s, "GET", "http://head/install/client/download/tar/c", "").Code)
		require.EqualValues(t, packages.MaxConversions, converter.calls.Load())
		require.Zero(t, time.Since(began))

		wg.Wait()
		require.Equal(t, 20*time.Second, time.Since(began))

		converter.gate <- struct{}{} // finishes one of the two conversions
		synctest.Wait()
		short, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.NoError(t, s.Close(short))
		require.Equal(t, 20*time.Second, time.Since(began), "Close cancels the other one immediately")
		require.Equal(t, 503, sendRequest(t, s, "GET", "http://head/install/client/download/tar/c", "").Code, "closed")
	})
}

func TestDownloadListsOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		content := &memContent{files: map[string]string{"clientpkgs/rpm/tool-1-1.x86_64.rpm": "one"}}
		s := newTestServer(t, bootsrv.Config{Content: content})
		get := func() string {
			return sendRequest(t, s, "GET", "http://head/install/client/download/tool", "").Body.String()
		}

		for range 100 {
			require.Equal(t, "one", get())
		}
		require.Equal(t, 1, content.lists)

		require.NoError(t, content.Store(t.Context(), "clientpkgs/rpm/tool-2-1.x86_64.rpm", func(w io.Writer) error {
			_, err := io.WriteString(w, "two")
			return err
		}))
		time.Sleep(1100 * time.Millisecond)
		require.Equal(t, "two", get())
	})
}

// panickingLister panics when it lists.
type panickingLister struct {
	*memContent
	broken bool
}

func (l *panickingLister) List(ctx context.Context, dir string) ([]string, error) {
	if l.broken {
		panic("a bug in the store")
	}
	return l.memContent.List(ctx, dir)
}

// After a listing has panicked, the next request lists again.
func TestDownloadListPanics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		content := &panickingLister{
			memContent: &memContent{files: map[string]string{"clientpkgs/rpm/tool-1-1.x86_64.rpm": "one"}},
			broken:     true,
		}
		s := bootsrv.New(bootsrv.Config{Content: content})

		require.Equal(t, 503, sendRequest(t, s, "GET", "http://head/install/client/download/tool", "").Code)

		content.broken = false
		require.Equal(t, "one", sendRequest(t, s, "GET", "http://head/install/client/download/tool", "").Body.String())
	})
}

// errContent is a Content whose every call fails with err.
type errContent struct{ err error }

func (e errContent) Open(context.Context, string) (*bootsrv.File, error) { return nil, e.err }

func (e errContent) List(context.Context, string) ([]string, error) { return nil, e.err }

// After a disk error, the node is told to retry.
func TestContentFails(t *testing.T) {
	errs := []error{
		errors.New("disk"), lifecycle.Invalid.Errorf("config"), lifecycle.Denied.Errorf("bucket"),
	}
	for _, err := range errs {
		t.Run(err.Error(), func(t *testing.T) {
			s := newTestServer(t, bootsrv.Config{Content: errContent{err}})

			paths := []string{"/install/client/download/tool", "/install/repo", "/install/head/cw-install"}
			for _, path := range paths {
				require.Equal(t, 503, sendRequest(t, s, "GET", "http://head"+path, "").Code, "%s: %v", path, err)
			}
		})
	}
}
