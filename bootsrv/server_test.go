package bootsrv_test

import (
	"bufio"
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
)

func TestGate(t *testing.T) {
	var audit auditLog
	srv := newCoreServer(t, func(cfg *bootsrv.Config) {
		cfg.Audit = audit.recordFetch
		cfg.Gate = gateFunc(func(node *bootsrv.Node, from netip.Addr, token string) (string, error) {
			switch {
			case node == nil:
				return "", lifecycle.Denied.Errorf("unknown node")
			case token != "open-sesame":
				return "", lifecycle.Wrap(lifecycle.Denied.Errorf("no token"), node.Name)
			}
			return "by token", nil
		})
	})

	for _, path := range []string{"/kickstart/raw.ks", "/kickstart/absent", "/ztp/script", "/ignition/u1"} {
		require.Equal(t, 403, srv.get("10.0.0.1", path).Code, path)
		require.NotEqual(t, 403, srv.get("10.0.0.1", path+"?token=open-sesame").Code, path)
		require.NotEqual(t, 403, srv.get("10.0.0.1", path, "X-Boot-Token", "open-sesame").Code, path)
	}
	require.Equal(t, 403, srv.get("10.9.9.9", "/kickstart/raw.ks?token=open-sesame").Code)
	require.Equal(t, 403, srv.get("10.0.0.1", "/ignition/u9").Code, "an unknown UID looks like a denied one")

	require.NoError(t, srv.Close(context.Background()))
	for _, f := range audit.recordedFetches() {
		require.NotContains(t, f.Note+f.Name, "sesame")
	}
	require.Equal(t, "by token", audit.recordedFetches()[1].Note)
}

func TestUnconfiguredEndpointsReturn404(t *testing.T) {
	s := bootsrv.New(bootsrv.Config{})
	paths := []string{
		"/kickstart/a", "/ztp/script", "/ignition/bin", "/ignition/a", "/install/head/cw-install", "/install/repo",
		"/install/client/download/a",
	}
	for _, path := range paths {
		t.Run(path, func(t *testing.T) {
			require.Equal(t, 404, sendRequest(t, s, "GET", path, "").Code)
		})
	}
}

func TestInvalidConfig(t *testing.T) {
	tests := map[string]bootsrv.Config{
		"base":       {BaseURL: "head"},
		"credential": {BaseURL: "https://u:hunter2@head"},
		"shell":      {BaseURL: "https://$(reboot)/"},
		"limit":      {Limits: bootsrv.Limits{PerClient: -1}},
		"time":       {Limits: bootsrv.Limits{WriteTimeout: -1}},
		"package":    {Packages: []string{"tool", "$(reboot)"}},
	}
	for name, cfg := range tests {
		t.Run(name, func(t *testing.T) {
			err := cfg.Check()
			require.ErrorIs(t, err, lifecycle.Invalid)
			require.NotContains(t, err.Error(), "hunter2")

			require.Equal(t, 503, sendRequest(t, bootsrv.New(cfg), "GET", "/kickstart/a", "").Code)
		})
	}
}

// An announced body that is never sent blocks neither the response nor the connection.
func TestUnsentBodiesHoldNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := newCoreServer(t, nil)
		l := serveOnPipes(t, srv.HTTPServer(""))
		conn := l.dial()
		defer conn.Close()

		began := time.Now()
		_, err := io.WriteString(conn, "GET /kickstart/raw.ks HTTP/1.1\r\nHost: head\r\nContent-Length: 9\r\n\r\n{")
		require.NoError(t, err)

		resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
		require.NoError(t, err)
		require.Zero(t, time.Since(began))
		require.Equal(t, 200, resp.StatusCode)
		_, err = io.ReadAll(conn)
		require.NoError(t, err)
		require.LessOrEqual(t, time.Since(began), 2*time.Minute)
	})
}

// blockingContent is a Content whose Open blocks until gate is closed.
type blockingContent struct {
	*memFiles
	gate  chan struct{}
	calls atomic.Int64
}

func (c *blockingContent) Open(ctx context.Context, name string) (*bootsrv.File, error) {
	c.calls.Add(1)
	select {
	case <-c.gate:
		return c.memFiles.Open(ctx, name)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func TestOverload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		content := &blockingContent{memFiles: coreFiles(), gate: make(chan struct{})}
		srv := newCoreServer(t, func(cfg *bootsrv.Config) {
			cfg.Content = content
			cfg.Limits = bootsrv.Limits{Concurrent: 3, Transfers: 1, PerClient: 2}
		})
		var wg sync.WaitGroup
		start := func(addr, path string) {
			wg.Go(func() { require.Equal(t, 200, srv.get(addr, path).Code) })
			synctest.Wait()
		}
		refused := func(addr, path string) {
			t.Helper()
			w := srv.get(addr, path)
			require.Equal(t, 503, w.Code)
			require.Equal(t, "5", w.Header().Get("Retry-After"))
		}

		start("10.0.0.1", "/kickstart/raw.ks")
		start("10.0.0.1", "/kickstart/raw.ks")
		refused("10.0.0.1", "/kickstart/raw.ks") // exceeds PerClient
		start("10.0.0.2", "/kickstart/raw.ks")   // another client still gets a slot
		refused("10.0.0.3", "/kickstart/raw.ks") // exceeds Concurrent
		start("10.0.0.1", "/ignition/bin")       // transfers are counted separately
		refused("10.0.0.2", "/ignition/bin")

		close(content.gate)
		wg.Wait()
		require.Equal(t, 200, srv.get("10.0.0.3", "/kickstart/raw.ks").Code)
		require.Equal(t, 200, srv.get("10.0.0.2", "/ignition/bin").Code)
		require.Equal(t, 200, srv.get("10.0.0.2", "/kickstart/large.ks").Code)
	})
}

// A text that is too large for the cache takes a transfer slot, and frees its slot for small
// bodies.
func TestLargeTextsCountTowardTheTransferLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := newCoreServer(t, func(cfg *bootsrv.Config) { cfg.Limits = bootsrv.Limits{Concurrent: 1, Transfers: 1} })
		hold := make(chan struct{})
		go srv.ServeHTTP(blockedWriter{httptest.NewRecorder(), hold},
			httptest.NewRequest(http.MethodGet, "/kickstart/large.ks", nil))
		synctest.Wait()

		require.Equal(t, 200, srv.get("10.0.0.1", "/kickstart/raw.ks").Code)
		require.Equal(t, 503, srv.get("10.0.0.1", "/kickstart/large.ks").Code)
		require.Equal(t, 503, srv.get("10.0.0.1", "/ignition/bin").Code)

		close(hold)
		synctest.Wait()
		require.Equal(t, 200, srv.get("10.0.0.1", "/kickstart/large.ks").Code)
	})
}
