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
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/bootsrv"
)

func TestConcurrentRequestsShareOneRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		content := &blockingContent{memFiles: coreFiles(), gate: make(chan struct{})}
		srv := newCoreServer(t, func(cfg *bootsrv.Config) { cfg.Content = content })
		var wg sync.WaitGroup
		startRequest := func(ctx context.Context, status int) {
			wg.Go(func() {
				w := httptest.NewRecorder()
				srv.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/kickstart/raw.ks", nil).WithContext(ctx))
				require.Equal(t, status, w.Code, "never an empty response with status 200")
				require.NotEmpty(t, w.Body.String())
			})
			synctest.Wait()
		}

		ctx, cancel := context.WithCancel(t.Context())
		startRequest(ctx, 503) // starts the read, which continues for the others
		startRequest(ctx, 503)
		for range 20 {
			startRequest(t.Context(), 200)
		}

		cancel()
		synctest.Wait()
		close(content.gate)
		wg.Wait()

		require.EqualValues(t, 1, content.calls.Load())
	})
}

func TestFilesAreComparedEachSecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := newCoreServer(t, nil)
		for range 10 {
			requireResponse(t, srv.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")
		}
		require.EqualValues(t, 1, srv.files.opens.Load())

		srv.files.setFile("kickstarts/raw.ks", "new text")
		requireResponse(t, srv.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")
		time.Sleep(time.Second)
		requireResponse(t, srv.get("10.0.0.1", "/kickstart/raw.ks"), 200, "new text")
		require.EqualValues(t, 2, srv.files.opens.Load())

		srv.files.setFile("kickstarts/raw.ks.tmpl", "made text")
		srv.files.setFile("kickstarts/raw.ks.tmpl", "made text") // now it has the same version as the raw file
		srv.files.removeFile("kickstarts/raw.ks")
		time.Sleep(time.Second)
		requireResponse(t, srv.get("10.0.0.1", "/kickstart/raw.ks"), 200, "made text")

		srv.files.removeFile("kickstarts/raw.ks.tmpl")
		time.Sleep(time.Second)
		for range 2 {
			require.Equal(t, 404, srv.get("10.0.0.1", "/kickstart/raw.ks").Code)
		}
	})
}

// A file that is being copied over a served one is not served until it is complete.
func TestFilesThatAreBeingWrittenAreNotServed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := newCoreServer(t, nil)
		requireResponse(t, srv.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")
		time.Sleep(time.Hour) // the cached copy is due for a check

		for _, part := range []string{"", "clearpart", "clearpart --drives=sda"} {
			srv.files.setFile("kickstarts/raw.ks", part)
			for range 3 {
				time.Sleep(300 * time.Millisecond)
				requireResponse(t, srv.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")
			}
		}

		time.Sleep(time.Hour) // the file has stopped changing
		requireResponse(t, srv.get("10.0.0.1", "/kickstart/raw.ks"), 200, "clearpart --drives=sda")
	})
}

// A new file is served only after a second without changes, because it may be incomplete.
func TestFilesThatAreBeingCopiedAreNotServed(t *testing.T) {
	tests := map[string]string{
		"kickstarts/new.ks":         "/kickstart/new.ks",
		"clientpkgs/rpm/new.rpm":    "/install/client/download/rpm/new.rpm",
		"ignition/aarch64/ignition": "/ignition/bin?arch=aarch64",
	}
	for name, path := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				srv := newCoreServer(t, nil)
				srv.files.setFile(name, "")
				var copying sync.WaitGroup
				defer copying.Wait()
				copying.Go(func() {
					for size := range 30 {
						time.Sleep(100 * time.Millisecond)
						srv.files.setFile(name, strings.Repeat("x", size+1))
					}
				})

				w := srv.get("10.0.0.1", path)
				for w.Code == 503 {
					time.Sleep(150 * time.Millisecond)
					w = srv.get("10.0.0.1", path)
				}

				require.Equal(t, 200, w.Code)
				require.Equal(t, 30, w.Body.Len(), "an incomplete file was served")
			})
		})
	}
}

// Git removes a file before it writes the new one.
func TestFilesStayAvailableDuringReplacement(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := newCoreServer(t, nil)
		requireResponse(t, srv.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")
		time.Sleep(time.Hour) // the cached copy is due for a check

		srv.files.removeFile("kickstarts/raw.ks")
		time.AfterFunc(time.Millisecond, func() {
			srv.files.setFile("kickstarts/raw.ks", "")
			srv.files.setFile("kickstarts/raw.ks", "new text") // the second write gives it a new version
		})

		requireResponse(t, srv.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")
		time.Sleep(time.Minute) // the new file has stopped changing
		requireResponse(t, srv.get("10.0.0.1", "/kickstart/raw.ks"), 200, "new text")
	})
}

func TestFilesInMemoryOutliveTheirStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := newCoreServer(t, nil)
		requireResponse(t, srv.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")

		srv.files.setError(errors.New("input/output error"))
		time.Sleep(time.Hour) // the cached copy is due for a check
		requireResponse(t, srv.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")
		require.Equal(t, 503, srv.get("10.0.0.1", "/kickstart/host.ks").Code)

		srv.files.setError(nil)
		require.Equal(t, 200, srv.get("10.0.0.1", "/kickstart/host.ks").Code)
	})
}

// After an edit breaks a template, every request is refused, not only the one per second that
// reloads the file.
func TestBrokenTemplate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := newCoreServer(t, nil)
		requireResponse(t, srv.get("10.0.0.1", "/kickstart/host.ks"), 200, "host n1 of https://head at 10.0.0.1")

		srv.files.setFile("kickstarts/host.ks.tmpl", "wrong disk no more {{")
		var codes []int
		for range 3 {
			time.Sleep(time.Second)
			for range 3 {
				codes = append(codes, srv.get("10.0.0.1", "/kickstart/host.ks").Code)
			}
		}

		require.Equal(t, []int{503, 503, 503, 503, 503, 503, 503, 503, 503}, codes)
	})
}

// A missing content directory is a failure of the store, not a 404.
func TestMissingContentDirIsServerError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := writeContentTree(t, map[string]string{"kickstarts/a.ks": "a"})
		s := newTestServer(t, bootsrv.Config{Content: bootsrv.NewDir(dir)})
		require.Equal(t, 200, sendRequest(t, s, http.MethodGet, "http://head/kickstart/a.ks", "").Code)

		require.NoError(t, os.Rename(dir, dir+".away")) // the export is remounted, or the tree is being replaced
		time.Sleep(time.Second)

		require.Equal(t, 200, sendRequest(t, s, http.MethodGet, "http://head/kickstart/a.ks", "").Code,
			"the cached file is served while the store is failing")
		require.Equal(t, 503, sendRequest(t, s, http.MethodGet, "http://head/kickstart/b.ks", "").Code,
			"404 ends a boot")
	})
}

// truncatingContent has files that end early, as if the disk failed or the file was truncated
// during the read.
type truncatingContent struct {
	*memFiles
	broken bool
}

func (c *truncatingContent) Open(ctx context.Context, name string) (*bootsrv.File, error) {
	open, err := c.memFiles.Open(ctx, name)
	if err == nil && c.broken {
		open.Size++
	}
	return open, err
}

// An incompletely read file does not replace the cached one.
func TestTruncatedReadKeepsCachedFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		content := &truncatingContent{memFiles: coreFiles()}
		srv := newCoreServer(t, func(cfg *bootsrv.Config) { cfg.Content = content })
		requireResponse(t, srv.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")

		content.setFile("kickstarts/raw.ks", "another text")
		content.broken = true
		time.Sleep(time.Minute) // until the server reads the file again
		requireResponse(t, srv.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")

		content.broken = false
		time.Sleep(time.Minute) // until the server reads the file again
		requireResponse(t, srv.get("10.0.0.1", "/kickstart/raw.ks"), 200, "another text")
	})
}

// A result with a smaller size limit is not used for a larger limit.
func TestSharedReadRespectsSizeLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		content := &blockingContent{memFiles: coreFiles(), gate: make(chan struct{})}
		content.setFile("kickstarts/big.ign", strings.Repeat("x", 2<<20))
		index, err := bootsrv.NewIndex([]bootsrv.Node{
			{Name: "n1", UID: "u1", Attributes: map[string]string{bootsrv.AttrIgnition: "big.ign"}},
		})
		require.NoError(t, err)
		srv := newCoreServer(t, func(cfg *bootsrv.Config) { cfg.Content, cfg.Nodes = content, index })

		var wg sync.WaitGroup
		var codes [2]int
		for i, path := range []string{"/kickstart/big.ign", "/ignition/u1"} {
			wg.Go(func() {
				w := httptest.NewRecorder()
				srv.ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
				codes[i] = w.Code
			})
			synctest.Wait()
		}
		close(content.gate)
		wg.Wait()

		require.Equal(t, [2]int{200, 200}, codes)
	})
}

// hangingContent is a file server that never responds.
type hangingContent struct {
	*memFiles
	hang   chan struct{}
	broken bool
}

func (c *hangingContent) Open(ctx context.Context, name string) (*bootsrv.File, error) {
	if c.broken {
		<-c.hang
		return nil, errors.New("input/output error")
	}
	return c.memFiles.Open(ctx, name)
}

// Nodes still boot from cached files while the disk hangs.
func TestHungDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		content := &hangingContent{memFiles: coreFiles(), hang: make(chan struct{})}
		srv := newCoreServer(t, func(cfg *bootsrv.Config) { cfg.Content = content })
		requireResponse(t, srv.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")

		content.broken = true
		var wg sync.WaitGroup
		var responded atomic.Int64
		for range 10 {
			time.Sleep(time.Second)
			wg.Go(func() {
				if srv.get("10.0.0.1", "/kickstart/raw.ks").Code == 200 {
					responded.Add(1)
				}
			})
			synctest.Wait()
		}

		time.Sleep(5 * time.Second)
		got := int(responded.Load())
		close(content.hang)
		wg.Wait()

		require.GreaterOrEqual(t, got, 9, "a disk that hangs must not stop nodes from booting")
	})
}

// panickingContent is a store that panics.
type panickingContent struct {
	*memFiles
	broken bool
}

func (c *panickingContent) Open(ctx context.Context, name string) (*bootsrv.File, error) {
	if c.broken {
		panic("a bug in the store")
	}
	return c.memFiles.Open(ctx, name)
}

// A panic of the store while a cached file is checked is logged, and does not end the server.
func TestStorePanics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		content := &panickingContent{memFiles: coreFiles()}
		srv := newCoreServer(t, func(cfg *bootsrv.Config) {
			cfg.Content, cfg.Log = content, slog.New(slog.NewTextHandler(&log, nil))
		})
		requireResponse(t, srv.get("10.0.0.1", "/kickstart/raw.ks"), 200, "raw text")

		content.broken = true
		time.Sleep(2 * time.Second)

		require.Equal(t, http.StatusServiceUnavailable, srv.get("10.0.0.1", "/kickstart/raw.ks").Code)
		require.Contains(t, log.String(), "a bug in the store")
	})
}
