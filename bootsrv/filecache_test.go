package bootsrv_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/bootsrv"
)

func TestConcurrentRequestsShareOneRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		held := &blockingContent{memFiles: coreFiles(), gate: make(chan struct{})}
		c := newCoreServer(t, func(cfg *bootsrv.Config) { cfg.Content = held })
		var all sync.WaitGroup
		ask := func(ctx context.Context, status int) {
			all.Go(func() {
				w := httptest.NewRecorder()
				c.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/kickstart/raw.ks", nil).WithContext(ctx))
				require.Equal(t, status, w.Code, "never an empty response with status 200")
				require.NotEmpty(t, w.Body.String())
			})
			synctest.Wait()
		}
		ctx, cancel := context.WithCancel(t.Context())
		ask(ctx, 503) // starts the read, which continues for the others
		ask(ctx, 503)
		for range 20 {
			ask(t.Context(), 200)
		}
		cancel()
		synctest.Wait()
		close(held.gate)
		all.Wait()
		require.EqualValues(t, 1, held.in.Load())
	})
}

func TestFilesAreComparedEachSecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCoreServer(t, nil)
		for range 10 {
			c.requireResponse(c.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")
		}
		require.EqualValues(t, 1, c.files.opens.Load())
		c.files.setFile("kickstarts/raw.ks", "new text")
		c.requireResponse(c.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")
		time.Sleep(time.Second)
		c.requireResponse(c.get("10.0.0.1", "/kickstart/raw.ks"), 200, "new text")
		require.EqualValues(t, 2, c.files.opens.Load())

		c.files.setFile("kickstarts/raw.ks.tmpl", "made text")
		c.files.setFile("kickstarts/raw.ks.tmpl", "made text") // has the version that the raw one has
		c.files.removeFile("kickstarts/raw.ks")
		time.Sleep(time.Second)
		c.requireResponse(c.get("10.0.0.1", "/kickstart/raw.ks"), 200, "made text")
		c.files.removeFile("kickstarts/raw.ks.tmpl")
		time.Sleep(time.Second)
		for range 2 {
			require.Equal(t, 404, c.get("10.0.0.1", "/kickstart/raw.ks").Code)
		}
	})
}

// A file that is being copied over a served one is not served until it is complete.
func TestFilesThatAreBeingWrittenAreNotServed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCoreServer(t, nil)
		c.requireResponse(c.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")
		time.Sleep(time.Hour)
		for _, part := range []string{"", "clearpart", "clearpart --drives=sda"} {
			c.files.setFile("kickstarts/raw.ks", part)
			for range 3 {
				time.Sleep(300 * time.Millisecond)
				c.requireResponse(c.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")
			}
		}
		time.Sleep(time.Hour)
		c.requireResponse(c.get("10.0.0.1", "/kickstart/raw.ks"), 200, "clearpart --drives=sda")
	})
}

// A new file is served only after a second without changes, because it may be incomplete.
func TestFilesThatAreBeingCopiedAreNotServed(t *testing.T) {
	for name, path := range map[string]string{
		"kickstarts/new.ks": "/kickstart/new.ks", "clientpkgs/rpm/new.rpm": "/install/client/download/rpm/new.rpm",
		"ignition/aarch64/ignition": "/ignition/bin?arch=aarch64",
	} {
		synctest.Test(t, func(t *testing.T) {
			c := newCoreServer(t, nil)
			c.files.setFile(name, "")
			var copying sync.WaitGroup
			defer copying.Wait()
			copying.Go(func() {
				for size := range 30 {
					time.Sleep(100 * time.Millisecond)
					c.files.setFile(name, strings.Repeat("x", size+1))
				}
			})
			for whole := false; !whole; time.Sleep(150 * time.Millisecond) {
				w := c.get("10.0.0.1", path)
				if whole = w.Code == 200; whole {
					require.Equal(t, 30, w.Body.Len(), "%s was served half", name)
				} else {
					require.Equal(t, 503, w.Code, path)
				}
			}
		})
	}
}

// Git removes a file before it writes the new one.
func TestFilesStayAvailableDuringReplacement(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCoreServer(t, nil)
		c.requireResponse(c.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")
		time.Sleep(time.Hour)
		c.files.removeFile("kickstarts/raw.ks")
		time.AfterFunc(time.Millisecond, func() {
			c.files.setFile("kickstarts/raw.ks", "")
			c.files.setFile("kickstarts/raw.ks", "new text") // has a version of its own
		})
		c.requireResponse(c.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")
		time.Sleep(time.Minute)
		c.requireResponse(c.get("10.0.0.1", "/kickstart/raw.ks"), 200, "new text")
	})
}

func TestFilesInMemoryOutliveTheirStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCoreServer(t, nil)
		c.requireResponse(c.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")
		c.files.setError(errors.New("input/output error"))
		time.Sleep(time.Hour)
		c.requireResponse(c.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")
		require.Equal(t, 503, c.get("10.0.0.1", "/kickstart/host.ks").Code)
		c.files.setError(nil)
		require.Equal(t, 200, c.get("10.0.0.1", "/kickstart/host.ks").Code)
	})
}

// After an edit breaks a template, every request is refused, not only the one per second that
// reloads the file.
func TestBrokenTemplate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCoreServer(t, nil)
		c.requireResponse(c.get("10.0.0.1", "/kickstart/host.ks"), 200, "host n1 of https://head at 10.0.0.1")
		c.files.setFile("kickstarts/host.ks.tmpl", "wrong disk no more {{")
		var codes []int
		for range 3 {
			time.Sleep(time.Second)
			for range 3 {
				codes = append(codes, c.get("10.0.0.1", "/kickstart/host.ks").Code)
			}
		}
		require.Equal(t, []int{503, 503, 503, 503, 503, 503, 503, 503, 503}, codes)
	})
}

// A missing content directory is a failure of the store, not a 404.
func TestMissingContentDirIsServerError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := writeTempDir(t, map[string]string{"kickstarts/a.ks": "a"})
		s := newTestServer(t, bootsrv.Config{Content: bootsrv.NewDir(dir)})
		require.Equal(t, 200, sendRequest(t, s, http.MethodGet, "http://head/kickstart/a.ks", "").Code)
		require.NoError(t, os.Rename(dir, dir+".away")) // the export is remounted, or the tree is being replaced
		time.Sleep(time.Second)
		require.Equal(t, 200, sendRequest(t, s, http.MethodGet, "http://head/kickstart/a.ks", "").Code,
			"while the store fails, what is in memory is served")
		require.Equal(t, 503, sendRequest(t, s, http.MethodGet, "http://head/kickstart/b.ks", "").Code,
			"404 ends a boot")
	})
}

// truncatingContent has files that end early, as if the disk failed or the file was truncated
// during the read.
type truncatingContent struct {
	*memFiles
	on bool
}

func (c *truncatingContent) Open(ctx context.Context, name string) (*bootsrv.File, error) {
	open, err := c.memFiles.Open(ctx, name)
	if err == nil && c.on {
		open.Size++
	}
	return open, err
}

// An incompletely read file does not replace the cached one.
func TestTruncatedReadKeepsCachedFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		held := &truncatingContent{memFiles: coreFiles()}
		c := newCoreServer(t, func(cfg *bootsrv.Config) { cfg.Content = held })
		c.requireResponse(c.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")
		held.setFile("kickstarts/raw.ks", "another text")
		held.on = true
		time.Sleep(time.Minute)
		c.requireResponse(c.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")
		held.on = false
		time.Sleep(time.Minute)
		c.requireResponse(c.get("10.0.0.1", "/kickstart/raw.ks"), 200, "another text")
	})
}

// slowOpenContent blocks the opening of large files.
type slowOpenContent struct {
	*memFiles
	gate chan struct{}
}

func (c *slowOpenContent) Open(ctx context.Context, name string) (*bootsrv.File, error) {
	<-c.gate
	return c.memFiles.Open(ctx, name)
}

// A result with a smaller size limit is not used for a larger limit.
func TestSharedReadRespectsSizeLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		held := &slowOpenContent{coreFiles(), make(chan struct{})}
		held.setFile("kickstarts/big.ign", strings.Repeat("x", 2<<20))
		x, err := bootsrv.NewIndex([]bootsrv.Node{
			{Name: "n1", UID: "u1", Attributes: map[string]string{bootsrv.AttrIgnition: "big.ign"}},
		})
		require.NoError(t, err)
		c := newCoreServer(t, func(cfg *bootsrv.Config) { cfg.Content, cfg.Nodes = held, x })
		var all sync.WaitGroup
		var codes [2]int
		for i, path := range []string{"/kickstart/big.ign", "/ignition/u1"} {
			all.Go(func() {
				w := httptest.NewRecorder()
				c.ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
				codes[i] = w.Code
			})
			synctest.Wait()
		}
		close(held.gate)
		all.Wait()
		require.Equal(t, [2]int{200, 200}, codes)
	})
}

// hangingContent is a file server that never responds.
type hangingContent struct {
	*memFiles
	hang chan struct{}
	on   bool
}

func (c *hangingContent) Open(ctx context.Context, name string) (*bootsrv.File, error) {
	if c.on {
		<-c.hang
		return nil, errors.New("input/output error")
	}
	return c.memFiles.Open(ctx, name)
}

// Nodes still boot from cached files while the disk hangs.
func TestHungDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		held := &hangingContent{memFiles: coreFiles(), hang: make(chan struct{})}
		c := newCoreServer(t, func(cfg *bootsrv.Config) { cfg.Content = held })
		c.requireResponse(c.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")
		held.on = true
		var all sync.WaitGroup
		var mu sync.Mutex
		responded := 0
		for range 10 {
			time.Sleep(time.Second)
			all.Go(func() {
				w := c.get("10.0.0.1", "/kickstart/raw.ks")
				mu.Lock()
				defer mu.Unlock()
				if w.Code == 200 {
					responded++
				}
			})
			synctest.Wait()
		}
		time.Sleep(5 * time.Second)
		mu.Lock()
		got := responded
		mu.Unlock()
		close(held.hang)
		all.Wait()
		require.GreaterOrEqual(t, got, 9, "a disk that hangs must not stop nodes from booting")
	})
}

// panickingContent is a store that panics.
type panickingContent struct {
	*memFiles
	on    bool
	files []*bootsrv.File
}

func (c *panickingContent) Open(ctx context.Context, name string) (*bootsrv.File, error) {
	if c.on {
		return c.files[len(c.files)], nil
	}
	return c.memFiles.Open(ctx, name)
}

// A panic of the store while a cached file is checked is logged, and does not end the server.
func TestStorePanics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		held := &panickingContent{memFiles: coreFiles()}
		c := newCoreServer(t, func(cfg *bootsrv.Config) {
			cfg.Content, cfg.Log = held, slog.New(slog.NewTextHandler(&log, nil))
		})
		c.requireResponse(c.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")
		held.on = true
		time.Sleep(2 * time.Second)
		require.Equal(t, http.StatusServiceUnavailable, c.get("10.0.0.1", "/kickstart/raw.ks").Code)
		require.Contains(t, log.String(), "out of range")
	})
}
